//! Calls to the provider: discovery, its keys, and the endpoints for tokens, userinfo, introspection and revocation.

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
use pontoon_json::{get, items, printed, text};
use pontoon_middleware::sanitize_header_value;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Outage;
use super::address::{form, with_query};
use super::grant::Grant;
use super::options::Options;

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
const METADATA_KEPT: Duration = Duration::from_hours(1);
/// After a failed discovery.
const PAUSE: Duration = Duration::from_secs(2);
/// Allowed difference between our clock and the provider's.
pub(super) const LEEWAY: Duration = Duration::from_mins(1);
/// The errors of a token endpoint that refuse the grant itself. Others are about the client or the server, and may pass.
const GRANT_REFUSALS: [&str; 10] = [
    "invalid_grant",
    // LemonLDAP::NG and Dex send this for a refresh token that they no longer have.
    "invalid_request",
    "access_denied",
    "consent_required",
    "expired_token",
    "interaction_required",
    "invalid_token",
    "login_required",
    "mfa_required",
    "token_inactive",
];

/// Why a call has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Error {
    /// The provider has refused the grant, or a token is invalid.
    #[error("{0}")]
    Rejected(String),
    /// A retry may succeed.
    #[error(transparent)]
    Outage(#[from] Outage),
}

impl Error {
    pub(super) fn rejected(reason: &str) -> Self {
        Self::Rejected(reason.to_owned())
    }
}

pub(super) enum UserInfo {
    Claims(Value),
    /// The endpoint has responded, but not with claims. They are unknown, not absent.
    Refused(Outage),
}

pub(super) struct Metadata {
    pub(super) issuer: String,
    pub(super) authorization: String,
    pub(super) end_session: Option<String>,
    token: Client,
    user_info: Option<Client>,
    introspection: Option<Client>,
    revocation: Option<Client>,
    keys_url: String,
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
    resources: Vec<String>,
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
            resources: options.resources.clone(),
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
                let found = provider.discover(state.known.as_deref()).await;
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

    async fn discover(&self, previous: Option<&Metadata>) -> Result<Metadata, String> {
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
        let keys_url = required("jwks_uri")?.to_owned();
        // Known keys must outlast an outage of the key set.
        let keys = match previous.filter(|previous| previous.keys_url == keys_url) {
            Some(previous) => previous.keys.clone(),
            None => Arc::new(Issuer::new(issuer.clone(), client("jwks_uri")?)),
        };
        Ok(Metadata {
            authorization,
            end_session: url("end_session_endpoint").map(str::to_owned),
            token: client("token_endpoint")?,
            user_info: client("userinfo_endpoint").ok(),
            introspection: client("introspection_endpoint").ok(),
            revocation: client("revocation_endpoint").ok(),
            keys_url,
            keys,
            posts_secret: lists(methods, "client_secret_post")
                && !lists(methods, "client_secret_basic"),
            signs_with_secret: lists("id_token_signing_alg_values_supported", "HS"),
            issuer,
        })
    }

    /// Redeems a code or a refresh token.
    pub(super) async fn redeem(
        &self,
        metadata: &Metadata,
        grant: &[(&str, &str)],
    ) -> Result<Value, Error> {
        let mut fields = grant.to_vec();
        fields.extend(self.resources.iter().map(|resource| ("resource", resource.as_str())));
        let response = self.call(metadata, "token", &metadata.token, &fields).await?;
        if response.status().is_success() && get(response.body(), "access_token").is_string() {
            return Ok(response.into_body());
        }
        let message = self.describe("token", &response, grant);
        let is_refusal = matches!(response.status().as_u16(), 200 | 400 | 401 | 403)
            && GRANT_REFUSALS.contains(&text(get(response.body(), "error")));
        Err(if is_refusal { Error::Rejected(message) } else { Outage::Provider(message).into() })
    }

    /// The claims of an active access token (RFC 7662).
    pub(super) async fn introspect(
        &self,
        metadata: &Metadata,
        token: &str,
    ) -> Result<Value, Error> {
        let endpoint = metadata.introspection.as_ref().ok_or_else(|| {
            Outage::Provider(
                "it has no `introspection_endpoint`: take the claims from a token".to_owned(),
            )
        })?;
        let fields = [("token", token), ("token_type_hint", "access_token")];
        let response = self.call(metadata, "introspection", endpoint, &fields).await?;
        if !response.status().is_success() || response.body().get("active").is_none() {
            return Err(Outage::Provider(self.describe("introspection", &response, &fields)).into());
        }
        crate::introspection::check_response(response.body()).map_err(Error::rejected)?;
        Ok(response.into_body())
    }

    /// Revokes the refresh token, or else the access token, if the provider offers that (RFC 7009).
    pub(super) async fn revoke(&self, metadata: &Metadata, grant: &Grant) -> Result<(), Outage> {
        let Some(endpoint) = &metadata.revocation else { return Ok(()) };
        let fields = if grant.refresh_token.is_empty() {
            [("token", &*grant.access_token), ("token_type_hint", "access_token")]
        } else {
            [("token", &*grant.refresh_token), ("token_type_hint", "refresh_token")]
        };
        let response = self.call(metadata, "revocation", endpoint, &fields).await?;
        if response.status().is_success()
            || get(response.body(), "error") == "unsupported_token_type"
        {
            return Ok(());
        }
        Err(Outage::Provider(self.describe("revocation", &response, &fields)))
    }

