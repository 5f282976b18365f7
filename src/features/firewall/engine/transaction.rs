//! One request on its way through the five phases.

use std::{cell::Cell, sync::Arc};

use http::header::{CONTENT_ENCODING, CONTENT_TYPE};

use crate::{
    BodyLimit, Match, Mode, OverLimit, Refusal, Report,
    body::{Fault, Processor, Sink, parse_head},
    demand::{Content, Demand},
    evaluate::{Evaluation, State},
    input::{Input, media_type},
    rules::Program,
    seclang::{action::Disruption, operator::integer, variable::Variable},
    transform::hex_digits,
};

/// The id under which a body beyond its limit is reported, and can be excluded.
pub const RULE_BODY_LIMIT: u32 = 200_010;
/// The id under which a request is refused that cannot be inspected within the bounds of the engine.
pub const RULE_BOUNDS: u32 = 200_011;

const MATCHES_MAX: usize = 50;
const MATCHES_PER_RULE_MAX: usize = 10;
const LOCATION_BYTES_MAX: usize = 2048;
/// Transformed values beyond this are dropped, and made again if another rule wants them.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// What may stay of them while the request waits for its server.
const KEPT_BYTES_IDLE_MAX: usize = 64 << 10;

/// Its methods are called in their order. They return a refusal only where it is to be enforced.
pub struct Transaction(Box<Inspection>);

struct Inspection {
    program: Arc<Program>,
    input: Input,
    state: State,
    report: Report,
    enforced: Option<Refusal>,
    /// The last phase that an `allow` has ended.
    allowed_through: u8,
    /// A bound that the head exceeds.
    exceeded: Option<&'static str>,
    /// The request's body has been reported as too long.
    is_too_long: bool,
}

impl Transaction {
    pub(crate) fn new(program: Arc<Program>, input: Input) -> Self {
        let state = State::new(&program, input.get(Variable::RequestFilename, b""));
        Self(Box::new(Inspection {
            program,
            input,
            state,
            report: Report::default(),
            enforced: None,
            allowed_through: 0,
            exceeded: None,
            is_too_long: false,
        }))
    }

    /// Adds a member to `GEO`, before the first phase.
    pub fn add_geo(&mut self, name: &str, value: &str) {
        self.0.input.add(Variable::Geo, name.into(), value.into());
    }

    /// Whether refusals are enforced at this point.
    pub fn blocks(&self) -> bool {
        self.0.state.mode == Mode::Block
    }

    /// Whether this phase or a later one can refuse. If not, nothing has to wait for them.
    pub fn may_refuse(&self, phase: u8) -> bool {
        let Inspection { program, state, .. } = &*self.0;
        match state.mode {
            Mode::Block => true,
            Mode::Detect => program.may_block && program.enables.blocking_through >= phase,
            Mode::Off => false,
        }
    }

    /// Phase 1. It also refuses a body whose `Content-Length` is over the limit.
    pub fn request_head(&mut self) -> Option<Refusal> {
        if self.0.runs(1) {
            self.0.read_head();
            self.0.run(1);
            // Rules may have switched the firewall off for this request, and its bounds with it.
            if let Some(message) = self.0.exceeded
                && self.0.runs(2)
            {
                self.0.exceed(RULE_BOUNDS, Variable::Args, message, Some(400));
            }
            let length = self.0.announced_length();
            if length > 0 && self.request_length_max().is_some_and(|most| length > most) {
                self.request_too_long();
            }
        }
        self.0.enforced.clone()
    }

    /// Before phase 1: the most that [`Self::request_body_limit`] can be after it.
    pub fn request_body_forecast(&self) -> Option<usize> {
        let Inspection { program, state, .. } = &*self.0;
        let has_access = state.request_access || program.enables.request_access;
        (self.0.runs(2) && has_access && !self.0.demand().excludes_all())
            .then_some(program.settings.request.bytes)
    }

    /// After phase 1: how much of this request's body is inspected. `None` if no rule will read it.
    pub fn request_body_limit(&self) -> Option<BodyLimit> {
        let demand = self.0.demand();
        (self.0.has_request_access() && demand.reads_request()).then(|| demand.request_limit())
    }

    /// After phase 1: the length above which this request's body is refused, whether it is inspected or not.
    pub fn request_length_max(&self) -> Option<usize> {
        let demand = self.0.demand();
        let refuses = self.0.has_request_access()
            && self.0.program.settings.request.over == OverLimit::Refuse
            && !demand.lifts(RULE_BODY_LIMIT);
        refuses.then(|| demand.request_bytes_max()).flatten()
    }

