//! `plugin.oAuthIntrospection`: admits requests whose token the authorization server calls active (RFC 7662).

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use pontoon_base::clock;
use pontoon_base::lookups::Lookups;
use pontoon_config::secret::Mark;
use pontoon_config::value::{self, ClientTls, Secret};
use pontoon_http::fields::canonical;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_identity::claims;
use pontoon_identity::client::{self, Client};
use pontoon_identity::credentials;
use pontoon_identity::predicate::{Facts, Predicate};
use pontoon_json::get;
use pontoon_middleware::claimed::{Names, claim};
use pontoon_middleware::{BuildContext, Middleware, Next, Shared, optional_header};
use pontoon_options::options;
use pontoon_template::Template;
use regex::Regex;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::page;
use crate::secret::{Digest, digest};

const TOKEN_BYTES_MAX: usize = 16 << 10;
const KNOWN_MAX: usize = 20_000;

/// Requires a token that the authorization server confirms; others get 401, and all get 503 while it is down.
#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Options {
    /// Where the token is; at least one place is required.
    token_source: TokenSource,
    /// The introspection endpoint.
    client_config: ClientConfig,
    /// Condition on the introspection response; 403 if it is false. Default: none.
    #[schemars(with = "Option<String>")]
    claims: Option<Predicate>,
    /// Maps request headers to members of the introspection response. Default: none.
    #[schemars(transform = Mark::Public)]
    forward_headers: BTreeMap<String, String>,
    /// Member for the user in the access log. Default: `sub`.
    username_claim: Option<String>,
    /// Keeps the token in the upstream request. Default: false.
    forward_authorization: bool,
    /// How long an active token is not asked about again, never past its `exp`. Default: 5s. Pontoon extension.
    #[default(value::Duration::from_secs(5))]
    cache_duration: value::Duration,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct TokenSource {
    /// Name of a header. Default: none.
    header: String,
    /// Scheme before the token in that header. Default: `Bearer` for `Authorization`, otherwise none.
    header_auth_scheme: String,
    /// Name of a query parameter. Default: none.
    query: String,
    /// Name of a cookie. Default: none.
    cookie: String,
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ClientConfig {
    /// URL of the endpoint. Required.
    #[schemars(transform = Mark::Url)]
    url: String,
    /// Headers of the call, such as this client's `Authorization`. Values are Go templates, with `.Request.Header.Get "NAME"`. Default: none.
    headers: BTreeMap<String, Secret>,
    /// Sent as `token_type_hint`. Default: none.
    #[schemars(transform = Mark::Public)]
    token_type_hint: String,
    /// Timeout of a call in seconds. Default: 5.
    #[default(5)]
    timeout_seconds: u16,
    /// Retries of a failed call. Default: 3.
    #[default(3)]
    max_retries: u8,
    /// TLS settings.
    tls: ClientTls,
}

pub(crate) fn form_headers() -> HeaderMap {
    let values =
        [(CONTENT_TYPE, "application/x-www-form-urlencoded"), (ACCEPT, "application/json")];
    values.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
}

pub(crate) fn build(options: Options, context: &BuildContext<'_>) -> Result<Shared, String> {
    /// The template engine has no methods.
    static GET: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"\.Request\.Header\.Get\s+"([\w-]+)""#).expect("the pattern is valid")
    });
    let (source, config) = (&options.token_source, &options.client_config);
    let header =
        optional_header("tokenSource.header", &source.header).map_err(|error| error.to_string())?;
    if header.is_none() && source.query.is_empty() && source.cookie.is_empty() {
        return Err("set one of `header`, `query` and `cookie` in `tokenSource`".to_owned());
    }
    let (mut fixed, mut templates) = (BTreeMap::new(), Vec::new());
    for (name, value) in &config.headers {
        let text = crate::resolved("clientConfig.headers", value)?;
        if !text.contains("{{") {
            fixed.insert(name.clone(), value.clone());
            continue;
        }
        let text = GET.replace_all(text, |found: &regex::Captures<'_>| {
            format!("(index .Request.Header \"{}\")", canonical(&found[1].to_ascii_lowercase()))
        });
        let parsed = name.parse().ok().zip(Template::parse(&text).ok());
        templates.push(parsed.ok_or_else(|| {
            format!("`clientConfig.headers.{name}` is not a valid header with a template")
        })?);
    }
    let settings = client::Options {
        headers: fixed,
        timeout_seconds: config.timeout_seconds,
        max_retries: config.max_retries,
        tls: config.tls.clone(),
    };
    let forwarded = claims::forwarded(&options.forward_headers)?;
    let withheld = header.clone().filter(|_| !options.forward_authorization);
    Ok(Arc::new(Guard {
        name: context.name.to_owned(),
        client: Client::new("clientConfig.url", &config.url, settings)?,
        names: forwarded.iter().map(|(name, _)| name.clone()).chain(withheld).collect(),
        known: Lookups::new(KNOWN_MAX),
        options,
        header,
        templates,
        forwarded,
    }))
}

