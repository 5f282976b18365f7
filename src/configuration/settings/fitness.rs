//! Options of `cluster.fitness`. Pontoon extension.

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How this peer's fitness is measured. DNS answers, floating addresses and `/ready/fit` follow it.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Fitness {
    /// Time between two probes or checks, from 100 ms to 1 min. Damping scales with it, so it should be equal on all peers.
    /// Default: 1 s.
    #[default(Duration::from_secs(1))]
    pub interval: Duration,
    /// Let the other peers probe the TCP entry points at this peer's public and floating addresses. Default: true.
    #[default(true)]
    pub probes: bool,
    /// Absolute path of a program that is run without arguments at each interval. After two failures in a row, clients are
    /// sent to other peers. Default: none.
    pub check: String,
    /// Time after which `check` is killed and counts as failed. Default: 2 s.
    #[default(Duration::from_secs(2))]
    pub check_timeout: Duration,
}

impl Fitness {
    pub(crate) fn validate(&self, problems: &mut Vec<String>) {
        let mut add = |text: &str| problems.push(format!("cluster.fitness.{text}"));
        if !(Duration::from_millis(100)..=Duration::from_secs(60)).contains(&self.interval) {
            add("interval: must be from 100 ms to 1 min");
        }
        if !self.check.is_empty() && !self.check.starts_with('/') {
            add(&format!("check: `{}` is not the absolute path of a program", self.check));
        }
        if self.check_timeout.positive().is_none() {
            add("checkTimeout: must be more than 0");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_invalid_fitness_option_is_named() {
        for (key, value) in
            [("interval", "99ms"), ("interval", "2m"), ("check", "ping"), ("checkTimeout", "0s")]
        {
            let mut found = Vec::new();
            serde_json::from_value::<Fitness>(json!({key: value})).unwrap().validate(&mut found);
            assert!(found.len() == 1 && found[0].contains(&format!(".{key}:")), "{found:?}");
        }
    }
}