    /// The request's body has turned out to be longer than [`Self::request_length_max`].
    pub fn request_too_long(&mut self) -> Option<Refusal> {
        let limit = self.0.demand().request_limit();
        let bytes = self.0.demand().request_bytes_max().unwrap_or(limit.bytes);
        self.0.exceed_request_limit(BodyLimit { bytes, ..limit });
        self.0.enforced.clone()
    }

    /// Phase 2, also for a request without a body, or with one that no rule reads. Unless it `is_whole`, `body` is the
    /// beginning of a longer one.
    pub fn request_body(&mut self, body: &[u8], is_whole: bool) -> Option<Refusal> {
        if self.0.has_request_access() {
            self.0.read_body(body, is_whole);
        }
        self.0.run(2);
        // Parsed values take far more memory than their body, and the server may take long to respond.
        if body.len() > KEPT_BYTES_IDLE_MAX
            && !self.0.demand().reads(3, Variable::is_of_request_body)
        {
            self.0.input.forget_body();
        }
        self.0.enforced.clone()
    }

    /// Whether phases 3 and 4 run. If not, only the status of a response is read.
    pub fn checks_responses(&self) -> bool {
        self.0.program.checks_responses
    }

    /// Phase 3.
    pub fn response_head(&mut self, response: &http::response::Parts) -> Option<Refusal> {
        if self.0.program.checks_responses {
            self.0.input.add_response(response);
            self.0.run(3);
        } else {
            self.0.input.set(Variable::ResponseStatus, response.status.as_str());
        }
        self.0.enforced.clone()
    }

    /// Before phase 3: the most that [`Self::response_body_limit`] can be after it.
    pub fn response_body_forecast(&self, response: &http::response::Parts) -> Option<usize> {
        let Inspection { program, state, .. } = &*self.0;
        if !state.response_access && !program.enables.response_access {
            return None;
        }
        let kind = response.headers.get(CONTENT_TYPE).map(|kind| media_type(kind.as_bytes()))?;
        let codings = response.headers.get_all(CONTENT_ENCODING).iter();
        let is_read = self.0.reads_response(&kind, codings.map(http::HeaderValue::as_bytes));
        is_read.then_some(program.settings.response.bytes)
    }

    /// After phase 3: how much of the response's body is inspected. `None` if no rule will read it.
    pub fn response_body_limit(&self) -> Option<BodyLimit> {
        let Inspection { program, input, state, .. } = &*self.0;
        let kind = input.get(Variable::ResponseContentType, b"");
        let codings = input.all(Variable::ResponseHeaders, b"content-encoding");
        (state.response_access && self.0.reads_response(kind, codings))
            .then_some(program.settings.response)
    }

    /// Phase 4, also where no body is inspected.
    pub fn response_body(&mut self, body: &[u8], is_whole: bool) -> Option<Refusal> {
        if let Some(limit) = self.response_body_limit() {
            let is_over = self.0.is_over(body, is_whole, limit);
            self.0.input.set(Variable::ResponseBody, body.get(..limit.bytes).unwrap_or(body));
            self.0.input.set_flag(Variable::OutboundDataError, is_over);
            if is_over {
                self.0.exceed_limit(Variable::ResponseBody, limit, 500);
            }
        }
        self.0.run(4);
        self.0.enforced.clone()
    }

    /// Phase 5, which refuses nothing.
    pub fn finish(mut self) -> Report {
        self.0.run(5);
        Report { score: self.0.state.score, ..self.0.report }
    }
}

impl Inspection {
    fn runs(&self, phase: u8) -> bool {
        self.state.mode != Mode::Off
            && phase > self.allowed_through
            && (self.enforced.is_none() || phase == 5)
    }

