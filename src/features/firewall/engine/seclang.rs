//! The syntax of the rule language: from text to directives.

pub(crate) mod action;
pub(crate) mod operator;
pub(crate) mod template;
pub(crate) mod variable;

use std::str::FromStr;

use self::{
    action::{Action, Selection},
    operator::Condition,
    variable::Targets,
};
use crate::{Error, Mode, OverLimit, Place, Problem, options::BODY_BYTES_MAX};

/// Beginnings of the names of directives about logs, temporary files and the insides of other engines.
const WITHOUT_EFFECT: &[&str] = &[
    "secaudit",
    "secdebug",
    "secpcre",
    "secupload",
    "sectmp",
    "secdatadir",
    "secstatusengine",
    "secunicodemap",
    "seccollectiontimeout",
    "secrequestbodyinmemorylimit",
    "secwebappid",
    "secsensorid",
    "secserversignature",
    "secrxprefilter",
    "secresponsebodyjsondepthlimit",
    "secunicodecodepage",
    "secguardianlog",
    "seccachetransformations",
    "secruleperftime",
    "secignorerulecompilationerrors",
];

#[derive(Clone)]
pub(crate) struct Statement {
    pub(crate) place: Place,
    pub(crate) directive: Directive,
}

#[derive(Clone)]
pub(crate) enum Directive {
    /// `SecRule`, or without a condition `SecAction`.
    Rule(Option<Condition>, Vec<Action>),
    DefaultAction(Vec<Action>),
    Marker(String),
    Include {
        pattern: String,
        is_optional: bool,
    },
    Edit(Selection, Edit),
    Set(Setting),
    WithoutEffect(String),
    /// Names a component, or asks for what is always so.
    Remark,
}

#[derive(Clone)]
pub(crate) enum Edit {
    Remove,
    Targets(Targets),
    Actions(Vec<Action>),
}

#[derive(Clone)]
pub(crate) enum Setting {
    Engine(Mode),
    RequestAccess(bool),
    RequestLimit(usize),
    RequestOver(OverLimit),
    NoFilesLimit(usize),
    ResponseAccess(bool),
    ResponseLimit(usize),
    ResponseOver(OverLimit),
    ResponseTypes(Vec<String>),
    ClearResponseTypes,
    Arguments(usize),
    Depth(usize),
}

/// `place` tells where a line of `text` stands.
pub(crate) fn parse(text: &str, place: &dyn Fn(usize) -> Place) -> Result<Vec<Statement>, Error> {
    let mut statements = Vec::new();
    let mut joined = String::new();
    let mut first = 0;
    for (index, line) in text.trim_start_matches('\u{feff}').lines().chain([""]).enumerate() {
        let line = line.trim_ascii();
        if line.starts_with('#') {
            continue;
        }
        if joined.is_empty() {
            first = index + 1;
        }
        joined.push_str(line.strip_suffix('\\').unwrap_or(line));
        if line.ends_with('\\') || joined.is_empty() {
            continue;
        }
        let place = place(first);
        let directive = directive(&joined).map_err(|problem| place.error(problem))?;
        statements.push(Statement { place, directive });
        joined.clear();
    }
    Ok(statements)
}

/// Splits at spaces outside of quotes. A backslash is kept unless it escapes the quote: expressions need it.
fn words(line: &str) -> Result<Vec<String>, Problem> {
    let mut words = Vec::new();
    let mut rest = line.chars();
    while let Some(first) = rest.find(|c| !c.is_ascii_whitespace()) {
        let mut word = String::new();
        if matches!(first, '"' | '\'') {
            loop {
                match rest.next().ok_or(Problem::OpenQuote)? {
                    '\\' => match rest.next().ok_or(Problem::OpenQuote)? {
                        quote if quote == first => word.push(quote),
                        other => word.extend(['\\', other]),
                    },
                    quote if quote == first => break,
                    other => word.push(other),
                }
            }
        } else {
            word.push(first);
            word.extend(rest.by_ref().take_while(|c| !c.is_ascii_whitespace()));
        }
        words.push(word);
    }
    Ok(words)
}

