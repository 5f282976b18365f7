//! Warnings about options and rules that are accepted, but protect less than they appear to.

use std::collections::HashSet;

use crate::{
    Mode, Options,
    exclusion::Switch,
    load::Loaded,
    rule::Rule,
    seclang::{
        action::{Assignment, Change, Control, Effect},
        template::Macro,
        variable::Variable,
    },
};

const RULE_WARNINGS_MAX: usize = 20;

/// Call it before rules are pruned: what is decided at load counts as read.
pub(crate) fn warnings(loaded: &Loaded, options: &Options, switches: &[Switch]) -> Vec<String> {
    let runs = |rule: &&Rule| {
        (options.response_check || !matches!(rule.phase, 3 | 4)) && !rule.is_excluded(switches)
    };
    let mut rules: Vec<&Rule> = loaded.rules.iter().filter(runs).collect();
    rules.sort_by_key(|rule| (rule.phase, rule.order));
    let mut warnings = Vec::new();
    for (applies, warning) in settings(loaded, options, &rules) {
        warnings.extend(applies.then(|| warning.to_owned()));
    }
    for (option, variable, _) in options.variables() {
        let reads = |rule: &&Rule| rule.phase < 5 && rule.reads_tx(variable.as_bytes(), false);
        if !rules.iter().any(reads) {
            let remedy = match option {
                "outboundThreshold" if !options.response_check => "set `responseCheck: true`",
                _ => "load the rules of the rule set that use it",
            };
            warnings.push(format!("`{option}` has no effect: {remedy}"));
        }
    }
    warnings.extend(["inbound", "outbound"].iter().filter_map(|side| unused_score(&rules, side)));
    warnings.extend(undefined_score(&rules));
    let own =
        rules.iter().enumerate().filter(|(_, rule)| rule.is_own()).filter_map(|(at, rule)| {
            let (earlier, rest) = rules.split_at(at);
            let problem = idle_rule(rule).or_else(|| idle_effect(rule, earlier, rest))?;
            Some(format!("{}: rule {} {problem}", rule.links.first()?.place, rule.id))
        });
    warnings.extend(own.take(RULE_WARNINGS_MAX));
    warnings
}

