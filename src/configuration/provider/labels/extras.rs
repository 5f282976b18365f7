//! Labels that are about the container and not about routing: `traefik.enable`, `traefik.docker.network` …

use std::collections::BTreeMap;

use pontoon_config::value::boolean;

/// The settings of the container or service itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Extras {
    /// `traefik.enable`; `None` defers to `exposedByDefault`.
    pub(crate) enable: Option<bool>,
    /// `traefik.docker.network` or `traefik.swarm.network`.
    pub network: Option<String>,
    /// `traefik.docker.allownonrunning`
    pub(crate) allow_non_running: bool,
    /// `traefik.docker.local`: whether only the peer of its own host serves it. `None` leaves that to the rule of each router.
    pub(crate) is_local: Option<bool>,
    /// `traefik.docker.release`: identifies its release in the place of its image.
    pub(crate) release: Option<String>,
    /// `traefik.swarm.lbswarm`: the swarm's own load balancing is used.
    pub(crate) lb_swarm: bool,
}

impl Extras {
    /// Parses a container's labels.
    pub(crate) fn of_docker(labels: &BTreeMap<String, String>) -> Result<Self, String> {
        Ok(Self {
            enable: flag(labels, "traefik.enable")?,
            network: text(labels, "traefik.docker.network"),
            allow_non_running: flag(labels, "traefik.docker.allownonrunning")?.unwrap_or(false),
            is_local: flag(labels, "traefik.docker.local")?,
            release: text(labels, "traefik.docker.release"),
            lb_swarm: false,
        })
    }

    /// Parses a Swarm service's labels. The names with `docker` are Traefik v2's.
    pub(crate) fn of_swarm(labels: &BTreeMap<String, String>) -> Result<Self, String> {
        for name in ["network", "lbswarm"] {
            let (old, new) = (format!("traefik.docker.{name}"), format!("traefik.swarm.{name}"));
            if text(labels, &old).is_some() && text(labels, &new).is_some() {
                return Err(format!("`{old}` and `{new}` are the same label: remove the first"));
            }
        }
        let lb_swarm = match flag(labels, "traefik.swarm.lbswarm")? {
            Some(parsed) => parsed,
            None => flag(labels, "traefik.docker.lbswarm")?.unwrap_or(false),
        };
        Ok(Self {
            enable: flag(labels, "traefik.enable")?,
            network: text(labels, "traefik.swarm.network")
                .or_else(|| text(labels, "traefik.docker.network")),
            allow_non_running: false,
            is_local: None,
            release: None,
            lb_swarm,
        })
    }
}

/// The value of a label, by case-insensitive name. An empty one counts as unset.
fn text(labels: &BTreeMap<String, String>, name: &str) -> Option<String> {
    let mut found = labels.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
    found.next().map(|(_, value)| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The value of a boolean label.
pub fn flag(labels: &BTreeMap<String, String>, name: &str) -> Result<Option<bool>, String> {
    let Some(value) = text(labels, name) else { return Ok(None) };
    let parsed = boolean(&value).map(Some);
    parsed.ok_or_else(|| {
        format!("label `{name}`: `{value}` is not a boolean: write `true` or `false`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(all: &[(&str, &str)]) -> BTreeMap<String, String> {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn names_are_the_same_in_any_case() {
        let labels = labels(&[
            ("Traefik.Enable", "TRUE"),
            ("traefik.docker.Network", "front"),
            ("traefik.docker.allowNonRunning", "true"),
        ]);
        let extras = Extras::of_docker(&labels).unwrap();
        assert_eq!((extras.enable, extras.allow_non_running), (Some(true), true));
        assert_eq!(extras.network.as_deref(), Some("front"));
    }

    #[test]
    fn a_flag_that_is_none_is_refused() {
        let error = Extras::of_docker(&labels(&[("traefik.enable", "yes")])).unwrap_err();
        assert!(error.starts_with("label `traefik.enable`: `yes` is not a boolean"), "{error}");
    }

    /// The `traefik.docker.*` forms are deprecated in a swarm; both present are an error.
    #[test]
    fn a_swarm_knows_the_old_names_but_not_both() {
        let old = [("traefik.docker.network", "a"), ("traefik.docker.lbswarm", "true")];
        let extras = Extras::of_swarm(&labels(&old)).unwrap();
        assert_eq!((extras.network.as_deref(), extras.lb_swarm), (Some("a"), true));
        let new = [("traefik.swarm.network", "b"), ("traefik.swarm.lbswarm", "true")];
        let extras = Extras::of_swarm(&labels(&new)).unwrap();
        assert_eq!((extras.network.as_deref(), extras.lb_swarm), (Some("b"), true));
        assert!(Extras::of_swarm(&labels(&[old, new].concat())).is_err());
    }
}
