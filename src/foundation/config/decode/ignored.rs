//! Keys that Traefik accepts in files and ignores: they are for labels, or for its own providers.

/// Where the key stands, the key, and the remedy.
const IGNORED: [(&str, &str, &str); 10] = [
    ("http.services.loadBalancer.servers", "port", "write the port in `url`"),
    ("http.services.loadBalancer.servers", "scheme", "write the scheme in `url`"),
    ("tcp.services.loadBalancer.servers", "port", "write the port in `address`"),
    ("udp.services.loadBalancer.servers", "port", "write the port in `address`"),
    ("http.services.weighted.services", "grpcStatus", "remove it"),
    ("http.routers.tls", "resolvedOptions", "use `options`"),
    ("http.middlewares.buffering", "disableRequestBuffer", "remove it"),
    ("http.middlewares.buffering", "disableResponseBuffer", "remove it"),
    ("http.middlewares.redirectScheme", "forcePermanentRedirect", "use `permanent`"),
    ("http.routers", "deniedEncodedPathCharacters", "use an `encodedCharacters` middleware"),
];

/// What to write instead, if `key` is ignored at `place`.
pub(super) fn remedy(place: &str, key: &str) -> Option<&'static str> {
    let found =
        IGNORED.iter().find(|(at, known, _)| *at == place && known.eq_ignore_ascii_case(key));
    found.map(|(_, _, remedy)| *remedy)
}
