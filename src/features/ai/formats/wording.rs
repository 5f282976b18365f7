//! The built-in check of the semantic cache: two questions match if each difference is of a kind that is known to be harmless.
//!
//! A question becomes a sequence of tokens without those differences, and the sequences are compared in order. So whatever
//! is unknown here, be it a word, a symbol or a script, has to be equal.

mod courtesy;
#[cfg(test)]
mod tests;
mod tokens;
mod words;

use self::tokens::{Kind, Token};
use self::words::{ARTICLES, CLAUSE_OPENERS, FUNCTION_WORDS, has};

/// Shorter words too often have a neighbor that is a word, such as "trial" and "trail".
const MISTYPED_LETTERS_MIN: usize = 6;

pub struct Wording<'a>(Vec<Token<'a>>);

impl<'a> Wording<'a> {
    pub fn of(text: &'a str) -> Self {
        let all = tokens::split(text);
        let mut tokens = courtesy::strip(&all).iter().cloned().peekable();
        let mut kept: Vec<Token<'a>> = Vec::new();
        while let Some(token) = tokens.next() {
            let is_optional = match tokens.peek() {
                Some(next) if token.kind == Kind::Pause => next.is_in(CLAUSE_OPENERS),
                Some(_) => {
                    token.is_in("please") && kept.last().is_some_and(|it| it.kind == Kind::Pause)
                }
                None => token.kind == Kind::Pause && !makes_a_question(&token, &kept),
            };
            if !is_optional {
                kept.push(token);
                unify_phrase(&mut kept);
            }
        }
        Self(kept)
    }

    pub fn matches(&self, other: &Self) -> bool {
        let (mut left, mut right) = (self.0.as_slice(), other.0.as_slice());
        let mut previous = None;
        while let ([one, left_tail @ ..], [another, right_tail @ ..]) = (left, right) {
            if one.key == another.key || is_typo(one, another) || is_typo(another, one) {
                (left, right, previous) = (left_tail, right_tail, Some(one));
            } else if previous.is_some_and(|it| has(words::LETTERED, &it.key)) {
                return false;
            } else if has_extra_article(left, another) {
                left = left_tail;
            } else if has_extra_article(right, one) {
                right = right_tail;
            } else {
                return false;
            }
        }
        left.is_empty() && right.is_empty()
    }

    /// A text that is equal for any two wordings that match, and for few others.
    pub fn outline(&self) -> String {
        let mut outline = String::new();
        for Token { key, .. } in self.0.iter().filter(|it| !has(ARTICLES, &it.key)) {
            let mut letters: Vec<char> = key.chars().collect();
            if may_be_mistyped(key) {
                letters.sort_unstable();
                letters.dedup();
            }
            outline.extend(letters);
            outline.push(' ');
        }
        outline
    }
}

/// Whether only the final `mark` tells a question from a statement, as in "It works?".
fn makes_a_question(mark: &Token<'_>, before: &[Token<'_>]) -> bool {
    let clause =
        before.rsplit(|it| it.kind == Kind::Pause || it.key == ":").next().unwrap_or_default();
    mark.written.contains('?')
        && clause.first().is_some_and(|it| has(words::SUBJECTS, &it.key))
        && !clause.iter().any(|it| has(words::QUESTION_WORDS, &it.key))
}

/// Replaces a phrase at the end of `tokens` with its usual form.
fn unify_phrase(tokens: &mut Vec<Token<'_>>) {
    for (phrase, usual) in words::PHRASES {
        if let Some(length) = tokens::strip_suffix(tokens, phrase).map(<[_]>::len) {
            tokens.truncate(length);
            tokens.extend(usual.split(' ').map(|word| Token::new(Kind::English, word, word)));
            return;
        }
    }
}

/// One article never replaces another: "a president" is not "the president".
fn has_extra_article(tokens: &[Token<'_>], other: &Token<'_>) -> bool {
    let [article, next, ..] = tokens else { return false };
    article.kind == Kind::English
        && article.is_in(ARTICLES)
        && next.written.len() > 1
        && next.written.bytes().all(|byte| byte.is_ascii_alphabetic())
        // "A python" is not "Python".
        && (next.written == other.written || (article.key == "the" && next.key == other.key))
        && !has(FUNCTION_WORDS, &next.key)
        && !has(words::CHANGED_BY_ARTICLE, &next.key)
}

fn may_be_mistyped(word: &str) -> bool {
    word.len() >= MISTYPED_LETTERS_MIN && word.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Whether `typed` is `word` with two inner letters swapped, or with half of a double consonant.
fn is_typo(word: &Token<'_>, typed: &Token<'_>) -> bool {
    let is_eligible = |it: &Token<'_>| {
        it.kind == Kind::English
            && it.key == it.written
            && may_be_mistyped(&it.key)
            && !words::NOT_TYPOS.split(' ').any(|stem| it.key.starts_with(stem))
    };
    if !is_eligible(word) || !is_eligible(typed) {
        return false;
    }
    let common = word.key.bytes().zip(typed.key.bytes()).take_while(|(a, b)| a == b).count();
    let ((start, word), (_, typed)) = (word.key.split_at(common), typed.key.split_at(common));
    let Some(previous) = start.chars().next_back() else { return false };
    let is_swapped = matches!(
        (word.as_bytes(), typed.as_bytes()),
        ([a, b, end @ ..], [c, d, other_end @ ..]) if (a, b, end) == (d, c, other_end) && !end.is_empty()
    );
    let is_halved = word.strip_prefix(previous) == Some(typed) && !"aeiou".contains(previous);
    // Before these endings, doubling makes another word: "hoping" and "hopping".
    is_swapped
        || (is_halved
            && !typed.is_empty()
            && !has("ed er ers es est ied ier ies iest ing ings s y", typed))
}
