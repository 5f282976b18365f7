//! Functions that change the case, the length and the lines of texts.

use super::{Arguments, Value};
use crate::value::{TEXT_BYTES_MAX, string_too_long};

pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let text = |place| arguments.text(place);
    let value = match name {
        "upper" => text(0)?.chars().map(upper).collect(),
        "lower" => text(0)?.chars().map(lower).collect(),
        "title" => title(&text(0)?),
        "untitle" => untitle(&text(0)?),
        "swapcase" => swapped(&text(0)?),
        "initials" => text(0)?.split_whitespace().filter_map(|word| word.chars().next()).collect(),
        "snakecase" => joined_by(&text(0)?, '_'),
        "kebabcase" => joined_by(&text(0)?, '-'),
        "camelcase" => camel(&text(0)?),
        "abbrev" => {
            let (width, text) = (arguments.int(0)?, text(1)?);
            if width < 4 { text } else { abbreviated(&text, 0, size(width)) }
        }
        "abbrevboth" => {
            let (left, right, text) = (arguments.int(0)?, arguments.int(1)?, text(2)?);
            if right < 4 || left > 0 && right < 7 {
                text
            } else {
                abbreviated(&text, size(left), size(right))
            }
        }
        "wrap" => wrapped(&text(1)?, size(arguments.int(0)?), "\n", false)?,
        "wrapWith" => {
            let end = text(1)?;
            let end = if end.is_empty() { "\n" } else { &end };
            wrapped(&text(2)?, size(arguments.int(0)?), end, true)?
        }
        "plural" => text(usize::from(arguments.int(2)? != 1))?,
        "trunc" => {
            let (length, text) = (arguments.int(0)?, text(1)?);
            let bytes = usize::try_from(length.unsigned_abs()).unwrap_or(usize::MAX);
            if length < 0 { tail(&text, bytes) } else { head(&text, bytes) }.to_owned()
        }
        "substr" => {
            let (start, end, text) = (arguments.int(0)?, arguments.int(1)?, text(2)?);
            let taken = usize::try_from(end).map_or(&*text, |end| head(&text, end));
            let start = taken.ceil_char_boundary(size(start).min(taken.len()));
            taken.get(start..).unwrap_or_default().to_owned()
        }
        _ => return Ok(None),
    };
    Value::text(value).map(Some)
}

fn size(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// The first bytes, as far as they are whole letters.
fn head(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or(text)
}

/// The last bytes, as far as they are whole letters.
fn tail(text: &str, bytes: usize) -> &str {
    text.get(text.ceil_char_boundary(text.len().saturating_sub(bytes))..).unwrap_or(text)
}

/// The letter in capitals. Go leaves letters alone for which there is no single one.
fn upper(letter: char) -> char {
    let mut capitals = letter.to_uppercase();
    capitals.next().filter(|_| capitals.next().is_none()).unwrap_or(letter)
}

fn lower(letter: char) -> char {
    let mut small = letter.to_lowercase();
    small.next().filter(|_| small.next().is_none()).unwrap_or(letter)
}

fn title(text: &str) -> String {
    let mut begins = true;
    let letters = text.chars().map(|letter| {
        let cased = if begins { upper(letter) } else { letter };
        begins = !letter.is_alphanumeric()
            && letter != '_'
            && (letter.is_ascii() || letter.is_whitespace());
        cased
    });
    letters.collect()
}

fn untitle(text: &str) -> String {
    let mut begins = true;
    let letters = text.chars().map(|letter| {
        let cased = if begins { lower(letter) } else { letter };
        begins = letter.is_whitespace();
        cased
    });
    letters.collect()
}

fn swapped(text: &str) -> String {
    let change = |letter: char| if letter.is_uppercase() { lower(letter) } else { upper(letter) };
    text.chars().map(change).collect()
}

/// What stands between words.
fn is_gap(letter: char) -> bool {
    matches!(letter, '-' | '_') || letter.is_whitespace()
}

/// What a run of letters is for [`joined_by`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Run {
    Gap,
    Sign,
    Digits,
    /// Small letters that follow no capital.
    Small,
    /// A word that begins with a capital, or an abbreviation.
    Capital,
    Other,
}

impl Run {
    fn of(letter: char) -> Self {
        match letter {
            _ if is_gap(letter) => Self::Gap,
            '$' | '+' | '<' | '=' | '>' | '^' | '`' | '|' | '~' => Self::Other,
            _ if letter.is_ascii_punctuation() => Self::Sign,
            _ if letter.is_uppercase() => Self::Capital,
            _ if letter.is_numeric() => Self::Digits,
            // Chinese, Japanese and Korean have no case.
            _ if letter.is_alphabetic() && letter < '\u{2e80}' => Self::Small,
            _ => Self::Other,
        }
    }
}