fn directive(line: &str) -> Result<Directive, Problem> {
    let words = words(line)?;
    let Some((name, arguments)) = words.split_first() else { return Ok(Directive::Remark) };
    let lower = name.to_ascii_lowercase();
    let one = || match arguments {
        [only] => Ok(only.as_str()),
        _ => Err(Problem::invalid(line, "one argument, in quotes if it has spaces")),
    };
    if let Some(by) = lower.strip_prefix("secruleremoveby") {
        return Ok(Directive::Edit(Selection::parse(by, &arguments.join(" "))?, Edit::Remove));
    }
    if let Some((what, by)) =
        lower.strip_prefix("secruleupdate").and_then(|rest| rest.split_once("by"))
    {
        let [rules @ .., change] = arguments else {
            return Err(Problem::invalid(line, "which rules, and what to add to them"));
        };
        let edit = match what {
            "target" => Edit::Targets(Targets::parse(change)?),
            "action" => Edit::Actions(action::parse_general(change)?),
            _ => return Err(Problem::unknown("directive", name)),
        };
        return Ok(Directive::Edit(Selection::parse(by, &rules.join(" "))?, edit));
    }
    Ok(match lower.as_str() {
        "secrule" => match arguments {
            [targets, operator, actions @ ..] if actions.len() < 2 => Directive::Rule(
                Some(Condition::parse(targets, operator)?),
                action::parse(&actions.concat())?,
            ),
            _ => return Err(Problem::invalid(line, r#"`SecRule VARIABLES "OPERATOR" "ACTIONS"`"#)),
        },
        "secaction" => Directive::Rule(None, action::parse(one()?)?),
        "secdefaultaction" => Directive::DefaultAction(action::parse_general(one()?)?),
        "secmarker" => Directive::Marker(one()?.to_owned()),
        "include" | "includeoptional" => {
            Directive::Include { pattern: one()?.to_owned(), is_optional: lower != "include" }
        }
        "seccomponentsignature" => Directive::Remark,
        "secargumentseparator" if one()? == "&" => Directive::Remark,
        "seccookieformat" if one()? == "0" => Directive::Remark,
        "secxmlexternalentity" | "secparsexmlintoargs" if !switch(one()?)? => Directive::Remark,
        _ if WITHOUT_EFFECT.iter().any(|start| lower.starts_with(start)) => {
            Directive::WithoutEffect(name.clone())
        }
        _ => Directive::Set(setting(name, &arguments.join(" "))?),
    })
}

fn setting(name: &str, value: &str) -> Result<Setting, Problem> {
    let bytes = || number(value, 1..=BODY_BYTES_MAX, "a number of bytes up to 1073741824");
    let over = || match value.to_ascii_lowercase().as_str() {
        "reject" => Ok(OverLimit::Refuse),
        "processpartial" => Ok(OverLimit::Pass),
        _ => Err(Problem::invalid(value, "`Reject` or `ProcessPartial`")),
    };
    Ok(match name.to_ascii_lowercase().as_str() {
        "secruleengine" => Setting::Engine(mode(value)?),
        "secrequestbodyaccess" => Setting::RequestAccess(switch(value)?),
        "secrequestbodylimit" => {
            Setting::RequestLimit(number(value, 1..=usize::MAX, "a number of bytes")?)
        }
        "secrequestbodylimitaction" => Setting::RequestOver(over()?),
        "secrequestbodynofileslimit" => Setting::NoFilesLimit(bytes()?),
        "secresponsebodyaccess" => Setting::ResponseAccess(switch(value)?),
        "secresponsebodylimit" => Setting::ResponseLimit(bytes()?),
        "secresponsebodylimitaction" => Setting::ResponseOver(over()?),
        "secresponsebodymimetype" => {
            Setting::ResponseTypes(value.split_whitespace().map(str::to_ascii_lowercase).collect())
        }
        "secresponsebodymimetypesclear" => Setting::ClearResponseTypes,
        "secargumentslimit" => Setting::Arguments(number(value, 1..=1_000_000, "1 to 1000000")?),
        "secrequestbodyjsondepthlimit" => Setting::Depth(number(value, 1..=10_000, "1 to 10000")?),
        _ => return Err(Problem::unknown("directive", name)),
    })
}

fn number<T: FromStr + PartialOrd>(
    text: &str,
    range: std::ops::RangeInclusive<T>,
    expected: &'static str,
) -> Result<T, Problem> {
    text.trim()
        .parse()
        .ok()
        .filter(move |n| range.contains(n))
        .ok_or_else(|| Problem::invalid(text, expected))
}

fn switch(text: &str) -> Result<bool, Problem> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(Problem::invalid(text, "`On` or `Off`")),
    }
}

fn mode(text: &str) -> Result<Mode, Problem> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Ok(Mode::Block),
        "detectiononly" => Ok(Mode::Detect),
        "off" => Ok(Mode::Off),
        _ => Err(Problem::invalid(text, "`On`, `DetectionOnly` or `Off`")),
    }
}

fn unquote(text: &str) -> &str {
    text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(text)
}
