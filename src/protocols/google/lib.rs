//! Access tokens for Google Cloud: of a service account, a user, a federated workload, or this machine.
//!
//! The variables and their order are those of lego and of Google's application default credentials.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, StatusCode};
use pontoon_base::clock;
use pontoon_config::encoding::{read_text, text_of};
use pontoon_upstream::outbound::{Client, Route, TokenCache};
use pontoon_upstream::{BuildError, FetchError};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::{Value, json};

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
const METADATA_HOST: &str = "169.254.169.254";
/// Short, because nothing responds outside Google Cloud.
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);
/// Where `gcloud` stores credentials, relative to the home directory.
const FILE: &str = ".config/gcloud/application_default_credentials.json";
/// The lifetime of an assertion, and of an impersonated account's token.
const LIFETIME: Duration = Duration::from_hours(1);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{setting}: reading `{path}`: {source}")]
    File { setting: String, path: String, source: std::io::Error },
    #[error(
        "GCE_SERVICE_ACCOUNT, or the file of GOOGLE_APPLICATION_CREDENTIALS, cannot be parsed: {0}"
    )]
    Parse(#[from] serde_json::Error),
    #[error("the service account's `private_key` is not an RSA key in PEM")]
    Key,
    #[error("credential_source: only `file` and `url` are supported")]
    UnsupportedSource,
    #[error(
        "no credentials: set GCE_SERVICE_ACCOUNT and GCE_PROJECT, or give the machine a service account ({0})"
    )]
    Metadata(Box<Error>),
    #[error("the token source returned no `{0}`")]
    Missing(String),
    #[error("{url} returned {status}: {body:.512}")]
    Status { url: String, status: StatusCode, body: String },
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Url(#[from] BuildError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

/// What a file of credentials holds; its `type` tells which.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Origin {
    ServiceAccount(ServiceAccount),
    AuthorizedUser {
        client_id: String,
        client_secret: String,
        refresh_token: String,
    },
    /// Workload identity federation: a token of somebody else is exchanged.
    ExternalAccount {
        audience: String,
        subject_token_type: String,
        token_url: String,
        credential_source: Source,
        #[serde(default)]
        service_account_impersonation_url: String,
    },
    #[serde(skip)]
    Machine,
}

#[derive(Deserialize)]
struct ServiceAccount {
    client_email: String,
    private_key: String,
    token_uri: String,
}

#[derive(Deserialize)]
struct Source {
    #[serde(default)]
    file: String,
    #[serde(default)]
    url: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    format: Value,
}

/// Gives tokens for Google's APIs.
pub struct Identity {
    origin: Origin,
    /// As named by variables or by the file.
    project: Option<String>,
    impersonated_account: Option<String>,
    metadata_host: String,
    timeout: Duration,
    token: TokenCache,
}

impl Identity {
    /// Reads the credentials that `environment` names; this may block. `timeout` applies to each request for a token.
    pub fn new(
        environment: &dyn Fn(&str) -> Option<String>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let value = |name: &str| environment(name).filter(|value| !value.is_empty());
        let file = |name: &str| {
            let Some(path) = value(name) else { return Ok(None) };
            match read_text(&path) {
                Ok(text) => Ok(Some(text.trim_end().to_owned())),
                Err(source) => Err(Error::File { setting: name.to_owned(), path, source }),
            }
        };
        let variable = |name: &str| match value(name) {
            None => file(&format!("{name}_FILE")),
            value => Ok(value),
        };
        let text = match variable("GCE_SERVICE_ACCOUNT")? {
            None => file("GOOGLE_APPLICATION_CREDENTIALS")?,
            text => text,
        };
        let text = text.or_else(|| read_text(format!("{}/{FILE}", value("HOME")?)).ok());
        Ok(Self {
            origin: text.as_deref().map_or(Ok(Origin::Machine), serde_json::from_str)?,
            project: variable("GCE_PROJECT")?
                .or_else(|| field(text.as_deref()?, "project_id").ok()),
            impersonated_account: variable("GCE_IMPERSONATE_SERVICE_ACCOUNT")?,
            metadata_host: variable("GCE_METADATA_HOST")?
                .unwrap_or_else(|| METADATA_HOST.to_owned()),
            timeout,
            token: TokenCache::default(),
        })
    }

    pub async fn project(&self) -> Result<String, Error> {
        match &self.project {
            Some(project) => Ok(project.clone()),
            None => Ok(self.metadata("/project/project-id").await?.trim().to_owned()),
        }
    }

