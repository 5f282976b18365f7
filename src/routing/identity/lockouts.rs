//! Safe defaults that can reject legitimate users, each with the option that helps. `pontoon check` prints them as notes.
//!
//! Release 0.2.0 had none of these defaults, and rejects the options that came with them.

use crate::predicate::Predicate;

pub const STREAMS: &str = "WebSockets and streams end when their credential is no longer valid: to keep them, set \
                           `keepStreams: true` (0.2.0 rejects it, so set it after the upgrade)";
pub const REFRESH: &str = "without a refresh token, WebSockets and streams end with the access token: if the provider \
                           issues none, add the scope `offline_access`, or set `session.refresh: false`";

/// `used` are the other claim paths and templates of a middleware.
pub fn email<'a>(
    rule: Option<&'a Predicate>,
    used: impl Iterator<Item = &'a String>,
) -> Option<&'static str> {
    let texts = rule.into_iter().flat_map(Predicate::paths).chain(used.map(String::as_str));
    let mut words =
        texts.flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && it != '_'));
    words.any(|word| word == "email").then_some(
        "`email` is withheld for users with `email_verified: false`: verify their addresses at the provider, or set \
         `allowUnverifiedEmail: true` (0.2.0 rejects it, so set it after the upgrade)",
    )
}

pub fn membership(rule: Option<&Predicate>) -> Option<&'static str> {
    rule?.searches_membership().then_some(
        "`Contains` matches whole groups and roles: if the provider sends them as one string, such as `staff,admins`, use \
         `SplitContains`",
    )
}
