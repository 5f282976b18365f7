//! XML as its texts (`XML:/*`) and the values of its attributes (`XML://@*`). No entity is ever declared or fetched.

use quick_xml::{
    Reader,
    escape::unescape,
    events::{BytesStart, Event},
};

use super::{
    Fault, Sink, TOO_DEEP,
    encoding::{Encoding, from_utf16},
};
use crate::{report::is_secret_name, seclang::variable::Variable};

const MALFORMED: Fault = Fault::Malformed("it is not XML");

pub(super) fn parse(body: &[u8], sink: &mut Sink<'_>) -> Result<(), Fault> {
    if let Some(text) = from_utf16(body) {
        read(&text, Encoding::Utf16, sink)?;
        return if body.len().is_multiple_of(2) { Ok(()) } else { Err(Fault::Unfinished) };
    }
    let mut document = Document::new(Encoding::Ascii, sink);
    let first = document.read_all(&String::from_utf8_lossy(body));
    // Some applications ignore the declaration, so both readings are inspected.
    let Some(text) = document.encoding.without_pairs(body) else { return first };
    let second = read(&text, Encoding::Ascii, sink);
    if first == Err(Fault::Unfinished) { second.and(first) } else { first.and(second) }
}

fn read(text: &str, encoding: Encoding, sink: &mut Sink<'_>) -> Result<(), Fault> {
    Document::new(encoding, sink).read_all(text)
}

struct Document<'a, 'b> {
    sink: &'a mut Sink<'b>,
    /// What the first bytes show, and then what the declaration says.
    encoding: Encoding,
    /// The text since the last tag, as an application sees it: joined across references, comments and CDATA.
    text: String,
    /// For each open element, whether it holds a secret.
    open: Vec<bool>,
}

impl<'a, 'b> Document<'a, 'b> {
    fn new(encoding: Encoding, sink: &'a mut Sink<'b>) -> Self {
        Self { sink, encoding, text: String::new(), open: Vec::new() }
    }

    fn read_all(&mut self, body: &str) -> Result<(), Fault> {
        if body.contains('\0') {
            return Err(MALFORMED);
        }
        let read = self.read(body);
        self.end_text().and(read)
    }

    fn declare(&mut self, name: &str) -> Result<(), Fault> {
        let declared = Encoding::named(name)?;
        // Some parsers change the encoding at the declaration, and would read another document from there on.
        let conflicts = match self.encoding {
            Encoding::Ascii => declared == Encoding::Utf16,
            known @ (Encoding::Utf16 | Encoding::ShiftJis | Encoding::Paired) => declared != known,
        };
        if conflicts {
            return Err(Fault::Malformed("the XML is not in the encoding that it declares"));
        }
        self.encoding = declared;
        Ok(())
    }

    fn read(&mut self, body: &str) -> Result<(), Fault> {
        let mut reader = Reader::from_str(body);
        let rest = |reader: &Reader<&[u8]>| {
            body.get(body.len() - reader.get_ref().len()..).unwrap_or_default()
        };
        loop {
            let unread = rest(&reader);
            let event = match reader.read_event() {
                Ok(event) => event,
                Err(error) => {
                    self.text
                        .push_str(unread.trim_start_matches('<').trim_start_matches("![CDATA["));
                    let is_cut =
                        matches!(error, quick_xml::Error::Syntax(_)) || !unread.contains('>');
                    return Err(if is_cut { Fault::Unfinished } else { MALFORMED });
                }
            };
            match event {
                Event::Start(_) if self.open.len() >= self.sink.bounds.depth => {
                    return Err(TOO_DEEP);
                }
                Event::Start(tag) => self.start(&tag)?,
                Event::Empty(tag) => {
                    self.start(&tag)?;
                    self.open.pop();
                }
                Event::End(_) => {
                    self.end_text()?;
                    self.open.pop();
                }
                Event::Text(text) => self.text.push_str(&text),
                Event::CData(text) => self.text.push_str(&text),
                Event::GeneralRef(name) => {
                    self.text.push_str(&unescape(&format!("&{};", &*name)).or(Err(MALFORMED))?);
                }
                Event::DocType(text) if text.contains('[') => {
                    return Err(Fault::Bound(
                        "The XML declares entities or defaults, which cannot be inspected",
                    ));
                }
                Event::Decl(declaration) => {
                    if let Some(name) = declaration.encoding() {
                        self.declare(&name.or(Err(MALFORMED))?)?;
                    }
                }
                Event::DocType(_) | Event::Comment(_) | Event::PI(_) => {}
                Event::Eof if self.open.is_empty() => return Ok(()),
                Event::Eof => return Err(Fault::Unfinished),
            }
        }
    }

    fn start(&mut self, tag: &BytesStart<'_>) -> Result<(), Fault> {
        self.end_text()?;
        let is_secret = self.open.last() == Some(&true) || is_secret_name(tag.name().0.as_bytes());
        self.open.push(is_secret);
        // Duplicates are all inspected; looking for them would take quadratic time.
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.or(Err(MALFORMED))?;
            let value = unescape(&attribute.value).or(Err(MALFORMED))?;
            self.sink.add(Variable::Xml, b"//@*", value.as_bytes())?.is_secret =
                is_secret || is_secret_name(attribute.key.0.as_bytes());
        }
        Ok(())
    }

    fn end_text(&mut self) -> Result<(), Fault> {
        let text = std::mem::take(&mut self.text);
        if !text.trim_ascii().is_empty() {
            self.sink.add(Variable::Xml, b"/*", text.trim_ascii())?.is_secret =
                self.open.last() == Some(&true);
        }
        Ok(())
    }
}
