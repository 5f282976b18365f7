//! Labels to dynamic configuration: what Docker, Swarm and catalogues of services have in common.
//!
//! As in Traefik v3. A container without labels gets a service, and a router by the default rule. A mistake
//! in a label costs the router or the middleware of HTTP that has it, and no request is served without them; any other
//! costs all that the container says: what is left of its routers could take requests that the others were to guard.

pub(crate) mod alike;
pub(crate) mod constraints;
mod decode;
mod defaults;
pub mod extras;
pub(crate) mod merge;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pontoon_dynamic::Configuration;
use tracing::{debug, error};

pub use pontoon_config::quote::normalized;

use pontoon_template::Template;

pub use decode::{described, is_ours};

/// Where the server of an instance is, given the port that a label names: `HOST:PORT`.
pub type Place<'a> = dyn Fn(Option<&str>) -> Result<String, String> + 'a;

/// One container, task or registered service.
pub struct Instance<'a> {
    /// Name of its service and its router where labels give none.
    pub service: &'a str,
    /// `.Name` in the default rule.
    pub called: &'a str,
    /// `.ContainerName` in the default rule.
    pub name: &'a str,
    pub labels: &'a BTreeMap<String, String>,
    /// `None`: it is no server now, and its services are there without it.
    pub place: Option<&'a Place<'a>>,
}

/// The rule of routers that have none: a template with `.Name`, `.ContainerName` and `.Labels`.
#[derive(Debug)]
pub struct DefaultRule(Template);

impl DefaultRule {
    pub fn parse(text: &str) -> Result<Self, String> {
        Template::parse(text).map(Self)
    }

    fn of(&self, instance: &Instance<'_>) -> Result<String, String> {
        let texts = [("Name", instance.called), ("ContainerName", instance.name)];
        self.0.render(&texts, "Labels", instance.labels)
    }
}

/// What an instance says, and what is wrong with it: each text names a label or an object.
pub fn read(instance: &Instance<'_>, rule: &DefaultRule) -> (Configuration, Vec<String>) {
    let decoded = decode::decode(instance.labels);
    if !decoded.problems.is_empty() && !decoded.is_contained {
        return (Configuration::default(), decoded.problems);
    }
    defaults::complete(decoded, instance, rule)
        .unwrap_or_else(|problem| (Configuration::default(), vec![problem]))
}

/// Logs what is wrong with an instance. One without labels of ours may not be meant to be served at all.
pub fn tell(what: &str, name: &str, labels: &BTreeMap<String, String>, problems: &[String]) {
    let meant = labels.keys().any(|label| is_ours(label));
    for problem in problems {
        if meant {
            error!("{what} `{name}`: {problem}");
        } else {
            debug!("{what} `{name}`: {problem}");
        }
    }
}
