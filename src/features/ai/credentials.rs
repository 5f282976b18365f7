//! Credentials among the gateway's options: where they stand, and how the API shows them.

use pontoon_ai_formats::json;
use pontoon_base::hex;
use pontoon_middleware::plugin::config::SECRET_URN;
use pontoon_middleware::plugin::hub_names;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

const SECRETS: [&str; 12] = [
    "bindPassword",
    "clientJwtPrivateKey",
    "clientSecret",
    "secret",
    "sessionKey",
    "token",
    "apiKey",
    "headers",
    "signingSecret",
    "secretValues",
    "password",
    "jwksFile",
];
/// Options of the built-in Go plugins, which the user may have given any name.
const OF_ADAPTERS: [&str; 11] = [
    "bypassHeaders",
    "captchaSecretKey",
    "crowdsecAppsecKey",
    "crowdsecAppsecTLSCertificateBouncerKey",
    "crowdsecCapiPassword",
    "crowdsecLapiKey",
    "crowdsecLapiTLSCertificateBouncerKey",
    "jwksHeaders",
    "keys",
    "redisCachePassword",
    "secret",
];
const PLACEHOLDER: &str = "hidden:";

/// False for what may be the key itself, written where the name of its file or variable belongs.
fn is_name(text: &str) -> bool {
    text.contains(['/', '.']) || !text.contains(char::is_lowercase)
}

fn holds_credential(name: &str, value: &Value) -> bool {
    match (name.to_ascii_lowercase().as_str(), value) {
        ("tokenenv" | "tokenfile", Value::String(text)) => !is_name(text),
        ("baseurl" | "endpoint" | "jwksurl", Value::String(url)) => {
            url.replace("?api-version=", "").contains(['@', '?', '&']) || has_placeholder(url)
        }
        ("keys", keys) => !keys.as_array().is_some_and(|keys| keys.iter().all(Value::is_object)),
        _ => SECRETS.iter().any(|secret| secret.eq_ignore_ascii_case(name)),
    }
}

/// The token to use. The file provider has put that of `tokenFile` or `tokenEnv` in its place, and cleared those.
pub(crate) fn token<'a>(token: &'a str, file: &str, variable: &str) -> Result<&'a str, String> {
    let unread = |option: &str, name: &str| {
        let name = if is_name(name) { name } else { "…" };
        format!(
            "`{option}`: `{name}` is missing or empty, or is referenced outside a configuration file"
        )
    };
    match token.trim() {
        _ if !file.is_empty() => Err(unread("tokenFile", file)),
        _ if !variable.is_empty() => Err(unread("tokenEnv", variable)),
        token if token.starts_with(SECRET_URN) => {
            Err("`token` refers to a secret that Kubernetes has not provided".to_owned())
        }
        token if !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err("the token contains whitespace or a non-ASCII character".to_owned())
        }
        token => Ok(token),
    }
}

/// Shows `visit` each credential in the member `kind` of a service or a middleware.
pub fn each(kind: &str, options: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    fn walk(value: &mut Value, is_secret: bool, visit: &mut dyn FnMut(&mut Value)) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| walk(item, is_secret, visit)),
            Value::Object(members) => {
                for (name, mut inner) in std::mem::take(members) {
                    let is_secret = is_secret || holds_credential(&name, &inner);
                    walk(&mut inner, is_secret, visit);
                    // To YAML `{token:sk-1}`, without a blank, is a name that has no value.
                    let has_value_inside = inner.is_null() && name.contains([':', '=']);
                    let mut name = Value::String(name);
                    walk(&mut name, has_value_inside, visit);
                    members.insert(json::text(&name).to_owned(), inner);
                }
            }
            Value::String(text) if text.is_empty() || text.starts_with(SECRET_URN) => {}
            Value::String(_) | Value::Number(_) if is_secret => visit(value),
            _ => {}
        }
    }
    match (kind, options) {
        ("ai", options) => walk(options, false, visit),
        ("plugin", Value::Object(plugins)) => {
            let others = plugins.iter_mut().filter(|(name, _)| !hub_names::has_credentials(name));
            for (name, value) in others.filter_map(|(_, options)| options.as_object_mut()).flatten()
            {
                let is_secret = OF_ADAPTERS.iter().any(|secret| secret.eq_ignore_ascii_case(name));
                if is_secret || name.eq_ignore_ascii_case("provider") {
                    walk(value, is_secret, visit);
                }
            }
            for (_, options) in
                plugins.iter_mut().filter(|(name, _)| hub_names::has_credentials(name))
            {
                // A line `token:sk-1`, without a blank, is a text in the place of all options.
                let is_secret = json::text(options).contains([':', '=']);
                walk(options, is_secret, visit);
            }
        }
        _ => {}
    }
}

/// Shows `visit` each credential of a service or a middleware.
pub fn each_in(object: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    for (kind, options) in object.as_object_mut().into_iter().flatten() {
        each(kind, options, visit);
    }
}

/// What stands for a credential in a document that is read, and keeps it when the document is written back.
pub fn placeholder(credential: &Value) -> Value {
    format!("{PLACEHOLDER}{:.8}", hex::lower(&Sha256::digest(credential.to_string()))).into()
}

pub fn has_placeholder(text: &str) -> bool {
    text.contains(PLACEHOLDER)
}
