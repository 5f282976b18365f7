//! Which options hold secrets, as their JSON schema states it.
//!
//! The type [`Secret`](crate::value::Secret) marks an option by itself. An option of another type, such as a URL or a map of
//! headers, has `#[schemars(transform = Mark::…)]`. The mark of a field overrides that of its type.

use schemars::Schema;
use schemars::transform::Transform;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The schema keyword that holds a [`Mark`].
pub const KEYWORD: &str = "x-secret";

/// What is secret about an option, and about everything below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Mark {
    /// No secret, whatever its name suggests.
    Public,
    /// Can be written, but no role can read it.
    Credential,
    /// Only `admin` can read it.
    Private,
    /// A provider may have read it from any file, so it is shown only in a document that was written through the API.
    File,
    /// Both [`Self::Private`] and [`Self::File`].
    PrivateFile,
    /// Its user information and query values are [`Self::Private`].
    Url,
    /// Its user information and query values are a [`Self::Credential`].
    CredentialUrl,
    /// Header values, which are [`Self::Private`] except for well-known harmless headers.
    Headers,
    /// Names the file or variable with a credential. Users sometimes put the credential itself here.
    Reference,
    /// Options by plugin name. The registry of plugins has their schemas.
    Plugins,
}

impl Transform for Mark {
    fn transform(&mut self, schema: &mut Schema) {
        schema.insert(KEYWORD.to_owned(), json!(*self));
    }
}

/// False for what may be a credential, written where the name of its file or variable belongs.
pub fn is_reference(text: &str) -> bool {
    text.contains(['/', '.']) || !text.contains(char::is_lowercase)
}

/// A schema reduced to its marks. A list has the shape of its items.
#[derive(Debug)]
pub enum Shape {
    /// The schema allows anything here, or lacks the option, so it may be a secret.
    Unknown,
    /// A string, number or boolean without a mark.
    Scalar,
    Marked(Mark),
    Struct(Vec<(String, Self)>),
    Map(Box<Self>),
}

impl Shape {
    /// `schema` must not be recursive.
    pub fn new(schema: &Schema) -> Self {
        Self::of(schema.as_value(), schema.as_value())
    }

    fn of(node: &Value, root: &Value) -> Self {
        if let Some(mark) = node.get(KEYWORD) {
            return Mark::deserialize(mark).map_or(Self::Unknown, Self::Marked);
        }
        let referenced = || root.pointer(node.get("$ref")?.as_str()?.strip_prefix('#')?);
        // The second alternative of `anyOf` is the `null` of an `Option`.
        let wrapped = || node.get("items").or_else(|| node.pointer("/anyOf/0"));
        if let Some(inner) = referenced().or_else(wrapped) {
            Self::of(inner, root)
        } else if let Some(Value::Object(fields)) = node.get("properties") {
            let fields = fields.iter().map(|(name, field)| (name.clone(), Self::of(field, root)));
            Self::Struct(fields.collect())
        } else if let Some(values) = node.get("additionalProperties") {
            Self::Map(Box::new(Self::of(values, root)))
        } else if node.get("type").or_else(|| node.get("oneOf")).is_some() {
            Self::Scalar
        } else {
            Self::Unknown
        }
    }

    /// The shape of the member `name`. Like the decoder, it ignores case.
    pub fn member(&self, name: &str) -> &Self {
        match self {
            Self::Struct(fields) => {
                let field = fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
                field.map_or(&Self::Unknown, |(_, shape)| shape)
            }
            Self::Map(values) => values,
            Self::Marked(_) => self,
            Self::Unknown | Self::Scalar => &Self::Unknown,
        }
    }
}
