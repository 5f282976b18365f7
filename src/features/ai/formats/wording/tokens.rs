//! Splits a question into tokens, and gives each word its usual case and spelling where that is harmless.

use super::notation;
use super::words::{self, FUNCTION_WORDS, LANGUAGES, has};

const MARKS: &str = ".,?!:…؟،।。，、？！：";
/// They end a word without a space.
const WIDE_MARKS: &str = "。，、？！：";
const QUOTES: [(char, &str); 8] = [
    ('"', "\""),
    ('`', "`"),
    ('\'', "'"),
    ('“', "”"),
    ('‘', "’"),
    ('„', "“”"),
    ('«', "»"),
    ('「', "」"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A word of English prose, to which all rules apply.
    English,
    /// A word of another language, or near code. It can be part of a known phrase.
    Word,
    /// A word of a request about wording, such as a translation. Any of them may be its subject.
    Mentioned,
    /// Part of a text that the request is about.
    Material,
    /// A comma, or the end of a sentence or line.
    Pause,
}

#[derive(Clone)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    pub(super) written: &'a str,
    /// What is compared.
    pub(super) key: String,
}

impl<'a> Token<'a> {
    pub(super) fn new(kind: Kind, written: &'a str, key: impl Into<String>) -> Self {
        Self { kind, written, key: key.into() }
    }

    /// Whether it is in `list`, and the user says it rather than quotes it.
    pub(super) fn is_in(&self, list: &str) -> bool {
        matches!(self.kind, Kind::English | Kind::Word) && has(list, &self.key)
    }
}

pub(super) fn strip_suffix<'t, 'a>(
    tokens: &'t [Token<'a>],
    phrase: &str,
) -> Option<&'t [Token<'a>]> {
    phrase.rsplit(' ').try_fold(tokens, |tokens, word| {
        let (last, before) = tokens.split_last()?;
        last.is_in(word).then_some(before)
    })
}

pub(super) fn split(text: &str) -> Vec<Token<'_>> {
    let (mut splitter, mut remaining) = (Splitter::new(text), text.trim());
    while !remaining.is_empty() {
        remaining = splitter.read(remaining);
    }
    splitter.tokens
}

struct Splitter<'a> {
    tokens: Vec<Token<'a>>,
    /// The kind of the user's own words.
    kind: Kind,
    /// In code and in requests about wording, case and layout matter.
    is_strict: bool,
    has_code: bool,
    has_optional_accents: bool,
    is_all_capitals: bool,
    is_in_material: bool,
}

impl<'a> Splitter<'a> {
    fn new(text: &str) -> Self {
        let lower = text.to_lowercase();
        let all = || lower.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
        let names_language = all()
            .zip(all().skip(1))
            .any(|(word, next)| has("in into to", word) && has(LANGUAGES, next));
        let has_code = words::CODE_SIGNS.iter().any(|sign| text.trim().contains(sign));
        // Not "What should I say to him", nor "the correct way".
        let has_task = all().zip(all().skip(1).chain([""])).any(|(word, next)| {
            has(words::WORDING_TASKS, word)
                && (text.contains([':', '\n'])
                    || !matches!(
                        (word, next),
                        ("say", "to" | "in" | "at" | "when" | "if" | "about")
                            | ("correct", "way")
                            | ("word", "document")
                    ))
        });
        let kind = if names_language || has_task {
            Kind::Mentioned
        } else if !has_code && all().any(|word| has(words::ENGLISH, word)) {
            Kind::English
        } else {
            Kind::Word
        };
        Self {
            tokens: Vec::new(),
            kind,
            is_strict: has_code || kind == Kind::Mentioned,
            has_code,
            has_optional_accents: all().any(|word| has(notation::OPTIONAL_ACCENTS, word)),
            is_all_capitals: kind == Kind::English && !text.contains(char::is_lowercase),
            is_in_material: false,
        }
    }

