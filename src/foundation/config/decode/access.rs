//! Lists, maps and structs for serde.

use std::borrow::Cow;
use std::collections::VecDeque;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Error as _, IntoDeserializer, MapAccess, SeqAccess};

use super::Decoder;
use super::error::{Failure, nearest, without_value};
use super::scalar::ScalarDecoder;
use crate::node::{Entry, Kind, Node, Scalar, Value};

/// The elements of a list.
pub(super) struct Pieces<'a> {
    decoder: Decoder<'a>,
    number: usize,
    rest: VecDeque<Piece<'a>>,
}

enum Piece<'a> {
    Node(&'a Node),
    Text(&'a str),
}

impl<'a> Pieces<'a> {
    pub(super) fn nodes(decoder: Decoder<'a>, nodes: impl Iterator<Item = &'a Node>) -> Self {
        Self { decoder, number: 0, rest: nodes.map(Piece::Node).collect() }
    }

    /// Texts with commas between the elements.
    pub(super) fn split(
        decoder: Decoder<'a>,
        scalars: impl IntoIterator<Item = &'a Scalar>,
    ) -> Self {
        let texts = scalars.into_iter().flat_map(|scalar| scalar.text.split(','));
        let texts = texts.map(str::trim).filter(|text| !text.is_empty());
        Self { decoder, number: 0, rest: texts.map(Piece::Text).collect() }
    }
}

impl<'de> SeqAccess<'de> for Pieces<'de> {
    type Error = Failure;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Failure> {
        let Some(piece) = self.rest.pop_front() else { return Ok(None) };
        let element = match piece {
            Piece::Node(node) => {
                seed.deserialize(Decoder { is_element: true, ..self.decoder.inner(node) })
            }
            Piece::Text(text) => {
                let position = self.decoder.node.position;
                let list = self.decoder.whole.is_handmade.then(|| self.decoder.id());
                seed.deserialize(ScalarDecoder { text, kind: Kind::Untyped, position, list })
            }
        };
        let number = self.number;
        self.number += 1;
        element.map(Some).map_err(|failure| failure.inside(&number.to_string()))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// The entries of a map, whose keys keep their case.
pub(super) struct MapEntries<'a> {
    decoder: Decoder<'a>,
    rest: std::vec::IntoIter<(Cow<'a, str>, &'a Entry)>,
    value: Option<(Cow<'a, str>, &'a Entry)>,
}

impl<'a> MapEntries<'a> {
    /// With `nulls`, entries without a value are entries, too.
    pub(super) fn new(decoder: Decoder<'a>, entries: &'a [Entry], nulls: bool) -> Self {
        let said = entries.iter().filter(|it| nulls || !matches!(it.node.value, Value::Null));
        let all: Vec<_> = said.map(|entry| (Cow::from(&entry.key), entry)).collect();
        Self { decoder, rest: all.into_iter(), value: None }
    }

    /// Entries whose values are no objects: `a: {b: c}` is `a.b: c`. Flags, variables, labels and TOML take keys
    /// apart at their dots.
    pub(super) fn joined(decoder: Decoder<'a>, entries: &'a [Entry]) -> Self {
        let mut all = Vec::with_capacity(entries.len());
        join("", entries, &mut all);
        Self { decoder, rest: all.into_iter(), value: None }
    }
}

fn join<'a>(above: &str, entries: &'a [Entry], all: &mut Vec<(Cow<'a, str>, &'a Entry)>) {
    for entry in entries {
        let key = match above {
            "" => Cow::from(&entry.key),
            above => Cow::from(format!("{above}.{}", entry.key)),
        };
        match &entry.node.value {
            Value::Null => {}
            Value::Map(inner) if !inner.is_empty() => join(&key, inner, all),
            Value::Map(_) | Value::Scalar(_) | Value::List(_) => all.push((key, entry)),
        }
    }
}

impl<'de> MapAccess<'de> for MapEntries<'de> {
    type Error = Failure;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Failure> {
        let Some((key, entry)) = self.rest.next() else { return Ok(None) };
        let (key, _) = self.value.insert((key, entry));
        let key: StrDeserializer<'_, Failure> = (**key).into_deserializer();
        seed.deserialize(key).map(Some).map_err(|failure| failure.at(entry.position))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Failure> {
        let (key, entry) = self.value.take().ok_or_else(orphan)?;
        let decoder = Decoder { map: Some(self.decoder.id()), ..self.decoder.inner(&entry.node) };
        seed.deserialize(decoder).map_err(|failure| failure.inside(&key))
    }
}

