//! Errors, read from any provider and written as a client's SDK expects them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::format::Format;
use crate::json::{self, text};

const MESSAGE_CHARS_MAX: usize = 2000;
/// The codes of [`Cause::Output`].
pub(crate) const UNSUPPORTED_OUTPUT: &str = "unsupported_output";
pub(crate) const ABNORMAL_STOP: &str = "abnormal_stop";

/// Types of errors, by status.
const TYPES: [(u16, &str); 9] = [
    (400, "invalid_request_error"),
    (401, "authentication_error"),
    (402, "billing_error"),
    (403, "permission_error"),
    (404, "not_found_error"),
    (413, "request_too_large"),
    (429, "rate_limit_error"),
    (504, "timeout_error"),
    (529, "overloaded_error"),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub status: u16,
    /// For programs, such as `context_length_exceeded`; may be empty.
    pub code: String,
    pub message: String,
}

/// What a provider's error says of trying again, or elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The provider calls the request invalid.
    Request,
    ContextLength,
    ContentFilter,
    /// The provider has no such model or call.
    NotFound,
    /// The gateway's key or account is refused.
    Credentials,
    /// The provider works, but this response cannot be given to the client.
    Output,
    Timeout,
    /// Overloaded, limited or broken.
    Unavailable,
}

impl From<json::Error> for Failure {
    fn from(error: json::Error) -> Self {
        Self::invalid(error.to_string().chars().take(MESSAGE_CHARS_MAX).collect::<String>())
    }
}

impl Failure {
    pub fn new(status: u16, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.to_owned(), message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(400, "invalid_request", message)
    }

    /// A provider has not kept to its format, or has broken off.
    pub fn broken(message: impl Into<String>) -> Self {
        Self::new(502, "provider_error", message)
    }

    /// Leaving `what` out would change the answer.
    pub(crate) fn untranslatable(what: &str) -> Self {
        Self::new(
            400,
            "unsupported_parameter",
            format!("{what:.100} cannot be translated for the provider of this model"),
        )
    }

    /// The body of an answer with this status.
    pub fn read(status: u16, body: &[u8]) -> Self {
        let value = json::parse(body).unwrap_or_default();
        let mut failure = Self { status, ..Self::within(value.get(0).unwrap_or(&value)) };
        if failure.message.is_empty() {
            failure.message = format!("the provider returned {status}");
        }
        failure
    }

    /// The delay that Google puts into the body of an error, and not into `Retry-After`.
    pub fn retry_delay(body: &[u8]) -> Option<Duration> {
        let value = json::parse(body).ok()?;
        let details = value.get(0).unwrap_or(&value).pointer("/error/details")?;
        let delay = json::items(details).iter().find_map(|detail| detail["retryDelay"].as_str())?;
        Duration::try_from_secs_f64(delay.strip_suffix('s')?.parse().ok()?).ok()
    }

    /// An error inside of a stream, or of an answer with 200.
    pub(crate) fn within(event: &Value) -> Self {
        let error = event.get("error").unwrap_or(event);
        let message =
            [&error["message"], error, &event["detail"]].into_iter().find_map(Value::as_str);
        let by_type =
            TYPES.iter().find(|(_, name)| error["type"] == *name).map(|(status, _)| *status);
        let by_code = error["code"].as_u64().and_then(|code| u16::try_from(code).ok());
        let status = by_code.filter(|code| (400..600).contains(code)).or(by_type).unwrap_or(502);
        Self::new(
            status,
            text(&error["code"]),
            message.unwrap_or_default().chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
        )
    }

    /// Most providers tell a prompt that is too long, or refused, by words alone.
    pub fn cause(&self) -> Cause {
        let said = format!("{} {}", self.code, self.message).to_ascii_lowercase().replace('_', " ");
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| said.contains(phrase));
        match self.status {
            502 if [UNSUPPORTED_OUTPUT, ABNORMAL_STOP].contains(&self.code.as_str()) => {
                Cause::Output
            }
            408 | 504 => Cause::Timeout,
            409 | 429 => Cause::Unavailable,
            413 => Cause::ContextLength,
            _ if says(&[
                "context length",
                "context window",
                "context size",
                "context limit",
                "prompt is too long",
                "input is too long",
                "maximum number of tokens",
            ]) =>
            {
                Cause::ContextLength
            }
            _ if says(&[
                "content filter",
                "content policy",
                "content management policy",
                "usage policy",
            ]) =>
            {
                Cause::ContentFilter
            }
            401..=403 => Cause::Credentials,
            404 => Cause::NotFound,
            400..500 => Cause::Request,
            _ => Cause::Unavailable,
        }
    }

    /// `error.type`
    pub fn kind(&self) -> &'static str {
        let other = if self.status < 500 { "invalid_request_error" } else { "api_error" };
        TYPES.iter().find(|(status, _)| *status == self.status).map_or(other, |(_, name)| name)
    }

    pub fn body(&self, format: Format) -> Value {
        if format == Format::Messages {
            return json!({"type": "error", "error": {"type": self.kind(), "message": self.message}});
        }
        if format == Format::Gemini {
            let status = match self.status {
                401 => "UNAUTHENTICATED",
                403 => "PERMISSION_DENIED",
                404 => "NOT_FOUND",
                429 => "RESOURCE_EXHAUSTED",
                504 => "DEADLINE_EXCEEDED",
                ..500 => "INVALID_ARGUMENT",
                _ => "UNAVAILABLE",
            };
            return json!({"error": {"code": self.status, "message": self.message, "status": status}});
        }
        let code = match self.code.as_str() {
            "" => (self.cause() == Cause::ContextLength).then_some("context_length_exceeded"),
            code => Some(code),
        };
        json!({"error": {"message": self.message, "type": self.kind(), "param": null, "code": code}})
    }

    /// True if `body` is an error of this format already.
    pub fn is_written_in(format: Format, body: &[u8]) -> bool {
        let value = &json::parse(body).unwrap_or_default();
        value.pointer("/error/message").is_some()
            && (value["type"] == "error") == (format == Format::Messages)
            && (format != Format::Gemini || value.pointer("/error/status").is_some())
    }
}
