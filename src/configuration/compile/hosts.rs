//! The hosts that a router names, and what a TLS handshake for one of them gets.

use std::sync::Arc;

use pontoon_tls::Pair;

use super::compilation::Compiled;
use super::source::split;
use super::tls::Tls;

/// The outcome of a TLS handshake.
pub enum Handshake {
    /// This may be the default certificate.
    Serves(Arc<Pair>),
    /// No certificate has the name, and `sniStrict` is set.
    UnknownName,
    /// The TLS options are missing, invalid or in conflict.
    Closed,
}

impl Compiled {
    /// The names in the rule of an HTTP router.
    pub fn hosts(&self, router: &str) -> Vec<String> {
        let rule = self.memory.routers.get(router).and_then(|it| it.rule.as_ref());
        rule.map(|rule| rule.hosts()).unwrap_or_default()
    }

    /// For HTTPS, where the host selects the TLS options.
    pub fn handshake(&self, entry_point: &str, host: &str) -> Handshake {
        let name = pontoon_plan::near_name(entry_point).map_or(entry_point, |(name, _)| name);
        let tables = self.plan.entry_points.get(name).map(|it| &it.tls);
        let open = tables.filter(|it| it.certificate(host).is_some());
        let options = open.and_then(|it| it.options_of(host));
        options.map_or(Handshake::Closed, |options| self.memory.tls.handshake(options, host))
    }

    /// The certificate that visitors get for `host`, if there is one for that name.
    pub fn certificate_of(&self, host: &str) -> Option<Arc<Pair>> {
        self.memory.tls.certificate_of(host)
    }

    /// The private key of a certificate that a provider has configured, in PEM.
    pub fn configured_key(&self, pair: &Arc<Pair>) -> Option<&str> {
        self.memory.tls.key_of(pair, &self.memory.sources)
    }

    /// For a TCP router that terminates TLS with `options`.
    pub fn tcp_handshake(&self, router: &str, options: &str, host: &str) -> Handshake {
        self.memory.tls.handshake(&Tls::qualify(options, split(router).1), host)
    }
}
