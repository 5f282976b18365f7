//! Replaces the matches of a regular expression in a stream, with the same result as in the whole text.
//!
//! Only bytes that may still become part of a match are held back, so events and slow responses are not delayed. They are found by
//! a second expression, in which the end of the input can stand for each element of the first.

use std::sync::Arc;

use regex::bytes::{Captures, Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind, Look};

use crate::BuildError;
use crate::rewrite::{self, Part};

/// Beyond this, what is held is treated as if the stream ended there.
const HELD_BYTES_MAX: usize = 1 << 20;
/// Longer undecided text is searched again only when it has grown by an eighth, which keeps the work linear.
const EAGER_BYTES_MAX: usize = 4 << 10;
/// Kept before the undecided text, for `^` and `\b`: the longest character.
const CONTEXT_BYTES: usize = 4;

pub(super) struct Rule {
    regex: Regex,
    /// Matches from where `regex` may still be reading at the end of the input.
    unfinished: Regex,
    parts: Vec<Part>,
}

impl Rule {
    pub(super) fn new(pattern: &str, replacement: &str) -> Result<Self, BuildError> {
        if pattern.is_empty() {
            return Err(BuildError::option("regex", "must not be empty"));
        }
        let text = rewrite::compile("regex", pattern)?;
        let invalid = |error: &dyn std::error::Error| {
            BuildError::option("regex", format!("`{pattern}`: {error}"))
        };
        let parsed = regex_syntax::parse(text.as_str()).map_err(|error| invalid(&error))?;
        let unfinished = Hir::concat(vec![or_end(&parsed), Hir::look(Look::End)]).to_string();
        Ok(Self {
            regex: Regex::new(text.as_str()).map_err(|error| invalid(&error))?,
            unfinished: RegexBuilder::new(&unfinished)
                .nest_limit(1000)
                .build()
                .map_err(|error| invalid(&error))?,
            parts: rewrite::parts(&text, replacement),
        })
    }

    fn expand(&self, found: &Captures<'_>, out: &mut Vec<u8>) {
        for part in &self.parts {
            out.extend_from_slice(match part {
                Part::Text(text) => text.as_bytes(),
                Part::Group(number) => found.get(*number).map_or(&[], |group| group.as_bytes()),
            });
        }
    }
}

fn or_end(hir: &Hir) -> Hir {
    let atom = |hir: Hir| Hir::alternation(vec![hir, Hir::look(Look::End)]);
    match hir.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => atom(hir.clone()),
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            Hir::concat(
                text.chars()
                    .map(|letter| atom(Hir::literal(letter.to_string().into_bytes())))
                    .collect(),
            )
        }
        HirKind::Repetition(repetition) => {
            Hir::repetition(repetition.with(or_end(&repetition.sub)))
        }
        HirKind::Capture(capture) => or_end(&capture.sub),
        HirKind::Concat(all) => Hir::concat(all.iter().map(or_end).collect()),
        HirKind::Alternation(all) => Hir::alternation(all.iter().map(or_end).collect()),
    }
}

/// One rule at work on one stream.
pub(super) struct Stage {
    rule: Arc<Rule>,
    /// Context, then the undecided text from `start` on.
    buffer: Vec<u8>,
    start: usize,
    /// How much was undecided after the last search.
    searched: usize,
    /// A match has ended at `start`, so an empty one cannot follow there.
    follows_match: bool,
}

impl Stage {
    pub(super) fn new(rule: Arc<Rule>) -> Self {
        Self { rule, buffer: Vec::new(), start: 0, searched: 0, follows_match: false }
    }

