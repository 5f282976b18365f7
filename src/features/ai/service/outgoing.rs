//! The requests that a target's provider gets for a call.

use ::http::{HeaderMap, HeaderValue, Method};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::json::Members;
use pontoon_ai_formats::{
    Call, EmbeddingApi, Failure, Format, Model, Reasoning, adapt, gemini_call, needs_responses,
    translate,
};
use pontoon_service::ai::{Native, Provider};
use serde_json::Value;

use super::target::Target;
use super::{bedrock, betas, parameters, vertex};
use crate::provider::{self, ANTHROPIC_VERSION, Operation};
use crate::telemetry::Origin;

pub(super) struct Outgoing {
    pub(super) format: Format,
    pub(super) request: ::http::Request<Bytes>,
    /// The bodies of further requests, for embeddings that exceed the provider's batch size.
    pub(super) more: Vec<Bytes>,
    /// The call to read the response with, if it is translated.
    pub(super) translated: Option<Call>,
}

/// Of the client's headers only those go on that choose a version of the format: neither its key nor its address.
pub(super) fn pass_versions(client: &HeaderMap, own: &mut HeaderMap) {
    pass_stable_versions(client, own);
    betas::add(own, betas::of(client));
}

fn pass_stable_versions(client: &HeaderMap, own: &mut HeaderMap) {
    for name in ["anthropic-version", "openai-beta"] {
        if let Some(value) = client.get(name) {
            own.entry(name).or_insert(value.clone());
        }
    }
}

/// Anthropic rejects a request that names no version.
pub(super) fn default_version(headers: &mut HeaderMap) {
    headers.entry("anthropic-version").or_insert(HeaderValue::from_static(ANTHROPIC_VERSION));
}

impl Target {
    /// Whether it gets the Responses API untranslated.
    pub(super) fn stores_responses(&self) -> bool {
        self.options.native_formats.contains(&Native::Responses)
            || provider::server_format(self.options.provider, Format::Responses)
                == Format::Responses
    }

    pub(super) fn format(&self, call: &Call, model: &Model) -> Format {
        let (provider, natives) = (self.options.provider, &self.options.native_formats);
        let is_cloud = matches!(provider, Provider::Bedrock | Provider::Vertex);
        match call.format {
            Format::Responses if self.stores_responses() => Format::Responses,
            Format::Messages if natives.contains(&Native::Messages) => Format::Messages,
            _ if is_cloud
                && [&model.base_name, &model.name].iter().any(|it| it.contains("claude")) =>
            {
                Format::Messages
            }
            // Vertex AI names the open models after their publishers.
            _ if provider == Provider::Vertex && model.name.contains('/') => Format::Chat,
            Format::Chat if self.stores_responses() && needs_responses(call, model) => {
                Format::Responses
            }
            // Only there can a model reason with tools, and get its reasoning back.
            Format::Messages | Format::Gemini
                if self.stores_responses()
                    && model.is_listed
                    && model.reasoning != Reasoning::None =>
            {
                Format::Responses
            }
            client => provider::server_format(provider, client),
        }
    }

    pub(super) fn outgoing(
        &self,
        origin: &Origin<'_>,
        call: &Call,
        model: &Model,
    ) -> Result<Outgoing, Failure> {
        if call.format == Format::Custom {
            let request = self.passed_call(origin, call, model)?;
            return Ok(Outgoing {
                format: call.format,
                request,
                more: Vec::new(),
                translated: None,
            });
        }
        let format = self.format(call, model);
        if let Some(api) = self.embedding_api(origin, call, format, model) {
            return self.embeddings(api, call, model);
        }
        let (mut body, translated) = if format == call.format {
            let has_own_limit = !origin.had_no_limit || call.output_max.is_none();
            (adapt(call, model, has_own_limit)?, None)
        } else {
            let mut translation = translate(call, format, model, rand::random())?;
            (translation.bodies.pop().unwrap_or_default(), Some(translation.call))
        };
        let operation = Operation {
            client: call.format,
            server: format,
            model: &model.name,
            streams: call.streams,
        };
        let mut request = self.endpoint.request(&operation, Bytes::new())?;
        let headers = request.headers_mut();
        if format == call.format {
            pass_stable_versions(origin.headers, headers);
            let flags = betas::of(origin.headers);
            betas::add(headers, flags.filter_map(|flag| betas::accepted(flag, &self.options)));
        }
        if format == Format::Messages {
            body = betas::without_cache_scope(body, origin.headers, headers)?;
            match self.options.provider {
                Provider::Bedrock => body = bedrock::envelope(&body, headers)?,
                Provider::Vertex => {
                    body = vertex::envelope(&body)?;
                    headers.remove("anthropic-version");
                }
                _ => default_version(headers),
            }
        }
        *request.body_mut() = self.finished(body, call)?;
        Ok(Outgoing { format, request, more: Vec::new(), translated })
    }

    /// For embeddings whose client or provider has one of Google's formats.
    fn embedding_api(
        &self,
        origin: &Origin<'_>,
        call: &Call,
        format: Format,
        model: &Model,
    ) -> Option<EmbeddingApi> {
        match format {
            _ if call.format != Format::Embeddings => None,
            Format::Gemini if self.options.provider != Provider::Vertex => {
                Some(EmbeddingApi::Gemini)
            }
            Format::Gemini if model.base_name.contains("gemini") => Some(EmbeddingApi::Vertex),
            Format::Gemini => Some(EmbeddingApi::Predict),
            Format::Embeddings => gemini_call(&percent_decode_str(origin.path).decode_utf8_lossy())
                .map(|_| EmbeddingApi::OpenAi),
            Format::Chat
            | Format::Responses
            | Format::Messages
            | Format::Converse
            | Format::Custom => None,
        }
    }

    fn embeddings(
        &self,
        api: EmbeddingApi,
        call: &Call,
        model: &Model,
    ) -> Result<Outgoing, Failure> {
        let (translation, method) = api.translate(call, model)?;
        let mut bodies = translation.bodies.into_iter().map(|body| self.finished(body, call));
        let first = bodies.next().transpose()?.unwrap_or_default();
        let (format, request) = match method {
            Some(method) => (Format::Gemini, self.endpoint.google(&model.name, method, first)?),
            None => (call.format, self.endpoint.other(Method::POST, call.format.path(), first)?),
        };
        let more = bodies.collect::<Result<_, _>>()?;
        Ok(Outgoing { format, request, more, translated: Some(translation.call) })
    }

    /// With what the target's options change.
    fn finished(&self, mut bytes: Bytes, call: &Call) -> Result<Bytes, Failure> {
        if call.streams
            && !self.options.stream_usage.unwrap_or(self.options.provider != Provider::Mistral)
        {
            bytes = Members::parse(&bytes)?.with(&[("stream_options", Value::Null)]).into();
        }
        parameters::apply(&self.options.parameters, bytes)
    }

    /// The request for the token count of `call`, if the provider offers one.
    pub(super) fn counting(
        &self,
        origin: &Origin<'_>,
        call: &Call,
    ) -> Option<::http::Request<Bytes>> {
        let entry = (self.options.provider == Provider::Anthropic)
            .then(|| self.profile.catalog.entry(&call.model))?;
        let body = adapt(call, &entry.model, true).ok()?;
        let mut request = self.endpoint.other(Method::POST, "/messages/count_tokens", body).ok()?;
        pass_versions(origin.headers, request.headers_mut());
        default_version(request.headers_mut());
        Some(request)
    }
}
