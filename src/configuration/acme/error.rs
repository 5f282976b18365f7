//! Errors of requests to a CA, and their classification.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use instant_acme::Problem;
use pontoon_upstream::FetchError;
use tokio::time::Instant;

use super::keys::KeyError;

/// Longest text of a problem that is kept: it goes to the log, and to every peer. A link in it, as for a paused account, has
/// some hundred bytes for each name.
const DETAIL_BYTES_MAX: usize = 8000;
/// Longest type of a problem.
const KIND_CHARS_MAX: usize = 64;

/// Why a request to a CA failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("request to `{url}` failed: {reason}")]
    Url { url: String, reason: String },
    #[error("requesting {url}: {source}")]
    Fetch { url: String, source: FetchError },
    /// The CA rejected the request. `after` is its `Retry-After`.
    #[error("the CA rejected the request: {why}")]
    Refused { why: Refusal, after: Option<Duration> },
    #[error("{url} returned status {status}")]
    Status { url: String, status: StatusCode, after: Option<Duration> },
    #[error("{url} returned an unexpected response: {reason}")]
    Unexpected { url: String, reason: String },
    /// The order or one of its challenges has failed permanently.
    #[error("the CA marked the order as invalid: {0}")]
    GivenUp(Refusal),
    #[error("timed out waiting for the CA")]
    Late(Option<Duration>),
    /// The error of a concurrent request whose result this caller shares.
    #[error(transparent)]
    Before(Arc<Error>),
    #[error("option `profile`: the CA does not offer `{profile}`, only `{offered}`")]
    Profile { profile: String, offered: String },
    #[error("the CA does not support account key rollover")]
    NoKeyChange,
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("request to the CA failed: {0}")]
    Client(instant_acme::Error),
}

impl Error {
    /// The last part of the problem's type, such as `rateLimited` (RFC 8555 §6.7).
    pub(crate) fn kind(&self) -> &str {
        self.refusal().map_or("", |refusal| &refusal.kind)
    }

    /// The problem document that the CA sent, if any.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused { why, .. } | Self::GivenUp(why) => Some(why),
            Self::Before(error) => error.refusal(),
            Self::Url { .. }
            | Self::Fetch { .. }
            | Self::Status { .. }
            | Self::Unexpected { .. }
            | Self::Late(_)
            | Self::Profile { .. }
            | Self::NoKeyChange
            | Self::Key(_)
            | Self::Client(_) => None,
        }
    }

    /// Whether the CA is unreachable or unavailable.
    pub(crate) fn is_unavailable(&self) -> bool {
        match self {
            Self::Fetch { .. } => true,
            Self::Status { status, .. } => status.is_server_error(),
            Self::Before(error) => error.is_unavailable(),
            _ => false,
        }
    }

    /// The CA does not work, or something else responds in its place.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Url { .. } | Self::Fetch { .. } | Self::Unexpected { .. } => true,
            Self::Status { .. } => !self.is_rate_limit(),
            Self::Refused { why, .. } | Self::GivenUp(why) => why.is_internal(),
            Self::Before(error) => error.is_outage(),
            Self::Client(error) => {
                matches!(error, instant_acme::Error::Json(_) | instant_acme::Error::Str(_))
            }
            Self::Late(_) | Self::Profile { .. } | Self::NoKeyChange | Self::Key(_) => false,
        }
    }

    /// Some CAs send a 429 without a problem document.
    pub(crate) fn is_rate_limit(&self) -> bool {
        if let Self::Before(error) = self {
            return error.is_rate_limit();
        }
        self.kind() == "rateLimited"
            || matches!(self, Self::Status { status: StatusCode::TOO_MANY_REQUESTS, .. })
    }

    /// No ACME server has responded, which may be different from another machine.
    pub(crate) fn is_unreachable(&self) -> bool {
        match self {
            Self::Url { .. } | Self::Fetch { .. } | Self::Unexpected { .. } => true,
            Self::Status { status, after, .. } => {
                after.is_none() && *status != StatusCode::TOO_MANY_REQUESTS
            }
            Self::Before(error) => error.is_unreachable(),
            Self::Refused { .. }
            | Self::GivenUp(_)
            | Self::Late(_)
            | Self::Profile { .. }
            | Self::NoKeyChange
            | Self::Key(_)
            | Self::Client(_) => false,
        }
    }

    /// The account is unknown or deactivated (RFC 8555, 7.3.6). The latter has no problem type of its own.
    pub(crate) fn is_account_gone(&self) -> bool {
        let is_deactivated = |why: &Refusal| {
            let text = why.text.to_ascii_lowercase();
            let mentions = |words: &[&str]| words.iter().any(|word| text.contains(word));
            why.kind == "unauthorized"
                && mentions(&["account"])
                && mentions(&["deactivated", "revoked", "not valid", "not active"])
        };
        match self {
            Self::Refused { why, .. } => why.kind == "accountDoesNotExist" || is_deactivated(why),
            Self::Before(error) => error.is_account_gone(),
            _ => false,
        }
    }

    /// There is no such order, or it is not ours.
    pub(crate) fn is_about_order(&self) -> bool {
        match self {
            Self::Refused { why, .. } => !why.is_transient() && why.kind != "accountDoesNotExist",
            Self::Status { status, .. } => {
                matches!(*status, StatusCode::NOT_FOUND | StatusCode::GONE)
            }
            Self::Before(error) => error.is_about_order(),
            _ => false,
        }
    }

    /// Whether the order can still succeed.
    pub(crate) fn leaves_order(&self) -> bool {
        match self {
            Self::Refused { why, .. } => why.is_transient(),
            Self::GivenUp(_) | Self::Profile { .. } | Self::NoKeyChange | Self::Key(_) => false,
            Self::Before(error) => error.leaves_order(),
            Self::Url { .. }
            | Self::Fetch { .. }
            | Self::Status { .. }
            | Self::Unexpected { .. }
            | Self::Late(_)
            | Self::Client(_) => true,
        }
    }

    /// Whether an order with fewer names might not get this error.
    pub(crate) fn may_be_about_names(&self) -> bool {
        match self {
            Self::Refused { why, .. } | Self::GivenUp(why) => !why.is_about_nonce(),
            Self::Late(_) | Self::Client(_) => true,
            Self::Before(error) => error.may_be_about_names(),
            Self::Url { .. }
            | Self::Fetch { .. }
            | Self::Status { .. }
            | Self::Unexpected { .. }
            | Self::Profile { .. }
            | Self::NoKeyChange
            | Self::Key(_) => false,
        }
    }

    /// The stored key of the account is of no use.
    pub(crate) fn is_about_key(&self) -> bool {
        matches!(
            self,
            Self::Key(KeyError::Account) | Self::Client(instant_acme::Error::KeyRejected)
        )
    }

    /// The delay that the CA demands before a retry.
    pub(crate) fn after(&self) -> Option<Duration> {
        match self {
            Self::Refused { after, .. } | Self::Status { after, .. } | Self::Late(after) => *after,
            Self::Before(error) => error.after(),
            Self::Url { .. }
            | Self::Fetch { .. }
            | Self::Unexpected { .. }
            | Self::GivenUp(_)
            | Self::Profile { .. }
            | Self::NoKeyChange
            | Self::Key(_)
            | Self::Client(_) => None,
        }
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            // The transport has already classified it.
            instant_acme::Error::Other(error) => match error.downcast::<Self>() {
                Ok(own) => *own,
                Err(error) => Self::Client(instant_acme::Error::Other(error)),
            },
            // Either a bad nonce, or a problem embedded in an order or a challenge.
            instant_acme::Error::Api(problem) => match Refusal::from(&problem) {
                why if why.is_about_nonce() => Self::Refused { why, after: None },
                why => Self::GivenUp(why),
            },
            instant_acme::Error::Timeout(next) => {
                let wait = |next| Instant::from_std(next).saturating_duration_since(Instant::now());
                Self::Late(next.map(wait))
            }
            error => Self::Client(error),
        }
    }
}

