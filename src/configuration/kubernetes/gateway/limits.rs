//! The timeouts and retries of a rule.

use serde_json::{Value, json};

use super::resources::{RouteRule, Timeouts};
use crate::draft::{Draft, MIDDLEWARES};

/// A router's `respondingTimeouts`, which cover the request and the whole response.
pub(super) fn request(timeouts: &Timeouts) -> Value {
    match timeouts.request.as_str() {
        "" => Value::Null,
        limit => json!({"readTimeout": limit, "writeTimeout": limit}),
    }
}

/// Names of the middlewares that try again, and that limit each try, in this order: the last ones in front of the service.
pub(super) fn tries(rule: &RouteRule, router: &str, draft: &mut Draft) -> Vec<String> {
    let mut names = Vec::new();
    let retry = rule.retry.as_ref().map(|retry| (retry, retry.attempts.unwrap_or(1)));
    if let Some((retry, again)) = retry.filter(|(_, again)| *again > 0) {
        let codes: Vec<String> = retry.codes.iter().map(u16::to_string).collect();
        let backoff = if retry.backoff.is_empty() { "0s" } else { &retry.backoff };
        let attempts = u64::from(again) + 1;
        let made =
            json!({"retry": {"attempts": attempts, "status": codes, "initialInterval": backoff}});
        names.push(draft.share(MIDDLEWARES, format!("{router}-retry"), made));
    }
    let limit = rule.timeouts.backend_request.as_str();
    // Zero is no limit, however it is written.
    if limit.chars().any(|digit| matches!(digit, '1'..='9')) {
        let made = json!({"responseTimeout": {"timeout": limit}});
        names.push(draft.share(MIDDLEWARES, format!("{router}-timeout"), made));
    }
    names
}
