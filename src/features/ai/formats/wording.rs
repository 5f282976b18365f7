//! The built-in check of the semantic cache: two questions match if each difference is of a kind that is known to be harmless.
//!
//! A question becomes a sequence of tokens without those differences, and the sequences are compared in order. So whatever
//! is unknown here, be it a word, a symbol or a script, has to be equal.

mod courtesy;
mod notation;
mod phrases;
#[cfg(test)]
mod tests;
mod tokens;
mod words;

use self::tokens::{Kind, Token};
use self::words::{ARTICLES, CLAUSE_OPENERS, FUNCTION_WORDS, has};

/// Shorter words too often have a neighbor that is a word, such as "trial" and "trail".
const MISTYPED_LETTERS_MIN: usize = 6;
/// The same for a missing letter, as in "course" and "curse".
const SHORTENED_LETTERS_MIN: usize = 8;

pub struct Wording<'a>(Vec<Token<'a>>);

impl<'a> Wording<'a> {
    pub fn of(text: &'a str) -> Self {
        let all = tokens::split(text);
        let mut tokens = courtesy::strip(&all).iter().cloned().peekable();
        let mut kept: Vec<Token<'a>> = Vec::new();
        while let Some(token) = tokens.next() {
            let is_optional = match tokens.peek() {
                Some(next) if token.kind == Kind::Pause => next.is_in(CLAUSE_OPENERS),
                Some(next) if token.is_in("- – —") => {
                    next.key != "i" && next.is_in(CLAUSE_OPENERS)
                }
                Some(_) => {
                    token.is_in("please") && kept.last().is_some_and(|it| it.kind == Kind::Pause)
                }
                None => token.kind == Kind::Pause && !makes_a_question(&token, &kept),
            };
            if !is_optional {
                kept.push(token);
                phrases::unify(&mut kept);
            }
        }
        phrases::move_topic(&mut kept);
        phrases::make_impersonal(&mut kept);
        if kept.first().is_some_and(|it| it.is_in("what solve calculate simplify factor evaluate"))
        {
            kept.dedup_by(join_formula);
        }
        Self(kept)
    }

    pub fn matches(&self, other: &Self) -> bool {
        let is_shortened = |full: &Self, short: &Self| {
            phrases::looked_up(&full.0).is_some_and(|it| Self::align(it, &short.0))
        };
        Self::align(&self.0, &other.0) || is_shortened(self, other) || is_shortened(other, self)
    }

