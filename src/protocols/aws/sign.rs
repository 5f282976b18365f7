//! AWS Signature Version 4, for requests whose path and query stand as they are signed.

use aws_lc_rs::hmac::{HMAC_SHA256, Key, Tag, sign};
use http::HeaderValue;
use http::header::{AUTHORIZATION, HOST, HeaderName};
use pontoon_base::{date, hex};
use pontoon_config::value::Secret;
use sha2::{Digest as _, Sha256};

use super::Call;

const DATE: HeaderName = HeaderName::from_static("x-amz-date");
const TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// Who asks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Keys {
    pub id: String,
    pub secret: Secret,
    /// Of keys that do not last; empty: none.
    pub token: Secret,
}

/// What a signature counts for.
pub(super) struct Scope<'a> {
    pub(super) region: &'a str,
    pub(super) service: &'a str,
    /// In Unix seconds.
    pub(super) time: u64,
}

/// Adds date, token and signature to the headers of a call. `host` is signed too, and sent as it is.
pub(super) fn sign_call(call: &mut Call<'_>, keys: &Keys, scope: &Scope<'_>) -> Option<()> {
    let Call { method, target, headers, body } = call;
    let moment = date::compact(scope.time);
    let (day, _) = moment.split_once('T')?;
    headers.insert(DATE, HeaderValue::try_from(&moment).ok()?);
    if !keys.token.is_empty() {
        let mut token = HeaderValue::from_str(keys.token.expose()).ok()?;
        token.set_sensitive(true);
        headers.insert(TOKEN, token);
    }
    debug_assert!(headers.contains_key(HOST), "it is a part of the signature");
    let mut named: Vec<(&str, &str)> = Vec::new();
    for (name, value) in &*headers {
        named.push((name.as_str(), value.to_str().ok()?.trim()));
    }
    named.sort_unstable();
    let lines: Vec<String> =
        named.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = named.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let digest = |bytes: &[u8]| hex::lower(&Sha256::digest(bytes));
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let request =
        format!("{method}\n{path}\n{query}\n{}\n{names}\n{}", lines.concat(), digest(body));
    let within = format!("{day}/{}/{}/aws4_request", scope.region, scope.service);
    let text = format!("AWS4-HMAC-SHA256\n{moment}\n{within}\n{}", digest(request.as_bytes()));

    let first = format!("AWS4{}", keys.secret.expose());
    let mut key = hash(first.as_bytes(), day);
    for part in [scope.region, scope.service, "aws4_request", &text] {
        key = hash(key.as_ref(), part);
    }
    let signature = hex::lower(key.as_ref());
    let mut value = HeaderValue::try_from(format!(
        "AWS4-HMAC-SHA256 Credential={}/{within}, SignedHeaders={names}, Signature={signature}",
        keys.id
    ))
    .ok()?;
    value.set_sensitive(true);
    headers.insert(AUTHORIZATION, value);
    Some(())
}

fn hash(key: &[u8], text: &str) -> Tag {
    sign(&Key::new(HMAC_SHA256, key), text.as_bytes())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{HeaderMap, Method};

    use super::*;

    /// `post-vanilla` and `post-sts-header-before` of AWS's own test suite.
    #[test]
    fn signatures_are_those_of_the_test_suite() {
        let keys = Keys {
            id: "AKIDEXAMPLE".to_owned(),
            secret: Secret::from("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned()),
            token: Secret::default(),
        };
        let time = 1_440_938_160;
        let scope = Scope { region: "us-east-1", service: "service", time };
        let signature = |keys: &Keys| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("example.amazonaws.com"));
            let mut call = Call { method: Method::POST, target: "/", headers, body: Bytes::new() };
            sign_call(&mut call, keys, &scope).unwrap();
            call.headers[AUTHORIZATION].to_str().unwrap().to_owned()
        };
        assert_eq!(
            signature(&keys),
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
             SignedHeaders=host;x-amz-date, \
             Signature=5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b"
        );
        let token = "AQoDYXdzEPT//////////wEXAMPLEtc764bNrC9SAPBSM22wDOk4x4HIZ8j4FZTwdQWLWsKWHGBuFqwAeMicRXmxfpSPfIeoIYRqTflfKD8YUuwthAx7mSEI/qkPpKPi/kMcGdQrmGdeehM4IC1NtBmUpp2wUE8phUZampKsburEDy0KPkyQDYwT7WZ0wq5VSXDvp75YU9HFvlRd8Tx6q6fE8YQcHNVXAkiY9q6d+xo0rKwT38xVqr7ZD0u0iPPkUL64lIZbqBAz+scqKmlzm8FDrypNC9Yjc8fPOLn9FX9KSYvKTr4rvx3iSIlTJabIQwj2ICCR/oLxBA==";
        let keys = Keys { token: Secret::from(token.to_owned()), ..keys };
        let expected = "85d96828115b5dc0cfc3bd16ad9e210dd772bbebba041836c64533a82be05ead";
        assert!(signature(&keys).ends_with(expected), "{}", signature(&keys));
    }
}
