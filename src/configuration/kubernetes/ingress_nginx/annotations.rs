//! Annotations of ingress-nginx by their names without the prefix.

use std::collections::BTreeMap;

const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Annotations that cannot be obeyed here, and that may be there to keep somebody out: an ingress with one is not served.
const IMPOSSIBLE: [&str; 9] = [
    "auth-snippet",
    "enable-modsecurity",
    "enable-owasp-core-rules",
    "modsecurity-snippet",
    "modsecurity-transaction-id",
    "server-snippet",
    "stream-snippet",
    "auth-proxy-set-headers",
    "auth-tls-match-cn",
];

/// Annotations without an effect: requests are answered as well without them.
const WITHOUT_EFFECT: [&str; 2] = ["auth-cache-key", "mirror-target"];

const NUMBERS: [&str; 16] = [
    "canary-weight",
    "canary-weight-total",
    "cors-max-age",
    "limit-burst-multiplier",
    "limit-connections",
    "limit-rpm",
    "limit-rps",
    "permanent-redirect-code",
    "proxy-buffers-number",
    "proxy-connect-timeout",
    "proxy-next-upstream-timeout",
    "proxy-next-upstream-tries",
    "proxy-read-timeout",
    "session-cookie-expires",
    "session-cookie-max-age",
    "temporal-redirect-code",
];

const SIZES: [&str; 4] =
    ["client-body-buffer-size", "proxy-body-size", "proxy-buffer-size", "proxy-max-temp-file-size"];

/// The annotations of an ingress.
#[derive(Clone, Copy)]
pub(super) struct Annotations<'a>(pub(super) &'a BTreeMap<String, String>);

impl<'a> Annotations<'a> {
    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        let value = self.0.get(&format!("{PREFIX}{name}"))?.trim();
        (!value.is_empty()).then_some(value)
    }

    pub(super) fn is_true(self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// The parts between commas.
    pub(super) fn list(self, name: &str) -> Option<Vec<String>> {
        let parts = self.text(name)?.split(',').map(str::trim).filter(|part| !part.is_empty());
        Some(parts.map(str::to_owned).collect())
    }

    /// One of [`NUMBERS`]; `None` also where it is none.
    pub(super) fn number(self, name: &str) -> Option<i64> {
        debug_assert!(NUMBERS.contains(&name), "`{name}` is looked at by `passed_over`");
        self.text(name)?.trim_end_matches('s').parse().ok()
    }

    /// Bytes, as nginx writes them: `8k`, `1m`. One of [`SIZES`]; `None` also where it is none.
    pub(super) fn size(self, name: &str) -> Option<i64> {
        debug_assert!(SIZES.contains(&name), "`{name}` is looked at by `passed_over`");
        let lower = self.text(name)?.to_ascii_lowercase();
        let (digits, unit) = match lower.char_indices().last()? {
            (at, 'k') => (lower.get(..at)?, 1 << 10),
            (at, 'm') => (lower.get(..at)?, 1 << 20),
            (at, 'g') => (lower.get(..at)?, 1 << 30),
            _ => (lower.as_str(), 1),
        };
        digits.parse::<i64>().ok()?.checked_mul(unit)
    }

    /// The scheme of servers. What is not supported here is HTTP, as in Traefik.
    pub(super) fn scheme(self) -> Option<&'static str> {
        match self.text("backend-protocol").map(str::to_ascii_uppercase).as_deref() {
            None | Some("HTTP" | "AUTO_HTTP") => Some("http"),
            Some("HTTPS" | "GRPCS") => Some("https"),
            Some("GRPC") => Some("h2c"),
            Some(_) => None,
        }
    }

    /// What cannot be obeyed, and must not be passed over.
    pub(super) fn check(self) -> Result<(), String> {
        match IMPOSSIBLE.iter().find(|name| self.text(name).is_some_and(|value| value != "false")) {
            None => Ok(()),
            Some(name) => Err(format!(
                "annotation `{name}` is not supported: use a middleware, and remove the annotation"
            )),
        }
    }

    /// What cannot be obeyed, and is passed over: a sentence each.
    pub(super) fn passed_over(self) -> Vec<String> {
        let set = |names: &'static [&'static str]| {
            names.iter().filter_map(move |name| Some((*name, self.text(name)?)))
        };
        let numbers = set(&NUMBERS).filter(|(name, _)| self.number(name).is_none());
        let sizes = set(&SIZES).filter(|(name, _)| self.size(name).is_none());
        let protocol = set(&["backend-protocol"]).filter(|_| self.scheme().is_none());
        let without_effect =
            set(&WITHOUT_EFFECT).map(|(name, _)| (name, "has no effect".to_owned()));
        let sentence = |problem| move |(name, text)| (name, format!("`{text}` {problem}"));
        let all = numbers
            .map(sentence("is not a number"))
            .chain(sizes.map(sentence("is not a size: write `8k` or `1m`")))
            .chain(protocol.map(sentence("is not supported")))
            .chain(without_effect);
        all.map(|(name, problem)| format!("annotation `{name}` is ignored: {problem}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_nginx_reads_them() {
        let all = [
            ("proxy-body-size", "8k"),
            ("proxy-buffer-size", "x"),
            ("c", "1, 2,"),
            ("proxy-read-timeout", "60s"),
            ("limit-rps", "x"),
            ("backend-protocol", "FCGI"),
            ("server-snippet", "x"),
        ];
        let all = all.map(|(key, value)| (format!("{PREFIX}{key}"), value.to_owned())).into();
        let annotations = Annotations(&all);
        assert_eq!(annotations.size("proxy-body-size"), Some(8192));
        assert_eq!(annotations.list("c").unwrap(), ["1", "2"]);
        assert_eq!(annotations.number("proxy-read-timeout"), Some(60));
        assert_eq!(annotations.number("limit-rpm"), None);
        assert!(annotations.check().unwrap_err().contains("`server-snippet`"));
        assert_eq!(
            annotations.passed_over(),
            [
                "annotation `limit-rps` is ignored: `x` is not a number",
                "annotation `proxy-buffer-size` is ignored: `x` is not a size: write `8k` or `1m`",
                "annotation `backend-protocol` is ignored: `FCGI` is not supported",
            ]
        );
    }
}