/// The entries of a struct: keys are fields in any case; entries that say nothing are left out.
pub(super) struct StructEntries<'a> {
    decoder: Decoder<'a>,
    rest: std::vec::IntoIter<(&'static str, &'a Entry)>,
    value: Option<(&'static str, &'a Entry)>,
}

impl<'a> StructEntries<'a> {
    pub(super) fn new(
        decoder: Decoder<'a>,
        entries: &'a [Entry],
        fields: &'static [&'static str],
    ) -> Result<Self, Failure> {
        let mut known: Vec<(&'static str, &'a Entry)> = Vec::with_capacity(entries.len());
        for entry in entries {
            let Some(field) = fields.iter().find(|f| f.eq_ignore_ascii_case(&entry.key)) else {
                if decoder.shared || decoder.ignores(entry) {
                    continue;
                }
                if decoder.whole.is_pruned {
                    decoder.prune(entry, fields);
                    continue;
                }
                let (key, hint) = (without_value(&entry.key), nearest(&entry.key, fields));
                // At the root, the caller decides about unknown keys.
                if decoder.whole.is_lenient
                    || decoder.whole.is_handmade
                        && !decoder.whole.place().is_empty()
                        && is_stray(entry, entries)
                {
                    let hint = hint.map(|known| format!("; did you mean `{known}`?"));
                    let text =
                        format!("unknown option `{key}` is ignored{}", hint.unwrap_or_default());
                    decoder.whole.warn(entry.position, text);
                    continue;
                }
                let message = format!("field not found, node: {key}");
                return Err(Failure::custom(message).hinting(hint).at(entry.position));
            };
            if known.iter().any(|(name, _)| name == field) {
                let message = format!("duplicate key `{}`: keys are case-insensitive", entry.key);
                return Err(Failure::custom(message).at(entry.position));
            }
            let silent = match &entry.node.value {
                Value::Null => true,
                // A load balancer tells `servers: []` from a list that was forgotten.
                Value::List(items) => items.is_empty() && *field != "servers",
                Value::Scalar(_) | Value::Map(_) => false,
            };
            if !silent {
                known.push((field, entry));
            }
        }
        Ok(Self { decoder, rest: known.into_iter(), value: None })
    }
}

impl<'de> MapAccess<'de> for StructEntries<'de> {
    type Error = Failure;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Failure> {
        let Some((field, entry)) = self.rest.next() else { return Ok(None) };
        self.value = Some((field, entry));
        let key: StrDeserializer<'_, Failure> = field.into_deserializer();
        seed.deserialize(key).map(Some).map_err(|failure| failure.at(entry.position))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Failure> {
        let (field, entry) = self.value.take().ok_or_else(orphan)?;
        let keys = &self.decoder.whole.keys;
        keys.borrow_mut().push(field);
        let decoder = Decoder { is_field: true, ..self.decoder.inner(&entry.node) };
        let value = seed.deserialize(decoder).map_err(|failure| failure.inside(&entry.key));
        keys.borrow_mut().pop();
        value
    }
}

/// Whether an unknown key has no value, so that Traefik drops it unseen. To YAML, `{users:a}` and `{middlewares: a, b}` have such keys
/// too, but ignoring those would lose a guard.
pub fn is_stray(entry: &Entry, siblings: &[Entry]) -> bool {
    let continues_list = |other: &Entry| {
        other.key.eq_ignore_ascii_case("middlewares")
            && matches!(other.node.value, Value::Scalar(_))
            && other.position.line == entry.position.line
    };
    // An object with more siblings than any has options is not worth a quadratic search.
    const SIBLINGS_MAX: usize = 256;
    matches!(entry.node.value, Value::Null)
        && entry.key.chars().all(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
        && siblings.len() <= SIBLINGS_MAX
        && !siblings.iter().any(continues_list)
}

fn orphan() -> Failure {
    Failure::custom("a value without a key")
}
