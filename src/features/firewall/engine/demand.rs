//! What the rules need of a body: whether any will read it, how much of it, and how long it may be.

use crate::{
    BodyLimit, Exclusion, OverLimit, RULE_BODY_LIMIT,
    body::{Processor, is_binary},
    evaluate::State,
    input::{Input, media_type},
    rule::Rule,
    rules::Program,
    seclang::{
        template::Macro,
        variable::{Key, Variable},
    },
};

/// Which limit applies to a request's body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Inspected in full, up to the limit for data without files.
    Data,
    /// Inspected in full, up to the limit for uploads.
    Upload,
    /// Its beginning is inspected, and the rest streams.
    File,
}

/// A view of one transaction.
#[derive(Clone, Copy)]
pub(crate) struct Demand<'a> {
    pub(crate) program: &'a Program,
    pub(crate) input: &'a Input,
    pub(crate) state: &'a State,
}

impl<'a> Demand<'a> {
    pub(crate) fn processor(self) -> Processor {
        self.state.processor.unwrap_or(Processor::Raw)
    }

    /// Applications parse what is posted whatever its type says, so padding must not carry a `POST` past the rules.
    pub(crate) fn content(self) -> Content {
        match self.processor() {
            Processor::Multipart => Content::Upload,
            Processor::Form | Processor::Json | Processor::Xml => Content::Data,
            Processor::Raw => {
                let media = media_type(self.input.get(Variable::RequestHeaders, b"content-type"));
                match (self.input.get(Variable::RequestMethod, b""), is_binary(&media)) {
                    (b"PUT", _) | (b"PATCH", true) => Content::File,
                    (_, true) => Content::Upload,
                    (_, false) => Content::Data,
                }
            }
        }
    }

    /// How much of the request's body is inspected, if it is.
    pub(crate) fn request_limit(self) -> BodyLimit {
        let settings = &self.program.settings;
        let bytes = match self.content() {
            Content::Upload => settings.request.bytes,
            Content::Data | Content::File => {
                settings.request.bytes.min(settings.bounds.no_files_bytes)
            }
        };
        BodyLimit { bytes, ..settings.request }
    }

    /// The length that the request's body should not exceed. The default limits only bound what is inspected; a configured
    /// one also applies to what streams.
    pub(crate) fn request_bytes_max(self) -> Option<usize> {
        let settings = &self.program.settings;
        if self.content() == Content::File {
            return settings.configured_bytes;
        }
        let is_configured = settings.configured_bytes.is_some() || settings.has_no_files_limit;
        (is_configured || self.reads_request()).then(|| self.request_limit().bytes)
    }

    pub(crate) fn reads_request(self) -> bool {
        let processor = self.processor();
        self.reads(2, |variable| processor.fills(variable))
    }

    /// Whether a rule reads the response's body, or its length can refuse it.
    pub(crate) fn reads_response(self) -> bool {
        self.program.settings.response.over == OverLimit::Refuse && !self.lifts(RULE_BODY_LIMIT)
            || self.reads(4, Variable::is_of_response_body)
    }

    /// Whether a rule of this phase or a later one can still read such a variable.
    pub(crate) fn reads(self, phase: usize, is_wanted: impl Fn(Variable) -> bool) -> bool {
        let mut rules = self.program.phases.iter().skip(phase - 1).flatten();
        !self.excludes_all() && rules.any(|rule| self.rule_reads(rule, &is_wanted))
    }

    fn rule_reads(self, rule: &Rule, is_wanted: &impl Fn(Variable) -> bool) -> bool {
        let active = || {
            let on = rule.switches.iter().filter(|&&at| self.state.switches.get(at) == Some(&true));
            on.filter_map(|&at| self.program.switches.get(at))
        };
        if active().any(|switch| switch.targets.is_empty()) {
            return false;
        }
        let is_left_out = |variable| {
            let mut targets = active().flat_map(|switch| &switch.targets);
            targets.any(|target| target.variable == variable && matches!(target.key, Key::All))
        };
        rule.variables().any(|variable| is_wanted(variable) && !is_left_out(variable))
            || rule.macros().any(|it| matches!(it, Macro::Variable(read, _) if is_wanted(*read)))
    }

    /// Whether an exclusion lifts the limit of the engine that reports under the id `rule`.
    pub(crate) fn lifts(self, rule: u32) -> bool {
        self.exclusions().any(|exclusion| exclusion.lifts(rule))
    }

    /// Rules for setup and flow still run then, but no rule that could find something.
    pub(crate) fn excludes_all(self) -> bool {
        self.exclusions().any(Exclusion::is_total)
    }

    fn exclusions(self) -> impl Iterator<Item = &'a Exclusion> {
        let switches = self.program.switches.iter().zip(&self.state.switches);
        switches.filter(|(_, is_on)| **is_on).filter_map(|(switch, _)| switch.exclusion.as_ref())
    }
}
