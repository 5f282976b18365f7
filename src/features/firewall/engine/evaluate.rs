//! Runs one rule: its operator on every value of every target, link after link.

use std::{borrow::Cow, cell::Cell, collections::HashMap, ops::Range};

use crate::{
    Mode,
    body::Processor,
    input::{Input, Origin},
    rule::{Link, Rule},
    rules::Program,
    seclang::{
        action::{Assignment, Change, Control, Effect},
        operator::{Condition, Operator, integer},
        template::{Macro, Template},
        variable::{Key, Target, Variable},
    },
    text::Text,
};

/// What `setvar` may write in one transaction, all told.
const WRITTEN_BYTES_MAX: usize = 64 << 20;

/// What rules change while they run.
pub(crate) struct State {
    variables: HashMap<Vec<u8>, Value>,
    captures: [Option<Value>; 10],
    written_bytes: usize,
    /// Those of the last link that matched: `MATCHED_VARS`.
    pub(crate) hits: Vec<Hit>,
    pub(crate) switches: Vec<bool>,
    pub(crate) score: u32,
    pub(crate) mode: Mode,
    pub(crate) processor: Option<Processor>,
    pub(crate) forces_body_variable: bool,
    pub(crate) request_access: bool,
    pub(crate) response_access: bool,
}

/// A member of `TX`. It knows its origin, so that a report can name and mask what a chain passes through it.
struct Value {
    bytes: Vec<u8>,
    origin: Option<Origin>,
}

/// A value that matched, after its transformations.
#[derive(Clone)]
pub(crate) struct Hit {
    pub(crate) variable: Variable,
    pub(crate) name: Vec<u8>,
    pub(crate) origin: Option<Origin>,
    pub(crate) value: Vec<u8>,
    pub(crate) found: Range<usize>,
    pub(crate) score: u32,
}

impl Hit {
    fn label(&self) -> Vec<u8> {
        let variable = self.variable.name().as_bytes();
        if self.name.is_empty() { variable.to_vec() } else { [variable, &self.name].join(&b':') }
    }
}

/// Where a value stands that is being tested.
#[derive(Clone, Copy)]
struct Member<'a> {
    variable: Variable,
    name: &'a [u8],
    origin: Option<Origin>,
}

impl State {
    pub(crate) fn new(program: &Program, decoded_path: &[u8]) -> Self {
        let mut variables = HashMap::with_capacity(100);
        for (name, value) in &program.initial {
            variables.insert(
                name.as_bytes().to_vec(),
                Value { bytes: value.clone().into(), origin: None },
            );
        }
        Self {
            variables,
            captures: Default::default(),
            written_bytes: 0,
            hits: Vec::new(),
            switches: program.switches.iter().map(|switch| switch.holds_at(decoded_path)).collect(),
            score: 0,
            mode: program.mode,
            processor: None,
            forces_body_variable: false,
            request_access: program.settings.request_access,
            response_access: program.settings.response_access,
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.written_bytes > WRITTEN_BYTES_MAX
    }

    fn get(&self, name: &[u8]) -> Option<&Value> {
        match name {
            [digit @ b'0'..=b'9'] => self.captures.get(usize::from(digit - b'0'))?.as_ref(),
            _ => self.variables.get(name),
        }
    }

    fn put(&mut self, name: Vec<u8>, value: Option<Value>) {
        if let [digit @ b'0'..=b'9'] = *name
            && let Some(capture) = self.captures.get_mut(usize::from(digit - b'0'))
        {
            *capture = value;
        } else if let Some(value) = value {
            self.variables.insert(name, value);
        } else {
            self.variables.remove(&name);
        }
    }
}

pub(crate) struct Evaluation<'a> {
    pub(crate) program: &'a Program,
    pub(crate) rule: &'a Rule,
    pub(crate) input: &'a Input,
    pub(crate) state: &'a mut State,
    pub(crate) kept_bytes: &'a Cell<usize>,
}

