//! The conditions in an object's status.

use serde_json::{Value, json};

use crate::status::NOW;

/// Classes with this controller are ours.
pub(super) const CONTROLLER: &str = "traefik.io/gateway-controller";

/// One statement about an object.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Condition {
    pub(super) kind: &'static str,
    pub(super) holds: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Condition {
    pub(super) fn holds(kind: &'static str, reason: &'static str) -> Self {
        Self { kind, holds: true, reason, message: String::new() }
    }

    /// A true condition whose reason equals its type.
    pub(super) fn satisfied(kind: &'static str, message: &str) -> Self {
        Self::holds(kind, kind).saying(message)
    }

    pub(super) fn saying(mut self, message: impl Into<String>) -> Self {
        self.message = message.into();
        self
    }

    pub(super) fn fails(
        kind: &'static str,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self { kind, holds: false, reason, message: message.into() }
    }
}

/// Serializes conditions. `known` are the current ones, whose transition times are kept while they are unchanged.
pub(super) fn written(conditions: &[Condition], generation: i64, known: &Value) -> Value {
    let known = |kind: &str| known.as_array().into_iter().flatten().find(|one| one["type"] == kind);
    let written = conditions.iter().map(|one| {
        let status = if one.holds { "True" } else { "False" };
        let since = known(one.kind).filter(|known| known["status"] == status);
        let since = since.and_then(|known| known["lastTransitionTime"].as_str()).unwrap_or(NOW);
        json!({
            "type": one.kind,
            "status": status,
            "reason": one.reason,
            "message": one.message,
            "observedGeneration": generation,
            "lastTransitionTime": since,
        })
    });
    written.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_stays_as_long_as_what_it_is_about() {
        let known = json!([{"type": "Accepted", "status": "True", "lastTransitionTime": "t"}]);
        let one = [Condition::holds("Accepted", "Accepted")];
        assert_eq!(written(&one, 2, &known)[0]["lastTransitionTime"], "t");
        let one = [Condition::fails("Accepted", "Invalid", "why")];
        assert_eq!(written(&one, 2, &known)[0]["lastTransitionTime"], NOW);
        assert_eq!(written(&one, 2, &Value::Null)[0]["message"], "why");
    }
}
