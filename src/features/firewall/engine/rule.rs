//! A rule with the links of its chain, as its actions and the defaults make it.

use std::sync::Arc;

use crate::{
    Exclusion, Place,
    exclusion::Switch,
    seclang::{
        action::{Action, Assignment, Control, Disruption, Effect, Removal, Selection, Skip},
        operator::{Condition, Operator},
        template::{Macro, Template},
        variable::{Target, Variable},
    },
    transform::Pipeline,
};

pub(crate) struct Rule {
    pub(crate) id: u32,
    pub(crate) phase: u8,
    pub(crate) message: Template,
    pub(crate) tags: Vec<Arc<str>>,
    pub(crate) logs: bool,
    pub(crate) status: Option<u16>,
    pub(crate) disruption: Disruption,
    /// What `block` stands for.
    default_disruption: Disruption,
    /// Whether its own actions have `block` or `status`.
    pub(crate) expects_refusal: bool,
    pub(crate) skip: Option<Skip>,
    pub(crate) links: Vec<Link>,
    /// Its position among all rules and markers.
    pub(crate) order: usize,
    /// The position in its phase at which evaluation goes on after a match.
    pub(crate) next: usize,
    /// The removals and exclusions that concern it.
    pub(crate) switches: Vec<usize>,
}

pub(crate) struct Link {
    pub(crate) place: Place,
    pub(crate) condition: Option<Condition>,
    pub(crate) pipeline: Pipeline,
    pub(crate) captures: bool,
    pub(crate) matches_each_step: bool,
    pub(crate) effects: Vec<Effect>,
    /// The position of its compiled operator, if it has one.
    pub(crate) matcher: usize,
}

impl Link {
    pub(crate) fn new(place: Place, condition: Option<Condition>) -> Self {
        Self {
            place,
            condition,
            pipeline: Pipeline::default(),
            captures: false,
            matches_each_step: false,
            effects: Vec::new(),
            matcher: 0,
        }
    }
}

impl Rule {
    pub(crate) fn new(link: Link, defaults: &[Action], order: usize) -> Self {
        let mut rule = Self {
            id: 0,
            phase: 2,
            message: Template::default(),
            tags: Vec::new(),
            logs: true,
            status: None,
            disruption: Disruption::Pass,
            default_disruption: Disruption::Pass,
            expects_refusal: false,
            skip: None,
            links: vec![link],
            order,
            next: 0,
            switches: Vec::new(),
        };
        rule.apply(0, defaults);
        rule.default_disruption = rule.disruption.clone();
        rule.expects_refusal = false;
        rule
    }

    /// Adds actions that stand at one link of the chain.
    pub(crate) fn apply(&mut self, link: usize, actions: &[Action]) {
        let Some(link) = self.links.get_mut(link) else { return };
        for action in actions.iter().cloned() {
            self.expects_refusal |= matches!(action, Action::Block | Action::Status(_));
            match action {
                Action::Id(id) => self.id = id,
                Action::Phase(phase) => self.phase = phase,
                Action::Message(message) => self.message = message,
                Action::Tag(tag) => self.tags.push(tag),
                Action::Log(logs) => self.logs = logs,
                Action::Status(status) => self.status = Some(status),
                Action::Disrupt(disruption) => self.disruption = disruption,
                Action::Block => self.disruption = self.default_disruption.clone(),
                Action::Skip(skip) => self.skip = Some(skip),
                Action::Chain | Action::WithoutEffect(_) => {}
                Action::Capture => link.captures = true,
                Action::MultiMatch => link.matches_each_step = true,
                Action::Transform(None) => link.pipeline = Pipeline::default(),
                Action::Transform(Some(step)) => link.pipeline.push(step),
                Action::Effect(effect) => link.effects.push(effect),
            }
        }
    }

    pub(crate) fn is_in(&self, selection: &Selection) -> bool {
        match selection {
            Selection::Ids(ranges) => ranges.iter().any(|range| range.contains(&self.id)),
            Selection::Tag(label) => self.tags.iter().any(|tag| label.is(tag.as_bytes())),
            Selection::Message(label) => label.is(self.message.prefix()),
        }
    }

    pub(crate) fn effects(&self) -> impl Iterator<Item = &Effect> {
        self.links.iter().flat_map(|link| &link.effects)
    }

    pub(crate) fn removals(&mut self) -> impl Iterator<Item = &mut Removal> {
        self.links.iter_mut().flat_map(|link| &mut link.effects).filter_map(|effect| match effect {
            Effect::Control(Control::Remove(removal)) => Some(removal),
            Effect::Control(_) | Effect::Assign(_) => None,
        })
    }

    pub(crate) fn assignments(&self) -> impl Iterator<Item = &Assignment> {
        self.effects().filter_map(|effect| match effect {
            Effect::Assign(assignment) => Some(assignment),
            Effect::Control(_) => None,
        })
    }

    pub(crate) fn controls(&self) -> impl Iterator<Item = &Control> {
        self.effects().filter_map(|effect| match effect {
            Effect::Control(control) => Some(control),
            Effect::Assign(_) => None,
        })
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.links.iter().filter_map(|link| link.condition.as_ref())
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &Target> {
        self.conditions().flat_map(|condition| &condition.targets.included)
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = Variable> {
        self.targets().map(|target| target.variable)
    }

    /// Those of its operators, assignments, message and redirect.
    pub(crate) fn macros(&self) -> impl Iterator<Item = &Macro> {
        let arguments = self.conditions().filter_map(|condition| match &condition.operator {
            Operator::Direct(_, argument) => Some(argument),
            Operator::Compiled(_) => None,
        });
        let assigned = self.assignments().flat_map(|it| [&it.name, &it.value]);
        let location =
            if let Disruption::Redirect(to) = &self.disruption { Some(to) } else { None };
        arguments.chain(assigned).chain([&self.message]).chain(location).flat_map(Template::macros)
    }

    /// Whether it reads this member of `TX`. With `or_counts`, asking whether it is set is enough.
    pub(crate) fn reads_tx(&self, name: &[u8], or_counts: bool) -> bool {
        self.targets().any(|it| it.covers(Variable::Tx, name) && (or_counts || !it.counts))
            || self
                .macros()
                .any(|it| matches!(it, Macro::Variable(Variable::Tx, key) if key == name))
    }

    /// Whether the operator wrote it. A copy of the Core Rule Set among the operator's files does not count.
    pub(crate) fn is_own(&self) -> bool {
        self.links.first().is_some_and(|link| link.place.is_own())
            && !self.tags.iter().any(|tag| &**tag == "OWASP_CRS")
    }

    /// Whether an exclusion takes it out of all requests.
    pub(crate) fn is_excluded(&self, switches: &[Switch]) -> bool {
        self.switches.iter().filter_map(|&at| switches.get(at)).any(|switch| {
            switch.targets.is_empty()
                && switch.exclusion.as_ref().is_some_and(Exclusion::is_everywhere)
        })
    }

    pub(crate) fn refuses(&self) -> bool {
        matches!(self.disruption, Disruption::Deny | Disruption::Redirect(_))
    }

    /// Whether a match is a finding, as opposed to setup, flow, or the Core Rule Set's sums of scores.
    pub(crate) fn detects(&self) -> bool {
        let reads_input = || self.variables().any(|variable| !variable.is_state());
        if matches!(self.id / 1000, 949 | 959 | 980) && !reads_input() {
            return false;
        }
        self.refuses()
            || self.logs && (!self.message.prefix().is_empty() || reads_input())
            || self.assignments().any(|assignment| assignment.scores)
    }
}