/// The response for an active token, `None` for another, or why the server has not told.
type Verdict = Result<Option<Arc<Value>>, Arc<client::Error>>;

struct Guard {
    name: String,
    options: Options,
    header: Option<HeaderName>,
    client: Client,
    templates: Vec<(HeaderName, Template)>,
    forwarded: Vec<(HeaderName, String)>,
    /// Headers that are removed from the client's request.
    names: Names,
    known: Lookups<Digest, Verdict>,
}

impl Guard {
    fn take_token(&self, request: &mut Request) -> Option<String> {
        let TokenSource { header_auth_scheme: scheme, query, cookie, .. } =
            &self.options.token_source;
        let in_header = self.header.as_ref().and_then(|name| {
            let scheme = if scheme.is_empty() && name == AUTHORIZATION { "Bearer" } else { scheme };
            credentials::in_header(request.headers(), name, scheme).map(str::to_owned)
        });
        let mut copy = self.options.forward_authorization.then(|| request.for_retry());
        let source = copy.as_mut().unwrap_or(request);
        let (in_query, in_cookie) =
            (credentials::take_parameter(source, query), credentials::take_cookie(source, cookie));
        in_header
            .or(in_query)
            .or(in_cookie)
            .filter(|token| (1..=TOKEN_BYTES_MAX).contains(&token.len()))
    }

    fn rendered_headers(&self, request: &Request) -> Vec<(HeaderName, HeaderValue)> {
        let render = |(name, template): &(HeaderName, Template)| {
            let headers = request.headers().keys().filter_map(|name| {
                Some((canonical(name.as_str()), request.headers().get(name)?.to_str().ok()?))
            });
            let url = json!({"Path": request.uri().path(), "RawQuery": request.uri().query().unwrap_or_default()});
            let facts = json!({"Request": {"Method": request.method().as_str(), "Host": request.host(), "URL": url, "Header": headers.collect::<Value>()}});
            Some((
                name.clone(),
                client::sensitive(&template.render_text(facts).ok()?.replace("<no value>", ""))?,
            ))
        };
        self.templates.iter().filter_map(render).collect()
    }

    async fn introspect(
        &self,
        token: &str,
        rendered: Vec<(HeaderName, HeaderValue)>,
    ) -> (Verdict, Duration) {
        let form = {
            let hint = Some(("token_type_hint", &*self.options.client_config.token_type_hint))
                .filter(|(_, hint)| !hint.is_empty());
            form_urlencoded::Serializer::new(String::new())
                .append_pair("token", token)
                .extend_pairs(hint)
                .finish()
        };
        let mut headers = form_headers();
        headers.extend(rendered);
        let answer = match self.client.ask_with(Method::POST, headers, form.into()).await {
            Ok(answer) if answer.is_object() => answer,
            Ok(_) => {
                return (
                    Err(Arc::new(client::Error::Unusable(
                        "its response is not a JSON object".to_owned(),
                    ))),
                    Duration::ZERO,
                );
            }
            Err(error) => return (Err(Arc::new(error)), Duration::ZERO),
        };
        let until = get(&answer, "exp")
            .as_f64()
            .map(|exp| Duration::try_from_secs_f64(exp.max(0.0)).unwrap_or(Duration::MAX));
        let left = until.unwrap_or(Duration::MAX).saturating_sub(clock::now());
        if get(&answer, "active") != true || left.is_zero() {
            return (Ok(None), Duration::ZERO);
        }
        (Ok(Some(Arc::new(answer))), left.min(self.options.cache_duration.into()))
    }
}

fn unauthorized(message: &'static str, challenge: &'static str) -> Response {
    let mut response = page::text(StatusCode::UNAUTHORIZED, message);
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    response
}

#[async_trait]
impl Middleware for Guard {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let rendered = self.rendered_headers(&request);
        let Some(token) = self.take_token(&mut request) else {
            return Ok(unauthorized("the request has no token", "Bearer"));
        };
        let key = digest(
            &rendered
                .iter()
                .map(|(_, value)| value.as_bytes())
                .chain([token.as_bytes()])
                .collect::<Vec<_>>(),
        );
        let answer = match self.known.get(key, Box::pin(self.introspect(&token, rendered))).await {
            Ok(Some(answer)) => answer,
            Ok(None) => {
                return Ok(unauthorized(
                    "the token is not active",
                    "Bearer error=\"invalid_token\"",
                ));
            }
            Err(error) => {
                return Ok(page::unavailable(&self.name, "the authorization server", &error));
            }
        };
        request.exchange().record().username =
            claims::username(&answer, self.options.username_claim.as_deref());
        if self
            .options
            .claims
            .as_ref()
            .is_some_and(|wanted| !wanted.holds(Facts::of(&answer), false))
        {
            return Ok(page::text(
                StatusCode::FORBIDDEN,
                "the claims of the token do not allow this",
            ));
        }
        claim(&mut request, &self.names, |headers| {
            for (name, path) in &self.forwarded {
                for value in claims::header_values(&answer, path) {
                    headers.append(name, value);
                }
            }
        });
        next.run(request).await
    }
}
