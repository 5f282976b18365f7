//! Intersects the host names of listeners and routes, and excludes those of more specific listeners.
//!
//! Gateway API: `Listener`, "hostname". `*.a.test` matches all names below `a.test`, at any depth.

use super::resources::Listener;

/// The hosts of a rule.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Hosts {
    /// Empty: all.
    pub(super) names: Vec<String>,
    /// The names among them that belong to other listeners.
    pub(super) except: Vec<String>,
}

/// How precisely a name is given: none at all, then wildcards by their length, then whole names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precision {
    Any,
    Below(usize),
    Whole,
}

impl Precision {
    fn of(name: &str) -> Self {
        match name {
            "" => Self::Any,
            name if name.starts_with("*.") => Self::Below(name.len()),
            _ => Self::Whole,
        }
    }
}

/// Whether `wide` matches every host that `name` matches.
pub(super) fn covers(wide: &str, name: &str) -> bool {
    match wide.strip_prefix('*') {
        _ if wide.is_empty() => true,
        Some(end) => name.ends_with(end),
        None => name == wide,
    }
}

/// The names that a listener and a route have in common; `None`: there are none. Empty: all.
pub(super) fn common(listener: &str, route: &[String]) -> Option<Vec<String>> {
    if listener.is_empty() {
        return Some(route.to_vec());
    }
    if route.is_empty() {
        return Some(vec![listener.to_owned()]);
    }
    let narrower = |name: &String| {
        let wider = covers(name, listener).then(|| listener.to_owned());
        if covers(listener, name) { Some(name.clone()) } else { wider }
    };
    let mut common: Vec<String> = Vec::new();
    for name in route.iter().filter_map(narrower) {
        if !common.contains(&name) {
            common.push(name);
        }
    }
    (!common.is_empty()).then_some(common)
}

/// The more specific names of the gateway's other listeners, whose requests `listener` must not take.
pub(super) fn more_precise<'a>(
    listener: &Listener,
    others: impl Iterator<Item = &'a Listener>,
) -> Vec<String> {
    let beside = others.filter(|other| {
        (other.port, &other.protocol) == (listener.port, &listener.protocol)
            && other.hostname != listener.hostname
            && covers(&listener.hostname, &other.hostname)
    });
    let mut names: Vec<String> = beside.map(|other| other.hostname.clone()).collect();
    names.sort();
    names.dedup();
    let all = names.clone();
    names.retain(|name| !all.iter().any(|wide| wide != name && covers(wide, name)));
    names
}

impl Hosts {
    /// `names` without `except`; `None` if nothing remains.
    pub(super) fn new(names: Vec<String>, except: &[String]) -> Option<Self> {
        let any = names.is_empty();
        let is_left = |name: &String| !except.iter().any(|other| covers(other, name));
        let names: Vec<String> = names.into_iter().filter(is_left).collect();
        if names.is_empty() && !any {
            return None;
        }
        let within = |other: &&String| any || names.iter().any(|name| covers(name, other));
        let except = except.iter().filter(within).cloned().collect();
        Some(Self { names, except })
    }

    /// Groups whose names are equally precise: each is a rule of its own, as the more precise one wins.
    pub(super) fn groups(self) -> Vec<(Precision, Self)> {
        let Self { names, except } = self;
        if names.is_empty() {
            return vec![(Precision::Any, Self { names, except })];
        }
        let mut groups: Vec<(Precision, Vec<String>)> = Vec::new();
        for name in names {
            let precision = Precision::of(&name);
            match groups.iter_mut().find(|(known, _)| *known == precision) {
                Some((_, names)) => names.push(name),
                None => groups.push((precision, vec![name])),
            }
        }
        let whole = groups
            .into_iter()
            .filter_map(|(precision, names)| Some((precision, Self::new(names, &except)?)));
        whole.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn listeners_and_routes_have_names_in_common() {
        let common = |listener: &str, route: &[&str]| common(listener, &owned(route));
        let some = |names: &[&str]| Some(owned(names));
        assert_eq!(common("", &["a.test"]), some(&["a.test"]));
        assert_eq!(common("a.test", &[]), some(&["a.test"]));
        assert_eq!(common("*.test", &["a.test", "b.other"]), some(&["a.test"]));
        assert_eq!(common("x.a.test", &["*.a.test", "*.test"]), some(&["x.a.test"]));
        assert_eq!(common("a.test", &["b.test"]), None);
    }

    #[test]
    fn what_another_listener_has_more_precisely_is_not_for_this_one() {
        let listener = |hostname: &str| Listener {
            hostname: hostname.to_owned(),
            port: 80,
            protocol: "HTTP".to_owned(),
            ..Listener::default()
        };
        let all = ["", "*.a.test", "*.b.a.test", "c.b.a.test", "x.test"].map(listener);
        let except = |place: usize| more_precise(&all[place], all.iter());
        assert_eq!(except(0), ["*.a.test", "x.test"]);
        assert_eq!(except(1), ["*.b.a.test"]);
        assert_eq!(except(2), ["c.b.a.test"]);
        assert_eq!(except(3), [""; 0]);
        let hosts = Hosts::new(owned(&["*.a.test", "x.b.a.test", "y.a.test"]), &except(1)).unwrap();
        assert_eq!(hosts.names, ["*.a.test", "y.a.test"]);
        assert_eq!(Hosts::new(owned(&["x.b.a.test"]), &except(1)), None);
        let groups = hosts.groups();
        assert_eq!(groups[0].1.except, ["*.b.a.test"]);
        assert_eq!((groups[1].0, groups[1].1.except.len()), (Precision::Whole, 0));
    }
}
