//! Answers that are all here.

use bytes::Bytes;
use memchr::memmem;
use serde_json::Value;

use crate::call::{Call, text_bytes};
use crate::failure::Failure;
use crate::format::Format;
use crate::json::{self, Members};
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::usage::Reported;
use crate::writer::Writer;
use crate::{chat, gemini, messages, responses, sse, translate};

#[derive(Debug, Clone)]
pub struct Answer {
    pub progress: Progress,
    blocks: Vec<Delta>,
    loss: Option<Failure>,
}

fn foreign() -> Failure {
    Failure::broken("the provider's response is incomplete, or not in the expected format")
}

impl Answer {
    /// An answer of the gateway's own.
    pub fn saying(text: &str, stop: Stop, call: &Call) -> Self {
        let mut reader = Reader::new(call);
        reader.identify(&"pontoon".into(), &Value::Null);
        reader.say(Kind::Text, &text.into());
        reader.progress.stop = Some(stop);
        Self { progress: reader.progress, blocks: reader.deltas, loss: None }
    }

    /// Reads a whole answer to `call`, or all events of a stream.
    pub fn read(format: Format, body: &Bytes, call: &Call) -> Result<Self, Failure> {
        let mut reader = Reader::new(call);
        Self::read_with(&mut reader, format, body)?;
        let mut blocks = Vec::new();
        for delta in reader.deltas {
            delta.append_to(&mut blocks);
        }
        Ok(Self { progress: reader.progress, blocks, loss: reader.loss })
    }

    /// How far a response has come that cannot be used: the provider may have charged for it.
    pub fn of_failed(format: Format, body: &Bytes, call: &Call) -> Progress {
        let mut reader = Reader::new(call);
        let failure = Self::read_with(&mut reader, format, body).err();
        reader.fail(failure.unwrap_or_else(foreign));
        reader.progress
    }

    fn read_with(reader: &mut Reader, format: Format, body: &Bytes) -> Result<(), Failure> {
        let mut is_whole = false;
        if json::may_be_object(body) {
            let value = json::parse(body).map_err(|_syntax| foreign())?;
            is_whole = ["choices", "content", "output", "candidates"]
                .iter()
                .any(|name| value.get(name).is_some());
            translate::read(format, reader, &value);
        } else {
            for event in sse::Splitter::all(body.clone()) {
                let data = sse::data(&event);
                is_whole |= *data == *sse::DONE;
                translate::read(format, reader, &json::parse(&data).unwrap_or_default());
            }
        }
        if let Some(failure) = &reader.progress.failure {
            return Err(failure.clone());
        }
        if reader.progress.stop.is_none() && !(is_whole && reader.progress.has_output()) {
            return Err(foreign());
        }
        reader.finish();
        reader.progress.failure.clone().map_or(Ok(()), Err)
    }

    /// What an answer in the format of `call` has used; by its size where it cannot be read.
    pub fn progress(body: &Bytes, call: &Call) -> Progress {
        let read = Self::measure(body, call)
            .or_else(|_stream| Self::read(call.format, body, call).map(|answer| answer.progress));
        read.unwrap_or_else(|_foreign| {
            // A failed response may have a count, and so has the array that Gemini streams without `alt=sse`.
            let (mut reader, value) = (Reader::new(call), json::parse(body).unwrap_or_default());
            for event in value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice) {
                translate::read(call.format, &mut reader, event);
            }
            let mut progress = reader.progress;
            if progress.reported.total() == 0 {
                progress = Reader::new(call).progress;
                progress.count(body.len());
            }
            progress.is_done = true;
            progress
        })
    }

    /// Model and usage of an answer that is not translated. Its content is read only where that tells more.
    fn measure(body: &Bytes, call: &Call) -> Result<Progress, Failure> {
        let members = Members::parse(body).map_err(|_syntax| foreign())?;
        let usage: Option<Reported> = members.get("usage").or_else(|| members.get("usageMetadata"));
        let is_refused = || match call.format {
            Format::Messages => members.raw("stop_reason") == Some("\"refusal\""),
            // Its reasons are too many to search for.
            Format::Gemini => true,
            _ => memmem::find(body, b"\"content_filter\"").is_some(),
        };
        let has_text = !matches!(call.format, Format::Embeddings | Format::Custom);
        if members.raw("error").is_some() || (has_text && (usage.is_none() || is_refused())) {
            return Self::read(call.format, body, call).map(|answer| answer.progress);
        }
        let mut progress = Reader::new(call).progress;
        if let Some(model) = members.get("model") {
            progress.model = model;
        }
        progress.id = members.get("id").unwrap_or_default();
        progress.is_done = true;
        progress.tally.skim(call.format, &members);
        match &usage {
            Some(usage) => progress.report(usage),
            None if call.format == Format::Custom => progress.count(text_bytes(body)),
            None => {}
        }
        Ok(progress)
    }

    /// A provider's answer as `call` has asked for it: its own bytes where they are that already.
    pub fn convert(
        from: Format,
        body: Bytes,
        call: &Call,
        now: u64,
    ) -> Result<(Bytes, Progress), Failure> {
        let body = match (from, call.format) {
            (_, Format::Embeddings) if call.translation.is_some() => {
                let (body, usage) = gemini::embeddings::answer(&body, call).ok_or_else(foreign)?;
                return Self::measure(&usage, call).map(|progress| (body, progress));
            }
            (from, to) if from == to && !call.streams && json::may_be_object(&body) => body,
            _ => {
                let answer = Self::read(from, &body, call)?;
                answer.check_rewrite()?;
                return Ok((answer.write(call, now), answer.progress));
            }
        };
        Self::measure(&body, call).map(|progress| (body, progress))
    }

    /// Fails if [`Self::write`] would lose content or the reason of an abnormal stop.
    fn check_rewrite(&self) -> Result<(), Failure> {
        self.loss.clone().map_or(Ok(()), Err)
    }

    /// In the format of `call`, as a stream where it has asked for one. `now` is in seconds since the Unix epoch.
    pub fn write(&self, call: &Call, now: u64) -> Bytes {
        let Self { progress, blocks, .. } = self;
        if call.streams {
            let mut writer = Writer::new(call, now);
            for block in blocks {
                translate::write_delta(&mut writer, progress, block.clone());
            }
            translate::write_end(&mut writer, progress);
            return writer.take();
        }
        let whole = match call.format {
            Format::Messages => messages::answer::whole(progress, blocks),
            Format::Responses => {
                responses::answer::whole(progress, blocks, now, call.translation.as_deref())
            }
            Format::Gemini => gemini::answer::whole(progress, blocks),
            _ => chat::answer::whole(progress, blocks, now),
        };
        whole.to_string().into()
    }

    /// What it says, without its reasoning.
    pub fn text(&self) -> String {
        self.blocks
            .iter()
            .filter(|block| block.kind == Kind::Text)
            .map(|block| block.text.as_str())
            .collect()
    }
}
