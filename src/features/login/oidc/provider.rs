//! Calls to the provider: discovery, its keys, the token endpoint and userinfo.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{HeaderMap, HeaderValue, Method};
use pontoon_identity::claims::Expected;
use pontoon_identity::client::{self, Client};
use pontoon_identity::issuer::Issuer;
use pontoon_identity::key::{Key, Token};
use pontoon_json::{get, items, text};
use pontoon_upstream::FetchError;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Outage;
use super::address::{form, with_query};
use super::options::Options;

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
const METADATA_KEPT: Duration = Duration::from_hours(1);
/// After a failed discovery.
const PAUSE: Duration = Duration::from_secs(2);
/// Allowed difference between our clock and the provider's.
pub(super) const LEEWAY: Duration = Duration::from_mins(1);

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The provider has rejected the request, or its response is invalid.
    #[error("{0}")]
    Rejected(String),
    /// A retry may succeed.
    #[error(transparent)]
    Outage(#[from] Outage),
}

pub(super) struct Metadata {
    pub(super) issuer: String,
    pub(super) authorization: String,
    pub(super) end_session: Option<String>,
    token: Client,
    user_info: Option<Client>,
    keys: Arc<Issuer>,
    /// The secret goes into the form, and not into `Authorization`.
    posts_secret: bool,
    /// Tokens may be signed with the client's secret.
    signs_with_secret: bool,
}

#[derive(Default)]
struct Discovery {
    known: Option<Arc<Metadata>>,
    error: String,
    valid_until: Option<Instant>,
}

pub(super) struct Provider {
    discovery: Client,
    /// Held while the provider is asked.
    state: Arc<Mutex<Discovery>>,
    /// Without slashes at their ends; none if any is accepted.
    issuers: Vec<String>,
    client_id: String,
    client_secret: String,
    client_config: client::Options,
}

impl Provider {
    pub(super) fn new(options: &Options) -> Result<Self, String> {
        let plain =
            |url: &String| url.trim().trim_end_matches(WELL_KNOWN).trim_end_matches('/').to_owned();
        let parameters = options.discovery_params.iter().map(|(name, value)| (&**name, &**value));
        let url = with_query(&(plain(&options.issuer) + WELL_KNOWN), parameters);
        let issuers = [&options.issuer, &options.trusted_issuer].map(plain).into_iter();
        Ok(Self {
            discovery: Client::new("issuer", &url, options.client_config.clone())?,
            state: Arc::default(),
            issuers: issuers
                .filter(|name| !name.is_empty() && !options.disable_issuer_check)
                .collect(),
            client_id: options.client_id.trim().to_owned(),
            client_secret: options.client_secret.expose().trim().to_owned(),
            client_config: options.client_config.clone(),
        })
    }

    pub(super) fn is_issuer(&self, name: &str) -> bool {
        self.issuers.is_empty() || self.issuers.iter().any(|own| own == name.trim_end_matches('/'))
    }

