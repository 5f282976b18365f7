//! Propagation checks for TXT records: the option `dnsChallenge.propagation`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Txt;
use super::query::{self, NameServers};
use crate::options::DnsChallenge;

/// The options, with the deprecated ones among them.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PropagationCheck {
    delay: Duration,
    /// Whether any check is enabled.
    any: bool,
    /// All name servers of the zone.
    authorities: bool,
    /// All of `resolvers`.
    recursive: bool,
    /// After which time it counts as failed.
    propagation_timeout: Duration,
    interval: Duration,
}

impl PropagationCheck {
    pub(super) fn new(
        options: &DnsChallenge,
        propagation_timeout: Duration,
        interval: Duration,
    ) -> Self {
        let propagation = options.propagation.clone().unwrap_or_default();
        let delay = propagation.delay_before_checks.positive();
        let delay = delay.or(options.delay_before_check.positive()).unwrap_or_default();
        Self {
            delay,
            any: !(propagation.disable_checks || options.disable_propagation_check),
            authorities: !propagation.disable_ans_checks,
            recursive: propagation.require_all_rns,
            propagation_timeout,
            interval,
        }
    }

    /// Whether the zone's authoritative servers are checked.
    pub(super) fn need_zone(&self) -> bool {
        self.any && self.authorities
    }

    /// Waits until the record is visible on the configured servers. The error names a server that still lacks it.
    pub(super) async fn until_visible(
        &self,
        names: &NameServers,
        zones: &NameServers,
        txt: &Txt<'_>,
    ) -> Result<(), String> {
        sleep(self.delay).await;
        if !self.any {
            return Ok(());
        }
        let end = Instant::now() + self.propagation_timeout;
        loop {
            let Err(reason) = self.check(names, zones, txt).await else { return Ok(()) };
            if Instant::now() + self.interval >= end {
                return Err(format!("not visible after {:?}: {reason}", self.propagation_timeout));
            }
            sleep(self.interval).await;
        }
    }

    async fn check(
        &self,
        names: &NameServers,
        zones: &NameServers,
        txt: &Txt<'_>,
    ) -> Result<(), String> {
        if self.recursive {
            let each: Vec<_> = names.each().iter().map(|server| vec![server.clone()]).collect();
            all_have(&each, txt).await?;
        }
        if self.authorities {
            all_have(&zones.authorities(&txt.zone).await?, txt).await?;
        }
        Ok(())
    }
}

/// Each server by its addresses.
async fn all_have(servers: &[Vec<String>], txt: &Txt<'_>) -> Result<(), String> {
    for addresses in servers {
        let texts = query::texts(addresses, &txt.name).await?;
        if !texts.contains(&txt.value) {
            let server = addresses.join(", ");
            return Err(format!("{server} does not have it, only {} other records", texts.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Propagation;

    fn checker(options: &DnsChallenge) -> PropagationCheck {
        PropagationCheck::new(options, Duration::from_mins(1), Duration::from_secs(2))
    }

    #[test]
    fn deprecated_options_mean_the_same() {
        let old = DnsChallenge {
            delay_before_check: pontoon_config::value::Duration::from_secs(3),
            disable_propagation_check: true,
            ..DnsChallenge::default()
        };
        let new = DnsChallenge {
            propagation: Some(Propagation {
                delay_before_checks: pontoon_config::value::Duration::from_secs(3),
                disable_checks: true,
                ..Propagation::default()
            }),
            ..DnsChallenge::default()
        };
        assert_eq!(checker(&old), checker(&new));
        assert!(checker(&DnsChallenge::default()).authorities);
    }

    #[test]
    fn who_is_asked_is_as_the_options_say() {
        let enabled_checks = |propagation| {
            let options =
                DnsChallenge { propagation: Some(propagation), ..DnsChallenge::default() };
            let checker = checker(&options);
            (checker.authorities, checker.recursive)
        };
        assert_eq!(enabled_checks(Propagation::default()), (true, false));
        let without = Propagation { disable_ans_checks: true, ..Propagation::default() };
        assert!(!enabled_checks(without).0);
        let all = Propagation { require_all_rns: true, ..Propagation::default() };
        assert_eq!(enabled_checks(all), (true, true));
    }
}
