//! A mock language model with the chat completions API, and the verification of its responses.
//!
//! It counts `000 001 002 …`, one token per number, so that duplicated, lost or reordered output is detected.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::server::{ReceivedRequest, Reply};

/// What each question costs: less than a peer estimates from its bytes.
const PROMPT_TOKENS: usize = 10;
const TOKEN_BYTES: usize = 4;
/// The longest answer, whose numbers still have three digits.
const TOKENS_MAX: usize = 1000;

/// A request to count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prompt {
    /// How far.
    pub(crate) tokens: usize,
    pub(crate) max_tokens: Option<usize>,
    pub(crate) stream: bool,
}

impl Prompt {
    pub(crate) fn body(self) -> Vec<u8> {
        let messages = json!([{ "role": "user", "content": self.tokens.to_string() }]);
        let mut body = json!({ "model": "counter", "messages": messages, "stream": self.stream });
        if let Some((body, most)) = body.as_object_mut().zip(self.max_tokens) {
            body.insert("max_tokens".to_owned(), most.into());
        }
        body.to_string().into_bytes()
    }

    /// The tokens that the answer `body` has delivered, with the question's own. Fails where it is not the model's.
    pub(crate) fn delivered(self, body: &str) -> anyhow::Result<usize> {
        // A peer that loses the quorum ends a stream with this error.
        let is_interrupted = self.stream && body.contains("\"budget_unavailable\"");
        let (parts, content) = if self.stream {
            let mut events: Vec<&str> =
                body.lines().filter_map(|line| Some(line.strip_prefix("data:")?.trim())).collect();
            let last = events.pop().unwrap_or_default();
            ensure!(last == "[DONE]" || is_interrupted, "a stream ends with `{last}`");
            (events, "/choices/0/delta/content")
        } else {
            (vec![body], "/choices/0/message/content")
        };
        let (mut text, mut finish) = (String::new(), String::new());
        for part in parts {
            let part = serde_json::from_str(part).with_context(|| format!("reading `{part}`"))?;
            text.push_str(text_at(&part, content));
            finish.push_str(text_at(&part, "/choices/0/finish_reason"));
        }
        let tokens = text.len() / TOKEN_BYTES;
        ensure!(text == count(tokens.min(self.tokens)), "the text is not the model's: `{text}`");
        let ended =
            is_interrupted || finish == "length" || finish == "stop" && tokens == self.tokens;
        ensure!(ended, "{tokens} of {} tokens end with the reason `{finish}`", self.tokens);
        Ok(PROMPT_TOKENS + tokens)
    }
}

/// The model's response. It obeys the request's token limit, which a peer may have lowered.
pub(crate) fn respond(asked: &ReceivedRequest) -> Reply {
    let request: Value = serde_json::from_slice(&asked.body).unwrap_or_default();
    let wanted: usize = text_at(&request, "/messages/0/content").parse().unwrap_or(0);
    let limit = |name| usize::try_from(request.get(name)?.as_u64()?).ok();
    let limits = ["max_tokens", "max_completion_tokens"].into_iter().filter_map(limit);
    let tokens = limits.fold(wanted.min(TOKENS_MAX), usize::min);
    let finish = if tokens < wanted { "length" } else { "stop" };
    let usage = json!({
        "prompt_tokens": PROMPT_TOKENS,
        "completion_tokens": tokens,
        "total_tokens": PROMPT_TOKENS + tokens,
    });
    let is_set = |place| request.pointer(place) == Some(&Value::Bool(true));
    if !is_set("/stream") {
        let message = json!({ "role": "assistant", "content": count(tokens) });
        let choices = json!([{ "index": 0, "message": message, "finish_reason": finish }]);
        return object("chat.completion", &choices, &usage).into_bytes().into();
    }
    let chunk = |choices: Value, usage: &Value| object("chat.completion.chunk", &choices, usage);
    let delta = |delta: Value, finish: Option<&str>| {
        chunk(json!([{ "index": 0, "delta": delta, "finish_reason": finish }]), &Value::Null)
    };
    let mut events = vec![delta(json!({ "role": "assistant" }), None)];
    events.extend((0..tokens).map(|number| delta(json!({ "content": token(number) }), None)));
    events.push(delta(json!({}), Some(finish)));
    if is_set("/stream_options/include_usage") {
        events.push(chunk(json!([]), &usage));
    }
    events.push("[DONE]".to_owned());
    Reply::Events(events.iter().map(|data| format!("data: {data}\n\n")).collect())
}

fn object(kind: &str, choices: &Value, usage: &Value) -> String {
    format!(
        r#"{{"id":"c","object":"{kind}","created":1,"model":"counter","choices":{choices},"usage":{usage}}}"#
    )
}

fn token(number: usize) -> String {
    format!("{number:03} ")
}

fn count(tokens: usize) -> String {
    (0..tokens).map(token).collect()
}

fn text_at<'a>(value: &'a Value, place: &str) -> &'a str {
    value.pointer(place).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(question: Prompt) -> String {
        match respond(&ReceivedRequest {
            source: ([127, 0, 0, 1], 1).into(),
            target: String::new(),
            headers: Vec::new(),
            body: question.body(),
        }) {
            Reply::Headed(_, body) => String::from_utf8(body).unwrap(),
            Reply::Events(events) => events.concat(),
        }
    }

    #[test]
    fn the_model_counts_as_far_as_it_may() {
        for stream in [false, true] {
            for (max_tokens, tokens) in [(None, 5), (Some(9), 5), (Some(2), 2)] {
                let question = Prompt { tokens: 5, max_tokens, stream };
                let delivered = question.delivered(&answered(question)).unwrap();
                assert_eq!(delivered, PROMPT_TOKENS + tokens);
            }
        }
    }

    #[test]
    fn text_that_is_doubled_lost_or_cut_without_a_reason_is_found() {
        for stream in [false, true] {
            let question = Prompt { tokens: 3, max_tokens: None, stream };
            let good = answered(question);
            for (from, to) in [("001 ", "001 001 "), ("001 ", ""), ("002 ", ""), ("stop", "")] {
                assert!(question.delivered(&good.replace(from, to)).is_err(), "{from}: {to}");
            }
            assert!(question.delivered(&good.repeat(2)).is_err());
            assert_eq!(question.delivered(&good.replace("data: [DONE]", "")).is_err(), stream);
        }
    }
}