    fn demand(&self) -> Demand<'_> {
        Demand { program: &self.program, input: &self.input, state: &self.state }
    }

    fn has_request_access(&self) -> bool {
        self.runs(2) && self.state.request_access
    }

    /// Other media types, compressed bodies and event streams are not inspected.
    fn reads_response<'a>(&self, kind: &[u8], mut codings: impl Iterator<Item = &'a [u8]>) -> bool {
        self.program.checks_responses
            && self.runs(4)
            && kind != b"text/event-stream"
            && self.program.settings.response_types.iter().any(|wanted| wanted.as_bytes() == kind)
            && codings.all(|coding| coding.eq_ignore_ascii_case(b"identity"))
            && self.demand().reads_response()
    }

    fn announced_length(&self) -> usize {
        let length = integer(self.input.get(Variable::RequestHeaders, b"content-length"));
        usize::try_from(length.max(0)).unwrap_or(usize::MAX)
    }

    /// A copy that is only observed may also end early because its stream has.
    fn is_over(&self, body: &[u8], is_whole: bool, limit: BodyLimit) -> bool {
        body.len() > limit.bytes
            || !is_whole && (body.len() == limit.bytes || self.state.mode == Mode::Block)
    }

    fn read_head(&mut self) {
        self.state.processor = Processor::of(
            self.input.get(Variable::RequestMethod, b""),
            self.input.get(Variable::RequestHeaders, b"content-type"),
        );
        self.input
            .set(Variable::ReqbodyProcessor, self.state.processor.map_or("", Processor::name));
        if let Err(Fault::Bound(message)) =
            parse_head(&mut self.input, self.program.settings.bounds)
        {
            self.exceeded = Some(message);
        }
    }

    fn read_body(&mut self, body: &[u8], is_whole: bool) {
        let (demand, bounds) = (self.demand(), self.program.settings.bounds);
        let (processor, limit) = (demand.processor(), demand.request_limit());
        let streams = demand.content() == Content::File
            && demand.request_bytes_max().is_none_or(|most| most > limit.bytes);
        let is_cut = !is_whole || body.len() > limit.bytes;
        let is_over = !streams && self.is_over(body, is_whole, limit);
        let length = if is_cut { body.len().max(self.announced_length()) } else { body.len() };
        self.input.set(Variable::RequestBodyLength, length.to_string());
        self.input.set_flag(Variable::InboundDataError, is_over);
        self.input.set_flag(Variable::MultipartStrictError, false);
        let mut body = body.get(..limit.bytes).unwrap_or(body);
        if is_over {
            self.exceed_request_limit(limit);
        }
        if is_cut {
            body = without_cut_character(body);
        }
        if self.enforced.is_some() {
            return;
        }
        let mut error = None;
        match processor.parse(body, &mut Sink::new(&mut self.input, bounds)) {
            Ok(()) => {}
            Err(Fault::Unfinished) => error = (!is_cut).then_some("it is truncated"),
            Err(Fault::Malformed(why)) => error = Some(why),
            Err(Fault::TooLong) => {
                self.exceed_request_limit(BodyLimit { bytes: bounds.no_files_bytes, ..limit });
            }
            Err(Fault::Bound(message)) => {
                self.exceed(RULE_BOUNDS, Variable::RequestBody, message, Some(400));
            }
        }
        self.input.set_flag(Variable::ReqbodyError, error.is_some());
        if let Some(why) = error {
            self.input.set(Variable::ReqbodyErrorMsg, why);
        }
        if !body.is_empty() {
            self.input.measure_arguments();
            if matches!(processor, Processor::Form | Processor::Raw)
                || error.is_some()
                || self.state.forces_body_variable
            {
                let bytes =
                    if processor == Processor::Raw { limit.bytes } else { bounds.no_files_bytes };
                self.input.set(Variable::RequestBody, body.get(..bytes).unwrap_or(body));
            }
        }
    }

    fn exceed_request_limit(&mut self, limit: BodyLimit) {
        // Blocking may have begun since the first report.
        if !std::mem::replace(&mut self.is_too_long, true) || self.state.mode == Mode::Block {
            self.exceed_limit(Variable::RequestBody, limit, 413);
        }
    }

    fn exceed_limit(&mut self, variable: Variable, limit: BodyLimit, status: u16) {
        let (status, outcome) = match limit.over {
            OverLimit::Refuse => (Some(status), ""),
            OverLimit::Pass => (None, "; the rest was not inspected"),
        };
        let message =
            format!("The body is longer than the limit of {} bytes{outcome}", limit.bytes);
        self.exceed(RULE_BODY_LIMIT, variable, &message, status);
    }

    /// Reports a limit of the engine as if it were a rule, unless an exclusion lifts it.
    fn exceed(&mut self, rule: u32, variable: Variable, message: &str, status: Option<u16>) {
        if self.demand().lifts(rule) {
            return;
        }
        self.report.matches.push(Match {
            rule,
            message: message.to_owned(),
            variable: variable.name().to_owned(),
            ..Match::default()
        });
        if let Some(status) = status {
            self.refuse(Refusal { status, rule, location: None });
        }
    }

    fn refuse(&mut self, refusal: Refusal) {
        if self.state.mode == Mode::Block {
            self.report.refusal = Some(self.enforced.get_or_insert(refusal).clone());
        } else if self.state.mode == Mode::Detect {
            self.report.refusal.get_or_insert(refusal);
        }
    }

    fn run(&mut self, phase: u8) {
        let program = self.program.clone();
        let Some(rules) = program.phases.get(usize::from(phase) - 1) else { return };
        let kept_bytes = Cell::new(0);
        let was_exhausted = self.state.is_exhausted();
        let mut position = 0;
        while self.runs(phase)
            && let Some(rule) = rules.get(position)
        {
            let (processor, score) = (self.state.processor, self.state.score);
            let mut evaluation = Evaluation {
                program: &program,
                rule,
                input: &self.input,
                state: &mut self.state,
                kept_bytes: &kept_bytes,
            };
            position += 1;
            if evaluation.run() {
                position = rule.next;
                if rule.detects() {
                    record(&evaluation, score, &mut self.report);
                }
                if let Disruption::Allow { through_phase } = rule.disruption {
                    self.allowed_through = through_phase.max(phase);
                } else if phase < 5
                    && let Some(refusal) = refusal(&evaluation)
                {
                    self.refuse(refusal);
                }
            }
            if processor != self.state.processor {
                self.input.set(
                    Variable::ReqbodyProcessor,
                    self.state.processor.map_or("", Processor::name),
                );
            }
            if kept_bytes.get() > KEPT_BYTES_MAX {
                self.input.forget_derived();
                kept_bytes.set(0);
            }
        }
        if kept_bytes.get() > KEPT_BYTES_IDLE_MAX {
            self.input.forget_derived();
        }
        if self.state.is_exhausted() && !was_exhausted && phase < 5 {
            self.exceed(
                RULE_BOUNDS,
                Variable::Tx,
                "The rules write too much for this request",
                Some(400),
            );
        }
    }
}