    fn align(mut left: &[Token<'a>], mut right: &[Token<'a>]) -> bool {
        let mut may_be_letter = false;
        // Elsewhere, quotation marks may turn a variable into a string.
        let is_about_term = [left, right]
            .iter()
            .all(|it| it.iter().any(|it| has("mean meaning stand define say translate", &it.key)));
        let is_variant =
            |one, another| is_typo(one, another) || (is_about_term && is_quoted(one, another));
        while let ([one, left_tail @ ..], [another, right_tail @ ..]) = (left, right) {
            if one.key == another.key || is_variant(one, another) || is_variant(another, one) {
                (left, right) = (left_tail, right_tail);
                may_be_letter = [one, another].iter().any(|it| has(words::LETTERED, &it.key));
            } else if may_be_letter {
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
        for Token { key, .. } in &self.0 {
            let word = key.trim_matches(['"', '`']).to_ascii_lowercase();
            if has(ARTICLES, &word) || has("what is are", &word) {
                continue;
            }
            // A typo never changes the first letter.
            outline.extend(word.chars().take(if may_be_mistyped(&word) { 1 } else { usize::MAX }));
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

/// Removes the space between an operator and an operand. "1 1/2" keeps its own.
fn join_formula(next: &mut Token<'_>, formula: &mut Token<'_>) -> bool {
    const OPERATORS: [char; 6] = ['+', '-', '*', '/', '^', '='];
    let is_joined = formula.key.ends_with(OPERATORS) != next.key.starts_with(OPERATORS)
        && (next.key == "-" || !next.key.starts_with('-'))
        && [&*formula, &*next]
            .iter()
            .all(|it| it.kind != Kind::Pause && notation::is_formula(it.written));
    if is_joined {
        formula.key.push_str(&next.key);
    }
    is_joined
}

/// Whether `quoted` is `word` in quotation marks, as in "What does 'APR' stand for?".
fn is_quoted(quoted: &Token<'_>, word: &Token<'_>) -> bool {
    word.kind != Kind::Material
        && word.written.len() > 2
        && word.written.chars().all(char::is_alphabetic)
        && !has(words::CHANGED_BY_QUOTES, &word.key)
        && quoted.key.trim_matches(['"', '`']) == word.written
        && quoted.key != word.written
        && word.key.eq_ignore_ascii_case(word.written)
        && !has(ARTICLES, &word.key)
}

/// One article never replaces another: "a president" is not "the president".
fn has_extra_article(tokens: &[Token<'_>], other: &Token<'_>) -> bool {
    let [article, next, ..] = tokens else { return false };
    article.kind == Kind::English
        && article.is_in(ARTICLES)
        && next.written.len() > 1
        && next.written.bytes().all(|byte| byte.is_ascii_alphabetic())
        // "A python" is not "Python".
        && (next.written == other.written || is_typo(next, other) || is_typo(other, next) || (article.key == "the" && next.key == other.key))
        && !has(FUNCTION_WORDS, &next.key)
        && !has(words::CHANGED_BY_ARTICLE, &next.key)
}

fn may_be_mistyped(word: &str) -> bool {
    word.len() > 3 && word.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Whether `typed` is `word` with two inner letters swapped, half of a double consonant, or a weak letter missing.
fn is_typo(word: &Token<'_>, typed: &Token<'_>) -> bool {
    if word.key.bytes().next() != typed.key.bytes().next() {
        return false;
    }
    let is_eligible = |it: &Token<'_>| {
        it.kind == Kind::English
            && it.key.eq_ignore_ascii_case(it.written)
            && may_be_mistyped(&it.key)
            && !words::NOT_TYPOS.split(' ').any(|stem| it.key.starts_with(stem))
    };
    if !is_eligible(word) || !is_eligible(typed) {
        return false;
    }
    let (length, is_distinct) = (word.key.len(), has(words::DISTINCT, &word.key));
    let is_name = word.key != word.written || typed.key != typed.written;
    let is_short = typed.key.len() < MISTYPED_LETTERS_MIN;
    let common = word.key.bytes().zip(typed.key.bytes()).take_while(|(a, b)| a == b).count();
    let ((start, word), (_, typed)) = (word.key.split_at(common), typed.key.split_at(common));
    let Some(previous) = start.chars().next_back() else { return false };
    let is_swapped = matches!(
        (word.as_bytes(), typed.as_bytes()),
        ([a, b, end @ ..], [c, d, other_end @ ..]) if (a, b, end) == (d, c, other_end) && (!end.is_empty() || is_distinct || has("ng on nt", word))
    );
    let missing = word.chars().next().filter(|_| word.get(1..) == Some(typed));
    if is_distinct && (is_swapped || (missing.is_some() && !typed.is_empty())) {
        return true;
    }
    if is_name || is_short {
        return is_swapped && length > SHORTENED_LETTERS_MIN;
    }
    let is_vowel = |letter| "aeiouy".contains(letter);
    let is_weak = |letter| is_vowel(letter) || !(is_vowel(previous) || typed.starts_with(is_vowel));
    if length >= SHORTENED_LETTERS_MIN
        && common > 2
        && typed.len() > 2
        && !has("ing ings ness", typed)
        && missing.is_some_and(is_weak)
    {
        return true;
    }
    let is_halved = word.strip_prefix(previous) == Some(typed) && !"aeiou".contains(previous);
    // Before these endings, doubling makes another word: "hoping" and "hopping".
    is_swapped
        || (is_halved
            && !typed.is_empty()
            && !has("ed er ers es est ied ier ies iest ing ings s y", typed))
}
