//! Which code reads and writes which format.

use bytes::Bytes;
use serde_json::Value;

use crate::call::Call;
use crate::failure::Failure;
use crate::format::Format;
use crate::prompt::Prompt;
use crate::reader::{Delta, Progress, Reader};
use crate::writer::Writer;
use crate::{chat, gemini, json, messages, responses};

/// The body that asks `model`, at a server of another format, what `call` asks.
pub fn translate(call: &Call, to: Format, model: &str) -> Result<Bytes, Failure> {
    let body = json::parse(&call.bytes)?;
    let prompt = match (call.format, to) {
        (Format::Chat, _) => chat::request::read(&body)?,
        (Format::Responses, _) => responses::request::read(&body)?,
        (Format::Messages, _) => messages::request::read(&body)?,
        (Format::Embeddings, Format::Gemini) => {
            return Ok(gemini::embeddings::request(&body, model)?.to_string().into());
        }
        (Format::Embeddings | Format::Gemini | Format::Custom, _) => {
            return Err(Failure::untranslatable("this call"));
        }
    };
    let prompt = Prompt { streams: call.streams, output_max: call.output_max, ..prompt };
    let request = match to {
        Format::Messages => messages::request::write(&prompt, model)?,
        Format::Gemini => gemini::request::write(&prompt, model),
        _ => chat::request::write(&prompt, model)?,
    };
    Ok(prompt.completed(request).to_string().into())
}

/// Reads one event of a stream, or a whole answer.
pub(crate) fn read(format: Format, reader: &mut Reader, value: &Value) {
    if !value["error"].is_null() || value["type"] == "error" {
        return reader.fail(Failure::within(value));
    }
    match format {
        Format::Messages => messages::answer::read(reader, value),
        Format::Responses => responses::answer::read(reader, value),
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
        _ => chat::answer::write_delta(writer, progress, &delta),
    }
}

/// Ends a stream: by its failure where it has one.
pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    match (writer.format, &progress.failure) {
        (Format::Responses, _) => responses::answer::write_end(writer, progress),
        (format, Some(failure)) => writer.event(&failure.body(format)),
        (Format::Messages, None) => messages::answer::write_end(writer, progress),
        (_, None) => chat::answer::write_end(writer, progress),
    }
}
