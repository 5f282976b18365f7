//! `clientConfig`: a server that a middleware asks, such as a judge or an issuer of keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::{CONTENT_TYPE, USER_AGENT};
use ::http::{HeaderMap, HeaderName, HeaderValue, Method};
use bytes::Bytes;
use pontoon_config::value::{ClientTls, Secret};
use pontoon_upstream::{FetchError, Transport, outbound};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

const ANSWER_BYTES_MAX: usize = 1 << 20;
const IDLE_CONNECTIONS: i64 = 64;

#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Options {
    /// Extra request headers. Default: none.
    pub headers: BTreeMap<String, Secret>,
    /// Timeout of a request in seconds. Default: 5.
    pub timeout_seconds: u16,
    /// Retries of a failed request. Default: 1.
    pub max_retries: u8,
    /// TLS settings.
    pub tls: ClientTls,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            headers: BTreeMap::new(),
            timeout_seconds: 5,
            max_retries: 1,
            tls: ClientTls::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("it returned {0}")]
    Status(::http::StatusCode),
    #[error("{0}")]
    Unusable(String),
}

impl Options {
    pub fn transport(&self) -> Result<Arc<Transport>, String> {
        if self.timeout_seconds == 0 || self.max_retries > 10 {
            return Err(
                "`clientConfig`: `timeoutSeconds` must be at least 1, and `maxRetries` at most 10"
                    .to_owned(),
            );
        }
        Transport::of_client(&self.tls, IDLE_CONNECTIONS)
            .map_err(|error| format!("`clientConfig.tls`: {error}"))
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.into())
    }

    /// The answer as JSON, or else as a text.
    pub async fn fetch(
        &self,
        client: &outbound::Client,
        request: ::http::Request<Bytes>,
    ) -> Result<Value, Error> {
        let (timeout, mut tries) = (self.timeout(), 0);
        loop {
            let error = match client.fetch(request.clone(), timeout, ANSWER_BYTES_MAX).await {
                Ok(answer) if answer.status().is_success() => {
                    return Ok(serde_json::from_slice(answer.body())
                        .unwrap_or_else(|_text| String::from_utf8_lossy(answer.body()).into()));
                }
                Ok(answer) if !answer.status().is_server_error() && answer.status() != 429 => {
                    return Err(Error::Status(answer.status()));
                }
                Ok(answer) => Error::Status(answer.status()),
                Err(error) => error.into(),
            };
            if tries == self.max_retries {
                return Err(error);
            }
            tries += 1;
            tokio::time::sleep(Duration::from_millis(100) * tries.into()).await;
        }
    }
}

pub struct Client {
    http: outbound::Client,
    headers: HeaderMap,
    options: Options,
}

impl Client {
    pub fn new(option: &str, url: &str, options: Options) -> Result<Self, String> {
        Self::limited_if(option, url, options, false)
    }

    /// For a middleware that limited tokens can define: see [`Transport::limited_if`].
    pub fn limited_if(
        option: &str,
        url: &str,
        options: Options,
        is_limited: bool,
    ) -> Result<Self, String> {
        let transport = options.transport()?.limited_if(is_limited);
        let wrong = || format!("`{option}` must be a URL that begins with `http://` or `https://`");
        let http =
            outbound::Client::with_transport(url.trim(), transport).map_err(|_invalid| wrong())?;
        Ok(Self { http, headers: headers(&options.headers)?, options })
    }

    pub async fn ask(&self, method: Method, body: Bytes) -> Result<Value, Error> {
        self.ask_with(method, HeaderMap::new(), body).await
    }

    /// `headers` replace those of the options.
    pub async fn ask_with(
        &self,
        method: Method,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Value, Error> {
        self.options.fetch(&self.http, self.request(method, headers, body)).await
    }

    /// Posts what must not be sent twice, and returns the response whatever its status.
    pub async fn post_once(
        &self,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<::http::Response<Bytes>, FetchError> {
        let request = self.request(Method::POST, headers, body);
        self.http.fetch(request, self.options.timeout(), ANSWER_BYTES_MAX).await
    }

    fn request(&self, method: Method, headers: HeaderMap, body: Bytes) -> ::http::Request<Bytes> {
        let mut request = self.http.request(method, self.headers.clone(), body);
        request.headers_mut().extend(headers);
        request
    }
}

/// Headers of options; their values may be credentials.
pub fn headers(given: &BTreeMap<String, Secret>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(USER_AGENT, HeaderValue::from_static("pontoon"));
    for (name, value) in given {
        let field = HeaderName::try_from(name).ok().zip(sensitive(value.expose().trim()));
        let (name, value) = field.ok_or_else(|| {
            format!("`{name}` is not a valid header name, or its value is invalid")
        })?;
        headers.insert(name, value);
    }
    Ok(headers)
}

pub fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}
