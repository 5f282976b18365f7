//! Fast paths that parse and serialize common header names without per-byte work.

use http::HeaderName;

macro_rules! names {
    ($($lower:literal $spelled:literal)*) => {
        /// The name, where it is a common one, capitalized as Go does or in lower case.
        pub(super) fn parse(spelled: &[u8]) -> Option<HeaderName> {
            if spelled.first().is_some_and(u8::is_ascii_lowercase) {
                return parse_lowercase(spelled);
            }
            $(if spelled == $spelled.as_bytes() {
                return Some(const { HeaderName::from_static($lower) });
            })*
            None
        }

        /// The name, where it is a common one in lower case.
        pub(crate) fn parse_lowercase(spelled: &[u8]) -> Option<HeaderName> {
            $(if spelled == $lower.as_bytes() {
                return Some(const { HeaderName::from_static($lower) });
            })*
            None
        }

        /// The start of a common name's line.
        pub(super) fn line_start(name: &str) -> Option<&'static str> {
            match name {
                $($lower => Some(concat!($spelled, ": ")),)*
                _ => None,
            }
        }

        #[cfg(test)]
        pub(super) const ALL: &[&str] = &[$($spelled),*];
    };
}

names! {
    "accept" "Accept"
    "accept-encoding" "Accept-Encoding"
    "accept-language" "Accept-Language"
    "accept-ranges" "Accept-Ranges"
    "access-control-allow-origin" "Access-Control-Allow-Origin"
    "age" "Age"
    "authorization" "Authorization"
    "cache-control" "Cache-Control"
    "connection" "Connection"
    "content-disposition" "Content-Disposition"
    "content-encoding" "Content-Encoding"
    "content-language" "Content-Language"
    "content-length" "Content-Length"
    "content-range" "Content-Range"
    "content-type" "Content-Type"
    "cookie" "Cookie"
    "date" "Date"
    "etag" "Etag"
    "expires" "Expires"
    "host" "Host"
    "if-modified-since" "If-Modified-Since"
    "if-none-match" "If-None-Match"
    "keep-alive" "Keep-Alive"
    "last-modified" "Last-Modified"
    "location" "Location"
    "origin" "Origin"
    "pragma" "Pragma"
    "priority" "Priority"
    "range" "Range"
    "referer" "Referer"
    "retry-after" "Retry-After"
    "sec-ch-ua" "Sec-Ch-Ua"
    "sec-ch-ua-mobile" "Sec-Ch-Ua-Mobile"
    "sec-ch-ua-platform" "Sec-Ch-Ua-Platform"
    "sec-fetch-dest" "Sec-Fetch-Dest"
    "sec-fetch-mode" "Sec-Fetch-Mode"
    "sec-fetch-site" "Sec-Fetch-Site"
    "sec-fetch-user" "Sec-Fetch-User"
    "server" "Server"
    "set-cookie" "Set-Cookie"
    "strict-transport-security" "Strict-Transport-Security"
    "te" "Te"
    "trailer" "Trailer"
    "transfer-encoding" "Transfer-Encoding"
    "upgrade" "Upgrade"
    "upgrade-insecure-requests" "Upgrade-Insecure-Requests"
    "user-agent" "User-Agent"
    "vary" "Vary"
    "via" "Via"
    "www-authenticate" "Www-Authenticate"
    "x-content-type-options" "X-Content-Type-Options"
    "x-forwarded-for" "X-Forwarded-For"
    "x-forwarded-host" "X-Forwarded-Host"
    "x-forwarded-port" "X-Forwarded-Port"
    "x-forwarded-proto" "X-Forwarded-Proto"
    "x-forwarded-server" "X-Forwarded-Server"
    "x-frame-options" "X-Frame-Options"
    "x-real-ip" "X-Real-Ip"
    "x-request-id" "X-Request-Id"
}
