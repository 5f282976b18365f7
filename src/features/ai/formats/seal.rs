//! Carries a provider's signed reasoning through a client of another format, which returns it as an opaque string.
//!
//! A seal has the reasoning itself too: clients and guards change what they show, and providers reject changed reasoning. Chat
//! completions have no field that clients return, so there the seals follow the id of the next tool call.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

/// Everything that the gateway adds to ids and signatures has this word, so one search shows that a request has none of it.
pub(crate) const MARKER: &str = "pontoon";
const PREFIX: &str = "pontoons";
const SEPARATOR: &str = "_pontoons";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Signer {
    Anthropic,
    /// `redacted_thinking`: the signature is its `data`.
    AnthropicRedacted,
    OpenAi,
    Gemini,
    Converse,
    ConverseRedacted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seal {
    pub(crate) signer: Signer,
    pub(crate) signature: String,
    pub(crate) text: String,
    pub(crate) account: String,
}

impl Seal {
    /// A signature in its signer's own format.
    pub(crate) fn native(signer: Signer, signature: &str, text: &str) -> Self {
        let (signature, text) = (signature.to_owned(), text.to_owned());
        Self { signer, signature, text, account: String::new() }
    }

    /// Has only characters that all formats allow in ids.
    pub(crate) fn encode(&self) -> String {
        let json = serde_json::to_vec(self).unwrap_or_default();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }

    pub(crate) fn decode(token: &str) -> Option<Self> {
        Self::of_payload(token.strip_prefix(PREFIX)?)
    }

    fn of_payload(payload: &str) -> Option<Self> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
    }
}

pub(crate) fn is_seal(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// Appends an encoded seal to a call's id, or to the seals that will follow one.
pub(crate) fn append(id: &mut String, token: &str) {
    if !token.is_empty() {
        id.push('_');
        id.push_str(token);
    }
}

/// The id of a call as its provider made it.
pub(crate) fn bare(id: &str) -> &str {
    id.split_once(SEPARATOR).map_or(id, |(bare, _)| bare)
}

/// The seals that follow the id of a call.
pub(crate) fn attached(id: &str) -> impl Iterator<Item = Seal> {
    id.split(SEPARATOR).skip(1).filter_map(Seal::of_payload)
}
