//! Options of `cluster.addressRecords`. Pontoon extension.

use std::collections::BTreeSet;

use pontoon_config::secret::Mark;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::dns_records::is_name;

/// The leader reads each name once a minute, which must fit the providers' rate limits.
const NAMES_MAX: usize = 32;

/// A and AAAA records at your own DNS provider, which the leader keeps equal to the fittest `publicAddresses` of the peers.
/// Default: off.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AddressRecords {
    /// The provider's code, as for DNS-01: `cloudflare`, `desec`, `digitalocean`, `exec`, `hetzner`, `ovh`, `pdns`, `rfc2136` or
    /// `route53`. Required.
    pub provider: String,
    /// From 1 to 32 names, such as `example.com` and `*.example.com`. They may be in several zones. Required.
    pub names: Vec<String>,
    /// File with the provider's variables, as `NAME=value` lines. It is read again after each failed call. Default: none, so
    /// they come from the environment.
    #[schemars(transform = Mark::Public)]
    #[schemars(extend("x-machine-specific" = true))]
    pub credentials_file: String,
    /// Write nothing, and show what would change in `pontoon cluster status`. Default: false.
    pub dry_run: bool,
}

impl AddressRecords {
    /// The names in lower case and without a final dot, each once.
    pub fn canonical_names(&self) -> Vec<String> {
        let canonical = |name: &String| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        self.names.iter().map(canonical).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Adds a sentence for each option that is missing or malformed.
    pub fn check(&self, problems: &mut Vec<String>) {
        let mut add = |text: String| problems.push(format!("cluster.addressRecords.{text}"));
        if self.provider.is_empty() {
            add("provider: is required, such as `cloudflare`".to_owned());
        }
        let names = self.canonical_names();
        if !(1..=NAMES_MAX).contains(&names.len()) {
            add(format!(
                "names: needs 1 to {NAMES_MAX} entries; further names can be aliases (CNAME) of these"
            ));
        }
        for name in names {
            let base = name.strip_prefix("*.").unwrap_or(&name);
            if !name.is_ascii() {
                add(format!("names: write `{name}` in its ASCII form, with `xn--`"));
            } else if !base.contains('.')
                || !is_name(base)
                || base.parse::<std::net::IpAddr>().is_ok()
            {
                add(format!(
                    "names: `{name}` is not a full domain name, such as `example.com` or `*.example.com`"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(names: &[&str]) -> AddressRecords {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        AddressRecords { provider: "exec".to_owned(), names, ..AddressRecords::default() }
    }

    #[test]
    fn spellings_of_one_name_are_one_name() {
        let options = options(&["Example.com.", "*.example.com", "example.com"]);
        assert_eq!(options.canonical_names(), ["*.example.com", "example.com"]);
    }

    #[test]
    fn only_full_names_and_wildcards_are_accepted() {
        let count = |names: &[&str]| {
            let mut problems = Vec::new();
            options(names).check(&mut problems);
            problems.len()
        };
        assert_eq!(count(&["a.test", "*.a.test.", "xn--bcher-kva.test"]), 0);
        let wrong =
            ["www", "@", "*", "*.test", "a.*.test", "bücher.test", "https://a.test", "192.0.2.1"];
        for name in wrong {
            assert_eq!(count(&[name]), 1, "{name}");
        }
        assert_eq!(count(&[]), 1);
    }
}
