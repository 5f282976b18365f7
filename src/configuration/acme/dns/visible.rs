//! Propagation checks for TXT records: the option `dnsChallenge.propagation`.
//!
//! Name servers are often anycast, and a CA asks from several continents. So a record that is visible here may still be missing
//! there, unless the provider reports that all its servers have it.

use std::time::Duration;

use pontoon_base::waits::capped;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::query::{self, NameServers};
use super::{Publication, Records, Txt};
use crate::options::DnsChallenge;

/// Each failure of an order multiplies the margin by this.
const MARGIN_GROWTH: u32 = 3;
/// After this many errors, the provider is no longer asked about a change. The credentials may lack the permission.
const STATUS_ERRORS_MAX: u32 = 3;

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
    /// From the first sight of the record to the first validation.
    margin: Duration,
}

impl PropagationCheck {
    pub(super) fn new(
        options: &DnsChallenge,
        propagation_timeout: Duration,
        interval: Duration,
        margin: Duration,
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
            margin,
        }
    }

    /// Whether the zone's authoritative servers are checked.
    pub(super) fn need_zone(&self) -> bool {
        self.any && self.authorities
    }

    /// Waits while the provider reports the change as pending. Returns whether it has confirmed the publication.
    pub(super) async fn until_published(&self, records: &dyn Records, txt: &Txt<'_>) -> bool {
        let poll = async {
            let mut errors = 0;
            loop {
                match records.publication(txt).await {
                    Ok(Publication::Complete) => return Ok(true),
                    Ok(Publication::Unknown) => return Ok(false),
                    Ok(Publication::Pending) => {}
                    Err(error) if errors + 1 >= STATUS_ERRORS_MAX => return Err(error),
                    Err(_) => errors += 1,
                }
                sleep(self.interval).await;
            }
        };
        let result = timeout(self.propagation_timeout, poll).await;
        let result = result.unwrap_or_else(|_elapsed| Err("the change is still pending".into()));
        result.unwrap_or_else(|error| {
            warn!(error, name = txt.name, "the provider has not confirmed a TXT record");
            false
        })
    }

    /// How much longer to wait after the checks, if the order has failed `failures` times.
    pub(super) fn margin(&self, is_published: bool, failures: u32) -> Duration {
        if is_published && failures == 0 {
            return Duration::ZERO;
        }
        let margin = self.margin.saturating_mul(MARGIN_GROWTH.saturating_pow(failures));
        let margin = capped(margin.min(self.propagation_timeout));
        // Without checks, the delay has been a margin already.
        if self.any { margin } else { margin.saturating_sub(self.delay) }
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
        let (interval, margin) = (Duration::from_secs(2), Duration::from_secs(5));
        PropagationCheck::new(options, Duration::from_mins(1), interval, margin)
    }

    #[test]
    fn the_margin_grows_with_each_failure_up_to_the_timeout() {
        let checker = checker(&DnsChallenge::default());
        let margins = |is_published| {
            [0, 1, 2, 3, u32::MAX].map(|failures| checker.margin(is_published, failures).as_secs())
        };
        assert_eq!(margins(false), [5, 15, 45, 60, 60]);
        assert_eq!(margins(true), [0, 15, 45, 60, 60]);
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
