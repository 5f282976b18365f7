//! The wire format of requests and responses.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Converts between a message and its bytes.
pub struct Codec<T> {
    pub encode: fn(&T) -> Vec<u8>,
    pub decode: fn(&[u8]) -> Option<T>,
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    pub const JSON: Self = Self {
        // Empty bytes are invalid JSON, so the receiver notices a failure.
        encode: |message| serde_json::to_vec(message).unwrap_or_default(),
        decode: |bytes| serde_json::from_slice(bytes).ok(),
    };
}

impl Codec<()> {
    pub const EMPTY: Self = Self { encode: |()| Vec::new(), decode: |_| Some(()) };
}

impl Codec<String> {
    pub const TEXT: Self = Self {
        encode: |text| text.as_bytes().to_vec(),
        decode: |bytes| String::from_utf8(bytes.to_vec()).ok(),
    };
}

impl Codec<Vec<u8>> {
    pub const BYTES: Self = Self { encode: Vec::clone, decode: |bytes| Some(bytes.to_vec()) };
}
