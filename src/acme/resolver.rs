//! A certificate resolver, built from its options.

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{Challenge, ChallengeType};

use super::book::Book;
use super::challenge::Solver;
use super::dns::{self, Dns};
use super::options::Acme;
use super::shared::{HTTP_01, Shared, TLS_ALPN_01};

const DNS_01: &str = "dns-01";
const NO_CHALLENGE: &str = "it needs `httpChallenge`, `tlsChallenge` or `dnsChallenge`";
/// After so many failures in a row the next authority is asked.
const TRIES: u32 = 3;

/// A resolver that can order.
pub struct Resolver {
    pub name: String,
    pub options: Acme,
    solvers: Vec<Way>,
}

/// A way to prove a name.
#[derive(Clone)]
pub struct Way {
    pub(crate) solver: Arc<dyn Solver>,
    /// Between the answer and the request to look at it.
    pub delay: Duration,
}

/// Who is asked next.
#[derive(Debug, PartialEq, Eq)]
pub struct Authority<'a> {
    /// The URL of its directory.
    pub directory: &'a str,
    /// It only has to say that the names are proved: nothing is served of it.
    pub(crate) rehearsal: bool,
}

impl Resolver {
    /// What is wrong with the options, if they cannot work at all.
    pub fn new(name: &str, options: &Acme, book: &Arc<dyn Book>) -> Result<Self, String> {
        let mut solvers: Vec<Way> = Vec::new();
        if let Some(http) = &options.http_challenge {
            let solver = Arc::new(Shared::new(HTTP_01, book.clone()));
            solvers.push(Way { solver, delay: http.delay.into() });
        }
        if let Some(tls) = &options.tls_challenge {
            let solver = Arc::new(Shared::new(TLS_ALPN_01, book.clone()));
            solvers.push(Way { solver, delay: tls.delay.into() });
        }
        if let Some(dns) = &options.dns_challenge {
            let solver = Dns::new(dns).map_err(|error| format!("`dnsChallenge`: {error}"))?;
            solvers.push(Way { solver: Arc::new(solver), delay: Duration::ZERO });
        }
        if solvers.is_empty() {
            return Err(NO_CHALLENGE.to_owned());
        }
        Ok(Self { name: name.to_owned(), options: options.clone(), solvers })
    }

    /// What a start would say of the options. Variables that are missing here may be there: they are secrets.
    pub fn check(options: &Acme) -> Result<(), String> {
        match &options.dns_challenge {
            Some(dns) => match Dns::new(dns) {
                Ok(_) | Err(dns::Error::Missing { .. } | dns::Error::File { .. }) => Ok(()),
                Err(error) => Err(error.to_string()),
            },
            None if options.http_challenge.is_none() && options.tls_challenge.is_none() => {
                Err(NO_CHALLENGE.to_owned())
            }
            None => Ok(()),
        }
    }

    /// Whether a wildcard can be proved: authorities offer nothing but DNS-01 for it.
    pub(crate) fn proves_wildcards(&self) -> bool {
        self.solvers.iter().any(|way| way.solver.kind() == DNS_01)
    }

