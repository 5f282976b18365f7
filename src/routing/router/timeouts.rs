//! `respondingTimeouts` of a router: time limits of its requests in place of the entry point's.
//!
//! Traefik v3.8: HTTP routers, `respondingTimeouts`. Both limits count from when the router gets the request, and
//! `http::Limited` keeps them.

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `respondingTimeouts` of a router.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RespondingTimeouts {
    /// Timeout for reading the whole request; 0 means no limit. Default: the entry point's.
    pub read_timeout: Option<Duration>,
    /// Timeout until the client has the whole response, including the time in middlewares and upstreams; 504 if there is no
    /// response by then. Must not be below `readTimeout`; 0 means no limit. Default: the entry point's.
    pub write_timeout: Option<Duration>,
}

/// A request would have to be here later than its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("respondingTimeouts: readTimeout {read} must not exceed writeTimeout {write}")]
pub struct OrderError {
    read: Duration,
    write: Duration,
}

impl RespondingTimeouts {
    /// Refuses what cannot be kept.
    pub fn check(&self) -> Result<(), OrderError> {
        let (Some(read), Some(write)) = (self.read_timeout, self.write_timeout) else {
            return Ok(());
        };
        match (read.positive(), write.positive()) {
            (Some(longer), Some(limit)) if longer > limit => Err(OrderError { read, write }),
            (None, Some(_)) => Err(OrderError { read, write }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(json: &str) -> Result<(), String> {
        let timeouts: RespondingTimeouts = serde_json::from_str(json).unwrap();
        timeouts.check().map_err(|error| error.to_string())
    }

    #[test]
    fn a_request_may_not_take_longer_than_its_response() {
        for right in [
            "{}",
            r#"{"readTimeout": "30s"}"#,
            r#"{"readTimeout": "30s", "writeTimeout": "30s"}"#,
            r#"{"readTimeout": "30s", "writeTimeout": 0}"#,
        ] {
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for wrong in [
            r#"{"readTimeout": "31s", "writeTimeout": "30s"}"#,
            r#"{"readTimeout": 0, "writeTimeout": "30s"}"#,
        ] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }
}
