//! The entity `SECRET`: credentials that are known by their own form, or by the name that they are assigned to.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::entity::{Candidate, Check};

/// Where an expression has groups, the one that matches is the secret, and the rest stays readable.
pub(super) const PATTERNS: &[(&str, Check)] = &[
    (
        concat!(
            r"\b(?:sk-|github_pat_|glpat-|xox[abeprs]-|AIza|ya29\.|GOCSPX-|pypi-AgE)[\w\-]{20,}",
            r"|\b(?:[sr]k_(?:live|test)|gh[pousr]|hf|gsk|npm|whsec|shpat|dop_v1)_[A-Za-z0-9]{20,}",
            r"|\b(?:AKIA|ASIA)[A-Z0-9]{16}\b",
            r"|-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----(?s:.*?)(?:-----END [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----|$)",
        ),
        Check::None,
    ),
    // Keys of Azure's services, and client secrets of Entra ID.
    (r"\b[A-Za-z0-9]{52}JQQJ99[A-Za-z0-9]{18,30}|[\w~.\-]{3}\dQ~[\w~.\-]{31,34}", Check::None),
    (r"\beyJ[\w\-]{10,}(?:\.{1,2}[\w\-]+){1,4}", Check::Whole(is_jwt)),
    (r#"://[^\s:/@"'\\]{0,64}:([^\s/?#"'\\]+)@"#, Check::Whole(is_literal)),
    (
        r#"(?i-u:authorization)\\?["']?: ?\\?["']?(?:Bearer|Basic) ([\w.~+/=\-]{16,})"#,
        Check::Whole(is_generated),
    ),
    (
        r#"(?:KEY|SECRET|TOKEN|PASSWORD|PASSWD|_PASS|_PWD)=(?:\\?"([^\s"\\][^"\\\n]{3,47})\\?"|\\?["']?([^\s"'`\\]{4,}))"#,
        Check::Whole(is_in_variable),
    ),
    (
        r#"(?i-u:key|secret|token|password|passwd)\\?["']? {0,8}[:=] {0,8}\\?["']?([^\s"'`\\,;&}]{6,})"#,
        Check::Whole(is_in_setting),
    ),
];

/// Endings of names, in lower case and without separators, whose values people choose.
const PASSWORD_NAMES: &[&str] = &["password", "passwd", "pass", "pwd", "secret"];
/// Endings of names that mean a credential even in code, where `key` and `token` alone mean many things.
const CREDENTIAL_NAMES: &[&str] = &[
    "accesskey",
    "accesstoken",
    "accountkey",
    "apikey",
    "apitoken",
    "authtoken",
    "privatekey",
    "refreshtoken",
    "secretkey",
    "sessiontoken",
    "subscriptionkey",
];
const HARMLESS_NAMES: &[&str] = &[
    "cachekey",
    "continuationtoken",
    "idempotencykey",
    "nexttoken",
    "objectkey",
    "pagetoken",
    "paginationtoken",
    "partitionkey",
    "publickey",
    "publishablekey",
    "sortkey",
];

/// A page cursor is Base64 of JSON too, but only the header of a token names an algorithm (RFC 7515, 4.1.1).
fn is_jwt(candidate: Candidate<'_>) -> bool {
    let header = candidate.text.split('.').next().unwrap_or_default();
    let whole_bytes = header.get(..header.len() / 4 * 4).unwrap_or_default();
    URL_SAFE_NO_PAD
        .decode(whole_bytes)
        .is_ok_and(|json| memchr::memmem::find(&json, br#""alg""#).is_some())
}

/// False for what only says where a secret is: a variable, a placeholder, a path, or an expression in code.
fn is_literal(Candidate { text, .. }: Candidate<'_>) -> bool {
    let is_name =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_.".contains(&byte));
    let is_variable =
        text.strip_prefix('$').is_some_and(|rest| rest.starts_with(['{', '(']) || is_name(rest));
    let is_placeholder =
        text.starts_with(['{', '<', '=']) || text.bytes().all(|byte| b"*.xX".contains(&byte));
    // Base64 can begin with a slash too.
    let is_path = ["/", "./", "../", "~/"].iter().any(|start| text.starts_with(start))
        && (text.contains('.') || !text.contains(char::is_uppercase));
    let is_code = text.split_once(['(', '[']).is_some_and(|(callee, rest)| {
        let is_call =
            |rest: &str| rest.is_empty() || rest.trim_end_matches([',', ';']).ends_with([')', ']']);
        callee.contains(['.', '_', ':']) || is_call(rest)
    });
    let is_member = text.contains('.') && is_name(text.trim_end_matches([',', ';', ')']));
    !(is_variable || is_placeholder || is_path || is_code || is_member || text.starts_with("urn:"))
}

fn has_digit_and_letter(text: &str) -> bool {
    text.contains(|letter: char| letter.is_ascii_digit()) && text.contains(char::is_alphabetic)
}

/// True for what looks random, as opposed to a word or a name.
fn is_generated(Candidate { text, .. }: Candidate<'_>) -> bool {
    let is_long_mix = text.len() >= 32
        && text.contains(char::is_lowercase)
        && text.chars().filter(char::is_ascii_uppercase).count() >= 8;
    has_digit_and_letter(text) || is_long_mix
}

/// The name that a candidate is assigned to.
fn name(candidate: Candidate<'_>) -> &str {
    let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-".contains(byte);
    let before = candidate.before.trim_end_matches([' ', '"', '\'', '\\', ':', '=']);
    let length = before.bytes().rev().take(64).take_while(is_of_name).count();
    before.get(before.len() - length..).unwrap_or_default()
}

fn ends_with_any(name: &str, endings: &[&str]) -> bool {
    let plain = name.replace(['_', '-'], "").to_ascii_lowercase();
    endings.iter().any(|ending| plain.ends_with(ending))
}

/// `NAME_KEY=value`, as in a `.env` file or a shell.
fn is_in_variable(candidate: Candidate<'_>) -> bool {
    let (name, length) = (name(candidate), candidate.text.len());
    let is_key = length >= 16 || (length >= 8 && has_digit_and_letter(candidate.text));
    is_literal(candidate)
        && (ends_with_any(name, PASSWORD_NAMES) || (is_key && !ends_with_any(name, HARMLESS_NAMES)))
}

/// `apiKey: value` and the like. Code has this form too, so the value must look random.
fn is_in_setting(candidate: Candidate<'_>) -> bool {
    let name = name(candidate);
    let is_constant = !name.contains(char::is_lowercase) && !ends_with_any(name, HARMLESS_NAMES);
    let is_key =
        candidate.text.len() >= 16 && (is_constant || ends_with_any(name, CREDENTIAL_NAMES));
    (is_key || ends_with_any(name, PASSWORD_NAMES))
        && is_literal(candidate)
        && is_generated(candidate)
}