    /// An access token, which is reused until shortly before it expires.
    pub fn token(&self) -> BoxFuture<'_, Result<String, Error>> {
        Box::pin(self.token.token(self.renew()))
    }

    async fn metadata(&self, path: &str) -> Result<String, Error> {
        let url = format!("http://{}/computeMetadata/v1{path}", self.metadata_host);
        let request = Request::get("/").header("metadata-flavor", "Google").body(Bytes::new())?;
        let result = fetch(&url, Route::Direct, request, METADATA_TIMEOUT).await;
        result.map_err(|error| Error::Metadata(Box::new(error)))
    }

    async fn renew(&self) -> Result<(String, Duration), Error> {
        let own = self.own_token().await?;
        let Some(account) = &self.impersonated_account else { return Ok(own) };
        let account: String = form_urlencoded::byte_serialize(account.as_bytes()).collect();
        let url = format!(
            "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/{account}:generateAccessToken"
        );
        self.impersonate(&url, &own.0).await
    }

    async fn impersonate(&self, url: &str, token: &str) -> Result<(String, Duration), Error> {
        let request = Request::post("/")
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json")
            .body(json!({"scope": [SCOPE]}).to_string().into())?;
        let response = fetch(url, Route::EnvironmentOrAll, request, self.timeout).await?;
        Ok((field(&response, "accessToken")?, LIFETIME))
    }

    async fn exchange(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<(String, Duration), Error> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = Request::post("/")
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form.into())?;
        granted(&fetch(url, Route::EnvironmentOrAll, request, self.timeout).await?)
    }

    async fn own_token(&self) -> Result<(String, Duration), Error> {
        match &self.origin {
            Origin::Machine => {
                granted(&self.metadata("/instance/service-accounts/default/token").await?)
            }
            Origin::ServiceAccount(account) => {
                let signed = account.assertion().ok_or(Error::Key)?;
                let kind = "urn:ietf:params:oauth:grant-type:jwt-bearer";
                let fields = [("grant_type", kind), ("assertion", &signed)];
                self.exchange(&account.token_uri, &fields).await
            }
            Origin::AuthorizedUser { client_id, client_secret, refresh_token } => {
                let fields = [
                    ("grant_type", "refresh_token"),
                    ("client_id", client_id),
                    ("client_secret", client_secret),
                    ("refresh_token", refresh_token),
                ];
                self.exchange(TOKEN_URL, &fields).await
            }
            Origin::ExternalAccount {
                audience,
                subject_token_type,
                token_url,
                credential_source,
                service_account_impersonation_url: url,
            } => {
                let subject = credential_source.token(self.timeout).await?;
                let fields = [
                    ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
                    ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
                    ("audience", audience),
                    ("scope", SCOPE),
                    ("subject_token_type", subject_token_type),
                    ("subject_token", &subject),
                ];
                let own = self.exchange(token_url, &fields).await?;
                if url.is_empty() { Ok(own) } else { self.impersonate(url, &own.0).await }
            }
        }
    }
}

impl ServiceAccount {
    /// The signed JWT that is exchanged for a token (RFC 7523).
    fn assertion(&self) -> Option<String> {
        let key = PrivateKeyDer::from_pem_slice(self.private_key.as_bytes()).ok()?;
        let der = key.secret_der();
        let key = RsaKeyPair::from_pkcs8(der).or_else(|_error| RsaKeyPair::from_der(der)).ok()?;
        let now = clock::now();
        let claims = json!({
            "iss": self.client_email,
            "scope": SCOPE,
            "aud": self.token_uri,
            "iat": now.as_secs(),
            "exp": (now + LIFETIME).as_secs(),
        });
        let parts = [json!({"alg": "RS256", "typ": "JWT"}), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let mut signature = vec![0; key.public_modulus_len()];
        key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
            .ok()?;
        Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

impl Source {
    /// The current token of the external identity provider.
    async fn token(&self, timeout: Duration) -> Result<String, Error> {
        let text = if !self.file.is_empty() {
            let read = tokio::fs::read(&self.file).await.and_then(|bytes| text_of(&bytes));
            let (setting, path) = ("credential_source".to_owned(), self.file.clone());
            read.map_err(|source| Error::File { setting, path, source })?
        } else if !self.url.is_empty() {
            let mut request = Request::get("/");
            for (name, value) in &self.headers {
                request = request.header(name, value);
            }
            fetch(&self.url, Route::EnvironmentOrAll, request.body(Bytes::new())?, timeout).await?
        } else {
            return Err(Error::UnsupportedSource);
        };
        let format = |name: &str| self.format.get(name)?.as_str().filter(|text| !text.is_empty());
        if format("type") != Some("json") {
            return Ok(text.trim().to_owned());
        }
        field(&text, format("subject_token_field_name").unwrap_or("access_token"))
    }
}

/// Sends `request` to `url`, and returns the body of a successful response.
async fn fetch(
    url: &str,
    route: Route,
    mut request: Request<Bytes>,
    timeout: Duration,
) -> Result<String, Error> {
    let client = Client::new(url, route)?;
    request.uri_mut().clone_from(client.target());
    let response = client.fetch(request, timeout, RESPONSE_BYTES_MAX).await?;
    let body = String::from_utf8_lossy(response.body()).into_owned();
    match response.status() {
        status if status.is_success() => Ok(body),
        status => Err(Error::Status { url: client.server().url().to_string(), status, body }),
    }
}

/// The token and its lifetime in a token response (RFC 6749, section 5.1).
fn granted(response: &str) -> Result<(String, Duration), Error> {
    let seconds = field(response, "expires_in").ok().and_then(|seconds| seconds.parse().ok());
    Ok((field(response, "access_token")?, Duration::from_secs(seconds.unwrap_or_default())))
}

/// A string or number in a JSON object.
fn field(json: &str, name: &str) -> Result<String, Error> {
    match serde_json::from_str::<Value>(json).unwrap_or_default().get(name) {
        Some(Value::String(text)) if !text.is_empty() => Ok(text.clone()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        _ => Err(Error::Missing(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credential_files_may_have_a_byte_order_mark() {
        let home = tempfile::tempdir().unwrap();
        let (path, token) = (home.path().join(FILE), home.path().join("token"));
        let account = json!({
            "type": "external_account",
            "audience": "a",
            "subject_token_type": "t",
            "token_url": "unused",
            "credential_source": {"file": token.to_str()},
        });
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("\u{feff}{account}")).unwrap();
        std::fs::write(token, "\u{feff}abc\r\n").unwrap();
        let variables = |name: &str| (name == "HOME").then(|| home.path().display().to_string());
        let identity = Identity::new(&variables, Duration::ZERO).unwrap();
        let Origin::ExternalAccount { credential_source, .. } = identity.origin else {
            panic!("the file was not read")
        };
        assert_eq!(credential_source.token(Duration::ZERO).await.unwrap(), "abc");
    }
}
