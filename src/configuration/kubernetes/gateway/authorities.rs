//! Resolves the CA references of gateways and policies.

use super::resources::ObjectRef;
use crate::objects::Objects;
use crate::secrets;

/// Why a CA reference cannot be resolved, with a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Unusable {
    /// Objects of this kind hold none.
    Kind(String),
    /// The object is not there, or holds nothing.
    Object(String),
}

impl Unusable {
    pub(super) fn why(self) -> String {
        match self {
            Self::Kind(why) | Self::Object(why) => why,
        }
    }
}

/// The certificates, as PEM text.
pub(super) fn authority(
    objects: &Objects,
    namespace: &str,
    to: &ObjectRef,
) -> Result<String, Unusable> {
    let found = match (to.group.as_str(), to.kind.as_str()) {
        ("" | "core", "" | "ConfigMap") => {
            secrets::authorities_of_map(objects, namespace, &to.name)
        }
        ("" | "core", "Secret") => secrets::authorities(objects, namespace, &to.name),
        (_, other) => {
            let why = format!("`{other}` cannot hold CA certificates: use ConfigMap or Secret");
            return Err(Unusable::Kind(why));
        }
    };
    let text = found.map_err(Unusable::Object)?;
    if text.contains("-----BEGIN") {
        return Ok(text);
    }
    Err(Unusable::Object(format!("`{namespace}/{}` holds no certificate in PEM", to.name)))
}
