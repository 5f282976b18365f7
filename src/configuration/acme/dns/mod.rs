//! DNS-01 (RFC 8555 §8.4): proves a name, also a wildcard, by the TXT record `_acme-challenge.NAME`.
//!
//! Traefik v3: `dnsChallenge`. Codes of providers, their environment variables (each also with `_FILE`) and the order of
//! the steps are lego's, which Traefik uses. Aliases of `_acme-challenge.NAME` are followed, unless
//! `LEGO_DISABLE_CNAME_SUPPORT` is `true`; the zone is the one with an SOA record.
//!
//! Differs: several values of one name coexist if the provider supports that (lego's `rfc2136` replaces them),
//! `delayBeforeChecks` applies once instead of before each check, and anything that a provider's client does not support is
//! rejected by name.

mod acmedns;
pub mod addresses;
mod allinkl;
mod api;
mod azure;
mod cloudflare;
mod described;
mod designate;
mod duckdns;
mod gcloud;
mod library;
mod loopia;
mod ovh;
mod programs;
mod providers;
mod query;
mod rest;
mod rfc2136;
mod route53;
mod sets;
mod single_value_lock;
mod special;
#[cfg(test)]
mod testing;
mod variables;
mod visible;
pub(crate) mod xml;

use std::collections::HashMap;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use self::query::NameServers;
use self::single_value_lock::Places;
use self::variables::Variables;
use self::visible::PropagationCheck;
use super::challenge::{Challenge, SolveError, Solver};
use super::options::DnsChallenge;

/// Longest wait for one change at a provider, with its retries.
const CHANGE_MAX: Duration = Duration::from_mins(3);

/// Why `dnsChallenge` cannot work as it is configured. The text names what to change.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("dnsChallenge.provider is not set; it is one of: {known}")]
    NoProvider { known: String },
    #[error("dnsChallenge.provider: unknown provider `{code}`; supported providers: {known}")]
    Unknown { code: String, known: String },
    #[error("dnsChallenge.provider: lego's provider `{code}` is not built in: use {instead}")]
    NotBuilt { code: String, instead: String },
    #[error(
        "dnsChallenge.provider `{code}` needs the environment variable{} {}",
        if names.len() == 1 { "" } else { "s" }, names.join(", ")
    )]
    Missing { code: String, names: Vec<String> },
    #[error("environment variable {name}: reading `{path}`: {source}")]
    File { name: String, path: String, source: std::io::Error },
    #[error("dnsChallenge.provider `{code}`: {reason}")]
    Refused { code: String, reason: String },
    #[error(
        "dnsChallenge.provider `{code}`: this system has no CA certificates: install ca-certificates, or set SSL_CERT_FILE"
    )]
    NoAuthorities { code: String },
    #[error("dnsChallenge.resolvers: {0}")]
    Resolvers(String),
}

/// A TXT record to add or remove.
struct Txt<'a> {
    /// Ends with a dot.
    name: String,
    /// Its zone, with a trailing dot; empty if it is not needed.
    zone: String,
    value: String,
    /// For programs that make the value themselves.
    challenge: &'a Challenge,
}

/// A client that adds and removes TXT records.
#[async_methods]
trait Records: Send + Sync {
    /// Adds a value to the existing ones. A duplicate is not an error.
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String>;

    /// Takes a value away, and no other.
    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String>;

    /// Whether it reads [`Txt::zone`].
    fn needs_zone(&self) -> bool {
        true
    }

    /// Asks the provider whether all its name servers have a value that was added.
    async fn publication(&self, _txt: &Txt<'_>) -> Result<Publication, String> {
        Ok(Publication::Unknown)
    }
}

/// What a provider reports about a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Publication {
    Pending,
    Complete,
    /// The provider does not tell.
    Unknown,
}

/// The values of [`Txt::name`] and [`Txt::zone`].
#[derive(Clone)]
struct Location {
    name: String,
    zone: String,
}

impl Location {
    fn txt(self, challenge: &Challenge) -> Txt<'_> {
        Txt { name: self.name, zone: self.zone, value: challenge.txt(), challenge }
    }
}

/// Solves DNS-01 challenges through one provider.
pub(crate) struct Dns {
    code: String,
    records: Box<dyn Records>,
    /// Many providers replace the whole record set, so one of two concurrent changes would be lost.
    turn: Mutex<()>,
    /// Set if the provider stores only one value.
    places: Option<Places>,
    /// The name servers that resolve aliases and zones.
    names: NameServers,
    /// The name servers for zones, if they differ from `names`.
    zones: Option<NameServers>,
    follows_aliases: bool,
    checker: PropagationCheck,
    /// Where the current values were added. Another lookup before the removal could fail, or have another result.
    locations: parking_lot::Mutex<HashMap<String, Location>>,
}

impl Dns {
    /// Reads the provider's settings from the environment. It reads files, so call it at startup.
    pub(crate) fn new(options: &DnsChallenge) -> Result<Self, Error> {
        Self::with(options, &Variables::of_process())
    }

    fn with(options: &DnsChallenge, variables: &Variables) -> Result<Self, Error> {
        let names = if options.resolvers.is_empty() {
            NameServers::of_system()
        } else {
            NameServers::new(&options.resolvers)
        };
        let names = names.map_err(Error::Resolvers)?;
        let provider = providers::provider(&options.provider, variables)?;
        let disabled = variables.optional("LEGO_DISABLE_CNAME_SUPPORT");
        Ok(Self {
            code: options.provider.clone(),
            records: provider.records,
            turn: Mutex::new(()),
            places: provider.pause.map(Places::new),
            names,
            zones: provider.zones,
            follows_aliases: !disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")),
            checker: PropagationCheck::new(
                options,
                provider.propagation_timeout,
                provider.interval,
                provider.margin,
            ),
            locations: parking_lot::Mutex::default(),
        })
    }

