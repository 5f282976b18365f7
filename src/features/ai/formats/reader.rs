//! What is read of an answer, in any format: its deltas in order, and how far it has come.

use std::sync::Arc;

use serde::Deserialize as _;
use serde_json::Value;

use crate::call::Call;
use crate::consumption::Consumption;
use crate::failure::{ABNORMAL_STOP, Failure, UNSUPPORTED_OUTPUT};
use crate::format::Format;
use crate::json::{self, printed, text};
use crate::seal::{Seal, Signer};
use crate::stop::Reason;
pub use crate::stop::Stop;
use crate::tally::{Source, Tally};
use crate::tool::Form;
use crate::translate::Context;
use crate::usage::{Reported, Usage, estimate};

/// Text and arguments of one answer: some four million tokens.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Reasoning,
    Call { id: String, name: String },
}

/// More of an answer: text, or arguments of a call. Deltas of one kind in a row are a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delta {
    pub(crate) kind: Kind,
    pub(crate) text: String,
    /// An encoded [`Seal`], which ends a block of reasoning; or empty.
    pub(crate) seal: String,
}

impl Delta {
    pub(crate) fn new(kind: Kind, text: String) -> Self {
        Self { kind, text, seal: String::new() }
    }

    pub(crate) fn append_to(self, blocks: &mut Vec<Self>) {
        match blocks.last_mut() {
            Some(last) if last.kind == self.kind && last.seal.is_empty() => {
                last.text.push_str(&self.text);
                last.seal = self.seal;
            }
            _ => blocks.push(self),
        }
    }
}

/// What is known of an answer so far.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    pub id: String,
    pub model: String,
    pub stop: Option<Stop>,
    pub failure: Option<Failure>,
    /// Its last event was read.
    pub is_done: bool,
    pub(crate) reported: Usage,
    pub(crate) tally: Tally,
    pub(crate) input_estimate: u64,
    /// Output since the provider last told how much there is.
    untold_deltas: u64,
    untold_bytes: usize,
    bytes: usize,
    largest_delta: usize,
    /// The provider has reported usage together with the reason of a failure.
    has_usage_at_end: bool,
}

impl Progress {
    /// What the provider has reported, and an estimate of the rest.
    pub fn usage(&self) -> Usage {
        let input =
            if self.reported.total() == 0 { self.input_estimate } else { self.reported.input };
        Usage { input, output: self.output(), ..self.reported }
    }

    pub(crate) fn output(&self) -> u64 {
        self.reported.output + self.untold_deltas.max(estimate(self.untold_bytes))
    }

    /// What the provider has charged for, also if the response has failed.
    pub fn billed(&self) -> Option<Consumption> {
        let has_run = self.failure.is_none()
            || self.has_output()
            || self.reported.output > 0
            || self.has_usage_at_end
            || self.tally.has_tool_calls();
        has_run.then(|| self.tally.consumption(&self.model, self.usage(), self.source()))
    }

    fn source(&self) -> Source {
        let has_ended = self.stop.is_some() || (self.is_done && self.failure.is_none());
        if self.reported.total() == 0 {
            Source::Estimate
        } else if self.untold_bytes == 0 && (has_ended || self.has_usage_at_end) {
            Source::Provider
        } else {
            Source::Mixed
        }
    }

    pub fn has_output(&self) -> bool {
        self.bytes > 0
    }

    /// Tokens that the next event may bring, by those before it.
    pub fn step(&self) -> u64 {
        estimate(self.largest_delta).max(1)
    }

    pub(crate) fn count(&mut self, bytes: usize) {
        self.untold_deltas += u64::from(bytes > 0);
        self.untold_bytes += bytes;
        self.bytes += bytes;
        self.largest_delta = self.largest_delta.max(bytes);
    }

    pub(crate) fn report(&mut self, reported: &Reported) {
        self.tally.report(reported);
        let before = self.reported;
        self.reported = reported.over(before);
        self.has_usage_at_end |= self.failure.is_some();
        if self.reported.output > before.output || (self.stop.is_some() && self.reported.output > 0)
        {
            (self.untold_deltas, self.untold_bytes) = (0, 0);
        }
    }
}

