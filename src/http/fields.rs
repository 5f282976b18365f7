//! Fields of heads and of trailers.

use ::http::{HeaderMap, HeaderName};

/// A request gets so many fields on its way to a server: the map would grow again and again for them.
pub(crate) const ADDED_FIELDS: usize = 8;

/// Removes the fields with the names that are meant. False: there was none.
pub(crate) fn remove(fields: &mut HeaderMap, is_meant: impl Fn(&HeaderName) -> bool) -> bool {
    let found: Vec<HeaderName> = fields.keys().filter(|name| is_meant(name)).cloned().collect();
    for name in &found {
        fields.remove(name);
    }
    !found.is_empty()
}
