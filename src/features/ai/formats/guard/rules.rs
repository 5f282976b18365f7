//! What happens to an entity that is found.

use std::ops::Range;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::entity::Entity;
use super::quotes::Syntax;
use super::text::{Scope, drop_logprobs, walk};
use crate::format::Format;
use crate::json::{self, Query};

#[derive(Debug, Clone)]
pub struct Rule {
    pub entities: Vec<Entity>,
    /// Where it looks; none is everywhere.
    pub queries: Vec<Query>,
    /// Without one it blocks.
    pub mask: Option<Mask>,
    pub reason: String,
}

/// Replaces character by character, so a text keeps its length.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Mask {
    /// Replacement character. Default: `*`.
    pub char: String,
    /// Leading characters that stay visible. Default: 0.
    pub unmask_from_left: usize,
    /// Trailing characters that stay visible. Default: 0.
    pub unmask_from_right: usize,
}

/// The reason of the rule that blocks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Blocked(pub String);

#[derive(Debug, Clone, Default)]
pub struct Rules(pub Vec<Rule>);

pub(super) struct Finding<'a> {
    pub(super) range: Range<usize>,
    rule: &'a Rule,
}

/// What `rules` find in `text` from `from` on.
pub(super) fn find<'a>(rules: &'a [Rule], text: &str, from: usize) -> Vec<Finding<'a>> {
    let (mut found, unescaped) = (Vec::new(), unescaped(text));
    for rule in rules {
        for entity in &rule.entities {
            let as_written = (entity.is_own || unescaped.is_none()).then_some(text);
            for text in as_written.into_iter().chain(unescaped.as_deref()) {
                found.extend(entity.find(text, from).map(|range| Finding { range, rule }));
            }
        }
    }
    found
}

/// Arguments and results of tools are JSON within a text. This is the text at its length, with blanks or letters for its escapes.
fn unescaped(text: &str) -> Option<String> {
    let (first, mut rest) = text.split_once('\\')?;
    let mut plain = first.to_owned();
    loop {
        let code = rest
            .strip_prefix('u')
            .and_then(|digits| u32::from_str_radix(digits.get(..4)?, 16).ok());
        let stand_in = match code {
            Some(code) if char::from_u32(code).is_some_and(char::is_alphabetic) => "uuuuuu",
            Some(0xa0 | 0x2007 | 0x2009 | 0x200a | 0x202f) => "\u{202f}\u{202f}",
            Some(_) => "      ",
            None if rest.starts_with(['n', 'r', 't', '\\']) => "  ",
            None => "\\",
        };
        plain.push_str(stand_in);
        rest = rest.get(stand_in.len() - 1..)?;
        let Some((between, behind)) = rest.split_once('\\') else { return Some(plain + rest) };
        plain.push_str(between);
        rest = behind;
    }
}

/// The characters of `text` from `from` on, with what was found masked.
pub(super) fn treat(text: &str, from: usize, found: &[Finding<'_>]) -> Result<String, Blocked> {
    let mut masks = vec![None; text.len()];
    for Finding { range, rule } in found {
        let mask = rule.mask.as_ref().ok_or_else(|| Blocked(rule.reason.clone()))?;
        let entity = text.get(range.clone()).unwrap_or_default();
        let end = entity.chars().count().saturating_sub(mask.unmask_from_right);
        // What is no longer than its visible ends is hidden whole.
        let hidden =
            if mask.unmask_from_left < end { mask.unmask_from_left..end } else { 0..entity.len() };
        // Arguments of tools are JSON, whose escapes must stay whole.
        let is_escape = text
            .get(..range.start)
            .is_some_and(|before| before.ends_with('\\') && !before.ends_with(r"\\"));
        for (at, _) in
            entity.char_indices().take(hidden.end).skip(hidden.start.max(is_escape.into()))
        {
            if let Some(place) = masks.get_mut(range.start + at) {
                *place = Some(mask.char.chars().next().unwrap_or('*'));
            }
        }
    }
    let letters = text.char_indices().skip_while(|(at, _)| *at < from);
    Ok(letters.map(|(at, letter)| masks.get(at).copied().flatten().unwrap_or(letter)).collect())
}

/// The readable texts of a body, a line each.
pub fn prose(mut body: Value) -> String {
    let mut lines = Vec::new();
    drop(walk(&mut body, Scope::Format, &mut |value, _| {
        lines.push(json::printed(value).into_owned());
        Ok(())
    }));
    lines.join("\n")
}

/// True if something was masked. Blocking changes nothing, so those rules also see what must not be masked.
pub(super) fn apply(rules: &[Rule], value: &mut Value, scope: Scope) -> Result<bool, Blocked> {
    let (mut is_masked, blocks) = (false, rules.iter().any(|rule| rule.mask.is_none()));
    walk(value, scope, &mut |value, scope| {
        if !scope.may_change() && !blocks {
            return Ok(());
        }
        let text = json::printed(value);
        let mut found = find(rules, &text, 0);
        found.retain(|finding| scope.may_change() || finding.rule.mask.is_none());
        if !found.is_empty() {
            let (masked, mut quoted) = (treat(&text, 0, &found)?, String::new());
            Syntax::default().quote(&text, &masked, |letter| quoted.extend(letter.spelt()));
            *value = quoted.into();
            is_masked = true;
        }
        Ok(())
    })?;
    Ok(is_masked)
}

impl Rules {
    /// The body with what was found masked; `None` where it stays as it is. What is no JSON is one text.
    pub fn check(&self, body: &[u8], format: Format) -> Result<Option<Bytes>, Blocked> {
        let Ok(mut root) = json::parse(body) else {
            let mut out = Vec::with_capacity(body.len());
            for chunk in body.utf8_chunks() {
                out.extend(treat(chunk.valid(), 0, &find(&self.0, chunk.valid(), 0))?.bytes());
                out.extend(chunk.invalid());
            }
            return Ok((out != body).then(|| out.into()));
        };
        let mut is_masked = false;
        // Those that block come first: a mask must not hide anything from them.
        let (masking, blocking): (Vec<_>, Vec<_>) =
            self.0.iter().partition(|rule| rule.mask.is_some());
        for rule in blocking.into_iter().chain(masking) {
            let mut places: Vec<String> =
                rule.queries.iter().flat_map(|query| query.pointers(&root)).collect();
            // Queries that were written for another format must not leave this one unguarded.
            if rule.queries.is_empty()
                || (format != Format::Custom
                    && rule.queries.iter().all(|query| is_for_another_format(query, &root)))
            {
                places.push(String::new());
            }
            for place in places {
                let scope = Scope::of(format).at(&root, &place);
                if let Some(value) = root.pointer_mut(&place) {
                    is_masked |= apply(std::slice::from_ref(rule), value, scope)?;
                }
            }
        }
        Ok(is_masked.then(|| {
            drop_logprobs(&mut root);
            root.to_string().into()
        }))
    }
}

/// True if `query` begins where some format has its texts, and `root` has nothing there.
fn is_for_another_format(query: &Query, root: &Value) -> bool {
    let lists = ["messages", "input", "choices", "content", "output"];
    query.first_member().is_some_and(|name| lists.contains(&name) && root.get(name).is_none())
}