/// Runs of letters: `HTTPServer2` is `HTTP`, `Server` and `2`.
fn runs(text: &str) -> Vec<(Run, &str)> {
    let letters: Vec<(usize, Run)> =
        text.char_indices().map(|(place, letter)| (place, Run::of(letter))).collect();
    let kind = |at: usize| letters.get(at).map(|(_, run)| *run);
    let mut found = Vec::new();
    let mut start = 0;
    while let Some(run) = kind(start) {
        let mut end = start + 1;
        while kind(end) == Some(run) {
            end += 1;
        }
        if run == Run::Capital && kind(end) == Some(Run::Small) {
            if end - start > 1 {
                // The last capital of an abbreviation begins the next word.
                end -= 1;
            } else {
                while kind(end) == Some(Run::Small) {
                    end += 1;
                }
            }
        }
        let place = |at: usize| letters.get(at).map_or(text.len(), |(place, _)| *place);
        found.push((run, text.get(place(start)..place(end)).unwrap_or_default()));
        start = end;
    }
    found
}

/// Small words with `sign` between them: `HTTPServer` is `http_server`.
fn joined_by(text: &str, sign: char) -> String {
    let runs = runs(text);
    let kind = |at: usize| runs.get(at).map(|(run, _)| *run);
    let mut out = String::new();
    // A word stands before.
    let mut behind = false;
    let mut at = 0;
    while let Some((run, word)) = runs.get(at) {
        at += 1;
        match run {
            Run::Gap => out.extend(word.chars().map(|_| sign)),
            Run::Sign => out.push_str(word),
            Run::Digits => {
                // `floor3` is one word, and so is `2nd`.
                let begins = !behind || kind(at) == Some(Run::Small);
                if behind && begins {
                    out.push(sign);
                }
                out.push_str(word);
                while begins && let Some((Run::Small | Run::Digits, word)) = runs.get(at) {
                    out.push_str(word);
                    at += 1;
                }
            }
            Run::Small | Run::Capital | Run::Other => {
                if behind {
                    out.push(sign);
                }
                out.extend(word.chars().map(lower));
            }
        }
        behind = !matches!(run, Run::Gap | Run::Sign);
    }
    out
}

/// `http_server` is `httpServer`, and `HTTPServer` is `httpserver`. Of several gaps in a row one goes; those at the ends stay.
fn camel(text: &str) -> String {
    let start = text.find(|letter| !is_gap(letter)).unwrap_or(text.len());
    let (begin, rest) = text.split_at_checked(start).unwrap_or((text, ""));
    let mut out = begin.to_owned();
    let mut gap = None;
    let mut was_capital = true;
    for letter in rest.chars() {
        if is_gap(letter) {
            out.extend(gap.replace(letter));
        } else {
            out.push(match gap.take() {
                Some(_) => upper(letter),
                None if was_capital => lower(letter),
                None => letter,
            });
        }
        was_capital = letter.is_uppercase();
    }
    out.extend(gap);
    out
}

/// At most `width` bytes from about `offset` on, with dots for what is left out.
fn abbreviated(text: &str, offset: usize, width: usize) -> String {
    if text.len() <= width {
        return text.to_owned();
    }
    let room = width.saturating_sub(3);
    let offset = offset.min(text.len() - room);
    if offset <= 4 {
        format!("{}...", head(text, room))
    } else if offset + room < text.len() {
        format!("...{}", abbreviated(tail(text, text.len() - offset), 0, room))
    } else {
        format!("...{}", tail(text, room))
    }
}

/// Lines of at most `width` bytes that break at spaces. Longer words are cut, or stay whole.
fn wrapped(text: &str, width: usize, end: &str, cuts: bool) -> Result<String, String> {
    let width = width.max(1);
    let mut out = String::new();
    let mut rest = text;
    while rest.len() > width {
        if let Some(behind) = rest.strip_prefix(' ') {
            rest = behind;
            continue;
        }
        let letter = rest.chars().next().map_or(1, char::len_utf8);
        let space = head(rest, width + 1).rfind(' ');
        let (line, behind) = match space.or_else(|| rest.find(' ').filter(|_| !cuts)) {
            Some(space) => (rest.get(..space), rest.get(space + 1..)),
            None if cuts => {
                let cut = rest.floor_char_boundary(width).max(letter);
                (rest.get(..cut), rest.get(cut..))
            }
            None => (Some(rest), None),
        };
        out.push_str(line.unwrap_or_default());
        out.push_str(end);
        if out.len() > TEXT_BYTES_MAX {
            return Err(string_too_long());
        }
        let Some(behind) = behind else {
            // A last word that is too long ends its line without a new one.
            out.truncate(out.len() - end.len());
            return Ok(out);
        };
        rest = behind;
    }
    Ok(out + rest)
}
