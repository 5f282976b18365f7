//! JSON as arguments with names like `json.items.0.name`.
//!
//! A parser of its own, because every duplicate of a key counts, and so does a string that the limit has cut.

use super::{Fault, Sink, TOO_DEEP};
use crate::{
    seclang::variable::Variable,
    transform::{hex, push_character},
};

const MALFORMED: Fault = Fault::Malformed("it is not JSON");

/// An array or object that is open.
struct Container {
    end: u8,
    name_bytes: usize,
    members: usize,
}

pub(super) fn parse(body: &[u8], sink: &mut Sink<'_>) -> Result<(), Fault> {
    let mut reader = Reader(body);
    let mut name = b"json".to_vec();
    let mut open = Vec::new();
    loop {
        let end = if reader.take(b'{') { Some(b'}') } else { reader.take(b'[').then_some(b']') };
        match end {
            // The key of an empty container is input too.
            Some(end) if reader.take(end) => {
                sink.add(Variable::ArgsPost, &name, "")?;
            }
            Some(_) if open.len() >= sink.bounds.depth => return Err(TOO_DEEP),
            Some(end) => open.push(Container { end, name_bytes: name.len(), members: 0 }),
            None => {
                let mut value = Vec::new();
                let read = reader.scalar(&mut value);
                sink.add(Variable::ArgsPost, &name, value)?;
                read?;
            }
        }
        while open.pop_if(|container| reader.take(container.end)).is_some() {}
        let Some(container) = open.last_mut() else {
            return if reader.0.trim_ascii().is_empty() { Ok(()) } else { Err(MALFORMED) };
        };
        if container.members > 0 {
            reader.require(b',')?;
        }
        name.truncate(container.name_bytes);
        name.push(b'.');
        if container.end == b']' {
            name.extend(container.members.to_string().bytes());
        } else {
            reader.require(b'"')?;
            if let Err(fault) = reader.string(&mut name).and_then(|()| reader.require(b':')) {
                sink.add(Variable::ArgsPost, &name, "")?;
                return Err(fault);
            }
        }
        container.members += 1;
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take(&mut self, byte: u8) -> bool {
        self.0 = self.0.trim_ascii_start();
        self.0.first() == Some(&byte) && self.0.split_off_first().is_some()
    }

    fn require(&mut self, byte: u8) -> Result<(), Fault> {
        if self.take(byte) { Ok(()) } else { Err(self.fault()) }
    }

    fn fault(&self) -> Fault {
        if self.0.is_empty() { Fault::Unfinished } else { MALFORMED }
    }

    fn byte(&mut self) -> Result<u8, Fault> {
        self.0.split_off_first().copied().ok_or(Fault::Unfinished)
    }

    fn scalar(&mut self, out: &mut Vec<u8>) -> Result<(), Fault> {
        if self.take(b'"') {
            return self.string(out);
        }
        let length = self
            .0
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count();
        let word = self.0.split_off(..length).unwrap_or_default();
        match word {
            b"null" => {}
            b"true" | b"false" => out.extend(word),
            _ if str::from_utf8(word).is_ok_and(|word| word.parse::<f64>().is_ok()) => {
                out.extend(word);
            }
            _ => return Err(self.fault()),
        }
        Ok(())
    }

    /// Reads on from behind the opening quote.
    fn string(&mut self, out: &mut Vec<u8>) -> Result<(), Fault> {
        loop {
            let length = memchr::memchr2(b'"', b'\\', self.0).unwrap_or(self.0.len());
            out.extend_from_slice(self.0.split_off(..length).unwrap_or_default());
            if self.byte()? == b'"' {
                return Ok(());
            }
            match self.byte()? {
                b'b' => out.push(8),
                b'f' => out.push(12),
                b'n' => out.push(b'\n'),
                b'r' => out.push(b'\r'),
                b't' => out.push(b'\t'),
                b'u' => push_character(self.code_point()?, out),
                byte @ (b'"' | b'\\' | b'/') => out.push(byte),
                _ => return Err(MALFORMED),
            }
        }
    }

    fn code_point(&mut self) -> Result<u32, Fault> {
        let (code, rest) =
            hex(self.0, 4).ok_or(if self.0.len() < 4 { Fault::Unfinished } else { MALFORMED })?;
        self.0 = rest;
        if (0xd800..0xdc00).contains(&code)
            && let Some((low @ 0xdc00..0xe000, rest)) =
                rest.strip_prefix(b"\\u").and_then(|rest| hex(rest, 4))
        {
            self.0 = rest;
            return Ok(0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00));
        }
        Ok(code)
    }
}
