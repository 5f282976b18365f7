//! The positions of objects within a file.

use std::collections::BTreeMap;

use pontoon_config::entry_key::entry_key;
use pontoon_config::node::Document;
use pontoon_dynamic::for_all_kinds;

macro_rules! kinds {
    ($($place:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
        const KINDS: &[&str] = &[$($place,)*];
    };
}

for_all_kinds!(kinds);

/// The line of each object, by its key. Certificates have no names, and none here.
pub(super) fn lines(document: &Document) -> BTreeMap<String, u32> {
    let mut lines = BTreeMap::new();
    for section in document.root.entries().unwrap_or_default() {
        for kind in section.node.entries().unwrap_or_default() {
            let written = format!("{}/{}", section.key, kind.key);
            let Some(known) = KINDS.iter().find(|one| one.eq_ignore_ascii_case(&written)) else {
                continue;
            };
            for object in kind.node.entries().unwrap_or_default() {
                let line = u32::try_from(object.position.line).unwrap_or(0);
                lines.insert(entry_key(known, &object.key), line);
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use pontoon_config::node::Format;

    use super::*;

    #[test]
    fn objects_stand_where_their_names_do() {
        let text = "HTTP:\n  routers:\n    a/b:\n      rule: x\n  serverstransports: {t: {}}\ntls:\n  certificates: [{}]\n";
        let document = Document::parse("app.yml", text, Format::Yaml).unwrap();
        let expected = [("http/routers/a%2Fb", 3), ("http/serversTransports/t", 5)];
        let expected = expected.map(|(key, line)| (key.to_owned(), line));
        assert_eq!(lines(&document), BTreeMap::from(expected));
    }
}
