//! The options of `plugin.oidc`.

use std::collections::BTreeMap;

use pontoon_config::secret::Mark;
use pontoon_config::value::{Duration, Secret};
use pontoon_identity::client;
use pontoon_identity::lockouts;
use pontoon_identity::predicate::Predicate;
use pontoon_middleware::BuildContext;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::claims::ClaimSource;

/// What the protocol relies on.
const OWN_PARAMETERS: [&str; 8] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "state",
];

/// Requires a login at an `OpenID` Connect provider. URLs may be `/path`, `host/path` or whole; the router's rule must match them.
#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Options {
    /// URL of the provider, as in its tokens' `iss`. Required.
    #[schemars(transform = Mark::Url)]
    pub(super) issuer: String,
    /// Another name that the provider may give itself. Default: none.
    pub(super) trusted_issuer: String,
    /// Accepts any `iss` in tokens that the provider's keys have signed. Default: false.
    pub(super) disable_issuer_check: bool,
    /// Query parameters of the discovery request. Default: none.
    #[schemars(transform = Mark::Private)]
    pub(super) discovery_params: BTreeMap<String, String>,
    /// Client id. Required.
    #[serde(alias = "clientID")]
    pub(super) client_id: String,
    /// Client secret. Default: none, for a public client.
    pub(super) client_secret: Secret,
    /// Where the provider sends the user back to. Required.
    #[schemars(transform = Mark::Public)]
    pub(super) redirect_url: String,
    /// Requested scopes; `openid` is added. Many providers issue a refresh token only for `offline_access`. Default: `openid`.
    pub(super) scopes: Vec<String>,
    /// The APIs that the access token is requested for (RFC 8707). Default: none. Pontoon extension.
    pub(super) resources: Vec<String>,
    /// Further parameters of the authorization request; empty ones are left out. Default: none.
    #[schemars(transform = Mark::Private)]
    pub(super) auth_params: BTreeMap<String, String>,
    /// Uses PKCE with S256. Default: true. Differs: Traefik Hub's default is false.
    #[default(true)]
    pub(super) pkce: bool,
    /// If set, only this URL begins a login, and other requests without a session get 401. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) login_url: String,
    /// With `loginUrl`, redirects other navigations to the provider all the same. Default: false. Pontoon extension.
    pub(super) auto_login: bool,
    /// Where the user goes after a login. Default: the URL that was requested.
    #[schemars(transform = Mark::Public)]
    pub(super) post_login_redirect_url: String,
    /// Responds with 401 instead of redirecting to the provider. Default: false.
    pub(super) disable_login: bool,
    /// Path prefixes that get 401 instead of a redirect. Default: none.
    pub(super) disable_auth_redirection_paths: Vec<String>,
    /// Ends the session, and then the one at the provider if that offers it. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) logout_url: String,
    /// Where the user goes after a logout; it must be registered at the provider. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) post_logout_redirect_url: String,
    /// Has the provider return to `redirectUrl` after a logout, so that only that URL needs to be registered. Default: false. Pontoon extension.
    pub(super) logout_through_callback: bool,
    /// Where the provider posts logout tokens. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) backchannel_logout_url: String,
    /// Rejects logout tokens without `sid`. Default: false.
    pub(super) backchannel_logout_sessions_required: bool,
    /// Condition on the claims of the ID token; 403 if it is false. Those of the access token begin with `access_token.`. Default: none.
    #[schemars(with = "Option<String>")]
    pub(super) claims: Option<Predicate>,
    /// Maps request headers to claims of the ID token, or else of the access token; a missing claim gives an empty header. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) forward_headers: BTreeMap<String, String>,
    /// Maps request headers to Go templates over `.claims`, `.accessToken`, `.idToken` and `.refreshToken`. Default: none. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub(super) header_templates: BTreeMap<String, String>,
    /// As `headerTemplates`, for templates that give a JSON list of strings: each is a header line. Default: none. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub(super) header_list_templates: BTreeMap<String, String>,
    /// Source of the claims: `idToken`, `accessToken`, or `introspection` at each login and refresh. Default: `idToken`. Pontoon extension.
    pub(super) claim_source: ClaimSource,
    /// Uses `email` in conditions and headers even with `email_verified: false`. Default: false. Pontoon extension.
    pub(super) allow_unverified_email: bool,
    /// Claim for the user in the access log and in the list of logins. Default: `sub`.
    pub(super) username_claim: Option<String>,
    /// Adds the claims of the userinfo endpoint. Default: if the tokens lack a claim that an option names, or a refresh has no ID token. Pontoon extension.
    pub(super) user_info: Option<bool>,
    /// Also admits requests that have a token of the provider instead of a session; `claims` applies to it. Default: off. Pontoon extension.
    pub(super) bearer: Option<BearerOptions>,
    /// The session and its cookie.
    pub(super) session: SessionOptions,
    /// The cookie of a login in progress.
    pub(super) state_cookie: StateCookie,
    /// Requires unsafe requests to repeat the cookie `hub-csrf-token` in a header. Default: off.
    pub(super) csrf: Option<Csrf>,
    /// HTTP client settings. `maxRetries` does not apply to requests with a code or a refresh token.
    pub(super) client_config: client::Options,
    /// Accepted and ignored: cookies need no key.
    session_key: Secret,
    /// Accepted and ignored: cookies need no key.
    secret: Secret,
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct SessionOptions {
    /// Name of the cookie. Default: `MIDDLEWARE-session`.
    pub(super) name: String,
    /// Path of the cookie. Default: `/`.
    pub(super) path: String,
    /// Domain of the cookie, for one login across subdomains. Default: only the host.
    pub(super) domain: String,
    /// Lifetime of a session. Default: 86400 seconds.
    #[default(Duration::from_secs(86_400))]
    pub(super) expiry: Duration,
    /// Counts `expiry` from the last request, to within a tenth. Default: true.
    #[default(true)]
    pub(super) sliding: bool,
    /// Ends a session this long after its login, however much it is used; 0 means never. Default: 30 days, or `expiry` if that is longer.
    /// Pontoon extension.
    pub(super) max_age: Option<Duration>,
    /// If false, the cookie has no `Max-Age`, so that it ends when the browser is closed. Default: true. Pontoon extension.
    #[default(true)]
    pub(super) persistent: bool,
    /// Renews tokens before they expire, and ends a session whose tokens cannot be renewed. If false, only `expiry` counts. Default: true.
    #[default(true)]
    pub(super) refresh: bool,
    /// Percentage of their lifetime after which tokens are renewed, from 50 to 100. Default: 75. Pontoon extension.
    #[default(75)]
    pub(super) refresh_at_percent: u8,
    /// `lax`, `strict` or `none`. Default: `lax`.
    pub(super) same_site: String,
    /// Hides the cookie from scripts. Default: true.
    #[default(true)]
    pub(super) http_only: bool,
    /// Sends the cookie only over HTTPS. Default: if the login was over HTTPS. Differs: Traefik Hub's default is false.
    pub(super) secure: Option<bool>,
    /// Accepted and ignored: sessions are replicated.
    store: Option<Value>,
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct StateCookie {
    /// Beginning of the cookie's name. Default: `MIDDLEWARE-state`.
    pub(super) name: String,
    /// Path of the cookie. Default: `/`.
    pub(super) path: String,
    /// Domain of the cookie. Default: `session.domain`.
    pub(super) domain: String,
    /// Time that a user has to log in. Default: 600 seconds.
    #[default(Duration::from_secs(600))]
    pub(super) max_age: Duration,
    /// `lax` or `none`. Default: `lax`.
    pub(super) same_site: String,
    /// Hides the cookie from scripts. Default: true.
    #[default(true)]
    pub(super) http_only: bool,
    /// Sends the cookie only over HTTPS. Default: if the login is over HTTPS.
    pub(super) secure: Option<bool>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Csrf {
    /// Sends the cookie only over HTTPS. Default: as the session's cookie.
    pub(super) secure: Option<bool>,
    /// The header that repeats it. Default: `Hub-Csrf-Token`.
    pub(super) header_name: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct BearerOptions {
    /// What the token's `aud` must contain. Default: `clientId`.
    pub(super) audience: String,
    /// The header with the token. Only `Authorization` requires the scheme `Bearer`. Default: `Authorization`, unless `cookie` is set.
    #[schemars(transform = Mark::Public)]
    pub(super) header: String,
    /// The cookie with the token. Default: none.
    #[schemars(transform = Mark::Public)]
    pub(super) cookie: String,
}

impl Options {
    pub(super) fn issuer(&self) -> &str {
        self.issuer.trim().trim_end_matches('/')
    }

    /// The parameter `scope` of the authorization request.
    pub(super) fn scope(&self) -> String {
        self.auth_params.get("scope").cloned().unwrap_or_else(|| {
            let listed = self.scopes.iter().flat_map(|scopes| scopes.split_whitespace());
            let all = ["openid"].into_iter().chain(listed.filter(|scope| *scope != "openid"));
            all.collect::<Vec<_>>().join(" ")
        })
    }

    pub(super) fn requests_offline_access(&self) -> bool {
        self.scopes.iter().flat_map(|it| it.split_whitespace()).any(|it| it == "offline_access")
    }

    pub(super) fn declare_lockouts(&self, context: &BuildContext<'_>) {
        let templates = self.header_templates.values().chain(self.header_list_templates.values());
        let used = templates.chain(self.forward_headers.values()).chain(&self.username_claim);
        context.hint(
            lockouts::email(self.claims.as_ref(), used).filter(|_| !self.allow_unverified_email),
        );
        context.hint(lockouts::membership(self.claims.as_ref()));
        context.hint(self.redirect_url.starts_with('/').then_some(
            "behind a trusted proxy, the redirect URI has the host of `X-Forwarded-Host`: register that URI at the \
             provider, or name the host in `redirectUrl`",
        ));
        context.hint(
            (self.session.refresh && !self.requests_offline_access()).then_some(lockouts::REFRESH),
        );
    }

    fn warn_of_missing_slashes(&self, context: &BuildContext<'_>) {
        for (option, text) in [
            ("redirectUrl", &self.redirect_url),
            ("loginUrl", &self.login_url),
            ("logoutUrl", &self.logout_url),
            ("backchannelLogoutUrl", &self.backchannel_logout_url),
            ("postLoginRedirectUrl", &self.post_login_redirect_url),
            ("postLogoutRedirectUrl", &self.post_logout_redirect_url),
        ] {
            let host = text.trim().split(['/', '?']).next().unwrap_or_default();
            if !matches!(host, "" | "localhost") && !host.contains(['.', ':']) {
                context.warn(format!("`{option}` names the host `{host}`: begin a path with `/`, or a URL with `https://`"));
            }
        }
    }

    pub(super) fn check(&self, context: &BuildContext<'_>) -> Result<(), String> {
        let required = [
            ("issuer", &self.issuer),
            ("clientId", &self.client_id),
            ("redirectUrl", &self.redirect_url),
        ];
        if let Some((name, _)) = required.iter().find(|(_, value)| value.trim().is_empty()) {
            return Err(format!("`{name}` is required"));
        }
        for (name, text) in required {
            crate::resolved(name, &text.clone().into())?;
        }
        for (name, time) in [
            ("session.expiry", self.session.expiry),
            ("stateCookie.maxAge", self.state_cookie.max_age),
        ] {
            time.positive()
                .filter(|time| time.as_secs() > 0)
                .ok_or_else(|| format!("`{name}` must be at least a second"))?;
        }
        if let Some(name) = OWN_PARAMETERS.iter().find(|name| self.auth_params.contains_key(**name))
        {
            return Err(format!("`authParams` cannot set `{name}`, which the login relies on"));
        }
        if crate::resolved("clientSecret", &self.client_secret)?.is_empty() && !self.pkce {
            return Err("a client without `clientSecret` needs `pkce`".to_owned());
        }
        if !(50..=100).contains(&self.session.refresh_at_percent) {
            return Err("`session.refreshAtPercent` must be from 50 to 100".to_owned());
        }
        let is_too_short = |age: Duration| {
            age != Duration::from_secs(0) && age.positive().is_none_or(|age| age.as_secs() == 0)
        };
        if self.session.max_age.is_some_and(is_too_short) {
            return Err("`session.maxAge` must be 0 or at least a second".to_owned());
        }
        if self.csrf.is_some() && self.bearer.as_ref().is_some_and(|it| !it.cookie.is_empty()) {
            return Err("`csrf` cannot protect `bearer.cookie`: use `bearer.header`".to_owned());
        }
        self.warn_of_missing_slashes(context);
        if let Some(warning) = self.claims.as_ref().and_then(Predicate::warning) {
            context.warn(warning);
        }
        if !self.session_key.is_empty() || !self.secret.is_empty() {
            context.note("`sessionKey` and `secret` have no effect: cookies need no key");
        }
        if self.session.store.is_some() {
            context.warn("`session.store` is ignored: sessions are replicated among the peers");
        }
        if self.disable_issuer_check && self.claims.is_none() {
            context.warn("with `disableIssuerCheck` and without `claims`, users of any tenant of the provider are admitted");
        }
        Ok(())
    }
}
