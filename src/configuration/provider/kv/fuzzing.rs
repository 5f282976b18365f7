//! Properties of the stores' private parsers, for `tests/properties`. Each panics where it fails.

use std::collections::BTreeMap;

use bytes::BytesMut;

use super::{jute, tree};

/// The messages of `ZooKeeper` are the same however they are split, and no count in them exceeds their content.
pub fn zookeeper(bytes: &[u8]) {
    let messages = |size| {
        let (mut received, mut all) = (BytesMut::new(), Vec::new());
        for piece in bytes.chunks(size) {
            received.extend_from_slice(piece);
            all.extend(std::iter::from_fn(|| jute::take(&mut received, 512).ok()?));
        }
        all
    };
    let whole = messages(usize::MAX);
    assert_eq!(messages(3), whole);
    for message in whole {
        assert_eq!(jute::agreed_timeout(message.clone()).is_some(), message.len() >= 8);
        let Some(response) = jute::Reply::read(message) else { continue };
        let children = response.children().unwrap_or_default();
        assert!(children.len() * 4 <= response.body.len());
        for text in children.into_iter().chain(response.data()).chain(response.changed()) {
            assert!(text.chars().count() + 4 <= response.body.len());
        }
    }
}

/// An object with an invalid key is marked as invalid, so that its other keys are not taken for the whole.
pub fn keys(pairs: &BTreeMap<String, String>) {
    let mut objects = BTreeMap::<_, Vec<_>>::new();
    for (key, value) in pairs {
        if let Some(name) = tree::object_of(key) {
            objects.entry(name).or_default().push((key, value));
        }
    }
    for (name, pairs) in objects {
        let (configuration, problems, _) = tree::decode(&name, &pairs);
        assert!(problems.is_empty() || !configuration.mistaken().is_empty(), "{problems:?}");
    }
}