    /// Fetched when it is first needed, and kept while the provider is down.
    pub(super) async fn metadata(self: &Arc<Self>) -> Result<Arc<Metadata>, Outage> {
        let (mut state, provider) = (self.state.clone().lock_owned().await, self.clone());
        #[expect(
            clippy::disallowed_methods,
            reason = "a client that hangs up must not end it, and it has a timeout"
        )]
        let discovered = tokio::spawn(async move {
            if state.valid_until.is_none_or(|until| until <= Instant::now()) {
                let found = provider.discover().await;
                let pause = if state.known.is_some() { 30 * PAUSE } else { PAUSE };
                state.valid_until =
                    Some(Instant::now() + if found.is_ok() { METADATA_KEPT } else { pause });
                match found {
                    Ok(metadata) => state.known = Some(Arc::new(metadata)),
                    Err(error) => state.error = format!("discovery: {error}"),
                }
            }
            state.known.clone().ok_or_else(|| state.error.clone())
        });
        discovered.await.unwrap_or_else(|error| Err(error.to_string())).map_err(Outage::Provider)
    }

    async fn discover(&self) -> Result<Metadata, String> {
        let document = self
            .discovery
            .ask(Method::GET, Bytes::new())
            .await
            .map_err(|error| error.to_string())?;
        let url = |name: &str| {
            get(&document, name)
                .as_str()
                .filter(|url| url.starts_with("https://") || url.starts_with("http://"))
        };
        let required = |name: &str| {
            url(name).ok_or_else(|| format!("the document has no `{name}`: check `issuer`"))
        };
        let client = |name: &str| Client::new(name, required(name)?, self.client_config.clone());
        let (authorization, issuer) = (
            required("authorization_endpoint")?.to_owned(),
            text(get(&document, "issuer")).to_owned(),
        );
        if !self.is_issuer(&issuer) {
            return Err(format!(
                "the provider calls itself `{issuer}`: correct `issuer`, or set `trustedIssuer`"
            ));
        }
        let lists = |name: &str, item: &str| {
            items(get(&document, name)).iter().any(|one| text(one).starts_with(item))
        };
        let methods = "token_endpoint_auth_methods_supported";
        Ok(Metadata {
            authorization,
            end_session: url("end_session_endpoint").map(str::to_owned),
            token: client("token_endpoint")?,
            user_info: client("userinfo_endpoint").ok(),
            keys: Arc::new(Issuer::new(issuer.clone(), client("jwks_uri")?)),
            posts_secret: lists(methods, "client_secret_post")
                && !lists(methods, "client_secret_basic"),
            signs_with_secret: lists("id_token_signing_alg_values_supported", "HS"),
            issuer,
        })
    }

    /// Redeems a code or a refresh token. It is sent again only if the provider has not accepted the client, and so has not used it.
    pub(super) async fn redeem(
        &self,
        metadata: &Metadata,
        grant: &[(&str, &str)],
    ) -> Result<Value, Error> {
        let is_public = self.client_secret.is_empty();
        let mut answer = self.post(metadata, grant, metadata.posts_secret || is_public).await?;
        let error = |answer: &http::Response<Value>| text(&answer.body()["error"]).to_owned();
        if error(&answer) == "invalid_client" && !metadata.posts_secret && !is_public {
            answer = self.post(metadata, grant, true).await?;
        }
        let (status, error) = (answer.status(), error(&answer));
        if status.is_success() && answer.body()["access_token"].is_string() {
            return Ok(answer.into_body());
        }
        let message =
            format!("the token endpoint has responded with {} {error:.64}", status.as_u16())
                .trim_end()
                .to_owned();
        let is_refusal = matches!(status.as_u16(), 400 | 401 | 403)
            && !matches!(&*error, "invalid_client" | "temporarily_unavailable" | "server_error");
        Err(if is_refusal { Error::Rejected(message) } else { Outage::Provider(message).into() })
    }

    async fn post(
        &self,
        metadata: &Metadata,
        grant: &[(&str, &str)],
        in_form: bool,
    ) -> Result<http::Response<Value>, Outage> {
        let mut headers = crate::introspection::form_headers();
        let credentials =
            [("client_id", &*self.client_id), ("client_secret", &*self.client_secret)];
        if !in_form {
            // RFC 6749, section 2.3.1.
            let pair = credentials
                .map(|(_, text)| {
                    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>()
                })
                .join(":");
            headers.extend(
                client::sensitive(&format!("Basic {}", STANDARD.encode(pair)))
                    .map(|value| (AUTHORIZATION, value)),
            );
        }
        let body = form(grant.iter().copied().chain(credentials.into_iter().filter(|_| in_form)));
        let answer = metadata.token.post_once(headers, body.into()).await;
        let answer = answer.map_err(|error: FetchError| {
            Outage::Provider(format!("the token endpoint: {error}"))
        })?;
        Ok(answer.map(|body| serde_json::from_slice(&body).unwrap_or_default()))
    }

    /// The claims of an ID token or a logout token that the provider has signed for this client.
    pub(super) async fn verify(&self, metadata: &Metadata, token: &str) -> Result<Value, Error> {
        let rejected = |message: &str| Error::Rejected(message.to_owned());
        let token = Token::parse(token).ok_or_else(|| rejected("the token is not a JWT"))?;
        let own = Key::secret(self.client_secret.as_bytes()).filter(|_| metadata.signs_with_secret);
        let is_signed = if token.is_signed_by(own.as_slice()) {
            Some(true)
        } else {
            metadata.keys.has_signed(&token).await
        };
        if !is_signed.ok_or_else(|| Outage::Provider("its keys cannot be fetched".to_owned()))? {
            return Err(rejected("the token is not signed by a key of the provider"));
        }
        let claims = token.claims;
        Expected { issuer: "", audience: &self.client_id, leeway: LEEWAY }
            .check(&claims)
            .map_err(rejected)?;
        let issuer = text(get(&claims, "iss"));
        let is_trusted =
            || self.issuers.get(1).is_some_and(|trusted| trusted == issuer.trim_end_matches('/'));
        let checks = [
            (
                self.issuers.is_empty() || issuer == metadata.issuer || is_trusted(),
                "the token is from another issuer",
            ),
            (
                claims.get("azp").is_none_or(|party| *party == *self.client_id),
                "the token was issued to another client",
            ),
            (get(&claims, "iat").is_number(), "the token has no `iat`"),
        ];
        checks
            .iter()
            .find(|(passes, _)| !passes)
            .map_or(Ok(claims), |(_, message)| Err(rejected(message)))
    }

    /// `Null` if the provider has no such endpoint, or does not take the token there.
    pub(super) async fn user_info(
        &self,
        metadata: &Metadata,
        access_token: &str,
    ) -> Result<Value, Error> {
        let Some(endpoint) = &metadata.user_info else { return Ok(Value::Null) };
        let mut headers =
            HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]);
        headers.extend(
            client::sensitive(&format!("Bearer {access_token}"))
                .map(|value| (AUTHORIZATION, value)),
        );
        match endpoint.ask_with(Method::GET, headers, Bytes::new()).await {
            // A signed response comes over the same connection as a plain one would.
            Ok(Value::String(signed)) => {
                Ok(Token::parse(signed.trim()).map(|token| token.claims).unwrap_or_default())
            }
            Ok(claims) => Ok(claims),
            Err(client::Error::Status(status)) if status.is_client_error() && status != 429 => {
                Ok(Value::Null)
            }
            Err(error) => Err(Outage::Provider(format!("the userinfo endpoint: {error}")).into()),
        }
    }
}
