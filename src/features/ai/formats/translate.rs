//! Which code reads and writes which format.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use crate::call::Call;
use crate::failure::Failure;
use crate::format::Format;
use crate::gemini::embeddings::EmbeddingApi;
use crate::model::Model;
use crate::prompt::Prompt;
use crate::reader::{Delta, Progress, Reader};
use crate::tool::Alias;
use crate::writer::Writer;
use crate::{chat, converse, gemini, ids, json, messages, responses, sse};

/// What the translation of a response needs to know of its request.
#[derive(Debug, Default)]
pub struct Context {
    /// Part of the ids that the gateway gives to the response's items.
    pub id: String,
    pub(crate) account: String,
    pub(crate) aliases: Vec<Alias>,
}

pub struct Translation {
    /// More than one only for embeddings that exceed the provider's batch size.
    pub bodies: Vec<Bytes>,
    /// The call to read the response with.
    pub call: Call,
}

impl Translation {
    pub(crate) fn of_embeddings(bodies: Vec<Bytes>, call: &Call) -> Self {
        Self { bodies, call: Call { translation: Some(Arc::default()), ..call.clone() } }
    }
}

/// Asks `model`, at a server of another format, what `call` asks. `nonce` is random.
pub fn translate(
    call: &Call,
    to: Format,
    model: &Model,
    nonce: u128,
) -> Result<Translation, Failure> {
    let body = json::parse(&call.bytes)?;
    let prompt = match (call.format, to) {
        (Format::Chat, _) => chat::request::read(&body)?,
        (Format::Responses, _) => responses::request::read(&body)?,
        (Format::Messages, _) => messages::request::read(&body)?,
        (Format::Gemini, _) => gemini::client_request::read(&body)?,
        (Format::Embeddings, Format::Gemini) => {
            return Ok(EmbeddingApi::Gemini.translate(call, model)?.0);
        }
        (Format::Embeddings, _) => return Err(Failure::untranslatable("a request for embeddings")),
        (Format::Converse | Format::Custom, _) => {
            return Err(Failure::untranslatable("this call"));
        }
    };
    prompt.tools.check()?;
    let mut prompt = Prompt { streams: call.streams, output_max: call.output_max, ..prompt };
    prompt.fit(call, to, model);
    let (request, accepted) = match to {
        Format::Messages => {
            (messages::request::write(&prompt, model)?, Some(messages::request::MEMBERS))
        }
        Format::Responses => {
            (responses::request::write(&prompt, model)?, Some(responses::request::MEMBERS))
        }
        Format::Gemini => (gemini::request::write(&prompt, model), Some(gemini::request::MEMBERS)),
        Format::Converse => {
            (converse::request::write(&prompt, model)?, Some(converse::request::MEMBERS))
        }
        // Compatible servers have parameters of their own.
        Format::Chat | Format::Embeddings | Format::Custom => (
            chat::request::write(&prompt, model)?,
            model.strict_parameters.then_some(chat::request::MEMBERS),
        ),
    };
    let aliases = std::mem::take(&mut prompt.tools.aliases);
    let context = Context { id: ids::translated(nonce), account: model.account.clone(), aliases };
    Ok(Translation {
        bodies: vec![prompt.completed(request, accepted).to_string().into()],
        call: Call { translation: Some(Arc::new(context)), ..call.clone() },
    })
}

/// Reads one event of a stream, or a whole answer.
pub(crate) fn read(format: Format, reader: &mut Reader, value: &Value) {
    reader.progress.tally.read(value);
    if !value["error"].is_null() || value["type"] == "error" {
        reader.fail(Failure::within(value));
        if value.pointer("/usage/total_tokens").and_then(Value::as_u64) > Some(0) {
            reader.usage(&value["usage"]);
        }
        return;
    }
    match format {
        Format::Messages => messages::answer::read(reader, value),
        Format::Responses => responses::answer::read(reader, value),
        Format::Converse => converse::answer::read(reader, value),
        Format::Gemini | Format::Custom if value.get("choices").is_none() => {
            gemini::answer::read(reader, value);
        }
        _ => chat::answer::read(reader, value),
    }
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: Delta) {
    match writer.format {
        Format::Messages => messages::answer::write_delta(writer, progress, &delta),
        Format::Responses => responses::answer::write_delta(writer, progress, delta),
        Format::Gemini => gemini::answer::write_delta(writer, progress, delta),
        _ => chat::answer::write_delta(writer, progress, &delta),
    }
}

/// Ends a stream: by its failure where it has one.
pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    match (writer.format, &progress.failure) {
        (Format::Responses, _) => responses::answer::write_end(writer, progress),
        (Format::Gemini, Some(failure)) => {
            writer.out.extend_from_slice(&sse::bare_error(&failure.body(Format::Gemini)));
        }
        (format, Some(failure)) => writer.event(&failure.body(format)),
        (Format::Messages, None) => messages::answer::write_end(writer, progress),
        (Format::Gemini, None) => gemini::answer::write_end(writer, progress),
        (_, None) => chat::answer::write_end(writer, progress),
    }
}
