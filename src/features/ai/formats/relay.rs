//! A stream on its way to a client: counted, translated where the formats differ, and ended properly whatever happens.

use bytes::Bytes;

use crate::call::Call;
use crate::failure::Failure;
use crate::format::Format;
use crate::reader::{Kind, Progress, Reader, Stop};
use crate::shape::Shape;
use crate::sse::{self, Splitter};
use crate::writer::Writer;
use crate::{json, translate};

/// Larger events are no ordinary deltas, and each stream keeps a copy of its shape.
const SHAPE_BYTES_MAX: usize = 2048;
/// Deltas that pass by their shape before one is parsed again, and with it checked against the limit of an answer.
const RUN_BYTES_MAX: usize = 1 << 20;

pub struct Relay {
    from: Format,
    events: Splitter,
    reader: Reader,
    writer: Writer,
    shape: Option<Shape>,
    run_bytes: usize,
    /// The client's stream has its last event.
    has_ended: bool,
}

impl Relay {
    /// For the answer of a server of the format `from`. `now` is in seconds since the Unix epoch.
    pub fn new(from: Format, call: &Call, now: u64) -> Self {
        let (mut reader, writer) = (Reader::new(call), Writer::new(call, now));
        reader.open_choices = if from == Format::Chat { call.choices } else { 1 };
        Self {
            from,
            events: Splitter::default(),
            reader,
            writer,
            shape: None,
            run_bytes: 0,
            has_ended: false,
        }
    }

    pub fn progress(&self) -> &Progress {
        &self.reader.progress
    }

    /// True once nothing more of the provider's would reach the client.
    pub fn is_given_up(&self) -> bool {
        self.progress().failure.is_some() && !self.passes()
    }

    fn passes(&self) -> bool {
        self.from == self.writer.format
    }

    /// More of the provider's bytes, once [`Self::pull`] has nothing.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), Failure> {
        self.events.feed(bytes)
    }

    /// Whole events for the client: one of the provider's, and more of them while the output is below `output_max` tokens.
    pub fn pull(&mut self, output_max: u64) -> Option<Bytes> {
        if let Some(run) = self.run(output_max) {
            return Some(run);
        }
        loop {
            let event = self.events.next()?;
            let out = self.convert(event);
            if !out.is_empty() {
                return Some(out);
            }
        }
    }

    /// Events of the known shape.
    fn run(&mut self, output_max: u64) -> Option<Bytes> {
        let (shape, ahead) = (self.shape.as_ref()?, self.events.ahead()?);
        let mut rest: &[u8] = ahead;
        while self.run_bytes < RUN_BYTES_MAX
            && let Some((output, behind)) = shape.strip(rest)
        {
            let is_kept = self.from == Format::Responses;
            let text: Option<String> = (is_kept || output.contains(&b'\\'))
                .then(|| serde_json::from_slice(output).unwrap_or_default());
            self.reader.progress.count(text.as_ref().map_or(output.len() - 2, String::len));
            if let (Some(text), Some(block)) = (text, self.writer.blocks.last_mut()) {
                block.text.push_str(&text);
                self.reader.position = self.reader.position.map(|number| number.saturating_add(1));
            }
            self.run_bytes += output.len();
            rest = behind;
            if rest.is_empty() || self.reader.progress.output() >= output_max {
                break;
            }
        }
        let length = ahead.len() - rest.len();
        (length > 0).then(|| ahead.split_to(length))
    }

    fn convert(&mut self, event: Bytes) -> Bytes {
        (self.shape, self.run_bytes) = (None, 0);
        if self.has_ended {
            return if self.passes() { event } else { Bytes::new() };
        }
        let (data, before) = (sse::data(&event), self.reader.progress.output());
        let Ok(value) = &json::parse(&data) else {
            if *data == *sse::DONE {
                self.reader.finish_unless_empty();
            } else if !self.passes() && data.starts_with(b"{") {
                self.reader.fail(Failure::broken("an event of the provider's stream is not JSON"));
            }
            return self.forward(event);
        };
        translate::read(self.from, &mut self.reader, value);
        if self.passes() {
            if self.from == Format::Gemini && value["error"].is_object() {
                // Google's SDKs recognize an error by its numeric code.
                let error = if value.pointer("/error/code").is_some_and(serde_json::Value::is_u64) {
                    serde_json::json!({"error": value["error"]})
                } else {
                    Failure::within(value).body(Format::Gemini)
                };
                return self.forward(sse::bare_error(&error));
            }
            let progress = &mut self.reader.progress;
            if self.from == Format::Custom
                && progress.output() == before
                && progress.reported.output == 0
            {
                progress.count(1);
            }
            if self.writer.lacks_usage
                && value["usage"].is_object()
                && json::items(&value["choices"]).is_empty()
                && !progress.is_done
            {
                return Bytes::new();
            }
            if self.reader.deltas.len() == 1 && event.len() <= SHAPE_BYTES_MAX {
                self.shape = Shape::of(&event);
            }
            self.writer.has_begun |= value["type"] != "ping";
        }
        self.forward(event)
    }

    /// What the client gets for an event that was read.
    fn forward(&mut self, event: Bytes) -> Bytes {
        if !self.passes() {
            return self.translated();
        }
        for delta in self.reader.deltas.drain(..).filter(|_| self.from == Format::Responses) {
            delta.append_to(&mut self.writer.blocks);
        }
        self.has_ended = self.reader.progress.is_done;
        event
    }

    fn translated(&mut self) -> Bytes {
        for delta in self.reader.deltas.drain(..) {
            translate::write_delta(&mut self.writer, &self.reader.progress, delta);
        }
        if self.reader.progress.is_done {
            self.has_ended = true;
            translate::write_end(&mut self.writer, &self.reader.progress);
        }
        self.writer.take()
    }

    /// The provider's stream is over, by `failure` or by itself: what the client still has to get.
    pub fn end(&mut self, failure: Option<Failure>) -> Bytes {
        let last = self.events.rest().map_or_default(|event| self.convert(event));
        let is_complete =
            self.progress().stop.is_some() || (self.from == Format::Custom && failure.is_none());
        let ending = if !is_complete {
            self.fail(failure.unwrap_or_else(|| {
                Failure::broken("the provider's stream ended before its response was complete")
            }))
        } else if self.passes() && self.from != Format::Messages {
            self.reader.finish();
            Bytes::new()
        } else {
            self.close(Reader::finish)
        };
        [last, ending].concat().into()
    }

    /// Ends the client's stream with an error.
    pub fn fail(&mut self, failure: Failure) -> Bytes {
        self.close(|reader| reader.fail(failure))
    }

    /// Ends the client's stream as a model does that reaches a limit, or refuses.
    pub fn cut(&mut self, stop: Stop) -> Bytes {
        self.close(|reader| (reader.progress.stop, reader.progress.is_done) = (Some(stop), true))
    }

    fn close(&mut self, how: impl FnOnce(&mut Reader)) -> Bytes {
        self.events = Splitter::default();
        if self.has_ended {
            return Bytes::new();
        }
        how(&mut self.reader);
        if self.passes() {
            // The writer goes on where the provider was.
            self.reader.deltas.clear();
            self.writer.count = self.reader.position.unwrap_or(0);
            self.writer.open =
                self.reader.position.filter(|_| self.from == Format::Messages).map(|_| Kind::Text);
        }
        self.translated()
    }
}