#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) progress: Progress,
    /// Read and not yet taken.
    pub(crate) deltas: Vec<Delta>,
    /// What has to wait for the end, since a call before it may still grow; calls with their index.
    pub(crate) deferred: Vec<(Option<u64>, Delta)>,
    /// The call that arguments belong to.
    pub(crate) call: Option<Kind>,
    pub(crate) call_index: u64,
    pub(crate) lacks_arguments: bool,
    /// The arguments of that call, if the client's format can carry only a JSON object.
    object_arguments: Option<String>,
    has_malformed_call: bool,
    /// `OpenAI`'s formats mark a refusal by the type of its text, and report a normal stop.
    pub(crate) has_refused: bool,
    /// Why the deltas and the stop do not represent the whole response.
    pub(crate) loss: Option<Failure>,
    context: Option<Arc<Context>>,
    calls: usize,
    sealed_bytes: usize,
    /// For a response to which the provider gives no id.
    spare_id: String,
    /// Where several were asked for, the answer goes on until each has stopped.
    pub(crate) open_choices: u64,
    /// Of the provider's stream: its open block, or its next sequence number.
    pub(crate) position: Option<u64>,
    /// Present in a translation: the account that signs, and the reasoning since its last signature.
    unsigned: Option<(String, String)>,
}

impl Reader {
    pub(crate) fn new(call: &Call) -> Self {
        let (model, input_estimate) = (call.model.clone(), call.input_estimate);
        let progress =
            Progress { model, input_estimate, tally: Tally::new(call), ..Progress::default() };
        let unsigned = call.translation.as_ref().map(|it| (it.account.clone(), String::new()));
        let mut reader = Self { progress, unsigned, ..Self::default() };
        reader.spare_id = call.translation.as_ref().map_or_default(|it| it.id.clone());
        reader.context.clone_from(&call.translation);
        let needs_objects =
            call.format == Format::Gemini || (call.format == Format::Messages && !call.streams);
        reader.object_arguments = (needs_objects && reader.is_translating()).then(String::new);
        reader
    }

    pub(crate) fn is_translating(&self) -> bool {
        self.unsigned.is_some()
    }

    /// Ends a block of reasoning with its signature.
    pub(crate) fn sign(&mut self, signer: Signer, signature: &str) {
        let Some((account, text)) = self.unsigned.as_mut().filter(|_| !signature.is_empty()) else {
            return;
        };
        let mut seal = Seal::native(signer, signature, "");
        match (signer, std::mem::take(text)) {
            (Signer::Anthropic | Signer::Converse, text) => seal.text = text,
            (Signer::OpenAi, _) => seal.account.clone_from(account),
            (Signer::AnthropicRedacted | Signer::ConverseRedacted | Signer::Gemini, _) => {}
        }
        self.sealed_bytes += signature.len();
        if self.sealed_bytes > OUTPUT_BYTES_MAX {
            return self.fail(Failure::broken(format!(
                "the response has more than {OUTPUT_BYTES_MAX} bytes of signatures"
            )));
        }
        self.push(Delta { kind: Kind::Reasoning, text: String::new(), seal: seal.encode() });
    }

    pub(crate) fn identify(&mut self, id: &Value, model: &Value) {
        if self.progress.id.is_empty() {
            text(id).clone_into(&mut self.progress.id);
            if !text(model).is_empty() {
                text(model).clone_into(&mut self.progress.model);
            }
        }
    }

    pub(crate) fn identify_by_gateway(&mut self) {
        if self.progress.id.is_empty() {
            self.progress.id.clone_from(&self.spare_id);
        }
    }

    pub(crate) fn usage(&mut self, usage: &Value) {
        if usage.is_object()
            && let Ok(reported) = Reported::deserialize(usage)
        {
            self.progress.report(&reported);
        }
    }

    pub(crate) fn stop(&mut self, reason: &Value) {
        let word = text(reason);
        let abnormal = || {
            let message = format!("the model stopped abnormally, with the reason `{word:.64}`");
            Failure::new(502, ABNORMAL_STOP, message)
        };
        let stop = match Reason::of(word) {
            Reason::Absent => return,
            Reason::Error => {
                return self
                    .fail(Failure::broken(format!("the provider reported an error: {word}")));
            }
            Reason::Unknown if !self.progress.has_output() && self.loss.is_none() => {
                return self.fail(abnormal());
            }
            Reason::Unknown => Stop::Other,
            Reason::Known(Stop::End) if self.has_refused && self.is_translating() => Stop::Refusal,
            Reason::Known(stop) => stop,
        };
        if stop == Stop::Other {
            self.lose(abnormal());
        }
        self.open_choices = self.open_choices.saturating_sub(1);
        self.progress.stop = (self.open_choices == 0).then_some(stop);
    }

