//! What collectors say beside yes and no: which part they have refused, and when to come back.
//!
//! The messages are those of OTLP and of `google.rpc`, with the fields that are used here. The answers for all signals have
//! the same shape.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use prost::Message;

/// `ExportTraceServiceResponse` and its like.
#[derive(Clone, PartialEq, Message)]
struct Answer {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<Refused>,
}

/// What was refused of a message that was taken.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Refused {
    #[prost(int64, tag = "1")]
    pub(super) items: i64,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// `google.rpc.Status`
#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`
#[derive(Clone, PartialEq, Message)]
struct Detail {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.RetryInfo`
#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    delay: Option<Delay>,
}

/// `google.protobuf.Duration`
#[derive(Clone, PartialEq, Message)]
struct Delay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanoseconds: i32,
}

/// What an answer says of a part that was refused. Some collectors answer with something else than OTLP wants.
pub(super) fn refused(answer: &[u8]) -> Option<Refused> {
    let refused = Answer::decode(answer).ok()?.partial_success?;
    (refused.items > 0 || !refused.message.is_empty()).then_some(refused)
}

/// How long to wait, by the details of a status, which are in base64.
pub(super) fn delay(details: &str) -> Option<Duration> {
    let bytes = STANDARD_NO_PAD.decode(details).or_else(|_padded| STANDARD.decode(details)).ok()?;
    let details = Status::decode(&*bytes).ok()?.details;
    let info = details.into_iter().find(|one| one.kind.ends_with("google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&*info.value).ok()?.delay?;
    let whole = Duration::from_secs(u64::try_from(delay.seconds).ok()?);
    Some(whole + Duration::from_nanos(u64::try_from(delay.nanoseconds).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_was_refused_is_told() {
        let answer = |items, message: &str| {
            let message = message.to_owned();
            Answer { partial_success: Some(Refused { items, message }) }.encode_to_vec()
        };
        assert_eq!(refused(&answer(3, "too old")).unwrap().items, 3);
        assert!(refused(&answer(0, "")).is_none(), "all was taken");
        assert!(refused(b"").is_none());
        assert!(refused(b"{}").is_none(), "JSON");
    }

    #[test]
    fn a_status_may_say_when_to_come_back() {
        let delay_of = |kind: &str, seconds| {
            let wait = Some(Delay { seconds, nanoseconds: 500_000_000 });
            let (kind, value) = (kind.to_owned(), RetryInfo { delay: wait }.encode_to_vec());
            delay(
                &STANDARD_NO_PAD
                    .encode(Status { details: vec![Detail { kind, value }] }.encode_to_vec()),
            )
        };
        let kind = "type.googleapis.com/google.rpc.RetryInfo";
        assert_eq!(delay_of(kind, 2), Some(Duration::from_millis(2500)));
        assert_eq!(delay_of(kind, -2), None);
        assert_eq!(delay_of("type.googleapis.com/google.rpc.DebugInfo", 2), None);
        assert_eq!((delay(""), delay("?")), (None, None));
    }
}
