//! `headers`: custom headers, CORS (Fetch standard) and security headers.
//!
//! Traefik v3: HTTP middlewares, `Headers`.
//!
//! Differs: responses that switch protocols (101) are edited too. The client's value of a custom request header is also removed
//! under its aliases (`X_Name`, `X.Name`) and from trailers. A deleted response header is also removed from trailers.

pub(crate) mod caching;
mod cors;
pub(crate) mod custom;
mod security;
mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_config::secret::Mark;
use pontoon_http::{ProxyError, Request, Response, plain_text};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use self::caching::CachingHeaders;
use self::cors::Cors;
use self::custom::Custom;
use self::security::Security;
use self::variables::Variables;
use super::effect::Effect;
use super::guard::Access;
use super::inline::edit_response;
use super::{
    Build, BuildContext, BuildError, Inline, Middleware, Next, Origin, Shared, is_default,
};

/// Sets custom headers, CORS headers and security headers such as HSTS.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[expect(clippy::struct_field_names, reason = "names are Traefik's")]
pub struct Headers {
    /// Request headers to set; an empty value removes the header. `Host` changes the request's host.
    #[schemars(transform = Mark::Headers)]
    pub(crate) custom_request_headers: BTreeMap<String, String>,
    /// Response headers to set; an empty value removes the header.
    #[schemars(transform = Mark::Headers)]
    pub(crate) custom_response_headers: BTreeMap<String, String>,
    /// Replaces variables such as `$remote_addr` or `${request_id}` in the values of custom headers; `$$` is a dollar sign. A
    /// header whose value becomes empty is removed. Default: false. Pontoon extension.
    pub(crate) variables: bool,
    /// `Access-Control-Allow-Credentials`. Default: false.
    pub(crate) access_control_allow_credentials: bool,
    /// `Access-Control-Allow-Headers` of CORS preflight responses.
    pub(crate) access_control_allow_headers: Vec<String>,
    /// `Access-Control-Allow-Methods` of CORS preflight responses.
    pub(crate) access_control_allow_methods: Vec<String>,
    /// Allowed CORS origins; `*` means any.
    pub(crate) access_control_allow_origin_list: Vec<String>,
    /// Allowed CORS origins, as regular expressions.
    pub(crate) access_control_allow_origin_list_regex: Vec<String>,
    /// Value of `Access-Control-Expose-Headers`.
    pub(crate) access_control_expose_headers: Vec<String>,
    /// `Access-Control-Max-Age` of preflight responses, in seconds; 0 disables caching. Default: not sent.
    pub(crate) access_control_max_age: Option<i64>,
    /// Adds `Origin` to `Vary`. Default: false.
    pub(crate) add_vary_header: bool,
    /// Allowed hosts; requests for others get 500. Default: all.
    pub(crate) allowed_hosts: Vec<String>,
    /// Headers that can carry the host instead of `Host`.
    pub(crate) hosts_proxy_headers: Vec<String>,
    /// Deprecated and ignored: use `redirectScheme`.
    pub(crate) ssl_redirect: bool,
    /// Deprecated and ignored: use `redirectScheme`.
    pub(crate) ssl_temporary_redirect: bool,
    /// Deprecated and ignored: use `redirectRegex`.
    pub(crate) ssl_host: String,
    /// Headers and values that indicate that the client used TLS.
    #[schemars(transform = Mark::Headers)]
    pub(crate) ssl_proxy_headers: BTreeMap<String, String>,
    /// Deprecated and ignored: use `redirectRegex`.
    pub(crate) ssl_force_host: bool,
    /// `max-age` of `Strict-Transport-Security` (HSTS), in seconds. Default: not sent. Differs: a trusted proxy's
    /// `X-Forwarded-Proto: https` counts as TLS, which Traefik accepts only after a redirect middleware or with `sslProxyHeaders`.
    pub(crate) sts_seconds: Option<i64>,
    /// Adds `includeSubDomains` to HSTS. Default: false.
    pub(crate) sts_include_subdomains: bool,
    /// Adds `preload` to HSTS. Default: false.
    pub(crate) sts_preload: bool,
    /// Sends `Strict-Transport-Security` even without TLS. Default: false.
    #[serde(rename = "forceSTSHeader")]
    pub(crate) force_sts_header: bool,
    /// `X-Frame-Options: DENY`. Default: false.
    pub(crate) frame_deny: bool,
    /// Custom value of `X-Frame-Options`.
    pub(crate) custom_frame_options_value: String,
    /// `X-Content-Type-Options: nosniff`. Default: false.
    pub(crate) content_type_nosniff: bool,
    /// `X-XSS-Protection: 1; mode=block`. Default: false.
    pub(crate) browser_xss_filter: bool,
    /// Custom value of `X-XSS-Protection`.
    #[serde(rename = "customBrowserXSSValue")]
    pub(crate) custom_browser_xss_value: String,
    /// Value of `Content-Security-Policy`.
    pub(crate) content_security_policy: String,
    /// Value of `Content-Security-Policy-Report-Only`.
    pub(crate) content_security_policy_report_only: String,
    /// Value of `Public-Key-Pins`.
    #[schemars(transform = Mark::Public)]
    pub public_key: String,
    /// Value of `Referrer-Policy`.
    pub(crate) referrer_policy: String,
    /// Deprecated and ignored: use `permissionsPolicy`.
    pub(crate) feature_policy: String,
    /// Value of `Permissions-Policy`.
    pub(crate) permissions_policy: String,
    /// Disables `allowedHosts`, HSTS and key pins, for local development. Default: false.
    pub(crate) is_development: bool,
}

