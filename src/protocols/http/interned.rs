//! Configured header names and values that are never freed, so that a clone writes no reference count that cores share.

use std::collections::BTreeSet;

use ::http::{HeaderName, HeaderValue};
use parking_lot::Mutex;

/// Over the life of the process. Further headers keep their reference counts.
const BYTES_MAX: usize = 256 << 10;
const ENTRY_BYTES: usize = 32;

static TABLE: Mutex<Table> = Mutex::new(Table::EMPTY);

struct Table {
    texts: BTreeSet<&'static str>,
    bytes: usize,
}

impl Table {
    const EMPTY: Self = Self { texts: BTreeSet::new(), bytes: 0 };

    fn intern(&mut self, text: &str) -> Option<&'static str> {
        if let Some(known) = self.texts.get(text) {
            return Some(known);
        }
        self.bytes = Some(self.bytes + text.len() + ENTRY_BYTES).filter(|sum| *sum <= BYTES_MAX)?;
        let leaked = &*text.to_owned().leak();
        self.texts.insert(leaked);
        Some(leaked)
    }
}

pub fn name(name: HeaderName) -> HeaderName {
    // `from_static` panics on anything that it does not expect.
    let is_usual = |text: &&str| !crate::alias::is_alias(text);
    let text = Some(name.as_str()).filter(is_usual).and_then(|text| TABLE.lock().intern(text));
    text.map_or(name, HeaderName::from_static)
}

pub fn value(value: HeaderValue) -> HeaderValue {
    let text = value.to_str().ok().filter(|_| !value.is_sensitive());
    text.and_then(|text| TABLE.lock().intern(text)).map_or(value, HeaderValue::from_static)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_valid_header_stays_equal() {
        for text in (0..=u8::MAX).flat_map(|byte| [vec![byte], vec![byte; 100]]) {
            let (as_name, as_value) =
                (HeaderName::from_bytes(&text).ok(), HeaderValue::from_bytes(&text).ok());
            assert_eq!(as_name.clone().map(name), as_name);
            assert_eq!(as_value.clone().map(value), as_value);
        }
    }

    #[test]
    fn a_full_table_returns_only_what_it_has() {
        let mut table = Table::EMPTY;
        let first = table.intern("blue").unwrap();
        let kept = (0..BYTES_MAX).map_while(|number| table.intern(&format!("{number:992}")));
        assert_eq!(kept.count(), 255);
        assert!(std::ptr::eq(table.intern("blue").unwrap(), first));
    }
}
