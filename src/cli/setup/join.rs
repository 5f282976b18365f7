//! `pontoon join TOKEN`: fetches the secret, the startup configuration and the API tokens from a peer, and writes them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use pontoon_cluster::{AdmissionError, Invitation};
use pontoon_config::node::Format;
use pontoon_control::admission::{Application, Setup};
use pontoon_startup::Startup;
use serde_json::{Map, Value, json};

use super::files::{Options, Place, address, keep_old};
use super::section::{parse, with_cluster};
use crate::cli::output;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Join token from `pontoon cluster init` or `pontoon cluster token`; `-` reads it from standard input
    token: String,
    /// Address at which the other peers reach this one; default: the one that this machine calls them from, with their port
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let token = match arguments.token.as_str() {
        "-" => std::io::read_to_string(std::io::Read::take(std::io::stdin(), 1 << 16))?,
        token => token.to_owned(),
    };
    let invitation = Invitation::from_token(&token)?;
    let place = arguments.options.place()?;
    let setup = fetch(&invitation, arguments)
        .map_err(|error| anyhow::anyhow!(output::one_line(&output::with_causes(&error))))?;
    let (files, path, startup) =
        files(&setup, &place).context("the token has been used, but nothing was written")?;
    if let Some(existing) = place.existing.as_ref().filter(|existing| existing.path != path) {
        keep_old(&existing.path)?;
    }
    place.write(&files)?;
    let routes = startup.providers.file.iter().flat_map(|file| [&file.directory, &file.filename]);
    for routes in routes.filter(|routes| !routes.is_empty() && !Path::new(routes).exists()) {
        output::line(&output::one_line(&format!(
            "Copy {routes} from another peer: `providers.file` reads it."
        )));
    }
    let Setup { name, advertise, .. } = &setup;
    output::line(&format!(
        "\nStart this peer. It joins as {}, at {}:",
        output::one_line(name),
        output::one_line(advertise)
    ));
    output::line(&format!("  {}", place.start_command(&path)));
    Ok(ExitCode::SUCCESS)
}

/// Tries the peers of the token until one responds.
fn fetch(invitation: &Invitation, arguments: &Arguments) -> anyhow::Result<Setup> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (name, may_rename) = (arguments.options.name()?, arguments.options.name.is_none());
    let mut first_error = None;
    for peer in &invitation.addresses {
        let port = peer
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok())
            .context("the token names no port")?;
        let chosen = arguments.advertise.as_deref().map(|text| address(text, port)).transpose()?;
        let apply = |local: SocketAddr| {
            let advertise = chosen.unwrap_or_else(|| SocketAddr::new(local.ip(), port).to_string());
            serde_json::to_vec(&Application { name: name.clone(), may_rename, advertise })
                .unwrap_or_default()
        };
        match runtime.block_on(invitation.redeem(peer, apply)) {
            Ok(setup) => {
                return serde_json::from_slice(&setup)
                    .context("the peer's response cannot be read: use the same release");
            }
            Err(error @ (AdmissionError::Unreachable { .. } | AdmissionError::Impostor { .. })) => {
                first_error.get_or_insert(error);
            }
            Err(error @ (AdmissionError::Refused(_) | AdmissionError::Interrupted(_))) => {
                return Err(error.into());
            }
        }
    }
    Err(first_error.context("the token names no peer")?.into())
}

type Files = Vec<(PathBuf, String)>;

/// The files to write, the path of the startup configuration among them, and what that says.
fn files(setup: &Setup, place: &Place) -> anyhow::Result<(Files, PathBuf, Startup)> {
    let format = Format::of(&setup.startup.path)
        .context("the format of the peer's configuration is unknown")?;
    let path = place.path(if format == Format::Toml { "pontoon.toml" } else { "pontoon.yml" });
    let theirs = parse(&setup.startup.text, format)?;
    let mut files = vec![(place.path("secret"), setup.secrets.join("\n") + "\n")];
    let mut moved = vec![(setup.startup.path.display().to_string(), path.display().to_string())];
    if let Some(tokens) = &setup.tokens {
        files.push((place.path("tokens"), tokens.text.clone()));
        moved.push((tokens.path.display().to_string(), place.path("tokens").display().to_string()));
    }
    moved.extend(own_addresses(&theirs, setup));
    let text = moved
        .iter()
        .fold(setup.startup.text.clone(), |text, (old, new)| replace_value(&text, old, new));
    let mut cluster = timings(&theirs);
    cluster.extend(place.cluster(&setup.name, &setup.advertise));
    cluster.insert("join".to_owned(), json!(setup.members));
    let (text, startup) = with_cluster(&text, format, &cluster)?;
    files.push((path.clone(), text));
    Ok((files, path, startup))
}

/// Entry points that listen on the address of the other machine, and the same on this one.
fn own_addresses(theirs: &Startup, setup: &Setup) -> Vec<(String, String)> {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| format!("{host}:"));
    let (Some(old), Some(new)) = (host(&setup.advertised_there), host(&setup.advertise)) else {
        return Vec::new();
    };
    let addresses = theirs.entry_points.values().map(|entry_point| &entry_point.address);
    addresses
        .filter_map(|it| Some((it.clone(), format!("{new}{}", it.strip_prefix(&old)?))))
        .collect()
}

/// The options of `cluster` that all peers share, where they are not the default.
fn timings(theirs: &Startup) -> Map<String, Value> {
    let [theirs, default] =
        [theirs.cluster.clone().unwrap_or_default(), pontoon_startup::Cluster::default()]
            .map(|it| json!(it));
    let names = [
        "heartbeatInterval",
        "electionTimeout",
        "requestTimeout",
        "snapshotThreshold",
        "syncInterval",
    ];
    let set = names.into_iter().filter(|name| theirs.get(name) != default.get(name));
    set.filter_map(|name| Some((name.to_owned(), theirs.get(name)?.clone()))).collect()
}

/// Replaces `old` where it is a whole value: not a key, nor a part of a longer text.
fn replace_value(text: &str, old: &str, new: &str) -> String {
    let (mut replaced, mut done) = (String::new(), 0);
    for (start, _) in text.match_indices(old) {
        let (before, after) = (
            text.get(..start).unwrap_or_default(),
            text.get(start + old.len()..).unwrap_or_default(),
        );
        let begins =
            before.trim_end_matches(['"', '\'']).trim_end_matches(' ').ends_with([':', '='])
                && !before.ends_with(':');
        let ends = after.is_empty() || after.starts_with(['"', '\'', ' ', ',', '}', '\r', '\n']);
        if begins && ends {
            replaced.extend([text.get(done..start).unwrap_or_default(), new]);
            done = start + old.len();
        }
    }
    replaced + text.get(done..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_values_are_replaced() {
        let text = "tokens: tokens\nb = \"tokens\"\nc: {d: 'tokens', e: my/tokens, f: tokens.old} # tokens";
        let expected = "tokens: /t\nb = \"/t\"\nc: {d: '/t', e: my/tokens, f: tokens.old} # tokens";
        assert_eq!(replace_value(text, "tokens", "/t"), expected);
    }
}
