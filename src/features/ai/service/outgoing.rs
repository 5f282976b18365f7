//! The requests that a target's provider gets for a call.

use ::http::{HeaderMap, HeaderValue, Method};
use bytes::Bytes;
use pontoon_ai_formats::json::Members;
use pontoon_ai_formats::{
    Call, Failure, Format, Model, Reasoning, adapt, needs_responses, translate,
};
use pontoon_service::ai::{Native, Provider};
use serde_json::Value;

use super::target::Target;
use super::{bedrock, parameters, vertex};
use crate::provider::{self, ANTHROPIC_VERSION, Operation};
use crate::telemetry::Origin;

const BETA: &str = "anthropic-beta";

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
    for name in ["anthropic-version", "openai-beta"] {
        if let Some(value) = client.get(name) {
            own.entry(name).or_insert(value.clone());
        }
    }
    let mut all = betas(own);
    let more: Vec<_> = betas(client).into_iter().filter(|beta| !all.contains(beta)).collect();
    all.extend(more);
    if let Some(value) = HeaderValue::try_from(all.join(",")).ok().filter(|value| !value.is_empty())
    {
        own.insert(BETA, value);
    }
}

/// Anthropic rejects a request that names no version.
pub(super) fn default_version(headers: &mut HeaderMap) {
    headers.entry("anthropic-version").or_insert(HeaderValue::from_static(ANTHROPIC_VERSION));
}

fn betas(headers: &HeaderMap) -> Vec<String> {
    let lists = headers.get_all(BETA).iter().filter_map(|value| value.to_str().ok());
    lists
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect()
}

impl Target {
    /// Whether it gets the Responses API untranslated.
    pub(super) fn stores_responses(&self) -> bool {
        self.options.native_formats.contains(&Native::Responses)
            || provider::server_format(self.options.provider, Format::Responses)
                == Format::Responses
    }

    fn format(&self, call: &Call, model: &Model) -> Format {
        let (provider, natives) = (self.options.provider, &self.options.native_formats);
        let is_cloud = matches!(provider, Provider::Bedrock | Provider::Vertex);
        match call.format {
            Format::Responses if self.stores_responses() => Format::Responses,
            Format::Messages if natives.contains(&Native::Messages) => Format::Messages,
            _ if is_cloud && model.name.contains("claude") => Format::Messages,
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
        let (first, more, translated) = if format == call.format {
            let has_own_limit = !origin.had_no_limit || call.output_max.is_none();
            (adapt(call, model, has_own_limit)?, Vec::new(), None)
        } else {
            let translation = translate(call, format, model, rand::random())?;
            let mut bodies = translation.bodies.into_iter();
            (bodies.next().unwrap_or_default(), bodies.collect(), Some(translation.call))
        };
        let operation = Operation {
            client: call.format,
            server: format,
            model: &model.name,
            streams: call.streams,
        };
        let mut request = self.endpoint.request(&operation, self.finished(first, call)?)?;
        if format == call.format {
            pass_versions(origin.headers, request.headers_mut());
        }
        if format == Format::Messages && self.options.provider == Provider::Bedrock {
            *request.body_mut() = bedrock::envelope(request.body(), &betas(request.headers()))?;
            request.headers_mut().remove(BETA);
        } else if format == Format::Messages && self.options.provider == Provider::Vertex {
            *request.body_mut() = vertex::envelope(request.body())?;
            request.headers_mut().remove("anthropic-version");
        } else if format == Format::Messages {
            default_version(request.headers_mut());
        }
        let more =
            more.into_iter().map(|body| self.finished(body, call)).collect::<Result<_, _>>()?;
        Ok(Outgoing { format, request, more, translated })
    }

    /// With what the target's options change.
    fn finished(&self, mut bytes: Bytes, call: &Call) -> Result<Bytes, Failure> {
        if call.streams
            && !self.options.stream_usage.unwrap_or(self.options.provider != Provider::Mistral)
        {
            bytes = Members::parse(&bytes)?.with(&[("stream_options", Value::Null)]).into();
        }
        if call.format == Format::Embeddings && self.options.provider == Provider::Vertex {
            bytes = vertex::embedding_request(&bytes)?;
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
