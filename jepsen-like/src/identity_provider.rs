//! An `OpenID` provider that logs anybody in. Its code is the login's nonce, and it signs with the client's secret.

use std::sync::{Arc, OnceLock};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::server::{self, ReceivedRequest};

const CLIENT: &str = "jepsen";
const SECRET: &str = "a-secret-that-protects-nothing-at-all";

/// Returns the options of a middleware that uses it.
pub(crate) async fn start(servers: &mut JoinSet<()>) -> std::io::Result<Value> {
    let known = Arc::new(OnceLock::<String>::new());
    let own = known.clone();
    let address = server::start(servers, move |asked| {
        respond(own.get().map_or("", String::as_str), asked).to_string().into_bytes()
    })
    .await?;
    let issuer = known.get_or_init(|| format!("http://{address}"));
    Ok(
        json!({ "issuer": issuer, "clientId": CLIENT, "clientSecret": SECRET, "redirectUrl": "/callback", "logoutUrl": "/logout" }),
    )
}

/// The target that a user comes back to from `location`.
pub(crate) fn callback(location: &str) -> Option<String> {
    Some(format!(
        "/callback?code={}&state={}",
        parameter(location, "nonce")?,
        parameter(location, "state")?
    ))
}

fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn respond(issuer: &str, asked: &ReceivedRequest) -> Value {
    let form = String::from_utf8_lossy(&asked.body);
    let Some(code) = parameter(&form, "code") else {
        return json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
            "id_token_signing_alg_values_supported": ["HS256"],
        });
    };
    // Its times suit any clock that a peer may be given.
    let claims = json!({ "iss": issuer, "aud": CLIENT, "sub": code, "nonce": code, "iat": 0, "exp": 1_u64 << 40 });
    let signed = [json!({ "alg": "HS256" }), claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), signed.as_bytes());
    json!({ "access_token": "any", "id_token": format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)) })
}
