//! Makes foreign text fit for a report: without credentials, of bounded length, and never markup.

use std::cmp::Reverse;

const REDACTED: &str = "[redacted]";
const CHARACTERS_MAX: usize = 600;
/// How the proxy's API tokens begin.
const TOKEN_PREFIX: &str = "pontoon_";
/// The name of a metric has that prefix too, but no word of this length after it.
const TOKEN_LENGTH_MIN: usize = 24;

/// Removes the known secrets of a run from texts, and whatever else has the form of a credential.
pub(super) struct Redactor<'a> {
    secrets: Vec<&'a str>,
}

impl<'a> Redactor<'a> {
    pub(super) fn new(secrets: &'a [String]) -> Self {
        let mut secrets: Vec<&str> = secrets.iter().map(|secret| secret.trim()).collect();
        secrets.retain(|secret| !secret.is_empty());
        // A secret that contains another must be removed as a whole.
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        Self { secrets }
    }

    /// The text is shortened last, because a secret that is cut in two would not be recognized.
    pub(super) fn clean(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for secret in &self.secrets {
            text = text.replace(secret, REDACTED);
        }
        let mut cleaned = String::new();
        let mut previous = "";
        for piece in text.split_inclusive(char::is_whitespace) {
            let word = piece.trim_end();
            if word.is_empty() {
                cleaned.push_str(piece);
                continue;
            }
            if previous.ends_with("Bearer") || previous.ends_with("Basic") {
                cleaned.push_str(REDACTED);
            } else {
                cleaned.push_str(&without_tokens(&without_url_credentials(word)));
            }
            cleaned.push_str(piece.strip_prefix(word).unwrap_or_default());
            previous = word;
        }
        if let Some((end, _)) = cleaned.char_indices().nth(CHARACTERS_MAX) {
            cleaned.truncate(end);
            cleaned.push('…');
        }
        cleaned
    }

    pub(super) fn clean_all(&self, texts: &[String]) -> Vec<String> {
        texts.iter().map(|text| self.clean(text)).collect()
    }
}

/// Removes the user information and the query of a URL, which may hold a password or a signature.
fn without_url_credentials(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let authority = match authority.rsplit_once('@') {
        Some((_, host)) => format!("{REDACTED}@{host}"),
        None => authority.to_owned(),
    };
    match path.split_once('?') {
        Some((path, _)) => format!("{scheme}://{authority}{path}?{REDACTED}"),
        None => format!("{scheme}://{authority}{path}"),
    }
}

fn without_tokens(word: &str) -> String {
    let mut parts = word.split(TOKEN_PREFIX);
    let mut cleaned = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_alphanumeric());
        if part.len() - rest.len() >= TOKEN_LENGTH_MIN {
            cleaned.extend([REDACTED, rest]);
        } else {
            cleaned.extend([TOKEN_PREFIX, part]);
        }
    }
    cleaned
}

/// Escapes a text for HTML, in an element as in a quoted attribute.
pub(super) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            other => safe.push(printable(other)),
        }
    }
    safe
}

/// Replaces a control character, also one that would reverse the direction of the text after it.
pub(super) fn printable(character: char) -> char {
    let is_directional = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_control = character.is_control() && character != '\n';
    if is_directional || is_control { char::REPLACEMENT_CHARACTER } else { character }
}
