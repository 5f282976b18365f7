//! The endpoints of Gemini's API that run no model: token counts and the list of models.

use bytes::Bytes;
use pontoon_ai_formats::json::{self, Members};
use pontoon_ai_formats::{Call, Failure, Format, adapt};
use pontoon_http::{Request, Response};
use pontoon_service::ai::Provider;
use serde_json::{Value, json};

use super::Ai;
use super::target::Target;
use crate::body;
use crate::caller::Caller;
use crate::telemetry::Origin;

/// What Vertex AI's `countTokens` accepts of a request, in both spellings.
const COUNTED: [&str; 6] = [
    "contents",
    "tools",
    "systemInstruction",
    "system_instruction",
    "generationConfig",
    "generation_config",
];

/// Whether a request for `/models` expects Google's format.
pub(super) fn is_client(request: &Request) -> bool {
    let path = request.uri().path();
    ["x-goog-api-key", "x-goog-api-client"]
        .into_iter()
        .any(|name| request.headers().contains_key(name))
        || path.contains("/v1beta/models")
}

impl Ai {
    pub(super) fn gemini_model(&self, id: &str) -> Value {
        let entry = self.serving(id).next().map(|target| target.profile.catalog.entry(id));
        let model = entry.as_ref().map(|entry| &entry.model);
        let embeds = model.is_some_and(|model| model.base_name.contains("embed"));
        json::compact(json!({
            "name": format!("models/{id}"),
            "displayName": id,
            "outputTokenLimit": model.and_then(|model| model.max_output_tokens),
            "supportedGenerationMethods": [if embeds { "embedContent" } else { "generateContent" }, "countTokens"],
        }))
    }

    /// Google's count where Gemini would get the request, and an estimate otherwise.
    pub(super) async fn count_gemini_tokens(
        &self,
        request: &mut Request,
    ) -> Result<Response, Failure> {
        let mut call = body::call(request, Format::Gemini).await?;
        let inner = {
            let members = Members::parse(&call.bytes)?;
            let names = ["generateContentRequest", "generate_content_request"];
            names.iter().find_map(|name| members.raw(name)).map(|raw| Bytes::from(raw.to_owned()))
        };
        if let Some(inner) = inner {
            call = Call::parse(Format::Gemini, inner)?.addressed(&call.model, false)?;
        }
        let key = Caller::of(request.exchange()).name();
        let target = self
            .order(&call.model, key.as_ref())
            .first()
            .copied()
            .ok_or_else(|| self.unknown(&call.model))?;
        let origin = Origin::of(request);
        self.check_objects(&origin, &call, &mut vec![target])?;
        if let Some(outgoing) = target.counting_gemini(&call)?
            && let Ok(response) = target.fetch(&origin, outgoing, Format::Gemini).await
            && (response.status().is_success() || response.status() == 400)
        {
            return Ok(response);
        }
        Ok(body::answer(body::JSON, json!({"totalTokens": call.input_estimate}).to_string()))
    }
}

impl Target {
    fn counting_gemini(&self, call: &Call) -> Result<Option<::http::Request<Bytes>>, Failure> {
        let entry = self.profile.catalog.entry(&call.model);
        if self.format(call, &entry.model) != Format::Gemini {
            return Ok(None);
        }
        let mut body = json::parse(&adapt(call, &entry.model, true)?)?;
        if let Value::Object(members) = &mut body {
            if self.options.provider == Provider::Vertex {
                members.retain(|name, _| COUNTED.contains(&name.as_str()));
            } else if members.keys().any(|name| name != "contents") {
                members.insert("model".to_owned(), format!("models/{}", entry.model.name).into());
                body = json!({"generateContentRequest": members});
            }
        }
        self.endpoint.google(&entry.model.name, "countTokens", body.to_string().into()).map(Some)
    }
}
