//! Sets `providers.docker.runsOn: eachPeer` in the text of a startup configuration. The rest keeps its comments and order.

use pontoon_config::node::Format;
use pontoon_provider::docker::RunsOn;
use pontoon_startup::Startup;
use serde_json::json;

use super::section::parse;

const LOCAL_ENDPOINTS: [&str; 4] = ["unix://", "://127.", "://localhost:", "://[::1]"];

/// Whether the endpoint means another engine on each machine, and the operator has not chosen a mode.
pub(super) fn needs_each_peer(text: &str, startup: &Startup) -> bool {
    let mut code = text.lines().filter_map(|line| line.split('#').next());
    !code.any(|line| line.to_ascii_lowercase().contains("runson"))
        && startup.providers.docker.as_ref().is_some_and(|docker| {
            docker.endpoint.is_empty()
                || LOCAL_ENDPOINTS.iter().any(|it| docker.endpoint.contains(it))
        })
}

/// `None` if no insertion has exactly that effect.
pub(super) fn with_each_peer(text: &str, format: Format) -> Option<String> {
    let mut expected = parse(text, format).ok()?;
    expected.providers.docker.as_mut()?.runs_on = RunsOn::EachPeer;
    let lower = text.to_ascii_lowercase();
    let mut edits =
        lower.match_indices("docker").filter_map(|(at, key)| insert(text, at + key.len(), format));
    edits.find(|edited| parse(edited, format).is_ok_and(|it| json!(it) == json!(expected)))
}

/// Inserts the option into the table whose key ends at `key_end`.
fn insert(text: &str, key_end: usize, format: Format) -> Option<String> {
    let (before, after) = text.split_at_checked(key_end)?;
    let option = if format == Format::Toml { r#"runsOn = "eachPeer""# } else { "runsOn: eachPeer" };
    let value = after.trim_start_matches(['"', '\'', ':', '=', ' ', '\t', '\r', '\n']);
    if let Some(members) = value.strip_prefix('{') {
        let is_quoted = format != Format::Toml && after.starts_with('"');
        let option = if is_quoted { r#""runsOn": "eachPeer""# } else { option };
        let separator = if members.trim_start().starts_with('}') { "" } else { ", " };
        return Some(format!("{}{option}{separator}{members}", text.strip_suffix(members)?));
    }
    if let Some(rest) = value.strip_prefix("true") {
        return Some(format!("{}{{{option}}}{rest}", text.strip_suffix(value)?));
    }
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let (line_end, rest) = after.split_once('\n').unwrap_or((after, ""));
    let outer = indentation(before.lines().next_back()?);
    let next =
        rest.lines().find(|line| !matches!(line.trim_start().chars().next(), None | Some('#')));
    let inner = next.map(indentation).filter(|inner| *inner > outer).unwrap_or(outer + 2);
    Some(format!("{before}{line_end}\n{}{option}\n{rest}", " ".repeat(inner)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_is_set_in_each_notation() {
        for (format, text) in [
            (
                Format::Yaml,
                "# docker\nproviders:\n    Docker: # a\n\n# b\n        network: docker\n",
            ),
            (Format::Yaml, "providers:\r\n  docker:\r\n    watch: true\r\nping: {}"),
            (Format::Yaml, "providers: {docker: {endpoint: 'unix://./docker.sock'}}"),
            (Format::Yaml, "providers:\n  docker: {} # runsOn\n"),
            (Format::Json, r#"{"providers": {"docker": {"watch": true}}}"#),
            (Format::Toml, "[providers.docker]\nwatch = true\n"),
            (Format::Toml, "[providers]\ndocker = {}\n"),
        ] {
            assert!(needs_each_peer(text, &parse(text, format).unwrap()), "{text}");
            let edited = with_each_peer(text, format).expect(text);
            assert_eq!(
                parse(&edited, format).unwrap().providers.docker.unwrap().runs_on,
                RunsOn::EachPeer
            );
        }
    }

    #[test]
    fn a_chosen_mode_and_a_remote_engine_stay() {
        for docker in ["{runsOn: leader}", "{endpoint: 'tcp://10.0.0.9:2376'}"] {
            let text = format!("providers: {{docker: {docker}}}");
            assert!(!needs_each_peer(&text, &parse(&text, Format::Yaml).unwrap()), "{text}");
        }
    }
}