/// The relevant fields of a problem document (RFC 9457, RFC 8555 §6.7).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The last part of its type.
    pub kind: String,
    /// The details, in the words of the CA.
    pub text: String,
}

impl Refusal {
    /// A CA may reject any nonce (RFC 8555 §6.5).
    pub(crate) fn is_about_nonce(&self) -> bool {
        self.kind == "badNonce"
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.kind == "serverInternal"
    }

    /// Whether a later retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind.as_str(), "badNonce" | "rateLimited" | "serverInternal")
    }
}

impl From<&Problem> for Refusal {
    fn from(problem: &Problem) -> Self {
        let details = problem.subproblems.iter().map(|one| one.detail.as_deref());
        let details = std::iter::once(problem.detail.as_deref()).chain(details).flatten();
        let details: Vec<&str> = details.filter(|detail| !detail.is_empty()).collect();
        let mut text = details.join("; ");
        text.truncate(text.floor_char_boundary(DETAIL_BYTES_MAX));
        // The text comes from the CA, which must not be able to inject log lines.
        text.retain(|c| !c.is_control());
        let kind = problem.r#type.as_deref().unwrap_or_default().rsplit(':').next();
        let kind = kind.unwrap_or_default().chars().filter(|c| !c.is_control());
        Self { kind: kind.take(KIND_CHARS_MAX).collect(), text }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.text, self.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> Refusal {
        Refusal::from(&serde_json::from_str::<Problem>(text).unwrap())
    }

    #[test]
    fn a_problem_says_what_is_wrong_in_one_line_of_limited_length() {
        let text = r#"{"type":"urn:ietf:params:acme:error:compound","detail":"two\nnames",
            "subproblems":[{"type":"x:dns","detail":"no address"}]}"#;
        assert_eq!(problem(text).to_string(), "twonames; no address (compound)");
        let long = problem(&format!(r#"{{"detail":"{}"}}"#, "é".repeat(10_000)));
        assert!(long.to_string().len() < DETAIL_BYTES_MAX + 10);
        // Without its end the account stays paused.
        let link = format!("https://ca.test/sfe/v1/unpause?jwt={}", "a".repeat(2000));
        assert!(problem(&format!(r#"{{"detail":"see {link}"}}"#)).to_string().contains(&link));
    }

    /// A transport error passes through instant-acme unchanged.
    #[test]
    fn an_error_of_the_wire_stays_itself() {
        let why = Refusal { kind: "rateLimited".into(), text: "too many".into() };
        let own = Error::Refused { why, after: Some(Duration::from_mins(1)) };
        let error = Error::from(instant_acme::Error::Other(Box::new(own)));
        assert_eq!((error.kind(), error.after()), ("rateLimited", Some(Duration::from_mins(1))));
        assert_eq!(error.to_string(), "the CA rejected the request: too many (rateLimited)");
    }
}