    /// An error response in one line, for logs and pages. Some providers repeat the credentials that they were sent.
    fn describe(
        &self,
        name: &str,
        response: &http::Response<Value>,
        fields: &[(&str, &str)],
    ) -> String {
        let (status, body) = (response.status().as_u16(), response.body());
        let mut details =
            [text(get(body, "error")), text(get(body, "error_description"))].join(": ");
        let sent = fields.iter().filter(|(field, _)| {
            matches!(*field, "code" | "code_verifier" | "refresh_token" | "token")
        });
        // The secret is first, since a client that chooses the code could otherwise break it up.
        for secret in [&*self.client_secret].into_iter().chain(sent.map(|(_, value)| *value)) {
            if !secret.is_empty() {
                details = details.replace(secret, "***");
            }
        }
        let message = format!("the {name} endpoint has responded with {status} {details:.400}");
        sanitize_header_value(message.trim_end_matches([':', ' ']))
    }

    /// Posts a form as this client. It is sent again only if the provider has not accepted the client, and so has not used it.
    async fn call(
        &self,
        metadata: &Metadata,
        name: &str,
        endpoint: &Client,
        fields: &[(&str, &str)],
    ) -> Result<http::Response<Value>, Outage> {
        let in_form = metadata.posts_secret || self.client_secret.is_empty();
        let response = self.post(name, endpoint, fields, in_form).await?;
        if !in_form && get(response.body(), "error") == "invalid_client" {
            return self.post(name, endpoint, fields, true).await;
        }
        Ok(response)
    }

    async fn post(
        &self,
        name: &str,
        endpoint: &Client,
        fields: &[(&str, &str)],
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
        let body = form(fields.iter().copied().chain(credentials.into_iter().filter(|_| in_form)));
        let response = endpoint
            .post_once(headers, body.into())
            .await
            .map_err(|error| Outage::Provider(format!("the {name} endpoint: {error}")))?;
        Ok(response.map(|body| serde_json::from_slice(&body).unwrap_or_default()))
    }

    /// The claims of an ID token or a logout token that the provider has signed for this client.
    pub(super) async fn verify(&self, metadata: &Metadata, token: &str) -> Result<Value, Error> {
        let claims = self.verify_for(metadata, token, &self.client_id).await?;
        if claims.get("azp").is_some_and(|party| *party != *self.client_id) {
            return Err(Error::rejected("the token was issued to another client"));
        }
        if !get(&claims, "iat").is_number() {
            return Err(Error::rejected("the token has no `iat`"));
        }
        Ok(claims)
    }

    /// The claims of any token that the provider has signed for `audience`.
    pub(super) async fn verify_for(
        &self,
        metadata: &Metadata,
        token: &str,
        audience: &str,
    ) -> Result<Value, Error> {
        let rejected = Error::rejected;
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
        Expected { issuer: "", audience, leeway: LEEWAY }.check(&claims).map_err(rejected)?;
        let issuer = text(get(&claims, "iss"));
        let is_trusted =
            || self.issuers.get(1).is_some_and(|trusted| trusted == issuer.trim_end_matches('/'));
        if self.issuers.is_empty() || issuer == metadata.issuer || is_trusted() {
            Ok(claims)
        } else {
            Err(rejected("the token is from another issuer"))
        }
    }
}

impl Metadata {
    pub(super) fn can_introspect(&self) -> bool {
        self.introspection.is_some()
    }

    /// The claims about `subject`. A provider without the endpoint has none beyond those in its tokens.
    pub(super) async fn user_info(
        &self,
        access_token: &str,
        subject: &Value,
    ) -> Result<UserInfo, Error> {
        let Some(endpoint) = &self.user_info else { return Ok(UserInfo::Claims(json!({}))) };
        let mut headers =
            HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]);
        headers.extend(
            client::sensitive(&format!("Bearer {access_token}"))
                .map(|value| (AUTHORIZATION, value)),
        );
        let refused = |problem: &str| {
            UserInfo::Refused(Outage::Provider(format!(
                "the userinfo endpoint {problem}; if the tokens have all claims, set `userInfo: false`"
            )))
        };
        let claims = match endpoint.ask_with(Method::GET, headers, Bytes::new()).await {
            // A signed response comes over the same connection as a plain one would.
            Ok(Value::String(signed)) => super::claims::claims_of(signed.trim()),
            Ok(claims) => claims,
            Err(client::Error::Status(status)) if status.is_client_error() && status != 429 => {
                return Ok(refused(&format!("has responded with {status}")));
            }
            Err(error) => {
                return Err(Outage::Provider(format!("the userinfo endpoint: {error}")).into());
            }
        };
        if get(&claims, "sub").is_null() {
            return Ok(refused("has responded without claims"));
        }
        // An introspection response need not name the subject.
        if !subject.is_null() && printed(get(&claims, "sub")) != printed(subject) {
            return Err(Error::rejected("the userinfo is about another user"));
        }
        Ok(UserInfo::Claims(claims))
    }
}
