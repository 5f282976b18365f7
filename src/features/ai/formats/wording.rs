//! The built-in check of the semantic cache: two questions match if each difference is of a kind that is known to be harmless.
//!
//! A question becomes a sequence of tokens without those differences, and the sequences are compared in order. So whatever
//! is unknown here, be it a word, a symbol or a script, has to be equal.

mod alignment;
mod courtesy;
mod notation;
mod phrases;
mod spelling;
#[cfg(test)]
mod tests;
mod tokens;
mod words;

use self::alignment::align;
use self::tokens::{Kind, Token};
use self::words::{CLAUSE_OPENERS, has};

pub struct Wording<'a>(Vec<Token<'a>>);

impl<'a> Wording<'a> {
    pub fn of(text: &'a str) -> Self {
        let all = tokens::split(text);
        let mut tokens = courtesy::strip(&all).iter().cloned().peekable();
        let mut kept: Vec<Token<'a>> = Vec::new();
        while let Some(token) = tokens.next() {
            let is_optional = match tokens.peek() {
                Some(next) if token.kind == Kind::Pause => {
                    next.is_in(CLAUSE_OPENERS) || next.is_in("which")
                }
                Some(next) if token.is_in("- -- – —") => {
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
        phrases::move_negation(&mut kept);
        phrases::make_impersonal(&mut kept);
        if kept.first().is_some_and(|it| it.is_in("what solve calculate simplify factor evaluate"))
        {
            kept.dedup_by(join_formula);
        }
        Self(kept)
    }

    pub fn matches(&self, other: &Self) -> bool {
        let covers = |full: &Self, short: &Self| {
            align(&full.0, &short.0)
                || phrases::looked_up(&full.0).is_some_and(|it| align(it, &short.0))
        };
        (covers(self, other) || covers(other, self)) && self.outline() == other.outline()
    }

    /// A text that is equal for any two wordings that match. It has what embeddings overlook: numbers, directions and other scripts.
    pub fn outline(&self) -> String {
        let (mut outline, mut is_target) = (String::new(), false);
        for word in self.0.iter().flat_map(|it| it.key.trim_matches(['"', '`']).split(' ')) {
            let word = word.to_lowercase();
            outline.extend(word.chars().filter(|c| c.is_ascii_digit() || !c.is_ascii()));
            if has("to from into than vs", &word) {
                is_target = true;
            } else if is_target && !has("a an the my really ,", &word) {
                // A typo never changes the first letter.
                outline.extend(word.chars().next());
                is_target = false;
            }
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