impl Evaluation<'_> {
    /// Whether the whole chain matches. The state then has the hits that tell most about why.
    pub(crate) fn run(&mut self) -> bool {
        let mut excluded = Vec::new();
        for &at in
            self.rule.switches.iter().filter(|&&at| self.state.switches.get(at) == Some(&true))
        {
            match self.program.switches.get(at) {
                Some(switch) if !switch.targets.is_empty() => excluded.extend(&switch.targets),
                _ => return false,
            }
        }
        let mut cause = None;
        for (position, link) in self.rule.links.iter().enumerate() {
            let Some(condition) = &link.condition else {
                if position == 0 {
                    self.state.hits.clear();
                }
                self.apply(link);
                continue;
            };
            let hits = self.search(link, condition, &excluded);
            if hits.is_empty() {
                return false;
            }
            let earlier =
                self.state.hits.drain(..).find(|hit| position > 0 && hit.origin.is_some());
            cause = earlier.or(cause);
            for hit in hits {
                if link.captures && !condition.is_negated {
                    self.capture(link, condition, &hit);
                }
                self.state.hits.push(hit);
                self.apply(link);
            }
        }
        // A last link that only counts or asks the setup says nothing about the request.
        if let Some(cause) = cause
            && let [last @ Hit { origin: None, .. }] = self.state.hits.as_mut_slice()
        {
            *last = Hit { score: last.score, ..cause };
        }
        true
    }

    fn search(&self, link: &Link, condition: &Condition, excluded: &[&Target]) -> Vec<Hit> {
        let argument = match &condition.operator {
            Operator::Direct(_, argument) => self.expand(argument),
            Operator::Compiled(_) => Cow::default(),
        };
        let find = |text: &Text| {
            let found = match &condition.operator {
                Operator::Compiled(_) => self.program.matchers.find(link.matcher, text),
                Operator::Direct(test, _) => test.find(text.bytes(), &argument),
            };
            if condition.is_negated {
                found.is_none().then_some(0..text.bytes().len())
            } else {
                found
            }
        };
        let is_left_out = |variable: Variable, name: &[u8]| {
            condition.targets.excepted.iter().any(|target| target.covers(variable, name))
                || excluded.iter().any(|target| target.covers(variable, name))
        };
        let mut hits = Vec::new();
        let mut inspect = |member: Member<'_>, text: &Text| {
            let mut text = if link.matches_each_step {
                text
            } else {
                text.through(&link.pipeline, self.kept_bytes)
            };
            let mut found = find(text);
            if link.matches_each_step {
                for &step in link.pipeline.steps() {
                    if found.is_none()
                        && let Some(next) = text.after(step, self.kept_bytes)
                    {
                        (text, found) = (next, find(next));
                    }
                }
            }
            // Matches are rare, so exceptions are only looked up for them.
            if let Some(found) = found
                && !is_left_out(member.variable, member.name)
            {
                let Member { variable, name, origin } = member;
                hits.push(Hit {
                    variable,
                    name: name.to_vec(),
                    origin,
                    value: text.bytes().to_vec(),
                    found,
                    score: 0,
                });
            }
        };
        for target in &condition.targets.included {
            if target.counts {
                let mut count = 0;
                self.visit(target, excluded, |member, _| {
                    count += usize::from(!is_left_out(member.variable, member.name));
                });
                let member =
                    Member { variable: target.variable, name: target.member(), origin: None };
                inspect(member, &Text::ungated(count.to_string().into()));
            } else if !self.input.lacks(target) {
                self.visit(target, excluded, &mut inspect);
            }
        }
        hits
    }

    #[inline]
    fn visit(
        &self,
        target: &Target,
        excluded: &[&Target],
        mut visit: impl FnMut(Member<'_>, &Text),
    ) {
        let variable = target.variable;
        if variable.is_state() {
            return self.visit_state(target, excluded, &mut |member, value| {
                visit(member, &Text::ungated(value));
            });
        }
        let shows_names = variable.names_of().is_some();
        for (index, field) in self.input.fields(variable).enumerate() {
            let name = field.name.bytes();
            if target.key.selects(name) {
                visit(
                    Member { variable, name, origin: Some(Origin { variable, index }) },
                    if shows_names { &field.name } else { &field.value },
                );
            }
        }
    }

    fn visit_state(
        &self,
        target: &Target,
        excluded: &[&Target],
        visit: &mut dyn FnMut(Member<'_>, Vec<u8>),
    ) {
        let variable = target.variable;
        // A member of `TX` that was made of a field is reported under the name of that field, so that name excludes it.
        let is_excluded = |origin: Origin| {
            excluded.iter().any(|target| target.covers(origin.variable, self.input.name(origin)))
        };
        if variable != Variable::Tx {
            let hits = &self.state.hits;
            let skipped = if variable.is_collection() { 0 } else { hits.len().saturating_sub(1) };
            let wants_names =
                matches!(variable, Variable::MatchedVarName | Variable::MatchedVarsNames);
            for hit in hits.iter().skip(skipped).filter(|hit| target.key.selects(&hit.label())) {
                let member = Member { variable: hit.variable, name: &hit.name, origin: hit.origin };
                visit(member, if wants_names { hit.label() } else { hit.value.clone() });
            }
        } else if let Key::Name(name) = &target.key {
            if let Some(value) = self.state.get(name)
                && !value.origin.is_some_and(is_excluded)
            {
                visit(Member { variable, name, origin: value.origin }, value.bytes.clone());
            }
        } else {
            let mut members: Vec<_> = self
                .state
                .variables
                .iter()
                .filter(|(name, value)| {
                    target.key.selects(name) && !value.origin.is_some_and(is_excluded)
                })
                .collect();
            members.sort_unstable_by_key(|&(name, _)| name);
            for (name, value) in members {
                visit(Member { variable, name, origin: value.origin }, value.bytes.clone());
            }
        }
    }

    fn capture(&mut self, link: &Link, condition: &Condition, hit: &Hit) {
        let groups = match condition.operator {
            Operator::Compiled(_) => {
                self.program.matchers.groups(link.matcher, &hit.value, hit.found.clone())
            }
            Operator::Direct(..) => Vec::new(),
        };
        let mut spans = std::iter::once(hit.found.clone()).chain(groups);
        self.state.captures.fill_with(|| {
            Some(Value { bytes: hit.value.get(spans.next()?)?.to_vec(), origin: hit.origin })
        });
    }

    fn apply(&mut self, link: &Link) {
        for effect in &link.effects {
            let state = &mut *self.state;
            match effect {
                Effect::Assign(_) if state.is_exhausted() => {}
                Effect::Assign(assignment) => self.assign(assignment),
                Effect::Control(Control::Engine(Mode::Block)) if !self.program.may_block => {}
                Effect::Control(Control::Engine(mode)) => state.mode = *mode,
                Effect::Control(Control::Processor(processor)) => {
                    state.processor = Some(*processor);
                }
                Effect::Control(Control::ForceBodyVariable(forces)) => {
                    state.forces_body_variable = *forces;
                }
                Effect::Control(Control::RequestAccess(access)) => state.request_access = *access,
                Effect::Control(Control::ResponseAccess(access)) => state.response_access = *access,
                Effect::Control(Control::Remove(removal)) => {
                    if let Some(switch) = state.switches.get_mut(removal.switch) {
                        *switch = true;
                    }
                }
            }
        }
    }

    fn assign(&mut self, assignment: &Assignment) {
        let mut name = self.expand(&assignment.name).into_owned();
        name.make_ascii_lowercase();
        let mut origin = None;
        let value = assignment.value.expand(|name, out| {
            origin = self.resolve(name, self.state.hits.last(), out).or(origin);
        });
        if assignment.name.literal().is_none() {
            origin = origin.or_else(|| self.state.hits.last()?.origin);
        } else if assignment.change != Change::Set {
            // A sum belongs to no single field.
            origin = None;
        }
        self.state.written_bytes += name.len() + value.len();
        if assignment.scores {
            let score = u32::try_from(integer(&value)).unwrap_or(0);
            self.state.score = self.state.score.saturating_add(score);
            if let Some(hit) = self.state.hits.last_mut() {
                hit.score = hit.score.saturating_add(score);
            }
        }
        let before = || self.state.get(&name).map_or(0, |value| integer(&value.bytes));
        let bytes = match assignment.change {
            Change::Set => Some(value.into_owned()),
            Change::Add => Some(before().saturating_add(integer(&value)).to_string().into()),
            Change::Subtract => Some(before().saturating_sub(integer(&value)).to_string().into()),
            Change::Remove => None,
        };
        self.state.put(name, bytes.map(|bytes| Value { bytes, origin }));
    }

    pub(crate) fn expand<'t>(&self, template: &'t Template) -> Cow<'t, [u8]> {
        template.expand(|name, out| {
            self.resolve(name, self.state.hits.last(), out);
        })
    }

    /// Appends the value of a macro, with `hit` as `MATCHED_VAR`, and tells which field it was made of.
    pub(crate) fn resolve(
        &self,
        name: &Macro,
        hit: Option<&Hit>,
        out: &mut Vec<u8>,
    ) -> Option<Origin> {
        match name {
            Macro::Unknown(_) => {}
            Macro::RuleId => out.extend(self.rule.id.to_string().bytes()),
            Macro::RuleMessage => out.extend(self.rule.message.prefix()),
            Macro::Variable(Variable::MatchedVarName | Variable::MatchedVarsNames, _) => {
                out.extend(hit?.label());
            }
            Macro::Variable(Variable::MatchedVar | Variable::MatchedVars, _) => {
                out.extend(&hit?.value);
                return hit?.origin;
            }
            Macro::Variable(Variable::Tx, key) => {
                let value = self.state.get(key)?;
                out.extend(&value.bytes);
                return value.origin;
            }
            Macro::Variable(variable, key) => {
                let origin = self.input.locate(*variable, key)?;
                out.extend(self.input.field(origin)?.text(*variable).bytes());
                return Some(origin);
            }
        }
        None
    }
}
