//! Errors of our own calls, as `application/problem+json` (RFC 9457).

use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode, header};
use pontoon_cluster::{ChangeError, ProposeError, ReadError, Revision};
use pontoon_config::decode;
use pontoon_http::Response;
use pontoon_peers::MissingPeers;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::response::{MISSING_PEERS, json_response, missing_peers_header};

/// Why a call was not carried out.
#[derive(Debug, Clone)]
pub struct Problem(Box<Content>);

#[derive(Debug, Clone)]
struct Content {
    status: StatusCode,
    detail: String,
    errors: Option<Vec<FieldError>>,
    /// Members beside those of the RFC.
    more: Map<String, Value>,
    header: Option<(HeaderName, HeaderValue)>,
}

/// An error (RFC 9457). It may also have `hint`, `revision`, `oldest`, `outcome` or `missingPeers`.
#[derive(Serialize, JsonSchema)]
pub struct ProblemDetails {
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'static str,
    status: u16,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    errors: Option<Vec<FieldError>>,
    #[serde(flatten)]
    more: Map<String, Value>,
}

/// One mistake in what was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FieldError {
    /// Keys from the root, with dots between; empty for the whole.
    pub path: String,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// From 1, in the body that was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<usize>,
}

impl FieldError {
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), hint: None, line: None, column: None }
    }

    #[must_use]
    pub fn with_hint(self, hint: Option<String>) -> Self {
        Self { hint, ..self }
    }
}

impl From<decode::Error> for FieldError {
    fn from(error: decode::Error) -> Self {
        let hint = error.hint.map(|known| format!("did you mean `{known}`?"));
        let known = |number: usize| (number > 0).then_some(number);
        Self {
            path: error.path,
            message: error.message,
            hint,
            line: known(error.line),
            column: known(error.column),
        }
    }
}

impl Problem {
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self(Box::new(Content {
            status,
            detail: detail.into(),
            errors: None,
            more: Map::new(),
            header: None,
        }))
    }

    pub fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    /// 422 for a command that the state machine has refused.
    pub fn rejected(reason: &str) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, format!("rejected: {reason}"))
    }

    /// 409 for an idempotency key that belongs to another request.
    pub fn reused_key(reason: &str) -> Self {
        let detail = format!("{reason}: an earlier request with it was applied; this one was not");
        Self::new(StatusCode::CONFLICT, detail)
    }

    /// 422 with all that is wrong.
    pub fn invalid(mistakes: &[FieldError]) -> Self {
        let count = mistakes.len();
        let noun = if count == 1 { "error" } else { "errors" };
        let detail = format!("the document has {count} {noun}; nothing was stored");
        let mut problem = Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail);
        problem.0.errors = Some(mistakes.to_vec());
        problem
    }

    /// 412 with the revision that the object or document has; 0 where there is none.
    pub fn precondition(current: Revision) -> Self {
        let detail = match current.0 {
            0 => "it does not exist; nothing was stored".to_owned(),
            now => format!("it is at revision {now}; nothing was stored"),
        };
        Self::new(StatusCode::PRECONDITION_FAILED, detail).with("revision", json!(current))
    }

    /// 429
    pub fn busy(what: &str) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, format!("too many concurrent {what}"))
            .header(header::RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// 503
    pub fn no_quorum(detail: impl Into<String>, retry_after: Duration) -> Self {
        let seconds = retry_after.as_millis().div_ceil(1000).max(1);
        let seconds = HeaderValue::from(u64::try_from(seconds).unwrap_or(1));
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail).header(header::RETRY_AFTER, seconds)
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: Value) -> Self {
        self.0.more.insert(name.to_owned(), value);
        self
    }

    #[must_use]
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.header = Some((name, value));
        self
    }

    /// For an error that one of the `missing` peers might have prevented.
    #[must_use]
    pub fn with_missing_peers(self, missing: &MissingPeers) -> Self {
        match missing_peers_header(missing) {
            Some(names) => self.header(MISSING_PEERS, names).with("missingPeers", json!(missing)),
            None => self,
        }
    }

    /// The list of mistakes of a 422.
    pub fn mistakes(&self) -> Option<&[FieldError]> {
        self.0.errors.as_deref()
    }

    pub fn status(&self) -> StatusCode {
        self.0.status
    }

    pub fn into_response(self) -> Response {
        let Content { status, detail, errors, more, header: field } = *self.0;
        let title = status.canonical_reason().unwrap_or_default();
        let body = ProblemDetails {
            kind: "about:blank",
            title,
            status: status.as_u16(),
            detail,
            errors,
            more,
        };
        let mut response = json_response(status, &body);
        let headers = response.headers_mut();
        let kind = HeaderValue::from_static("application/problem+json");
        headers.insert(header::CONTENT_TYPE, kind);
        if let Some((name, value)) = field {
            headers.insert(name, value);
        }
        response
    }
}

