//! Credentials of the AI gateway can be written and not read: a document has placeholders for them, which a write may hand back.

use pontoon_ai::credentials::{each_in, has_placeholder, placeholder};
use serde_json::Value;

use super::document::{Stored, Wanted, path_of};
use super::problem::{Mistake, Problem};

pub(super) fn hide_in_object(object: &mut Value) {
    each_in(object, &mut |credential| *credential = placeholder(credential));
}

pub(super) fn hide_in_document(document: &mut Value) {
    for kind in ["/http/services", "/http/middlewares"] {
        document
            .pointer_mut(kind)
            .and_then(Value::as_object_mut)
            .into_iter()
            .flatten()
            .for_each(|(_, object)| hide_in_object(object));
    }
}

/// `wanted` with what its placeholders stand for in the stored objects of the same names.
pub(super) fn restore(mut wanted: Wanted, stored: &Stored) -> Result<Wanted, Problem> {
    for (key, bytes) in
        wanted.iter_mut().filter(|(_, bytes)| str::from_utf8(bytes).is_ok_and(has_placeholder))
    {
        let (mut known, mut is_lost) = (Vec::new(), false);
        let before =
            stored.get(key.as_str()).and_then(|entry| serde_json::from_slice(&entry.bytes).ok());
        each_in(&mut before.unwrap_or_default(), &mut |credential| known.push(credential.take()));
        let mut object: Value = serde_json::from_slice(bytes).unwrap_or_default();
        each_in(&mut object, &mut |given| match known
            .iter()
            .find(|credential| placeholder(credential) == *given)
        {
            Some(credential) => given.clone_from(credential),
            None => is_lost |= given.as_str().is_some_and(has_placeholder),
        });
        if is_lost {
            let message = "the placeholder `hidden:…` refers to a credential that this object does not have: send the credential itself";
            return Err(Problem::invalid(&[Mistake::new(path_of(key), message)]));
        }
        if !known.is_empty() {
            *bytes = object.to_string().into();
        }
    }
    Ok(wanted)
}