fn record(evaluation: &Evaluation<'_>, score_before: u32, report: &mut Report) {
    // The rule that refuses is always told.
    let is_cause = evaluation.rule.refuses() && report.refusal.is_none();
    let room = MATCHES_MAX
        .saturating_sub(report.matches.len())
        .clamp(is_cause.into(), MATCHES_PER_RULE_MAX);
    let hits = &evaluation.state.hits;
    if room > 0 {
        // The first match also carries what earlier links of the chain have scored.
        let score =
            hits.iter().skip(1).fold(evaluation.state.score - score_before, |score, hit| {
                score.saturating_sub(hit.score)
            });
        report.matches.push(Match { score, ..Match::new(evaluation, hits.first()) });
        report
            .matches
            .extend(hits.iter().take(room).skip(1).map(|hit| Match::new(evaluation, Some(hit))));
    }
}

fn refusal(evaluation: &Evaluation<'_>) -> Option<Refusal> {
    let rule = evaluation.rule;
    match &rule.disruption {
        Disruption::Pass | Disruption::Allow { .. } => None,
        Disruption::Deny => {
            Some(Refusal { status: rule.status.unwrap_or(403), rule: rule.id, location: None })
        }
        Disruption::Redirect(target) => {
            let mut location = String::new();
            for &byte in evaluation.expand(target).iter().take(LOCATION_BYTES_MAX) {
                if byte.is_ascii_graphic() {
                    location.push(byte.into());
                } else {
                    location.push('%');
                    location.extend(hex_digits(byte).map(char::from));
                }
            }
            let status =
                rule.status.filter(|status| matches!(status, 301..=303 | 307 | 308)).unwrap_or(302);
            Some(Refusal { status, rule: rule.id, location: Some(location) })
        }
    }
}

/// Takes off a last character that the limit may have cut in two, plain or percent-encoded: rules refuse bad encodings.
fn without_cut_character(body: &[u8]) -> &[u8] {
    let ([whole @ .., b'%'] | [whole @ .., b'%', _] | whole) = body;
    let mut rest = whole;
    for _ in 0..4 {
        match rest {
            [before @ .., 0x80..0xc0]
            | [before @ .., b'%', b'8' | b'9' | b'A' | b'B' | b'a' | b'b', _] => rest = before,
            [before @ .., 0xc0..=0xff] | [before @ .., b'%', b'C'..=b'F' | b'c'..=b'f', _] => {
                return before;
            }
            _ => break,
        }
    }
    whole
}
