//! The options of a resolver that scheduling depends on, and the CAs whose certificates it accepts.

use super::inventory::Certificate;

/// Times are in seconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Policy {
    /// The CAs that issue for the resolver, `caServer` first.
    pub directories: Vec<String>,
    /// How long an unused certificate is still renewed.
    pub keep_unused: u64,
    /// The longest lifetime that renewal times are calculated from.
    pub lifetime_max: u64,
    pub proves_wildcards: bool,
    pub is_on_demand: bool,
    pub has_allow_list: bool,
    /// The identifier of the local CA's key. An ACME resolver has none.
    pub local_key: Option<String>,
}

impl Policy {
    pub(crate) fn ca_server(&self) -> &str {
        self.directories.first().map_or("", String::as_str)
    }

    pub(crate) fn is_staging(&self) -> bool {
        is_staging(self.ca_server())
    }

    /// The configured CA that `recorded` stands for. Of an imported certificate, only the origin may be known.
    pub(crate) fn directory(&self, recorded: &str) -> Option<&str> {
        let recorded = recorded.trim_end_matches('/');
        self.directories.iter().map(String::as_str).find(|url| {
            url.trim_end_matches('/').eq_ignore_ascii_case(recorded)
                || origin(url).eq_ignore_ascii_case(recorded)
        })
    }

    /// Whether a certificate from this CA will do. An unknown CA does, so that an import orders nothing. A trusted certificate
    /// is never replaced early by one from staging.
    pub(crate) fn accepts(&self, directory: &str, is_staging: bool) -> bool {
        if directory.is_empty() {
            return !is_staging || self.is_staging();
        }
        self.directory(directory).is_some() || (self.is_staging() && !is_staging)
    }

    /// A local CA accepts only what its key has signed. An import or a restore may bring certificates of another root.
    pub(crate) fn accepts_issuer(&self, certificate: &Certificate) -> bool {
        self.local_key
            .as_deref()
            .is_none_or(|key| certificate.leaf().identifier.split('.').next() == Some(key))
    }

    /// Whether the certificates that `other` orders will do.
    pub(crate) fn accepts_resolver(&self, other: &Self) -> bool {
        self.accepts(other.ca_server(), other.is_staging())
    }
}

/// Whether the URL is that of a CA for tests.
pub(crate) fn is_staging(directory: &str) -> bool {
    directory.contains("staging")
}

/// The scheme, host and port of a URL.
pub(crate) fn origin(url: &str) -> &str {
    let origin = url.match_indices('/').nth(2).and_then(|(at, _)| url.get(..at)).unwrap_or(url);
    origin.strip_suffix(":443").unwrap_or(origin)
}