fn settings(loaded: &Loaded, options: &Options, rules: &[&Rule]) -> [(bool, &'static str); 7] {
    let settings = &loaded.settings;
    let reads = |phase, is_wanted: fn(Variable) -> bool| {
        rules.iter().any(|rule| rule.phase >= phase && rule.variables().any(is_wanted))
    };
    let controls = || rules.iter().flat_map(|rule| rule.controls());
    let has_requests = settings.request_access
        || controls().any(|control| matches!(control, Control::RequestAccess(true)));
    let has_responses = settings.response_access
        || controls().any(|control| matches!(control, Control::ResponseAccess(true)));
    let limits_requests = settings.configured_bytes.is_some()
        || settings.has_no_files_limit
        || options.over_limit.is_some();
    [
        (settings.mode.is_none(), "nothing is enforced: set `mode: block` or `SecRuleEngine On`"),
        (
            loaded.has_engine_on && options.mode.is_none() && settings.mode != Some(Mode::Block),
            "a later `SecRuleEngine` overrides `SecRuleEngine On`, so nothing is enforced: set `mode: block`",
        ),
        (
            !has_requests && (limits_requests || reads(2, Variable::is_of_request_body)),
            "bodies are not inspected: add `SecRequestBodyAccess On`",
        ),
        (
            loaded.has_own_response_rules && !options.response_check,
            "responses are not inspected, and rules of phases 3 and 4 do not run: set `responseCheck: true`",
        ),
        (
            options.response_check && !rules.iter().any(|rule| matches!(rule.phase, 3 | 4)),
            "`responseCheck` has no effect: load rules of phase 3 or 4",
        ),
        (
            options.response_check
                && (!has_responses || settings.response_types.is_empty())
                && reads(4, Variable::is_of_response_body),
            "response bodies are not inspected: add `SecResponseBodyAccess On` and a `SecResponseBodyMimeType`",
        ),
        (
            settings.response_types.iter().any(|kind| kind == "text/event-stream"),
            "event streams are never inspected: remove `text/event-stream` from `SecResponseBodyMimeType`",
        ),
    ]
}

/// The first rule that adds to the score of this side after the last rule that refuses by it.
fn unused_score(rules: &[&Rule], side: &str) -> Option<String> {
    let has = |name: &[u8], part: &str| memchr::memmem::find(name, part.as_bytes()).is_some();
    let is_sum =
        |name: &[u8]| has(name, "anomaly_score") && (has(name, side) || !has(name, "bound_"));
    let evaluates =
        |rule: &&Rule| rule.refuses() && rule.targets().any(|target| is_sum(target.member()));
    let last = rules.iter().rposition(evaluates);
    let rule = rules.iter().skip(last.map_or(0, |at| at + 1)).find(|rule| {
        !rule.refuses() && rule.assignments().any(|it| it.scores && has(it.name.prefix(), side))
    })?;
    let remedy = match (last, side) {
        (Some(_), _) => "move it before the rule set",
        (None, "inbound") => "load rule 949110, and do not exclude it",
        (None, _) => "load rule 959100, and do not exclude it",
    };
    Some(format!(
        "rule {} adds to the {side} score, but no later rule blocks by it: {remedy}",
        rule.id
    ))
}

/// The first rule whose score is a variable that nothing sets.
fn undefined_score(rules: &[&Rule]) -> Option<String> {
    let assignments = rules.iter().flat_map(|rule| rule.assignments());
    let defined: HashSet<&[u8]> = assignments.filter_map(|it| it.name.literal()).collect();
    let is_undefined = |name: &Macro| matches!(name, Macro::Variable(Variable::Tx, key) if key.len() > 1 && !defined.contains(&**key));
    let rule = rules.iter().find(|rule| {
        !rule.refuses()
            && rule.assignments().any(|it| it.scores && it.value.macros().any(is_undefined))
    })?;
    Some(format!(
        "rule {} scores nothing, because its score is not defined: load REQUEST-901-INITIALIZATION.conf",
        rule.id
    ))
}

/// Why a rule cannot do what it says, whatever other rules there are.
fn idle_rule(rule: &Rule) -> Option<String> {
    if rule.phase == 5 && rule.refuses() {
        return Some("cannot block in phase 5: use an earlier phase".to_owned());
    }
    if rule.expects_refusal && !rule.refuses() && rule.assignments().next().is_none() {
        return Some("neither blocks nor scores: add `deny`".to_owned());
    }
    let early = rule.variables().find(|variable| variable.first_phase() > rule.phase)?;
    let (name, phase) = (early.name(), early.first_phase());
    Some(format!("reads `{name}`, which is empty in phase {}: use `phase:{phase}`", rule.phase))
}

/// Why a `setvar` or a `ctl` of a rule changes nothing. `rest` begins with that rule.
fn idle_effect(rule: &Rule, earlier: &[&Rule], rest: &[&Rule]) -> Option<String> {
    rule.effects().find_map(|effect| match effect {
        Effect::Assign(assignment) => idle_assignment(assignment, earlier, rest),
        Effect::Control(Control::Remove(removal)) => {
            let is_used = rest.iter().skip(1).any(|later| later.is_in(&removal.rules));
            let text = "removes no rule that runs after it: check the id or tag, and put it first, in phase 1";
            (!is_used).then(|| text.to_owned())
        }
        Effect::Control(Control::Processor(_) | Control::RequestAccess(_)) if rule.phase > 1 => {
            Some("changes how the body is read after it has been read: use `phase:1`".to_owned())
        }
        Effect::Control(_) => None,
    })
}

fn idle_assignment(assignment: &Assignment, earlier: &[&Rule], rest: &[&Rule]) -> Option<String> {
    let name = assignment.name.literal().filter(|_| assignment.change != Change::Remove)?;
    let shown = name.escape_ascii();
    let resets = |rule: &&&Rule| {
        rule.assignments().any(|it| it.change == Change::Set && it.name.literal() == Some(name))
    };
    if assignment.scores
        && let Some(later) = rest.iter().skip(1).find(resets)
    {
        return Some(format!(
            "adds to `tx.{shown}` before rule {} resets it: use `phase:2`",
            later.id
        ));
    }
    // The rule set derives from this level which rules run.
    let is_late = name == b"blocking_paranoia_level"
        && earlier.iter().any(|rule| !rule.is_own() && rule.reads_tx(name, false));
    (is_late || !rest.iter().any(|rule| rule.reads_tx(name, true))).then(|| {
        format!("sets `tx.{shown}` without effect: check the name, and set it in phase 1, before the rules that read it")
    })
}
