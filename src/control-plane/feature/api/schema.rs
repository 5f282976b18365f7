//! How an endpoint declares its responses. `docs/reference/openapi.json` is generated from these declarations.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Map, Value};

pub type SchemaFn = fn(&mut SchemaGenerator) -> Schema;
/// Adds the responses of one endpoint.
pub type Describe = fn(Responses) -> Responses;

/// The schema of `T` itself, not a reference to it.
pub fn schema_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    T::json_schema(generator)
}

/// The responses of an endpoint, apart from the errors that all endpoints have.
#[derive(Default)]
#[must_use]
pub struct Responses(Vec<(u16, Content)>);

enum Content {
    Empty,
    Json(SchemaFn),
    Media(&'static str),
    Events(SchemaFn),
}

impl Responses {
    pub fn json<T: JsonSchema>(self, status: u16) -> Self {
        self.with(status, Content::Json(SchemaGenerator::subschema_for::<T>))
    }

    pub fn empty(self, status: u16) -> Self {
        self.with(status, Content::Empty)
    }

    /// Text or a file.
    pub fn media(self, status: u16, media_type: &'static str) -> Self {
        self.with(status, Content::Media(media_type))
    }

    /// 200 with server-sent events, whose data is a `T`.
    pub fn events<T: JsonSchema>(self) -> Self {
        self.with(200, Content::Events(SchemaGenerator::subschema_for::<T>))
    }

    fn with(mut self, status: u16, content: Content) -> Self {
        self.0.push((status, content));
        self
    }

    pub fn schemas(&self, generator: &mut SchemaGenerator) -> Vec<ResponseSchema> {
        let describe = |(status, content): &(u16, Content)| {
            let (media_type, schema) = match content {
                Content::Empty => (None, None),
                Content::Json(schema) => (Some("application/json"), Some(schema)),
                Content::Media(media_type) => (Some(*media_type), None),
                Content::Events(schema) => (Some("text/event-stream"), Some(schema)),
            };
            let schema = schema.map(|schema| schema(generator).to_value());
            ResponseSchema { status: *status, media_type, schema }
        };
        self.0.iter().map(describe).collect()
    }
}

/// One possible response.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResponseSchema {
    status: u16,
    /// Absent without a body.
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<&'static str>,
    /// The JSON schema of the body, or of the data of each event.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<Value>,
}

/// The schema of an object with the fields of all `parts`. Of two fields with one name, the later counts.
pub fn merge_schemas(parts: &[Schema]) -> Schema {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for part in parts {
        properties
            .extend(part.get("properties").and_then(Value::as_object).cloned().unwrap_or_default());
        for name in part.get("required").and_then(Value::as_array).into_iter().flatten() {
            if !required.contains(&name) {
                required.push(name);
            }
        }
    }
    json_schema!({ "type": "object", "properties": properties, "required": required })
}
