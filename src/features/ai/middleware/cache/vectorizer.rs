//! Who makes a vector of a question.

use std::collections::BTreeMap;

use pontoon_ai_formats::{Call, Failure, Format, Model, json, translate};
use pontoon_config::secret::Mark;
use pontoon_config::value::Secret;
use pontoon_service::ai::Provider;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::credentials;
use crate::provider::{self, Endpoint, Operation};
use pontoon_identity::client::{self, Error};

const DIMENSIONS_MAX: usize = 8192;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// URL of the provider. Default: its public URL.
    #[schemars(transform = Mark::CredentialUrl)]
    base_url: String,
    /// Embedding model.
    model: String,
    /// Size of the embeddings. Default: the model's.
    dimensions: Option<u32>,
    /// The provider's API key; `apiKey` is an alias. Default: none.
    #[serde(alias = "apiKey")]
    token: Secret,
    /// File that contains the API key; only in configuration files.
    #[schemars(transform = Mark::Reference)]
    token_file: String,
    /// Environment variable that contains the API key; only in configuration files.
    #[schemars(transform = Mark::Reference)]
    token_env: String,
    /// HTTP client settings.
    client_config: client::Options,
}

pub(super) struct Vectorizer {
    endpoint: Endpoint,
    options: Options,
}

impl Vectorizer {
    /// Of one provider, by its name; `None` without any.
    pub(super) fn new(mut named: BTreeMap<String, Options>) -> Result<Option<Self>, String> {
        let Some((name, mut options)) = named.pop_first() else { return Ok(None) };
        let provider = if name == "infinity" {
            // It has no `/v1`.
            options.base_url = format!(
                "{}/embeddings",
                options.base_url.trim_end_matches('/').trim_end_matches("/embeddings")
            );
            Provider::Compatible
        } else {
            Provider::deserialize(json!(name)).map_err(|error| format!("`vectorizer`: {error}"))?
        };
        if !named.is_empty()
            || options.model.is_empty()
            || matches!(provider, Provider::Anthropic | Provider::Bedrock)
        {
            return Err("`vectorizer` must name one embedding provider and its model, such as `ollama: {model: nomic-embed-text}`".to_owned());
        }
        let token =
            credentials::token(options.token.expose(), &options.token_file, &options.token_env)?;
        let headers = client::headers(&options.client_config.headers)?;
        let endpoint = Endpoint::new(
            provider,
            &options.base_url,
            token,
            headers,
            options.client_config.transport()?,
        )?;
        Ok(Some(Self { endpoint, options }))
    }

    /// Vectors of two models cannot be compared.
    pub(super) fn model(&self) -> &str {
        &self.options.model
    }

    fn request(&self, text: &str) -> Result<::http::Request<bytes::Bytes>, Failure> {
        let (client, model) = (Format::Embeddings, self.model());
        let body = json::compact(
            json!({"model": model, "input": text, "dimensions": self.options.dimensions}),
        );
        let (call, server) = (
            Call::parse(client, body.to_string().into())?,
            provider::server_format(self.endpoint.provider, client),
        );
        let body = if server == client {
            call.bytes
        } else {
            let model = Model { name: model.to_owned(), ..Model::default() };
            translate(&call, server, &model, 0)?.bodies.pop().unwrap_or_default()
        };
        self.endpoint.request(&Operation { client, server, model, streams: false }, body)
    }

    pub(super) async fn vector(&self, text: &str) -> Result<Vec<f32>, Error> {
        let request = self.request(text).map_err(|failure| Error::Unusable(failure.message))?;
        let client = self.endpoint.server.clone().into();
        let answer = self.options.client_config.fetch(&client, request).await?;
        let numbers =
            answer.pointer("/data/0/embedding").or(answer.pointer("/embeddings/0/values"));
        let vector = numbers.and_then(|numbers| Vec::deserialize(numbers).ok());
        vector
            .filter(|vector| vector.len() <= DIMENSIONS_MAX)
            .ok_or_else(|| Error::Unusable("its response has no vector".to_owned()))
    }
}
