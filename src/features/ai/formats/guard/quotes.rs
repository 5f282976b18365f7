//! Arguments and results of tools are JSON within a text. A number of theirs that is masked gets quotes, so that they stay JSON.

use serde_json::Number;

/// A character of a masked text, with the quotes that it brings along.
#[derive(Clone, Copy)]
pub(super) struct Letter {
    shown: char,
    opens: bool,
    closes: bool,
}

impl Letter {
    pub(super) fn spelt(self) -> impl Iterator<Item = char> {
        let quote = |is_due: bool| is_due.then_some('"');
        [quote(self.opens), Some(self.shown), quote(self.closes)].into_iter().flatten()
    }
}

/// Where a text has come to. A stream cannot wait for its end, so it counts as JSON until it shows otherwise.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Syntax {
    #[default]
    Start,
    BeforeValue,
    Between,
    InString,
    InEscape,
    Prose,
}

fn is_of_number(letter: char) -> bool {
    matches!(letter, '0'..='9' | '+' | '-' | '.' | 'e' | 'E')
}

impl Syntax {
    fn behind(self, letter: char) -> Self {
        match (self, letter) {
            (Self::InString, '"') => Self::Between,
            (Self::InString, '\\') => Self::InEscape,
            (Self::InString | Self::InEscape, _) => Self::InString,
            (Self::Prose, _) | (_, ' ' | '\t' | '\r' | '\n') => self,
            (_, '{') => Self::Between,
            (_, '[') => Self::BeforeValue,
            (Self::Start, _) => Self::Prose,
            (_, ':' | ',') => Self::BeforeValue,
            (_, '"') => Self::InString,
            _ if is_of_number(letter) || "]} true false null".contains(letter) => Self::Between,
            _ => Self::Prose,
        }
    }

    /// More of the text, without a number at its end that may go on.
    pub(super) fn settled(self, text: &str) -> &str {
        if self == Self::Prose { text } else { text.trim_end_matches(is_of_number) }
    }

    /// Takes more of the text, and gives `put` a letter for each character of `masked`, which has as many.
    pub(super) fn quote(&mut self, text: &str, masked: &str, mut put: impl FnMut(Letter)) {
        let mut left = 0;
        for ((at, letter), (masked_at, shown)) in text.char_indices().zip(masked.char_indices()) {
            let number = match (*self, text.get(at..), masked.get(masked_at..)) {
                (Self::BeforeValue, Some(text), Some(masked)) => masked_number(text, masked),
                _ => None,
            };
            left = number.unwrap_or(left);
            put(Letter { shown, opens: number.is_some(), closes: left == 1 });
            left = left.saturating_sub(1);
            *self = self.behind(letter);
        }
    }
}

/// The length of the number that `text` begins with, if a mask is on it and ends with it.
fn masked_number(text: &str, masked: &str) -> Option<usize> {
    let (number, rest) = text.split_at(text.find(|letter| !is_of_number(letter))?);
    let is_masked =
        !masked.starts_with(number) && rest.starts_with(masked.chars().nth(number.len())?);
    (is_masked && number.parse::<Number>().is_ok()).then_some(number.len())
}
