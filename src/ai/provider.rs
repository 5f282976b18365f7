//! Providers: where they are, which formats they speak, and how they want their key.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use bytes::Bytes;
use pontoon_ai::{Failure, Format};
use serde::{Deserialize, Serialize};

use super::body::JSON;
use crate::config::value::Secret;
use crate::upstream::{Server, Transport};

pub(crate) const ANTHROPIC_VERSION: &str = "2023-06-01";

/// Who runs a model.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "AIProvider")]
pub(crate) enum Provider {
    #[default]
    Compatible,
    OpenAi,
    Azure,
    Anthropic,
    Gemini,
    Mistral,
    Groq,
    DeepSeek,
    OpenRouter,
    Cohere,
    Vllm,
    Ollama,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
}

impl Provider {
    /// Its name in OpenTelemetry's conventions, its usual origin, and the path of its API.
    fn facts(self) -> [&'static str; 3] {
        match self {
            Self::Compatible => ["compatible", "", "/v1"],
            Self::OpenAi => ["openai", "https://api.openai.com", "/v1"],
            Self::Azure => ["azure.ai.openai", "", "/openai/v1"],
            Self::Anthropic => ["anthropic", "https://api.anthropic.com", "/v1"],
            Self::Gemini => ["gcp.gemini", "https://generativelanguage.googleapis.com", "/v1beta"],
            Self::Mistral => ["mistral_ai", "https://api.mistral.ai", "/v1"],
            Self::Groq => ["groq", "https://api.groq.com", "/openai/v1"],
            Self::DeepSeek => ["deepseek", "https://api.deepseek.com", "/v1"],
            Self::OpenRouter => ["openrouter", "https://openrouter.ai", "/api/v1"],
            Self::Cohere => ["cohere", "https://api.cohere.ai", "/compatibility/v1"],
            Self::Vllm => ["vllm", "", "/v1"],
            Self::Ollama => ["ollama", "http://127.0.0.1:11434", "/v1"],
            Self::LlamaCpp => ["llama.cpp", "", "/v1"],
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.facts()[0]
    }

    /// The format in which it is asked what a client asks in `client`.
    pub(crate) fn format(self, client: Format) -> Format {
        match (self, client) {
            (Self::Anthropic, _) => Format::Messages,
            (Self::Gemini, _) => Format::Gemini,
            (_, Format::Embeddings) | (Self::OpenAi | Self::Azure, Format::Responses) => client,
            _ => Format::Chat,
        }
    }
}

/// The API of one provider, with our credentials.
pub(crate) struct Endpoint {
    pub(crate) provider: Provider,
    pub(crate) server: Server,
    path: String,
    /// With its `?`.
    query: String,
    headers: HeaderMap,
}

/// What is asked of an endpoint.
pub(crate) struct Operation<'a> {
    pub(crate) client: Format,
    pub(crate) server: Format,
    pub(crate) model: &'a str,
    pub(crate) streams: bool,
}

/// Headers of options; their values may be credentials.
pub(crate) fn headers(given: &BTreeMap<String, Secret>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(USER_AGENT, HeaderValue::from_static("pontoon"));
    for (name, value) in given {
        let field = HeaderName::try_from(name).ok().zip(sensitive(value.expose().trim()));
        let (name, value) = field
            .ok_or_else(|| format!("`{name}` is no header, or its value cannot stand in one"))?;
        headers.insert(name, value);
    }
    Ok(headers)
}

pub(crate) fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl Endpoint {
    /// A `base_url` without a path gets the provider's.
    pub(crate) fn new(
        provider: Provider,
        base_url: &str,
        token: &str,
        mut headers: HeaderMap,
        transport: Arc<Transport>,
    ) -> Result<Self, String> {
        let [_, origin, usual_path] = provider.facts();
        let url = Some(base_url.trim()).filter(|url| !url.is_empty()).unwrap_or(origin);
        let wrong = || {
            "`baseUrl` must be a URL such as `http://10.0.0.5:8000/v1`, without a login".to_owned()
        };
        let uri: Uri = url.parse().map_err(|_invalid| wrong())?;
        let address = uri.authority().filter(|address| !address.as_str().contains('@'));
        let (scheme, address) = uri.scheme().zip(address).ok_or_else(wrong)?;
        let (name, value) = match provider {
            Provider::Anthropic => (HeaderName::from_static("x-api-key"), token.to_owned()),
            Provider::Gemini => (HeaderName::from_static("x-goog-api-key"), token.to_owned()),
            Provider::Azure => (HeaderName::from_static("api-key"), token.to_owned()),
            _ => (AUTHORIZATION, format!("Bearer {token}")),
        };
        if let Some(value) = sensitive(&value).filter(|_| !token.is_empty()) {
            headers.insert(name, value);
        }
        let path = uri.path().trim_end_matches('/');
        // People paste the URL of a call, too.
        let path = path
            .strip_suffix(Format::of_path(path).path())
            .filter(|_| !path.is_empty())
            .unwrap_or(usual_path);
        Ok(Self {
            provider,
            server: Server::new(&format!("{scheme}://{address}"), false, false, transport)
                .map_err(|error| error.to_string())?,
            path: path.to_owned(),
            query: uri.query().map(|query| format!("?{query}")).unwrap_or_default(),
            headers,
        })
    }

    pub(crate) fn request(
        &self,
        operation: &Operation<'_>,
        body: Bytes,
    ) -> Result<::http::Request<Bytes>, Failure> {
        let Self { path, query, .. } = self;
        let unfit = || Failure::invalid("the name of the model cannot stand in the provider's URL");
        let target = if operation.server == Format::Gemini {
            let model = operation.model;
            if !model.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._@".contains(&byte)) {
                return Err(unfit());
            }
            match operation.client {
                Format::Embeddings => format!("{path}/models/{model}:batchEmbedContents{query}"),
                _ if operation.streams => format!(
                    "{path}/models/{model}:streamGenerateContent?alt=sse{}",
                    query.replacen('?', "&", 1)
                ),
                _ => format!("{path}/models/{model}:generateContent{query}"),
            }
        } else {
            [path, operation.server.path(), query].concat()
        };
        let mut request = ::http::Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = target.try_into().map_err(|_invalid| unfit())?;
        *request.headers_mut() = self.headers.clone();
        Ok(request)
    }
}