    /// The first way whose kind is among those that an authority offers.
    pub fn way(&self, offered: &[Challenge]) -> Option<(&Way, ChallengeType)> {
        self.solvers.iter().find_map(|way| {
            let one = offered.iter().find(|one| kind(&one.r#type) == way.solver.kind())?;
            Some((way, one.r#type.clone()))
        })
    }

    /// Whom to ask after so many `failures`; the next one at once where one does not answer. Each of `caServer` and
    /// `caServers` gets some tries. Where one of `caServers` is for tests (its URL says `staging`), the names are proved
    /// there first, so that what is wrong with them does not use up what the others allow.
    pub fn authorities(&self, failures: u32, rehearsed: bool) -> Vec<Authority<'_>> {
        let staging = |url: &&String| url.contains("staging");
        let others = &self.options.ca_servers;
        let real = std::iter::once(&self.options.ca_server)
            .chain(others.iter().filter(|url| !staging(url) && **url != self.options.ca_server));
        let mut all: Vec<_> =
            real.map(|directory| Authority { directory, rehearsal: false }).collect();
        let round = usize::try_from(failures / TRIES).unwrap_or_default();
        let first = round % all.len();
        all.rotate_left(first);
        let rehearsal = others.iter().find(staging).filter(|url| **url != self.options.ca_server);
        if let Some(directory) = rehearsal.filter(|_| failures >= TRIES && !rehearsed) {
            all.insert(0, Authority { directory, rehearsal: true });
        }
        all
    }
}

/// As authorities call it.
pub fn kind(of: &ChallengeType) -> &str {
    match of {
        ChallengeType::Http01 => HTTP_01,
        ChallengeType::TlsAlpn01 => TLS_ALPN_01,
        ChallengeType::Dns01 => DNS_01,
        ChallengeType::Unknown(kind) => kind,
        _ => "another",
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use pontoon_state::{Documents, Revision};
    use tokio::sync::watch;

    use super::super::book::{Asked, BookError, Changes};
    use super::super::options::{HttpChallenge, TlsChallenge};
    use super::*;

    struct Nowhere;

    #[async_trait]
    impl Book for Nowhere {
        fn documents(&self) -> Arc<Documents> {
            Arc::default()
        }
        fn asked(&self) -> Arc<Asked> {
            Arc::default()
        }
        fn watch(&self) -> watch::Receiver<Revision> {
            watch::channel(Revision(0)).1
        }
        async fn store(&self, _: &str, _: Changes) -> Result<Revision, BookError> {
            Err(BookError(String::new()))
        }
        async fn everywhere(&self, _: Revision) -> Result<(), BookError> {
            Ok(())
        }
    }

    fn resolver(others: &[&str]) -> Resolver {
        let options = Acme {
            ca_server: "https://a.test/".to_owned(),
            ca_servers: others.iter().map(|&url| url.to_owned()).collect(),
            tls_challenge: Some(TlsChallenge::default()),
            ..Acme::default()
        };
        let book: Arc<dyn Book> = Arc::new(Nowhere);
        Resolver::new("le", &options, &book).unwrap()
    }

    fn offered(kind: &str) -> Challenge {
        let text = format!(r#"{{"type":"{kind}","url":"u","token":"t","status":"pending"}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn a_way_waits_as_its_options_say() {
        let (entry_point, delay) =
            ("web".to_owned(), pontoon_config::value::Duration::from_secs(3));
        let options = Acme {
            http_challenge: Some(HttpChallenge { entry_point, delay }),
            tls_challenge: Some(TlsChallenge { delay }),
            ..Acme::default()
        };
        let book: Arc<dyn Book> = Arc::new(Nowhere);
        let resolver = Resolver::new("le", &options, &book).unwrap();
        for kind in [HTTP_01, TLS_ALPN_01] {
            let way = resolver.way(&[offered(kind)]).unwrap().0;
            assert_eq!((way.solver.kind(), way.delay), (kind, Duration::from_secs(3)));
        }
        assert!(resolver.way(&[offered("dns-01"), offered("later-02")]).is_none());
    }

    #[test]
    fn each_authority_gets_some_tries_in_turn() {
        let resolver = resolver(&["https://a.test/", "https://b.test/"]);
        let asked = |failures| resolver.authorities(failures, false)[0].directory;
        let all: Vec<&str> = (0..7).map(asked).collect();
        let (a, b) = ("https://a.test/", "https://b.test/");
        assert_eq!(all, [a, a, a, b, b, b, a]);
        let real = |directory| Authority { directory, rehearsal: false };
        assert_eq!(resolver.authorities(3, false), [real(b), real(a)], "if b does not answer");
    }

    #[test]
    fn after_failures_names_are_proved_to_a_staging_authority_first() {
        let resolver = resolver(&["https://staging.a.test/", "https://b.test/"]);
        let asked = |failures, rehearsed| resolver.authorities(failures, rehearsed).remove(0);
        assert_eq!(asked(2, false).directory, "https://a.test/");
        let staging = Authority { directory: "https://staging.a.test/", rehearsal: true };
        assert_eq!(asked(3, false), staging);
        let real = Authority { directory: "https://b.test/", rehearsal: false };
        assert_eq!(asked(3, true), real);
    }
}
