//! The ids that the gateway makes or marks, so that a later request can be tied to an earlier response.
//!
//! An account's mark follows the prefix of an id (`resp_MARKabc`), or begins encrypted reasoning. Any peer then finds the account
//! without shared state. Marks name no owner, so they are issued only where ids are not sealed, as during a rolling upgrade.

use std::borrow::Cow;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use regex::bytes::Regex;

use crate::seal::MARKER;
use crate::tool::digest;

/// Where a mark belongs. Within a JSON string the quotes would be escaped, so a user's text never matches.
const PLACE: &str = r#""(?:[a-z_]+_)?id"\s*:\s*"(?:resp|rs|msg|fc|ctc|ws|cmp|file|batch)[_-]|"encrypted_content"\s*:\s*""#;
const MARK: &str = "pontoona[0-9a-z]{9}_";
const TRANSLATED: &str = "pontoont";

fn regex(pattern: &str) -> Regex {
    Regex::new(&format!("(?-u){pattern}")).expect("the patterns are constant and valid")
}

static PLACES: LazyLock<Regex> = LazyLock::new(|| regex(PLACE));
static MARKED: LazyLock<Regex> = LazyLock::new(|| regex(&format!("({PLACE})({MARK})")));
static MARKS: LazyLock<Regex> = LazyLock::new(|| regex(MARK));

/// The mark of the account with this name.
pub fn account(name: &str) -> String {
    format!("{MARKER}a{}_", digest(name))
}

/// False if `bytes` certainly have nothing that the gateway has made.
pub fn may_have_any(bytes: &[u8]) -> bool {
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(MARKER));
    // The word also occurs in prompts. Ours has the letter of its kind behind it, and is never preceded by a space.
    let is_ours = |at: usize| {
        matches!(bytes.get(at + MARKER.len()), Some(b'a' | b's' | b't'))
            && at.checked_sub(1).and_then(|before| bytes.get(before)) != Some(&b' ')
    };
    FINDER.find_iter(bytes).any(is_ours)
}

/// JSON, or whole events, with the mark of `account` in each id.
pub fn mark<'a>(json: &'a [u8], account: &str) -> Cow<'a, [u8]> {
    PLACES.replace_all(json, format!("${{0}}{account}").as_bytes())
}

pub fn unmark(json: &[u8]) -> Cow<'_, [u8]> {
    MARKED.replace_all(json, b"${1}")
}

/// The account of the last marked id in a request's body.
pub fn last_account(json: &[u8]) -> Option<&str> {
    let last = may_have_any(json).then(|| MARKED.captures_iter(json).last())??;
    str::from_utf8(last.get(2)?.as_bytes()).ok()
}

/// The account that an id or a path is marked with.
pub fn account_of(text: &str) -> Option<&str> {
    text.get(MARKS.find(text.as_bytes())?.range())
}

pub fn without_account(id: &str) -> String {
    account_of(id).map_or_else(|| id.to_owned(), |mark| id.replacen(mark, "", 1))
}

pub(crate) fn translated(nonce: u128) -> String {
    format!("{TRANSLATED}{nonce:032x}")
}

/// The [`Context::id`](crate::Context::id) of the translated response that an item belongs to.
pub fn response_of(item_id: &str) -> Option<&str> {
    item_id.split('_').nth(1).filter(|id| id.starts_with(TRANSLATED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_word_in_a_prompt_is_no_mark() {
        assert!(!may_have_any(b"What is a pontoon? Why do pontoons float?"));
        for ours in [
            format!(r#""id":"resp_{}1""#, account("a")),
            format!("_{}", translated(1)),
            "\"pontoonseyJ".to_owned(),
        ] {
            assert!(may_have_any(ours.as_bytes()), "{ours}");
        }
    }
}
