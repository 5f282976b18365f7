//! Providers: where they are, which formats they speak, and how they want their key.

use std::sync::Arc;

use ::http::header::AUTHORIZATION;
use ::http::{HeaderMap, HeaderName, Method, Uri};
use bytes::Bytes;
use percent_encoding::utf8_percent_encode;
use pontoon_ai_formats::{Failure, Format};
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_identity::client::sensitive;
use pontoon_service::ai::Provider;
use pontoon_upstream::{Server, Transport};

pub(crate) const ANTHROPIC_VERSION: &str = "2023-06-01";

/// Its name in OpenTelemetry's conventions, its usual origin, and the path of its API.
fn facts(provider: Provider) -> [&'static str; 3] {
    match provider {
        Provider::Compatible => ["compatible", "", "/v1"],
        Provider::OpenAi => ["openai", "https://api.openai.com", "/v1"],
        Provider::Azure => ["azure.ai.openai", "", "/openai/v1"],
        Provider::Anthropic => ["anthropic", "https://api.anthropic.com", "/v1"],
        Provider::Gemini => ["gcp.gemini", "https://generativelanguage.googleapis.com", "/v1beta"],
        Provider::Bedrock => ["aws.bedrock", "", ""],
        Provider::Vertex => ["gcp.vertex_ai", "", ""],
        Provider::Mistral => ["mistral_ai", "https://api.mistral.ai", "/v1"],
        Provider::Groq => ["groq", "https://api.groq.com", "/openai/v1"],
        Provider::DeepSeek => ["deepseek", "https://api.deepseek.com", "/v1"],
        Provider::OpenRouter => ["openrouter", "https://openrouter.ai", "/api/v1"],
        Provider::Cohere => ["cohere", "https://api.cohere.ai", "/compatibility/v1"],
        Provider::Vllm => ["vllm", "", "/v1"],
        Provider::Ollama => ["ollama", "http://127.0.0.1:11434", "/v1"],
        Provider::LlamaCpp => ["llama.cpp", "", "/v1"],
    }
}

pub(crate) fn conventional_name(provider: Provider) -> &'static str {
    facts(provider)[0]
}

/// The format in which it is asked what a client asks in `client`.
pub(crate) fn server_format(provider: Provider, client: Format) -> Format {
    match (provider, client) {
        (Provider::Anthropic, _) => Format::Messages,
        (Provider::Gemini | Provider::Vertex, _) => Format::Gemini,
        (Provider::Bedrock, _) => Format::Converse,
        (_, Format::Embeddings) | (Provider::OpenAi | Provider::Azure, Format::Responses) => client,
        _ => Format::Chat,
    }
}

fn invalid_model() -> Failure {
    Failure::invalid("the model name is not valid in the provider's URL")
}

/// The API of one provider, with our credentials.
pub(crate) struct Endpoint {
    pub provider: Provider,
    pub server: Server,
    path: String,
    /// With its `?`.
    query: String,
    headers: HeaderMap,
}

/// What is asked of an endpoint.
pub(crate) struct Operation<'a> {
    pub client: Format,
    pub server: Format,
    pub model: &'a str,
    pub streams: bool,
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
        let [_, origin, usual_path] = facts(provider);
        let url = Some(base_url.trim()).filter(|url| !url.is_empty()).unwrap_or(origin);
        let wrong = || {
            "`baseUrl` must be a URL such as `http://10.0.0.5:8000/v1`, without credentials"
                .to_owned()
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
            query: uri.query().map_or_default(|query| format!("?{query}")),
            headers,
        })
    }

    pub(crate) fn request(
        &self,
        operation: &Operation<'_>,
        body: Bytes,
    ) -> Result<::http::Request<Bytes>, Failure> {
        let Self { path, query, .. } = self;
        let target = if self.provider == Provider::Bedrock {
            let action = match (operation.server, operation.streams) {
                (Format::Messages, false) => "invoke",
                (Format::Messages, true) => "invoke-with-response-stream",
                (_, false) => "converse",
                (_, true) => "converse-stream",
            };
            if operation.model.bytes().all(|byte| byte == b'.') {
                return Err(invalid_model());
            }
            format!(
                "{path}/model/{}/{action}",
                utf8_percent_encode(operation.model, NOT_IN_QUERY_VALUE)
            )
        } else if self.provider == Provider::Vertex && operation.server == Format::Chat {
            format!("{path}/endpoints/openapi/chat/completions{query}")
        } else if self.provider == Provider::Vertex || operation.server == Format::Gemini {
            let method = match (operation.client, operation.server, operation.streams) {
                (_, Format::Messages, false) => "rawPredict",
                (_, Format::Messages, true) => "streamRawPredict",
                (Format::Embeddings, ..) => "batchEmbedContents",
                (.., true) => "streamGenerateContent?alt=sse",
                (.., false) => "generateContent",
            };
            let publisher =
                if operation.server == Format::Messages { "anthropic" } else { "google" };
            return self.published(publisher, operation.model, method, body);
        } else {
            [path, operation.server.path(), query].concat()
        };
        self.addressed(Method::POST, target, body).ok_or_else(invalid_model)
    }

    /// A request for a `method` of one of Google's models.
    pub(crate) fn google(
        &self,
        model: &str,
        method: &str,
        body: Bytes,
    ) -> Result<::http::Request<Bytes>, Failure> {
        self.published("google", model, method, body)
    }

    fn published(
        &self,
        publisher: &str,
        model: &str,
        method: &str,
        body: Bytes,
    ) -> Result<::http::Request<Bytes>, Failure> {
        if !model.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._@".contains(&byte)) {
            return Err(invalid_model());
        }
        let below = if self.provider == Provider::Vertex {
            format!("/publishers/{publisher}/models/{model}:{method}")
        } else {
            format!("/models/{model}:{method}")
        };
        self.other(Method::POST, &below, body)
    }

    /// A request for `below` the base URL, which may have a query.
    pub(crate) fn other(
        &self,
        method: Method,
        below: &str,
        body: Bytes,
    ) -> Result<::http::Request<Bytes>, Failure> {
        let query =
            if below.contains('?') { self.query.replacen('?', "&", 1) } else { self.query.clone() };
        let request = self.addressed(method, [&self.path, below, &query].concat(), body);
        request.ok_or_else(|| Failure::invalid("the path is not valid in the provider's URL"))
    }

    fn addressed(
        &self,
        method: Method,
        target: String,
        body: Bytes,
    ) -> Option<::http::Request<Bytes>> {
        let mut request = ::http::Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = target.try_into().ok()?;
        *request.headers_mut() = self.headers.clone();
        Some(request)
    }
}
