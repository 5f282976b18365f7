//! `sevensolutions/traefik-oidc-auth`, as a spelling of `plugin.oidc`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pontoon_config::secret::Mark;
use pontoon_config::value::Secret;
use pontoon_middleware::{BuildError, Shared};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Adapter, Context};

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    provider: Provider,
    scopes: Vec<String>,
    #[default("/oidc/callback".to_owned())]
    callback_uri: String,
    login_uri: String,
    #[default("/logout".to_owned())]
    logout_uri: String,
    post_login_redirect_uri: String,
    #[default("/".to_owned())]
    post_logout_redirect_uri: String,
    #[schemars(transform = Mark::Private)]
    authorization_params: BTreeMap<String, String>,
    bypass_authentication_rule: String,
    cookie_name_prefix: String,
    session_cookie: Cookie,
    unauthenticated_behavior: String,
    unauthorized_behavior: String,
    authorization: Authorization,
    headers: Vec<Header>,
}

/// The plugin takes its flags as texts, and once more as booleans.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Provider {
    #[schemars(transform = Mark::Url)]
    url: String,
    client_id: String,
    client_secret: Secret,
    client_jwt_private_key: Secret,
    ca_bundle: String,
    ca_bundle_file: String,
    #[serde(alias = "insecureSkipVerifyBool")]
    insecure_skip_verify: bool,
    #[serde(alias = "useClaimsFromUserInfoBool")]
    use_claims_from_user_info: bool,
    #[serde(alias = "validateIssuerBool")]
    validate_issuer: Option<bool>,
    valid_issuer: String,
    #[schemars(transform = Mark::Public)]
    token_validation: String,
    /// PKCE is always used.
    #[serde(rename = "usePkce", alias = "usePkceBool")]
    _use_pkce: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Cookie {
    path: String,
    domain: String,
    secure: Option<bool>,
    http_only: Option<bool>,
    same_site: String,
    max_age: u32,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Authorization {
    assert_claims: Vec<Assertion>,
    /// They always are.
    #[serde(rename = "checkOnEveryRequest")]
    _check_on_every_request: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Assertion {
    name: String,
    any_of: Vec<String>,
    all_of: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Header {
    name: String,
    #[schemars(transform = Mark::Private)]
    value: String,
    #[schemars(transform = Mark::Private)]
    values: String,
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let written = expanded(context.written, context.core.name.ends_with("@file"))?;
    let options: Options = Context { written: &written, ..*context }.options(&[
        "secret",
        "loglevel",
        "sessionstoragetype",
        "validpost",
    ])?;
    options.check()?;
    let Options { provider, session_cookie: cookie, .. } = &options;
    let source = if provider.token_validation == "AccessToken" { "access_token." } else { "" };
    let template = |header: &Header| {
        let text = header
            .value
            .replace(".claims.", &format!(".claims.{source}"))
            .replace("mapToJsonArray", "toJson");
        (header.name.clone(), text)
    };
    let bundle = context.text_or_file(
        "Provider.CABundleFile",
        &provider.ca_bundle,
        &provider.ca_bundle_file,
    )?;
    let decoded = bundle
        .strip_prefix("base64:")
        .and_then(|encoded| String::from_utf8(STANDARD.decode(encoded).ok()?).ok());
    let cookie_name = |kind: &str| {
        Some(&options.cookie_name_prefix)
            .filter(|it| !it.is_empty())
            .map(|prefix| format!("{prefix}.{kind}"))
    };
    let mut native = json!({
        "issuer": provider.url,
        "trustedIssuer": provider.valid_issuer,
        "disableIssuerCheck": provider.validate_issuer == Some(false),
        "clientId": provider.client_id,
        "clientSecret": provider.client_secret,
        "scopes": if options.scopes.is_empty() { json!(["openid", "profile", "email"]) } else { json!(options.scopes) },
        "authParams": options.authorization_params,
        "redirectUrl": options.callback_uri,
        "loginUrl": options.login_uri,
        "autoLogin": true,
        "disableLogin": options.behavior() == "Unauthorized",
        "logoutUrl": options.logout_uri,
        "postLoginRedirectUrl": options.post_login_redirect_uri,
        "postLogoutRedirectUrl": options.post_logout_redirect_uri,
        "logoutThroughCallback": true,
        "claims": condition(&options.authorization.assert_claims, source)?,
        "headerTemplates": options.headers.iter().map(template).collect::<BTreeMap<_, _>>(),
        "userInfo": provider.use_claims_from_user_info,
        "session": {
            "name": cookie_name("Session"), "path": cookie.path, "domain": cookie.domain, "secure": cookie.secure,
            "httpOnly": cookie.http_only, "sameSite": cookie.same_site, "expiry": Some(cookie.max_age).filter(|age| *age > 0),
        },
        "clientConfig": {"tls": {"ca": decoded.unwrap_or(bundle), "insecureSkipVerify": provider.insecure_skip_verify}},
    });
    remove_nulls(&mut native);
    context.delegate("oidc", &native)
}

impl Options {
    /// Before version 0.21, `UnauthorizedBehavior` said what `UnauthenticatedBehavior` says now.
    fn behavior(&self) -> &str {
        if self.unauthenticated_behavior.is_empty() {
            &self.unauthorized_behavior
        } else {
            &self.unauthenticated_behavior
        }
    }

    fn check(&self) -> Result<(), BuildError> {
        let second_router = "not supported: give those requests a router without this middleware";
        let checks = [
            (
                !self.bypass_authentication_rule.is_empty(),
                "BypassAuthenticationRule",
                second_router,
            ),
            (self.unauthenticated_behavior == "Forward", "UnauthenticatedBehavior", second_router),
            (self.unauthorized_behavior == "Forward", "UnauthorizedBehavior", second_router),
            (
                !self.provider.client_jwt_private_key.is_empty(),
                "Provider.ClientJwtPrivateKey",
                "not supported: use `ClientSecret`",
            ),
            (
                !matches!(&*self.provider.token_validation, "" | "IdToken" | "AccessToken"),
                "Provider.TokenValidation",
                "must be `IdToken` or `AccessToken`",
            ),
            (
                self.headers.iter().any(|header| !header.values.is_empty()),
                "Headers.Values",
                "not supported: use `Value` with `join`",
            ),
        ];
        checks
            .into_iter()
            .find(|(fails, ..)| *fails)
            .map_or(Ok(()), |(_, option, problem)| Err(BuildError::option(option, problem)))
    }
}

/// The assertions in the language of `claims`.
fn condition(assertions: &[Assertion], source: &str) -> Result<Option<String>, BuildError> {
    let mut terms = Vec::new();
    for Assertion { name, any_of, all_of } in assertions {
        let name = name.trim_start_matches("$.").trim_end_matches("[*]");
        if name.is_empty()
            || name.contains(['[', '*'])
            || any_of
                .iter()
                .chain(all_of)
                .map(String::as_str)
                .chain([name])
                .any(|text| text.contains('`') || text.contains("${"))
        {
            return Err(BuildError::option(
                "Authorization.AssertClaims",
                format!("`{name}` must be a path with dots, and its values plain text"),
            ));
        }
        terms.push(format!("Exists(`{source}{name}`)"));
        terms.extend(
            (!any_of.is_empty())
                .then(|| format!("OneOf(`{source}{name}`, `{}`)", any_of.join("`, `"))),
        );
        terms.extend(all_of.iter().map(|value| format!("Equals(`{source}{name}`, `{value}`)")));
    }
    Ok((!terms.is_empty()).then(|| terms.join(" && ")))
}

/// With the values of `${VARIABLE}`. Whoever can write a label or use the API must not get at the environment.
fn expanded(value: &Value, may_read: bool) -> Result<Value, BuildError> {
    Ok(match value {
        Value::Array(items) => items.iter().map(|item| expanded(item, may_read)).collect::<Result<_, _>>()?,
        Value::Object(members) => {
            Value::Object(members.iter().map(|(name, item)| Ok((name.clone(), expanded(item, may_read)?))).collect::<Result<_, BuildError>>()?)
        }
        other => match other.as_str().and_then(|text| text.strip_prefix("${")?.strip_suffix('}')) {
            Some(name) => std::env::var(name).ok().filter(|_| may_read).map(Value::from).ok_or_else(|| {
                BuildError::Other(format!("the variable `{name}` is not set on this peer, or is named outside a configuration file"))
            })?,
            None => other.clone(),
        },
    })
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    }
}
