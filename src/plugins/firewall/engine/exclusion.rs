//! Exclusions and `ctl` removals, both as switches that a transaction turns on.

use crate::{
    Exclusion,
    rule::Rule,
    seclang::variable::{Key, Target, Variable},
    transform,
};

/// The collections in which the name of an argument is a key.
const ARGUMENTS: &[Variable] = &[
    Variable::Args,
    Variable::ArgsNames,
    Variable::ArgsGet,
    Variable::ArgsGetNames,
    Variable::ArgsPost,
    Variable::ArgsPostNames,
    Variable::Files,
    Variable::FilesNames,
];

pub(crate) struct Switch {
    /// What the rules leave out while it is on. Without targets they do not run at all.
    pub(crate) targets: Vec<Target>,
    /// An exclusion is turned on by the path, any other switch by a `ctl`.
    pub(crate) exclusion: Option<Exclusion>,
}

impl Exclusion {
    /// Fails with the remedy.
    pub(crate) fn compile(&self) -> Result<Switch, &'static str> {
        if *self == Self::default() {
            return Err("give a `rule`, `tag`, `path` or `parameter`");
        }
        if self.tag.as_deref() == Some("") || self.parameter.as_deref() == Some("") {
            return Err("omit `tag` or `parameter` if it is empty");
        }
        if self
            .path
            .as_ref()
            .is_some_and(|path| !path.starts_with('/') || has_dot_segments(path.as_bytes()))
        {
            return Err(
                "write `path` with `/` at its beginning, and without `.` or `..` as a segment",
            );
        }
        Ok(Switch {
            targets: self.parameter.as_deref().map(targets).unwrap_or_default(),
            exclusion: Some(self.clone()),
        })
    }

    /// Setup and flow are never excluded: the rules that remain depend on them.
    pub(crate) fn concerns(&self, rule: &Rule) -> bool {
        self.rule.is_none_or(|id| id == rule.id)
            && self.tag.as_deref().is_none_or(|wanted| rule.tags.iter().any(|tag| **tag == *wanted))
            && (rule.detects() || self.rule.is_some() && rule.refuses())
    }

    /// Whether it lifts a limit of the engine, which reports under the id `rule`.
    pub(crate) fn lifts(&self, rule: u32) -> bool {
        self.tag.is_none() && self.rule.map_or(self.parameter.is_none(), |id| id == rule)
    }

    pub(crate) fn holds_at(&self, decoded_path: &[u8]) -> bool {
        self.path.as_ref().is_none_or(|prefix| {
            matches!(
                decoded_path.strip_prefix(prefix.trim_end_matches('/').as_bytes()),
                Some([] | [b'/', ..])
            ) && !has_dot_segments(decoded_path)
        })
    }
}

fn targets(parameter: &str) -> Vec<Target> {
    let key = |name: &str| {
        if name.contains(['\\', '…']) { Key::Printed(name.into()) } else { Key::name(name) }
    };
    let target = |variable, key| Target { variable, key, counts: false };
    if let Some(variable) = Variable::named(parameter) {
        return vec![target(variable, Key::All)];
    }
    if let Some((collection, name)) = parameter.split_once(':')
        && let Some(variable) = Variable::named(collection)
    {
        let parts: &[_] =
            if variable == Variable::Args { &[Variable::ArgsGet, Variable::ArgsPost] } else { &[] };
        return parts
            .iter()
            .chain([&variable])
            .map(|&variable| target(variable, key(name)))
            .collect();
    }
    let keys = [key(parameter), key(&format!("json.{parameter}"))];
    ARGUMENTS.iter().flat_map(|&variable| keys.clone().map(|key| target(variable, key))).collect()
}

/// As any server might see them: after a second decoding, between backslashes, or before a path parameter.
fn has_dot_segments(path: &[u8]) -> bool {
    transform::percent_decode(path)
        .split(|byte| b"/\\;\0".contains(byte))
        .any(|segment| matches!(segment.trim_ascii(), b"." | b".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_holds_by_whole_segments_and_never_with_dots() {
        let exclusion = Exclusion { path: Some("/blog/".into()), ..Default::default() };
        for path in ["/blog", "/blog/", "/blog/a..b"] {
            assert!(exclusion.holds_at(path.as_bytes()), "{path}");
        }
        for path in ["/blogs", "/", "/blog/../a", "/blog/..;x/a", "/blog/..\\a", "/blog/%2e%2e/a"] {
            assert!(!exclusion.holds_at(path.as_bytes()), "{path}");
        }
    }
}
