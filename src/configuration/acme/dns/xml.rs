//! Parses the XML responses of XML-RPC and SOAP providers.

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// Deepest nesting that is read.
const DEPTH_MAX: usize = 64;

/// An element, without its attributes and without the prefix of its name.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Element {
    pub(super) name: String,
    /// Its own text, without that of its children.
    pub(super) text: String,
    pub(super) children: Vec<Element>,
}

impl Element {
    /// The root of a document.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut reader = Reader::from_str(text);
        let mut open = vec![Self::default()];
        loop {
            match reader
                .read_event()
                .map_err(|error| format!("the response is not XML: {error}"))?
            {
                Event::Start(tag) if open.len() < DEPTH_MAX => {
                    let name = tag.local_name().as_ref().to_owned();
                    open.push(Self { name, ..Self::default() });
                }
                Event::Start(_) => return Err("the response is nested too deeply".to_owned()),
                Event::Empty(tag) => {
                    let name = tag.local_name().as_ref().to_owned();
                    if let Some(parent) = open.last_mut() {
                        parent.children.push(Self { name, ..Self::default() });
                    }
                }
                Event::End(_) => {
                    let done = open.pop().unwrap_or_default();
                    let done = Self { text: done.text.trim().to_owned(), ..done };
                    match open.last_mut() {
                        Some(parent) => parent.children.push(done),
                        None => return Err("the response is incomplete".to_owned()),
                    }
                }
                Event::Text(text) => {
                    if let Some(one) = open.last_mut() {
                        one.text.push_str(&text);
                    }
                }
                // `&quot;` and its like.
                Event::GeneralRef(name) => {
                    let text = format!("&{};", &*name);
                    let text = unescape(&text).map_err(|error| error.to_string())?;
                    if let Some(one) = open.last_mut() {
                        one.text.push_str(&text);
                    }
                }
                Event::Eof => break,
                _ => {}
            }
        }
        if open.len() > 1 {
            return Err("the response is truncated".to_owned());
        }
        let mut document = open.pop().unwrap_or_default();
        document.children.pop().ok_or_else(|| "the response is empty".to_owned())
    }

    /// This one and all below it.
    pub(super) fn all(&self) -> Vec<&Self> {
        let mut all = vec![self];
        let mut next = 0;
        while let Some(one) = all.get(next) {
            let children = &one.children;
            all.extend(children);
            next += 1;
        }
        all
    }

    pub(super) fn find(&self, name: &str) -> Option<&Self> {
        self.all().into_iter().find(|one| one.name == name)
    }

    pub(super) fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|one| one.name == name)
    }

    /// The text of the first element below that has one.
    pub(crate) fn inner(&self) -> &str {
        self.all()
            .into_iter()
            .map(|one| &*one.text)
            .find(|text| !text.is_empty())
            .unwrap_or_default()
    }

    /// The value for `key` in `<x><KEY>key</KEY><value>…</value></x>`.
    pub(super) fn value(&self, label: &str, key: &str) -> Option<&Self> {
        let has = |one: &&Self| one.child(label).is_some_and(|child| child.text == key);
        self.all().into_iter().find(has)?.child("value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_their_keys() {
        let text = "<?xml version=\"1.0\"?><s:Envelope xmlns:s=\"x\"><a><item><key>n</key><value><string>&quot;5 &lt; 6&quot;</string></value></item>\
                    <item><key>none</key><value/></item></a></s:Envelope>";
        let all = Element::parse(text).unwrap();
        assert_eq!(all.name, "Envelope");
        assert_eq!(all.value("key", "n").unwrap().inner(), "\"5 < 6\"");
        assert_eq!(all.value("key", "none").unwrap().inner(), "");
        assert!(all.value("key", "other").is_none() && all.find("item").is_some());
        assert!(Element::parse("<a><b>").is_err() && Element::parse("").is_err());
        assert!(Element::parse(&"<a>".repeat(1000)).is_err());
    }
}
