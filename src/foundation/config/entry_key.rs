//! Keys under which objects are replicated.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// What names cannot hold in a key.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

/// The key of an object, such as `http/routers/NAME` for the kind `http/routers`.
pub fn entry_key(kind: &str, name: &str) -> String {
    format!("{kind}/{}", utf8_percent_encode(name, ESCAPED))
}