/// An error with what led to it, which a caller has no log to read from.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl From<pontoon_cluster::WriteError> for Problem {
    fn from(error: pontoon_cluster::WriteError) -> Self {
        let status = match error {
            pontoon_cluster::WriteError::Propose(error) => return error.into(),
            pontoon_cluster::WriteError::Conflict => StatusCode::CONFLICT,
            pontoon_cluster::WriteError::Refused(_) => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}

impl From<ProposeError> for Problem {
    fn from(error: ProposeError) -> Self {
        let detail = error.to_string();
        match error {
            ProposeError::NoQuorum { retry_after } => {
                Self::no_quorum(format!("{detail}; nothing was changed"), retry_after)
            }
            ProposeError::Unknown => Self::new(StatusCode::GATEWAY_TIMEOUT, detail)
                .with("outcome", json!("unknown"))
                .with("hint", json!("the same Idempotency-Key may be sent again safely")),
            ProposeError::TooLarge(_) => Self::new(StatusCode::PAYLOAD_TOO_LARGE, detail),
            ProposeError::Shutdown => Self::no_quorum(detail, Duration::from_secs(1)),
            ProposeError::Level { .. } => Self::new(StatusCode::CONFLICT, detail),
        }
    }
}

impl From<ChangeError> for Problem {
    fn from(error: ChangeError) -> Self {
        let detail = error.to_string();
        match error {
            ChangeError::Refused(_) => Self::new(StatusCode::CONFLICT, detail),
            ChangeError::NoQuorum { retry_after } => Self::no_quorum(detail, retry_after),
            ChangeError::Unknown => {
                Self::new(StatusCode::GATEWAY_TIMEOUT, detail).with("outcome", json!("unknown"))
            }
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        let retry_after = match error {
            ReadError::NoQuorum { retry_after } => retry_after,
            ReadError::Shutdown => Duration::from_secs(1),
        };
        let detail = format!("{error}; `consistency=local` reads this peer's copy");
        Self::no_quorum(detail, retry_after)
    }
}

impl From<pontoon_artifacts::Error> for Problem {
    fn from(error: pontoon_artifacts::Error) -> Self {
        let status = match error {
            pontoon_artifacts::Error::Propose(error) => return error.into(),
            pontoon_artifacts::Error::Write { .. } => StatusCode::INSUFFICIENT_STORAGE,
            pontoon_artifacts::Error::Download { .. } => StatusCode::BAD_GATEWAY,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}

/// The control plane has ended, or a call has died there.
pub fn interrupted() -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the request was not completed")
        .with("outcome", json!("unknown"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_quorum_says_when_to_try_again() {
        let error = ProposeError::NoQuorum { retry_after: Duration::from_millis(1200) };
        let response = Problem::from(error).into_response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["retry-after"], "2");
        assert_eq!(response.headers()["content-type"], "application/problem+json");
    }

    #[test]
    fn an_unknown_outcome_is_named() {
        let problem = Problem::from(ProposeError::Unknown);
        assert_eq!(problem.status(), 504);
        assert_eq!(problem.0.more["outcome"], "unknown");
    }

    /// That a backup was sealed under another secret was not told.
    #[test]
    fn an_error_is_told_with_its_cause() {
        let error = pontoon_cluster::RestoreError::Backup(pontoon_cluster::backup::Error::Sealed(
            pontoon_cluster::SecretError::Unknown,
        ));
        let told = with_causes(&error);
        assert!(told.starts_with("cannot open the backup: encrypted with a different"), "{told}");
    }

    #[test]
    fn mistakes_leave_out_what_is_not_known() {
        let mistake = FieldError::new("http.routers.a", "no rule");
        let value = serde_json::to_value(mistake).unwrap();
        assert_eq!(value, json!({ "path": "http.routers.a", "message": "no rule" }));
    }
}