    /// The response has content of this type, which no delta can carry.
    pub(crate) fn unsupported(&mut self, kind: &str) {
        if self.loss.is_none() {
            let message = format!(
                "the model returned `{kind:.64}`, which cannot be translated; use the provider's own format"
            );
            self.lose(Failure::new(502, UNSUPPORTED_OUTPUT, message));
        }
    }

    /// Only a translation fails: otherwise the client gets the provider's own bytes.
    fn lose(&mut self, failure: Failure) {
        if self.is_translating() {
            self.fail(failure.clone());
        }
        self.loss.get_or_insert(failure);
    }

    /// The client's name for the function that the provider knows as `name`.
    pub(crate) fn client_name(&self, name: String) -> String {
        let mut aliases = self.context.iter().flat_map(|context| &context.aliases);
        let alias = aliases.find(|alias| alias.form == Form::Renamed && alias.function == name);
        alias.map_or(name, |alias| alias.name.clone())
    }

    pub(crate) fn fail(&mut self, failure: Failure) {
        self.progress.failure.get_or_insert(failure);
        self.progress.is_done = true;
    }

    /// Counts output, and gives its text.
    pub(crate) fn counted(&mut self, value: &Value) -> String {
        let text = printed(value).into_owned();
        self.progress.count(text.len());
        if self.progress.bytes > OUTPUT_BYTES_MAX {
            self.fail(Failure::broken(format!(
                "the response has more than {OUTPUT_BYTES_MAX} bytes of text"
            )));
        }
        text
    }

    pub(crate) fn say(&mut self, kind: Kind, value: &Value) {
        let text = self.counted(value);
        if let Some((_, unsigned)) = self.unsigned.as_mut().filter(|_| kind == Kind::Reasoning) {
            unsigned.push_str(&text);
        }
        if !text.is_empty() {
            self.push(Delta::new(kind, text));
        }
    }

    /// A call of a tool; it gets an id where the provider gives none.
    pub(crate) fn name_call(&mut self, id: &Value, name: &Value) -> Kind {
        self.calls += 1;
        let id = match text(id) {
            "" => format!("call_{:.30}_{}", self.progress.id, self.calls),
            id => id.to_owned(),
        };
        let name = self.counted(name);
        Kind::Call { id, name: self.client_name(name) }
    }

    pub(crate) fn begin_call(&mut self, id: &Value, name: &Value) {
        let kind = self.name_call(id, name);
        self.push(Delta::new(kind, String::new()));
    }

    pub(crate) fn arguments(&mut self, value: &Value) {
        if let Some(call) = self.call.clone() {
            self.say(call, value);
        }
    }

    fn push(&mut self, delta: Delta) {
        if self.call.as_ref() != Some(&delta.kind) {
            self.end_call();
            self.call = matches!(delta.kind, Kind::Call { .. }).then(|| delta.kind.clone());
        }
        if let Some(arguments) = self.object_arguments.as_mut().filter(|_| self.call.is_some()) {
            arguments.push_str(&delta.text);
        }
        self.lacks_arguments = delta.text.is_empty();
        self.deltas.push(delta);
    }

    /// Clients parse arguments, so a call without any gets an empty object.
    pub(crate) fn end_call(&mut self) {
        if let Some(arguments) = self.object_arguments.as_mut().map(std::mem::take) {
            self.has_malformed_call |= !matches!(arguments.trim(), "" | "null")
                && !json::parse(arguments.as_bytes()).is_ok_and(|value| value.is_object());
        }
        if let Some(kind) = self.call.take().filter(|_| self.lacks_arguments) {
            self.deltas.push(Delta::new(kind, "{}".to_owned()));
        }
    }

    /// The stream says that it is over, which is a failure if it has had neither output nor a reason to stop.
    pub(crate) fn finish_unless_empty(&mut self) {
        if self.is_translating() && self.progress.stop.is_none() && !self.progress.has_output() {
            return self.fail(Failure::broken("the provider's stream ended without any output"));
        }
        self.finish();
    }

    /// The answer is complete.
    pub(crate) fn finish(&mut self) {
        for (_, delta) in std::mem::take(&mut self.deferred) {
            self.push(delta);
        }
        self.end_call();
        if matches!(self.progress.stop, None | Some(Stop::End)) {
            self.progress.stop = Some(if self.calls > 0 { Stop::ToolUse } else { Stop::End });
        }
        if self.has_malformed_call && self.progress.stop == Some(Stop::ToolUse) {
            let message = "the model called a tool with arguments that are not a JSON object";
            self.fail(Failure::new(502, UNSUPPORTED_OUTPUT, message));
        }
        self.progress.is_done = true;
    }
}
