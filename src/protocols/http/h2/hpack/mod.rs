//! HPACK (RFC 7541): a decoder with a bounded dynamic table for requests, and a stateless encoder for responses.
//!
//! A field is validated once, when it enters the table. Later references to its index only copy it.

mod encode;
mod table;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::LazyLock;

use ::http::HeaderValue;
use bytes::{Bytes, BytesMut};

pub(super) use self::encode::{NO_TABLE, put_field, put_status};

use crate::huffman;
use crate::validation::Name;

/// What a field counts besides its name and its value (RFC 7541, 4.1).
const FIELD_BYTES: usize = 32;
/// A client's table before it knows our settings.
pub(super) const TABLE_BYTES: usize = 4096;

/// Bytes that are no block of fields. What follows on the connection cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

/// A field of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Field {
    name: Name,
    /// `None` where it has bytes that no value may have.
    value: Option<HeaderValue>,
    name_bytes: usize,
    value_bytes: usize,
}

impl Field {
    fn size(&self) -> usize {
        self.name_bytes + self.value_bytes + FIELD_BYTES
    }
}

/// The static table as a client means it.
static STATIC: LazyLock<Vec<Field>> = LazyLock::new(|| {
    let fields = table::ENTRIES.iter().map(|(name, value)| Field {
        name: Name::new(name.as_bytes()),
        value: Some(HeaderValue::from_static(value)),
        name_bytes: name.len(),
        value_bytes: value.len(),
    });
    fields.collect()
});

/// Reads the heads of a connection's requests.
pub(super) struct Decoder {
    /// The last one first.
    fields: VecDeque<Field>,
    /// Of all fields.
    size: usize,
    /// What the client has chosen, and what it may choose.
    size_max: usize,
    limit: usize,
    /// A string that is being decoded.
    scratch: Vec<u8>,
}

impl Decoder {
    /// `limit`: bytes that the client's table may have.
    pub(super) fn new(limit: usize) -> Self {
        let limit = limit.max(TABLE_BYTES);
        let (fields, scratch) = Default::default();
        Self { fields, size: 0, size_max: TABLE_BYTES, limit, scratch }
    }

    /// Hands over the fields of a block one by one, up to `bytes_max` by the RFC's count. False where there were more:
    /// they are read all the same, for the table.
    pub(super) fn decode(
        &mut self,
        block: &[u8],
        bytes_max: usize,
        mut take: impl FnMut(Name, Option<HeaderValue>),
    ) -> Result<bool, Malformed> {
        let mut rest = Reader(block);
        while rest.0.first().is_some_and(|first| first >> 5 == 0b001) {
            let size = rest.integer(5)?;
            if size > self.limit {
                return Err(Malformed);
            }
            self.size_max = size;
            self.evict(0);
        }
        let mut texts = BytesMut::new();
        let mut bytes = 0_usize;
        while let Some(&first) = rest.0.first() {
            if first & 0x80 != 0 {
                let index = rest.integer(7)?;
                let field = self.field(index)?;
                bytes = bytes.saturating_add(field.size());
                if bytes <= bytes_max {
                    take(field.name.clone(), field.value.clone());
                }
                continue;
            }
            let is_kept = first & 0x40 != 0;
            if !is_kept && first & 0x20 != 0 {
                return Err(Malformed); // an update of the size behind fields
            }
            if texts.capacity() == 0 {
                texts.reserve(block.len().saturating_mul(2).min(4096));
            }
            let field = self.literal(&mut rest, &mut texts, is_kept)?;
            bytes = bytes.saturating_add(field.size());
            if is_kept {
                self.insert(field.clone());
            }
            if bytes <= bytes_max {
                take(field.name, field.value);
            }
        }
        Ok(bytes <= bytes_max)
    }

    /// The field at `index` in the static and the dynamic table.
    fn field(&self, index: usize) -> Result<&Field, Malformed> {
        let index = index.checked_sub(1).ok_or(Malformed)?;
        let fixed = &*STATIC;
        let found = match index.checked_sub(fixed.len()) {
            None => fixed.get(index),
            Some(index) => self.fields.get(index),
        };
        found.ok_or(Malformed)
    }

    /// A field that stands in the block with its value, at least. One that is kept has memory of its own: it must not
    /// hold that of a whole head.
    fn literal(
        &mut self,
        rest: &mut Reader<'_>,
        texts: &mut BytesMut,
        is_kept: bool,
    ) -> Result<Field, Malformed> {
        let (name, name_bytes) = match rest.integer(if is_kept { 6 } else { 4 })? {
            0 => {
                let name = self.text(rest, texts, is_kept)?;
                let length = name.len();
                (Name::new(&name), length)
            }
            index => {
                let field = self.field(index)?;
                (field.name.clone(), field.name_bytes)
            }
        };
        let value = self.text(rest, texts, is_kept)?;
        let value_bytes = value.len();
        let value = HeaderValue::from_maybe_shared(value).ok();
        Ok(Field { name, value, name_bytes, value_bytes })
    }

    fn text(
        &mut self,
        rest: &mut Reader<'_>,
        texts: &mut BytesMut,
        is_kept: bool,
    ) -> Result<Bytes, Malformed> {
        let is_coded = rest.0.first().is_some_and(|first| first & 0x80 != 0);
        let length = rest.integer(7)?;
        let (text, behind) = rest.0.split_at_checked(length).ok_or(Malformed)?;
        rest.0 = behind;
        let text = if is_coded {
            self.scratch.clear();
            huffman::decode(text, &mut self.scratch).ok_or(Malformed)?;
            &self.scratch
        } else {
            text
        };
        if is_kept {
            return Ok(Bytes::copy_from_slice(text));
        }
        texts.extend_from_slice(text);
        Ok(texts.split().freeze())
    }

    fn insert(&mut self, field: Field) {
        let size = field.size();
        self.evict(size);
        // One that is larger than the table only empties it (RFC 7541, 4.4).
        if size <= self.size_max {
            self.size += size;
            self.fields.push_front(field);
        }
    }

    /// Makes room for `size`.
    fn evict(&mut self, size: usize) {
        while self.size.saturating_add(size) > self.size_max
            && let Some(last) = self.fields.pop_back()
        {
            self.size = self.size.saturating_sub(last.size());
        }
    }

    /// Gives memory back that only a head needs.
    pub(super) fn park(&mut self) {
        self.scratch = Vec::new();
    }
}

/// What is left to read.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// An integer in the last `bits` of a byte and those behind it (RFC 7541, 5.1). None that means anything has more
    /// than four of those.
    fn integer(&mut self, bits: u32) -> Result<usize, Malformed> {
        let mask = u8::MAX >> (8 - bits);
        let first = self.byte()? & mask;
        let mut value = usize::from(first);
        if first < mask {
            return Ok(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        let (&byte, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(byte)
    }
}
