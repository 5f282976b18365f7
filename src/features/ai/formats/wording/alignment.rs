//! Compares two sequences of tokens in order, and ignores their harmless differences.

use super::spelling;
use super::tokens::{Kind, Token};
use super::words::{self, ARTICLES, FUNCTION_WORDS, SUBJECTS, has};

/// Words that replace each other, and the words of which one must follow, if any.
const EQUIVALENT: [(&str, &str); 9] = [
    ("each every", ""),
    ("when while whilst", ""),
    ("have need", "to"),
    ("someone somebody", ""),
    ("anyone anybody", ""),
    ("until till", ""),
    ("kind type sort", "of"),
    ("kinds types sorts", "of"),
    ("usually typically normally generally", ""),
];

/// What the comparison has passed.
#[derive(Default)]
struct Context<'t> {
    previous: &'t str,
    /// Elsewhere, quotation marks may turn a variable into a string.
    is_about_term: bool,
    /// In "How do I clean my oven", it does not matter whose oven it is.
    is_advice: bool,
}

pub(super) fn align(mut left: &[Token<'_>], mut right: &[Token<'_>]) -> bool {
    let is_about_term = left
        .iter()
        .chain(right)
        .any(|it| has("mean means meaning stand define say says translate", &it.key));
    let mut context = Context { is_about_term, ..Context::default() };
    // "Why is it failing" is "Why does it fail", but neither difference is harmless alone.
    let mut needs_participle = false;
    while let (Some(one), Some(other)) = (left.first(), right.first()) {
        let either =
            |test: fn(&str, &str) -> bool| test(&one.key, &other.key) || test(&other.key, &one.key);
        let step = if one.key == other.key {
            Some((1, 1))
        } else if (context.previous == "why"
            && either(|be, verb| has("is are am", be) && has("do does", verb)))
            || (needs_participle && either(spelling::is_participle))
        {
            needs_participle = !needs_participle;
            Some((1, 1))
        } else {
            [Context::replacement, Context::omission].iter().find_map(|rule| {
                rule(&context, left, right)
                    .or_else(|| rule(&context, right, left).map(|(a, b)| (b, a)))
            })
        };
        let Some((left_count, right_count)) = step else { return false };
        if left_count > 0 && right_count > 0 {
            context.is_advice |= one.key == "i" || (context.previous == "how" && one.key == "to");
            context.previous = &one.key;
        }
        (left, right) = (left.split_at(left_count).1, right.split_at(right_count).1);
    }
    left.is_empty() && right.is_empty() && !needs_participle
}

impl Context<'_> {
    /// How many tokens at the beginning of each mean the same.
    fn replacement(&self, tokens: &[Token<'_>], others: &[Token<'_>]) -> Option<(usize, usize)> {
        let (one, other) = (tokens.first()?, others.first()?);
        if spelling::is_variant(one, other) {
            return Some((1, 1));
        }
        if let Some(count) = self.unquoted(one, others) {
            return Some((1, count));
        }
        let next = tokens.get(1)?;
        if spelling::is_compound(one, next, other) {
            return Some((2, 1));
        }
        let both = |list| one.is_in(list) && other.is_in(list);
        // "What is a president" is not "What is the president".
        let is_determiner = (both(ARTICLES) || (self.is_advice && both("a an the my")))
            && !has("is are was were about define explain describe", self.previous)
            && self.may_follow_article(next);
        let is_equivalent = EQUIVALENT
            .iter()
            .any(|(class, after)| both(class) && (after.is_empty() || next.is_in(after)))
            || (both("that which")
                && !self.previous.is_empty()
                && !has("know tell me", self.previous))
            || (both("what which") && !next.is_in("is are do does"))
            || (both("do should") && next.key == "i" && has("long often", self.previous));
        let is_subject = next.is_in("mean do in vs or and loop keyword method function");
        (one.kind == Kind::English && (is_determiner || (is_equivalent && !is_subject)))
            .then_some((1, 1))
    }

    /// Skips the first of `tokens` if the others mean the same without it.
    fn omission(&self, tokens: &[Token<'_>], others: &[Token<'_>]) -> Option<(usize, usize)> {
        let ([one, next, tail @ ..], [other, ..]) = (tokens, others) else { return None };
        let follows = |list| has(list, self.previous);
        let is_optional = match one.key.as_str() {
            _ if follows("no not cannot never") && !one.is_in(ARTICLES) => false,
            // Not "Let's eat, grandma", nor "1, 2".
            "," => {
                one.kind == Kind::Pause
                    && matches!(next.kind, Kind::English | Kind::Word)
                    && next.key.starts_with(char::is_alphabetic)
                    && !tail.is_empty()
                    && !next.is_in("not who only")
            }
            _ if one.kind != Kind::English || next.is_in("mean vs or") => false,
            "a" | "an" | "the" | "my" if other.is_in("a an the my") => false,
            "the" => self.may_follow_article(next),
            // "A python" is not "Python".
            "a" | "an" => {
                self.may_follow_article(next)
                    && (self.is_advice || next.written.get(..1) == other.written.get(..1))
            }
            "my" => self.is_advice && self.may_follow_article(next),
            "just" | "simply" | "even" => follows("i you we it they"),
            "really" | "usually" | "typically" | "generally" | "roughly" | "honestly" => {
                !follows(ARTICLES)
            }
            "that" => !follows(FUNCTION_WORDS) && (next.is_in(SUBJECTS) || next.is_in(ARTICLES)),
            "some" => follows("suggest recommend give list name need me"),
            "are" => next.is_in("in") && !follows(SUBJECTS),
            word => word == self.previous && has("a in on of to for is do i and with can", word),
        };
        is_optional.then_some((1, 0))
    }

    fn may_follow_article(&self, next: &Token<'_>) -> bool {
        next.key.len() > 1
            && next.key.starts_with(char::is_alphabetic)
            && !has(words::LETTERED, self.previous)
            && !has(FUNCTION_WORDS, &next.key)
            && !has(words::CHANGED_BY_ARTICLE, &next.key)
    }

    /// How many of `others` are the term or title in `quoted`.
    fn unquoted(&self, quoted: &Token<'_>, others: &[Token<'_>]) -> Option<usize> {
        let inner = quoted.key.strip_prefix(['"', '`'])?.strip_suffix(['"', '`'])?;
        let count = inner.split(' ').count();
        let is_title = count > 1 && inner.starts_with(char::is_uppercase);
        let is_equal = inner.split(' ').zip(others.get(..count)?).all(|(word, other)| {
            other.kind != Kind::Material
                && (self.is_about_term
                    || (other.kind == Kind::English && (is_title || self.previous == "does")))
                && word.chars().all(char::is_alphabetic)
                && (word == other.written
                    || (count > 1 && word.eq_ignore_ascii_case(other.written)))
        });
        (is_equal && inner.len() > 2 && !has(words::CHANGED_BY_QUOTES, inner)).then_some(count)
    }
}
