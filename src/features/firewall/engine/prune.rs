//! Drops the rules that no request can reach or match, by constant propagation over `TX`.
//!
//! The Core Rule Set jumps over the paranoia levels that are off. Where the level is the same for all requests, those
//! rules are never compiled; where a rule sets it for some, they all stay.

use std::collections::HashMap;

use crate::{
    rule::Rule,
    seclang::{
        action::{Change, Disruption, Effect, Selection},
        operator::Operator,
        template::{Macro, Template},
        variable::{Key, Target, Variable},
    },
};

#[derive(Clone)]
enum Value {
    Unset,
    Constant(Vec<u8>),
    Varies,
}

/// What holds for every request at one point of the rules.
pub(crate) struct Pruner {
    values: HashMap<Vec<u8>, Value>,
    /// Beginnings of the names that may have been written through macros.
    varying_prefixes: Vec<Vec<u8>>,
    /// Rules that a `ctl` may have removed.
    removable: Vec<Selection>,
    /// The last phase that an `allow` may have ended.
    allowed_through: u8,
}

impl Pruner {
    pub(crate) fn new(initial: &[(&str, String)]) -> Self {
        let values = initial
            .iter()
            .map(|(name, value)| (name.as_bytes().to_vec(), Value::Constant(value.clone().into())));
        Self {
            values: values.collect(),
            varying_prefixes: Vec::new(),
            removable: Vec::new(),
            allowed_through: 0,
        }
    }

    /// Takes the rules of the phases 1 to 4, one phase after the other.
    pub(crate) fn prune(&mut self, mut rules: Vec<Rule>) -> Vec<Rule> {
        let mut reached = std::collections::BTreeSet::from([0]);
        let mut kept = Vec::new();
        while let Some(index) = reached.pop_first()
            && let Some(rule) = rules.get(index)
        {
            let verdict = self.verdict(rule);
            if verdict == Some(false) {
                reached.insert(index + 1);
                continue;
            }
            // An exclusion may take out any rule that detects or refuses.
            let always =
                verdict.is_some() && rule.links.len() == 1 && !rule.detects() && !rule.refuses();
            let removals: Vec<_> =
                self.removable.iter().filter(|selection| rule.is_in(selection)).collect();
            let skipped = rules.get(index + 1..rule.next).unwrap_or_default();
            let jumps = always
                && removals
                    .iter()
                    .all(|selection| skipped.iter().all(|rule| rule.is_in(selection)));
            let is_certain = always
                && removals.is_empty()
                && reached.is_empty()
                && rule.phase > self.allowed_through;
            let only_jumps = jumps
                && rule.effects().next().is_none()
                && matches!(rule.disruption, Disruption::Pass)
                && reached.first().is_none_or(|&other| other >= rule.next);
            if !only_jumps {
                kept.push(index);
            }
            reached.insert(rule.next);
            if !jumps {
                reached.insert(index + 1);
            }
            if let Some(rule) = rules.get_mut(index) {
                self.learn(rule, is_certain);
            }
        }
        let rules =
            rules.into_iter().enumerate().filter(|(index, _)| kept.binary_search(index).is_ok());
        rules
            .map(|(_, mut rule)| {
                rule.next = kept.partition_point(|&index| index < rule.next);
                rule
            })
            .collect()
    }

    fn learn(&mut self, rule: &mut Rule, is_certain: bool) {
        if let Disruption::Allow { through_phase } = rule.disruption {
            self.allowed_through = self.allowed_through.max(through_phase).max(rule.phase);
        }
        for removal in rule.removals() {
            if removal.targets.is_empty() {
                self.removable.push(removal.rules.clone());
            } else if removal.targets.iter().any(|target| target.variable == Variable::Tx) {
                self.varying_prefixes.push(Vec::new());
            }
        }
        for effect in rule.effects() {
            let Effect::Assign(assignment) = effect else { continue };
            let Some(name) = assignment.name.literal() else {
                self.varying_prefixes.push(assignment.name.prefix().to_vec());
                continue;
            };
            let value = self
                .expand(&assignment.value)
                .filter(|_| is_certain && assignment.change == Change::Set);
            self.values.insert(name.to_vec(), value.map_or(Value::Varies, Value::Constant));
        }
    }

    fn value(&self, name: &[u8]) -> Value {
        if matches!(name, [b'0'..=b'9'])
            || self.varying_prefixes.iter().any(|prefix| name.starts_with(prefix))
        {
            return Value::Varies;
        }
        self.values.get(name).cloned().unwrap_or(Value::Unset)
    }

    fn expand(&self, template: &Template) -> Option<Vec<u8>> {
        /// Rules that double a value again and again must not fill the memory.
        const BYTES_MAX: usize = 4096;
        let mut is_constant = true;
        let text = template.expand(|name, text| {
            if let Macro::Variable(Variable::Tx, name) = name
                && let Value::Constant(value) = self.value(name)
            {
                text.extend(value);
            } else {
                is_constant = false;
            }
        });
        (is_constant && text.len() <= BYTES_MAX).then(|| text.into_owned())
    }

    /// Whether the first link matches, if that is the same for all requests.
    fn verdict(&self, rule: &Rule) -> Option<bool> {
        let link = rule.links.first()?;
        let Some(condition) = &link.condition else { return Some(true) };
        let [Target { variable: Variable::Tx, key: Key::Name(name), counts }] =
            &*condition.targets.included
        else {
            return None;
        };
        let Operator::Direct(test, argument) = &condition.operator else { return None };
        if !link.pipeline.steps().is_empty()
            || link.captures
            || !condition.targets.excepted.is_empty()
        {
            return None;
        }
        let value = match (self.value(name), counts) {
            (Value::Varies, _) => return None,
            (Value::Unset, false) => return Some(false),
            (Value::Unset, true) => b"0".to_vec(),
            (Value::Constant(_), true) => b"1".to_vec(),
            (Value::Constant(value), false) => value,
        };
        Some(test.find(&value, &self.expand(argument)?).is_some() != condition.is_negated)
    }
}
