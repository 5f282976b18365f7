//! OAuth's protected resource metadata (RFC 9728): where a client without a token learns who issues one.

use ::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, WWW_AUTHENTICATE};
use ::http::{HeaderValue, Method, Uri};
use bytes::Bytes;
use pontoon_ai_formats::Failure;
use pontoon_ai_formats::json::{compact, items, text};
use pontoon_http::{Request, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::body;

const WELL_KNOWN: &str = "/.well-known/oauth-protected-resource";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// URL of the protected resource. A token must have it as its `aud`, unless the `jwt` middleware checks another audience.
    resource: String,
    /// URLs of its authorization servers.
    authorization_servers: Vec<String>,
    /// Supported OAuth scopes. Default: none.
    scopes_supported: Vec<String>,
    /// URL of its documentation. Default: none.
    resource_documentation: Option<String>,
}

/// Noted by `jwt` for the token that it has accepted: whether its own options have checked `aud`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AudienceChecked(pub bool);

pub struct Resource {
    uri: Uri,
    /// Of the resource itself.
    path: String,
    metadata: Bytes,
    challenge: HeaderValue,
}

impl Resource {
    pub(super) fn new(options: &Options) -> Result<Self, String> {
        let wrong = "`resourceMetadata.resource` must be the URL that clients use, such as \
             `https://mcp.example.com/mcp`";
        let uri: Uri = options.resource.parse().map_err(|_invalid| wrong)?;
        let (scheme, host) = uri.scheme().zip(uri.authority()).ok_or(wrong)?;
        let path = uri.path().trim_end_matches('/').to_owned();
        let challenge = format!("Bearer resource_metadata=\"{scheme}://{host}{WELL_KNOWN}{path}\"");
        let metadata = compact(json!({
            "resource": options.resource,
            "authorization_servers": options.authorization_servers,
            "scopes_supported": options.scopes_supported,
            "resource_documentation": options.resource_documentation,
            "bearer_methods_supported": ["header"],
        }));
        Ok(Self {
            uri,
            path,
            metadata: metadata.to_string().into(),
            challenge: challenge.parse().map_err(|_invalid| wrong)?,
        })
    }

    /// True if a token with these claims was issued for this resource (RFC 8707). Issuers differ in case and in a final slash.
    pub(super) fn is_audience_of(&self, claims: &Value) -> bool {
        let audiences = items(&claims["aud"]).iter().chain([&claims["aud"]]);
        audiences.filter_map(|audience| text(audience).parse::<Uri>().ok()).any(|uri| {
            (uri.scheme(), uri.authority(), uri.query())
                == (self.uri.scheme(), self.uri.authority(), self.uri.query())
                && uri.path().trim_end_matches('/') == self.path
        })
    }

    /// The metadata, if `request` asks for it.
    pub(super) fn serve(&self, request: &Request) -> Option<Response> {
        let below = request.uri().path().trim_end_matches('/').strip_prefix(WELL_KNOWN)?;
        (request.method() == Method::GET && (below.is_empty() || below == self.path)).then(|| {
            let mut response = body::answer(body::JSON, self.metadata.clone());
            response
                .headers_mut()
                .insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            response
        })
    }
}

/// For a client that has not shown who it is. The metadata of a `resource` behind the guard is public.
pub fn unauthorized(
    request: &Request,
    resource: Option<&Resource>,
    code: &str,
    message: &str,
) -> Response {
    resource.and_then(|resource| resource.serve(request)).unwrap_or_else(|| {
        let mut response = body::refusal(body::dialect(request), Failure::new(401, code, message));
        let challenge = resource
            .map_or(HeaderValue::from_static("Bearer"), |resource| resource.challenge.clone());
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        response
    })
}
