//! Checks the registered claims of a token (RFC 7519, section 4.1), and passes claims on as request headers.

use std::collections::BTreeMap;
use std::time::Duration;

use ::http::{HeaderName, HeaderValue};
use pontoon_base::clock;
use pontoon_json::{items, printed};
use pontoon_middleware::sanitize_header_value;
use serde_json::Value;

pub use crate::path::{find, find_all};

/// An empty text accepts any value.
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub audience: &'a str,
    /// Allowed clock skew.
    pub leeway: Duration,
}

impl Expected<'_> {
    /// `exp` and `nbf` are checked if present.
    pub fn check(&self, claims: &Value) -> Result<(), &'static str> {
        let (now, leeway) = (clock::now().as_secs_f64(), self.leeway.as_secs_f64());
        let holds = |name: &str, test: &dyn Fn(f64) -> bool| {
            claims.get(name).is_none_or(|time| time.as_f64().is_some_and(test))
        };
        let mut audiences = items(&claims["aud"]).iter().chain([&claims["aud"]]);
        let checks = [
            (holds("exp", &|time| now - leeway < time), "the token has expired"),
            (holds("nbf", &|time| now + leeway >= time), "the token is not valid yet"),
            (
                self.issuer.is_empty() || claims["iss"] == self.issuer,
                "the token is from another issuer",
            ),
            (
                self.audience.is_empty() || audiences.any(|one| one == self.audience),
                "the token is for another audience",
            ),
        ];
        checks.iter().find(|(passes, _)| !passes).map_or(Ok(()), |(_, message)| Err(message))
    }
}

/// The headers of the option `forwardHeaders`, each with the path of its claim.
pub fn forwarded(option: &BTreeMap<String, String>) -> Result<Vec<(HeaderName, String)>, String> {
    let pair = |(name, path): (&String, &String)| {
        let invalid = |_error| format!("`forwardHeaders`: `{name}` is not a valid header name");
        Ok((name.parse().map_err(invalid)?, path.clone()))
    };
    option.iter().map(pair).collect()
}

/// The claim at `path` as a header value. A list becomes one line (RFC 9110, section 5.6.1), since servers limit the number of lines.
pub fn header_value(claims: &Value, path: &str) -> Option<HeaderValue> {
    let item = |value: &Value| match printed(value) {
        // A group named `a,admins` must not read as two.
        text if text.contains([',', '"']) && value.is_string() => {
            format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
        }
        text => text.into_owned(),
    };
    let text = match find(claims, path)? {
        Value::Array(list) if list.is_empty() => return None,
        Value::Array(list) => list.iter().map(item).collect::<Vec<_>>().join(", ").into(),
        single => printed(single),
    };
    sanitize_header_value(&text).parse().ok()
}

/// The name for the access log: the claim at `path`, by default `sub`.
pub fn username(claims: &Value, path: Option<&str>) -> Option<String> {
    find(claims, path.unwrap_or("sub")).map(|user| sanitize_header_value(&printed(user)))
}