    /// The output that `input` makes certain; `None` if that exceeds `bytes_max`.
    pub(super) fn push(
        &mut self,
        input: &[u8],
        is_last: bool,
        bytes_max: usize,
    ) -> Option<Vec<u8>> {
        self.buffer.extend_from_slice(input);
        let (held, mut out) = (self.buffer.len() - self.start, Vec::new());
        let is_last = is_last || held > HELD_BYTES_MAX;
        if !is_last && self.searched > EAGER_BYTES_MAX && held < self.searched + self.searched / 8 {
            return Some(out);
        }
        let text = if is_last { &self.buffer } else { whole_characters(&self.buffer) };
        let open_from = |at: usize| {
            if is_last {
                return usize::MAX;
            }
            self.rule.unfinished.find_at(text, at).map_or(text.len(), |found| found.start())
        };
        let (mut done, mut from) = (self.start, self.start);
        let mut open = if from <= text.len() { open_from(from) } else { from };
        while from <= text.len()
            && let Some(found) = self.rule.regex.captures_at(text, from)
            && let Some(whole) = found.get(0).filter(|whole| whole.start() < open)
        {
            let splits_character = text.get(whole.start()).is_some_and(|byte| byte & 0xc0 == 0x80);
            if !(whole.is_empty()
                && (splits_character || self.follows_match && whole.start() == done))
            {
                out.extend_from_slice(text.get(done..whole.start())?);
                self.rule.expand(&found, &mut out);
                (done, self.follows_match) = (whole.end(), true);
            }
            from = whole.end() + usize::from(whole.is_empty());
            if from > open {
                open = open_from(from);
            }
            (out.len() <= bytes_max).then_some(())?;
        }
        let end = open.min(text.len()).max(done);
        out.extend_from_slice(self.buffer.get(done..end)?);
        self.follows_match &= end == done;
        self.start = end.min(CONTEXT_BYTES);
        self.buffer.drain(..end - self.start);
        self.searched = self.buffer.len() - self.start;
        Some(out)
    }
}

/// `bytes` without a last character that is incomplete.
fn whole_characters(bytes: &[u8]) -> &[u8] {
    let tail = bytes
        .iter()
        .rev()
        .take(3)
        .position(|byte| byte & 0xc0 != 0x80)
        .map_or(0, |place| place + 1);
    let (head, last) = bytes.split_at(bytes.len() - tail);
    if last.first().is_some_and(|first| first.leading_ones() as usize > tail) {
        head
    } else {
        bytes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::*;

    const PATTERNS: [&str; 14] = [
        "ab",
        "a*b",
        "a+",
        "(a|ab)(c|bc)?",
        "^a",
        "b$",
        "(?m)^b|c$",
        r"\bab\b",
        "a.*c",
        "(?s)a.*?c",
        "b*",
        "é+[^a]",
        "$",
        "(?i)A{2,3}",
    ];

    fn stage(pattern: &str) -> Stage {
        Stage::new(Arc::new(Rule::new(pattern, "<$0$1>").unwrap()))
    }

    /// Each pattern for streams and for whole texts. Compiling takes far longer than a case does.
    static COMPILED: LazyLock<[(Arc<Rule>, regex::Regex); 14]> = LazyLock::new(|| {
        PATTERNS.map(|pattern| (stage(pattern).rule, rewrite::compile("regex", pattern).unwrap()))
    });

    proptest! {
        #[test]
        fn any_split_gives_what_the_whole_text_gives(text in "[abcé \n]{0,24}", size in 1..6_usize) {
            for (rule, pattern) in &*COMPILED {
                let mut stage = Stage::new(Arc::clone(rule));
                let mut out: Vec<u8> = text.as_bytes().chunks(size).flat_map(|it| stage.push(it, false, 9999).unwrap()).collect();
                out.extend(stage.push(b"", true, 9999).unwrap());
                let whole = pattern.replace_all(&text, "<$0$1>").into_owned();
                prop_assert_eq!(String::from_utf8_lossy(&out), whole, "{}", pattern);
            }
        }
    }

    #[test]
    fn only_a_possible_match_is_held_back() {
        let mut stage = stage("secret");
        assert_eq!(stage.push(b"data: a secret\n\n", false, 99).unwrap(), b"data: a <secret>\n\n");
        assert_eq!(stage.push(b"data: sec", false, 99).unwrap(), b"data: ");
        assert_eq!(stage.push(b"tor", false, 99).unwrap(), b"sector");
        assert_eq!(stage.push(b"secret secret ", false, 10), None);
    }

    #[test]
    fn an_endless_candidate_is_not_held_for_ever() {
        let (mut stage, mut passed) = (stage("a.*z"), 0);
        for _ in 0..80 {
            passed += stage.push(&[b'a'; 16 << 10], false, usize::MAX).unwrap().len();
        }
        assert!(passed >= HELD_BYTES_MAX, "{passed}");
    }
}