/// Variables of nginx and Caddy.
const FOREIGN_VARIABLES: [&str; 12] = [
    "$remote_addr",
    "$proxy_add_x_forwarded_for",
    "$host",
    "$http_",
    "$scheme",
    "$server_",
    "$request_",
    "{remote",
    "{host}",
    "{scheme}",
    "{uri}",
    "{http.",
];

impl Headers {
    fn declare_effects(&self, context: &BuildContext<'_>) {
        for (name, value) in &self.custom_request_headers {
            let effect = if value.is_empty() { Effect::RemovesHeader } else { Effect::SetsHeader };
            context.declare_headers(effect, [name]);
        }
        if !self.access_control_allow_origin_list.is_empty()
            || !self.access_control_allow_origin_list_regex.is_empty()
        {
            context.declare(Effect::AnswersPreflights);
        }
        let others =
            Self { custom_request_headers: BTreeMap::new(), variables: false, ..self.clone() };
        if !is_default(&others) {
            context.declare(Effect::EditsResponseHeaders);
        }
    }

    fn has_variables(&self, value: &str) -> bool {
        self.variables && value.contains('$')
    }

    /// Describes each value that expects a variable to be replaced.
    pub fn unreplaced_variables(&self) -> impl Iterator<Item = String> {
        let all = self.custom_request_headers.iter().chain(&self.custom_response_headers);
        let has_variable = |value: &str| FOREIGN_VARIABLES.iter().any(|it| value.contains(it));
        all.filter(move |(_, value)| !self.variables && has_variable(value)).map(|(name, _)| {
            format!(
                "the value of `{name}` is sent as it is written, without replacing variables: set `variables: true`; `X-Real-Ip` and the `X-Forwarded-` headers are set by default"
            )
        })
    }
}

impl Build for Headers {
    const SPAN: Option<&'static str> = Some("Headers");

