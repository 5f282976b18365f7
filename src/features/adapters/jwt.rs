//! `traefik-plugins/traefik-jwt-plugin`, as a spelling of `plugin.jwt`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_config::secret::Mark;
use pontoon_config::value::Secret;
use pontoon_http::{
    Failure, FoundToken, FromService, Needs, ProxyError, Request, Response, cookies,
};
use pontoon_middleware::claimed::{Names, claim};
use pontoon_middleware::effect::{Credential, Effect};
use pontoon_middleware::{BuildError, Middleware, Next, Shared, optional_header};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::special::Special::{self, Ignored, Protective, Replaced, Unsupported};
use crate::{Adapter, Context, respond};

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    keys: Vec<Secret>,
    #[default(true)]
    required: bool,
    payload_fields: Vec<String>,
    alg: String,
    aud: String,
    jwks_headers: BTreeMap<String, Secret>,
    #[schemars(transform = Mark::Public)]
    jwt_headers: BTreeMap<String, String>,
    jwt_sources: Vec<Source>,
    #[schemars(transform = Mark::Public)]
    jwt_cookie_key: String,
    #[schemars(transform = Mark::Public)]
    jwt_query_key: String,
    /// Pontoon extension.
    allow_unverified_email: bool,
    /// Pontoon extension. With `false`, streams end when their token expires.
    #[default(true)]
    keep_streams: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Source {
    r#type: String,
    #[schemars(transform = Mark::Public)]
    key: String,
}

const SPECIAL: &[Special] = &[
    Replaced(&["ForceRefreshKeys"], "an unknown key always refreshes the key set"),
    Unsupported(&["OpaUrl"], "use `claims` of `plugin.jwt`, or `forwardAuth`"),
    Replaced(
        &[
            "OpaAllowField",
            "OpaBody",
            "OpaDebugMode",
            "OpaHeaders",
            "OpaHttpStatusField",
            "OpaResponseHeaders",
        ],
        "it needs `OpaUrl`",
    ),
    Ignored(&["Iss"], "the original does not check it either; use `issuer` of `plugin.jwt`"),
    Unsupported(
        &["Algorithm", "Allowed*", "Audience", "Claims", "Issuer"],
        "use `Alg`, `Aud` or `plugin.jwt`",
    ),
    Protective(&["Alg", "Aud", "JwtHeaders", "PayloadFields"]),
];

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(SPECIAL)?;
    let (urls, keys): (Vec<_>, Vec<_>) =
        options.keys.iter().map(|key| key.expose().trim()).partition(|key| key.starts_with("http"));
    if options.keys.is_empty() {
        return Err(BuildError::option("Keys", "must list public keys, or URLs of key sets"));
    }
    let required: Vec<_> =
        options.payload_fields.iter().map(|field| format!("Exists(`{field}`)")).collect();
    let key_sets: Vec<_> = urls.iter().map(|url| json!({"jwksUrl": url})).collect();
    let native = json!({
        "publicKey": keys.join("\n"),
        "trustedIssuers": key_sets,
        "keepStreams": options.keep_streams,
        "clientConfig": {"headers": options.jwks_headers},
        "audience": options.aud,
        "claims": (!required.is_empty()).then(|| required.join(" && ")),
        "forwardHeaders": options.jwt_headers,
        "forwardAuthorization": true,
        "allowUnverifiedEmail": options.allow_unverified_email,
    });
    let mut sources = options.jwt_sources;
    if sources.is_empty() {
        let usual = [
            ("bearer", "Authorization".to_owned()),
            ("cookie", options.jwt_cookie_key),
            ("query", options.jwt_query_key),
        ];
        sources.extend(
            usual
                .into_iter()
                .filter(|(_, key)| !key.is_empty())
                .map(|(kind, key)| Source { r#type: kind.to_owned(), key }),
        );
    }
    if !sources
        .iter()
        .all(|source| ["bearer", "header", "cookie", "query"].contains(&&*source.r#type))
    {
        return Err(BuildError::option(
            "JwtSources",
            "`type` must be `bearer`, `header`, `cookie` or `query`",
        ));
    }
    let claimed = options
        .jwt_headers
        .keys()
        .filter_map(|name| optional_header("JwtHeaders", name).transpose());
    let mut effects = context.core.effects.take();
    let verifier = context.delegate("jwt", &native)?;
    // The verifier does not look for the token, so its declarations do not apply.
    effects.extend(options.required.then(|| requirement(&sources)));
    context.core.effects.replace(effects);
    Ok(Arc::new(Jwt {
        verifier,
        sources,
        algorithm: options.alg,
        is_required: options.required,
        claimed: claimed.collect::<Result<_, _>>()?,
    }))
}

fn requirement(sources: &[Source]) -> Effect {
    let headers = sources.iter().map(|source| {
        let scheme = match &*source.r#type {
            "bearer" => "Bearer",
            "header" => "",
            _ => return None,
        };
        Some((optional_header("JwtSources", &source.key).ok()??, scheme.to_owned()))
    });
    let headers = headers.collect::<Option<Vec<_>>>().unwrap_or_default();
    Effect::Requires(Credential { headers, ..Credential::default() })
}

/// The token's header, which is not verified yet; `None` if the text is no JWT.
fn header_of(token: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split_once('.')?.0).ok()?).ok()
}

impl Source {
    fn token(&self, request: &Request) -> Option<String> {
        let header = || request.headers().get(&self.key)?.to_str().ok();
        let token = match &*self.r#type {
            "bearer" => {
                header()?
                    .split_once(' ')
                    .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?
                    .1
            }
            "header" => header()?,
            "cookie" => cookies::get(request.headers(), &self.key)?,
            _ => {
                return form_urlencoded::parse(request.uri().query()?.as_bytes())
                    .find(|(name, _)| *name == self.key)
                    .map(|(_, it)| it.into());
            }
        };
        Some(token.to_owned())
    }
}

struct Jwt {
    verifier: Shared,
    sources: Vec<Source>,
    /// Empty for any that fits a key.
    algorithm: String,
    is_required: bool,
    claimed: Names,
}

#[async_methods]
impl Middleware for Jwt {
    fn needs(&self) -> Needs {
        let in_query = self.sources.iter().filter(|source| source.r#type == "query");
        in_query.map(|source| Needs::query_credential(&source.key)).collect()
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        // Where a token is optional, the application may have opaque tokens of its own.
        let token = self
            .sources
            .iter()
            .filter_map(|source| source.token(&request))
            .find(|it| self.is_required || it.contains(['.', '%']));
        let Some(token) = token else {
            if self.is_required {
                return Ok(respond::reject(StatusCode::FORBIDDEN, "the request has no token"));
            }
            claim(&mut request, &self.claimed, |_| ());
            return next.run(request).await;
        };
        let has_algorithm =
            |header: Value| header.get("alg").and_then(Value::as_str) == Some(&*self.algorithm);
        if !self.algorithm.is_empty() && !header_of(&token).is_some_and(has_algorithm) {
            return Ok(respond::reject(
                StatusCode::FORBIDDEN,
                "the token's algorithm is not `Alg`",
            ));
        }
        request.extensions_mut().insert(FoundToken(token));
        let mut response = self.verifier.handle(request, next).await?;
        let is_own = response.extensions().get::<FromService>().is_none()
            && response.extensions().get::<Failure>().is_none();
        if is_own && response.status() == StatusCode::UNAUTHORIZED {
            *response.status_mut() = StatusCode::FORBIDDEN;
        }
        Ok(response)
    }
}