    /// Reads a word or quotation, and returns the remaining text.
    fn read(&mut self, text: &'a str) -> &'a str {
        let (space, trimmed) = text.split_at(text.len() - text.trim_start().len());
        if self.is_strict && (self.is_in_material || space.contains('\n')) {
            self.tokens.push(Token::new(
                Kind::Material,
                text,
                if self.is_in_material && space == "\n" {
                    trimmed
                } else {
                    text.trim_start_matches(' ')
                },
            ));
            return "";
        }
        if space.contains('\n') {
            self.pause(space);
        }
        if let Some(remaining) = self.quotation(trimmed) {
            return remaining;
        }
        let (chunk, remaining) = trimmed.split_at(chunk_length(trimmed));
        // The Greek question mark is a semicolon.
        let is_greek =
            !self.has_code && chunk.len() > 5 && chunk.starts_with(|c| ('Ά'..='ώ').contains(&c));
        let word = chunk.trim_end_matches(|c| {
            MARKS.contains(c)
                || ((is_greek || self.kind == Kind::English && !remaining.is_empty()) && c == ';')
        });
        let (_, marks) = chunk.split_at(word.len());
        // As in `git add .`, `5!` and `n!`.
        let is_symbol = if word.is_empty() {
            self.tokens.is_empty() || (!space.is_empty() && !has("? ?? ??? ？ ؟ , :", marks))
        } else {
            marks.starts_with('!')
                && (self.has_code
                    || word.len() == 1
                    || word.ends_with(|c: char| c.is_numeric() || c == ')'))
        };
        if is_symbol {
            self.tokens.push(Token::new(Kind::Material, chunk, chunk));
            return remaining;
        }
        self.word(word.trim_start_matches(['¿', '¡']));
        if marks.contains([':', '：']) {
            self.is_in_material = !has(words::QUESTION_LABELS, &word.to_lowercase());
            self.tokens.push(Token::new(Kind::Material, marks, ":"));
        } else if !marks.is_empty()
            && !has("vs. U.S. U.K. Dr. Mrs. Ms. Mt. Jr. etc. approx. oz. Mr. St. a.m. p.m.", chunk)
        {
            self.pause(marks);
        }
        remaining
    }

    fn quotation(&mut self, text: &'a str) -> Option<&'a str> {
        let (inner, closers) = QUOTES
            .iter()
            .find_map(|(opener, closers)| Some((text.strip_prefix(*opener)?, closers)))?;
        let closer = inner.match_indices(|c| closers.contains(c)).find(|(at, closer)| {
            let is_apostrophe = has("' ’", closer)
                && inner.split_at(at + closer.len()).1.starts_with(char::is_alphabetic);
            !is_apostrophe && !inner.split_at(*at).0.ends_with('\\')
        });
        // A fence of three quotation marks begins like an empty quotation.
        let Some((at, closer)) = closer.filter(|(at, _)| *at > 0) else {
            self.tokens.push(Token::new(Kind::Material, text, text));
            return Some("");
        };
        let (written, remaining) = text.split_at(text.len() - inner.len() + at + closer.len());
        let is_code = self.has_code || text.starts_with('`');
        let key =
            if is_code { written.to_owned() } else { format!("\"{}\"", inner.split_at(at).0) };
        self.tokens.push(Token::new(Kind::Material, written, key));
        Some(remaining)
    }

    fn pause(&mut self, marks: &'a str) {
        if self.tokens.last().is_some_and(|last| last.kind != Kind::Pause && last.key != ":") {
            let key = if self.is_strict { marks } else { "," };
            self.tokens.push(Token::new(Kind::Pause, marks, key));
        }
    }

    fn word(&mut self, written: &'a str) {
        let kind = if self.is_in_material { Kind::Material } else { self.kind };
        let written = if kind == Kind::Word { without_particles(written) } else { written };
        if kind == Kind::English
            && let Some(parts) = notation::hyphenated(written)
        {
            parts.for_each(|part| self.word(part));
            return;
        }
        let lower = written.to_lowercase().replace('’', "'");
        let key = if self.ignores_case(written, &lower) { &lower } else { written };
        let is_contraction = (kind == Kind::Word && key.contains('\''))
            || (self.tokens.is_empty() && has("what's whats", key));
        let usual = (kind == Kind::English || is_contraction)
            .then(|| words::usual_form(key).or_else(|| notation::number(key)))
            .flatten();
        let is_prose = !self.is_strict && kind != Kind::Material;
        let usual = usual.or_else(|| {
            is_prose.then(|| {
                notation::without_accents(key, self.has_optional_accents)
                    .replace("下さい", "ください")
            })
        });
        let parts = usual.as_deref().unwrap_or(key).split_whitespace();
        self.tokens.extend(parts.map(|part| Token::new(kind, written, part)));
    }

    fn ignores_case(&self, written: &str, lower: &str) -> bool {
        let has_inner_capital = written.chars().skip(1).any(char::is_uppercase);
        let is_plain =
            lower.chars().all(|c| c.is_alphabetic() || "'-".contains(c)) && !lower.starts_with('-');
        let previous = self.tokens.last();
        if has("am pm", lower)
            && previous.is_some_and(|it| it.key.ends_with(char::is_numeric))
            && written != "pM"
            && written != "aM"
        {
            return true;
        }
        if !is_plain {
            return has(words::CASELESS, lower);
        }
        if self.is_strict {
            let is_known = has(LANGUAGES, lower)
                || has(words::WORDING_TASKS, lower)
                || has(words::ENGLISH, lower);
            return !has_inner_capital
                && (is_known || lower == "i" || (previous.is_none() && lower.len() > 1));
        }
        if has(FUNCTION_WORDS, lower) {
            // "US", "IT" and "WHO" are names, and so is the "A" of "plan A".
            let is_first = previous.is_none_or(|it| it.kind == Kind::Pause);
            return self.is_all_capitals || (!has_inner_capital && (written != "A" || is_first));
        }
        let is_identifier = has_inner_capital && written.starts_with(char::is_lowercase);
        let is_unit = lower.len() <= 2 && lower.is_ascii() && previous.is_some();
        has(words::CASELESS, lower)
            || !(is_identifier || is_unit || has(words::CASE_SENSITIVE, lower))
    }
}

/// The length of the first word with its punctuation. It is not 0 if `text` begins with a word.
fn chunk_length(text: &str) -> usize {
    let mut pairs = text.chars().zip(text.char_indices().skip(1));
    let end = pairs.find(|(previous, (_, c))| {
        let is_apostrophe = *c == '\'' && previous.is_alphanumeric();
        c.is_whitespace()
            || (notation::is_unspaced(*previous) && c.is_ascii_alphanumeric())
            || (notation::is_unspaced(*c) && previous.is_ascii_alphanumeric())
            || (WIDE_MARKS.contains(*previous) && !MARKS.contains(*c))
            || (!is_apostrophe && QUOTES.iter().any(|(opener, _)| opener == c))
    });
    end.map_or(text.len(), |(_, (at, _))| at)
}

/// Chinese and Thai attach their polite particles without a space.
fn without_particles(word: &str) -> &str {
    let word = ["请问", "請問"].iter().find_map(|it| word.strip_prefix(it)).unwrap_or(word);
    let start = ["ครับ", "ค่ะ", "คะ", "呢", "呀"].iter().find_map(|it| word.strip_suffix(it));
    start.filter(|start| !start.is_empty()).unwrap_or(word)
}