    fn access(&self) -> Access {
        if self.allowed_hosts.is_empty() { Access::Open } else { Access::Restricted }
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if is_default(self) {
            return Err(BuildError::Other("headers configuration not valid".to_owned()));
        }
        if self.is_development && !self.allowed_hosts.is_empty() {
            context.warn("`allowedHosts` is not checked: remove `isDevelopment`");
        }
        if self.ssl_redirect {
            context.warn("`sslRedirect` is ignored, as in Traefik v3: use `redirectScheme`, or redirect on the entry point");
        }
        self.declare_effects(context);
        let (variables, removed) = (Variables::new(self)?, String::new());
        let sendable = |option: &'static str, headers: &'_ BTreeMap<String, String>| {
            let all = headers.iter();
            let sendable = all.filter(|(name, _)| custom::can_be_sent(option, name, context));
            // A header with variables is removed here, and set for each request.
            let fixed = sendable.map(|(name, value)| {
                (name, if self.has_variables(value) { &removed } else { value })
            });
            custom::edits(option, fixed)
        };
        let editor = Editor {
            request: Custom::of_requests(sendable(
                "customRequestHeaders",
                &self.custom_request_headers,
            )?),
            response: Custom::of_responses(sendable(
                "customResponseHeaders",
                &self.custom_response_headers,
            )?),
            variables,
            caching: CachingHeaders::new(
                self.custom_response_headers.iter().filter(|(_, it)| !self.has_variables(it)),
                self.custom_response_headers.iter().filter(|(_, it)| self.has_variables(it)),
            ),
            cors: Cors::new(self)?,
            security: Security::new(self)?,
        };
        context.hint(editor.cors.as_ref().and_then(Cors::hint));
        Ok(Arc::new(editor))
    }
}

/// On the way in: CORS, custom headers, security. On the way back in reverse, so that custom headers win.
struct Editor {
    request: Custom,
    response: Custom,
    variables: Option<Variables>,
    caching: CachingHeaders,
    cors: Option<Cors>,
    security: Option<Security>,
}

#[async_methods]
impl Middleware for Editor {
    fn reads_forwarded(&self) -> bool {
        self.as_inline().is_none() || self.request.affects_forwarded()
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some(preflight) = self.cors.as_ref().and_then(|cors| cors.preflight(&request)) {
            return Ok(preflight);
        }
        let origin = self.cors.as_ref().and_then(|cors| cors.allowed_origin(request.headers()));
        let values = self.variables.as_ref().map(|variables| variables.of(&request));
        self.request.request(&mut request);
        self.caching.announce(&mut request);
        let for_response = values.map(|values| values.set(&mut request));
        let security = self.security.as_ref();
        let mut response;
        if security.is_none_or(|security| security.is_host_allowed(&request)) {
            let over_tls = security.is_some_and(|security| security.is_over_tls(&request));
            // Errors become responses here already, since they get the headers, too.
            response = next.run(request).await.unwrap_or_else(ProxyError::into_response);
            self.edit(&mut response, over_tls);
        } else {
            response = plain_text(StatusCode::INTERNAL_SERVER_ERROR, "Bad Host\n");
            self.response.response(&mut response);
        }
        response.headers_mut().extend(for_response.into_iter().flatten());
        if let Some(cors) = &self.cors {
            cors.apply(response.headers_mut(), origin);
        }
        Ok(response)
    }

    fn as_inline(&self) -> Option<&dyn Inline> {
        let only_edits = self.cors.is_none()
            && self.variables.is_none()
            && self.security.as_ref().is_none_or(Security::only_edits);
        only_edits.then_some(self)
    }
}

impl Inline for Editor {
    fn request(&self, request: &mut Request, _: &Origin) -> Option<Response> {
        self.request.request(request);
        self.caching.announce(request);
        None
    }

    fn result(&self, result: &mut Result<Response, ProxyError>, origin: &Origin) {
        edit_response(result, |response| self.edit(response, origin.over_tls));
    }
}

impl Editor {
    fn edit(&self, response: &mut Response, over_tls: bool) {
        if let Some(security) = &self.security {
            security.apply(response.headers_mut(), over_tls);
        }
        self.response.response(response);
    }
}

#[cfg(test)]
mod tests;