    /// Some name servers return no SOA records, so the zone is looked up only if the provider or the caller needs it.
    async fn locate(&self, challenge: &Challenge, with_zone: bool) -> Result<Location, SolveError> {
        let mut name = format!("_acme-challenge.{}.", challenge.name);
        if self.follows_aliases {
            name = self.names.behind_aliases(&name).await.map_err(|reason| {
                SolveError(format!("dns-01: looking up the CNAME of `{name}`: {reason}"))
            })?;
        }
        if !with_zone && !self.records.needs_zone() {
            return Ok(Location { name, zone: String::new() });
        }
        let servers = self.zones.as_ref().unwrap_or(&self.names);
        let zone = servers.zone_of(&name).await.map_err(|reason| {
            SolveError(format!("dns-01: looking for the zone of `{name}`: {reason}"))
        })?;
        Ok(Location { name, zone })
    }

    fn failed(&self, doing: &str, txt: &Txt<'_>, reason: &str) -> SolveError {
        SolveError(format!(
            "dns-01: {} `{}` at provider `{}`: {reason}",
            doing, txt.name, self.code
        ))
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), SolveError> {
        let _turn = self.turn.lock().await;
        let removed = timeout(CHANGE_MAX, self.records.remove(txt)).await;
        removed
            .unwrap_or_else(|_elapsed| Err(format!("no response within {CHANGE_MAX:?}")))
            .map_err(|reason| self.failed("removing", txt, &reason))
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), SolveError> {
        let _turn = self.turn.lock().await;
        let added = timeout(CHANGE_MAX, self.records.add(txt)).await;
        added
            .unwrap_or_else(|_elapsed| Err(format!("no response within {CHANGE_MAX:?}")))
            .map_err(|reason| self.failed("adding", txt, &reason))
    }
}

#[async_methods]
impl Solver for Dns {
    fn kind(&self) -> &'static str {
        "dns-01"
    }

    fn is_alone(&self) -> bool {
        self.places.is_some()
    }

    async fn present(&self, challenge: &Challenge, failures: u32) -> Result<(), SolveError> {
        let location = self.locate(challenge, self.checker.need_zone()).await?;
        self.locations.lock().insert(challenge.txt(), location.clone());
        let txt = location.txt(challenge);
        if let Some(places) = &self.places {
            places.take(place(&self.code, &txt.name), &txt.value).await;
        }
        debug!(name = %txt.name, zone = %txt.zone, provider = %self.code, "adding a TXT record");
        self.add(&txt).await?;
        let is_published = self.checker.until_published(&*self.records, &txt).await;
        let servers = self.zones.as_ref().unwrap_or(&self.names);
        if let Err(reason) = self.checker.until_visible(&self.names, servers, &txt).await {
            // The CA will not check this record.
            if let Err(error) = self.remove(&txt).await {
                warn!(%error, "a TXT record was not removed");
            }
            return Err(self.failed("waiting for", &txt, &reason));
        }
        sleep(self.checker.margin(is_published, failures)).await;
        Ok(())
    }

    async fn clean_up(&self, challenge: &Challenge) -> Result<(), SolveError> {
        let value = challenge.txt();
        let _freed = self.places.as_ref().map(|places| Freed(places, &value));
        let known = self.locations.lock().remove(&value);
        let location = match known {
            Some(location) => location,
            None => self.locate(challenge, false).await?,
        };
        self.remove(&location.txt(challenge)).await
    }
}

/// Frees the place of a value in any case, also where it cannot be taken away in time.
struct Freed<'a>(&'a Places, &'a str);

impl Drop for Freed<'_> {
    fn drop(&mut self) {
        self.0.free(self.1);
    }
}

/// The scope of the only value that a single-value provider stores: the record, or the customer's whole domain.
fn place<'a>(code: &str, name: &'a str) -> &'a str {
    let of_domain = matches!(code, "duckdns" | "freemyip" | "ddnss");
    let dots = name.rmatch_indices('.').skip(1);
    // `x.duckdns.org.` has all that is below it.
    match dots.map(|(at, _)| at).nth(2).filter(|_| of_domain) {
        Some(at) => name.get(at + 1..).unwrap_or(name),
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Propagation;

    #[test]
    fn some_keep_one_value_for_a_whole_domain() {
        let name = "_acme-challenge.a.x.duckdns.org.";
        assert_eq!(place("duckdns", name), "x.duckdns.org.");
        assert_eq!(place("duckdns", "_acme-challenge.x.duckdns.org."), "x.duckdns.org.");
        assert_eq!(place("exec", name), name);
    }

    /// Behind a name server without SOA records, `exec` and `httpreq` could not be used at all. Nor may a failed lookup of
    /// the alias stop them.
    #[tokio::test]
    async fn own_programs_need_no_zone_without_a_propagation_check() {
        let options = DnsChallenge {
            provider: "exec".to_owned(),
            resolvers: vec!["127.0.0.1:1".to_owned()],
            propagation: Some(Propagation { disable_checks: true, ..Propagation::default() }),
            ..DnsChallenge::default()
        };
        let variables = Variables::new(|name| match name {
            "EXEC_PATH" => Some("true".to_owned()),
            "EXEC_POLLING_INTERVAL" => Some("10ms".to_owned()),
            _ => None,
        });
        let dns = Dns::with(&options, &variables).unwrap();
        let (name, token) = ("a.test".to_owned(), "t".to_owned());
        let challenge = Challenge { name, token, key_authorization: "t.k".to_owned() };
        dns.present(&challenge, 0).await.unwrap();
        dns.clean_up(&challenge).await.unwrap();
    }
}
