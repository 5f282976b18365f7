//! Calls of providers' own APIs: JSON, forms and texts over HTTP.

use std::future::Future;
use std::time::Duration;

use dns_update::Error;
use dns_update::http::{HttpClient, HttpClientBuilder};
use http::Method;
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Tries after one that the provider was too busy for.
const TRIES: u32 = 3;
/// A token is not used in the last minutes of its life.
const EARLY: Duration = Duration::from_mins(5);
/// Longest time that a token is believed to last.
const LASTS_MAX: Duration = Duration::from_hours(12);
pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// One server, with what each request to it says.
pub(super) struct Api {
    client: HttpClient,
    base: String,
}

/// Headers, by name.
pub(super) type Headers<'a> = &'a [(&'static str, &'a str)];

impl Api {
    pub(super) fn new(base: &str, limit: Duration, headers: Headers<'_>) -> Self {
        let client = HttpClientBuilder::new().with_timeout(Some(limit));
        let client = client.set_header("accept", "application/json");
        let client =
            headers.iter().fold(client, |client, (name, value)| client.set_header(name, value));
        Self { client: client.build(), base: base.trim_end_matches('/').to_owned() }
    }

    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Calls for JSON; no answer counts as an empty object. `body` is sent unless it is null.
    pub(super) async fn json(
        &self,
        method: Method,
        path: &str,
        headers: Headers<'_>,
        body: &Value,
    ) -> Result<Value, Refused> {
        let request = self.client.request(method, format!("{}{path}", self.base));
        let request =
            headers.iter().fold(request, |request, (name, value)| request.set_header(name, value));
        let request =
            if body.is_null() { request } else { request.with_raw_body(body.to_string()) };
        request.send_with_retry(TRIES).await.map_err(Refused)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, Refused> {
        self.json(Method::GET, path, &[], &Value::Null).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, Refused> {
        self.json(Method::POST, path, &[], body).await
    }

    /// Calls for a text, with a body of any type.
    pub(super) async fn text(
        &self,
        method: Method,
        path: &str,
        kind: &str,
        body: String,
    ) -> Result<String, Refused> {
        let request = self.client.request(method, format!("{}{path}", self.base));
        let request = if body.is_empty() {
            request
        } else {
            request.set_header("content-type", kind).with_raw_body(body)
        };
        request.send_raw().await.map_err(Refused)
    }
}

/// Why a call has failed.
#[derive(Debug)]
pub(super) struct Refused(Error);

impl Refused {
    /// There is no such thing.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self.0, Error::NotFound)
    }

    /// Whether the provider's answer has this text.
    pub(super) fn says(&self, text: &str) -> bool {
        matches!(&self.0, Error::Api(told) if told.contains(text))
    }
}

impl From<String> for Refused {
    fn from(reason: String) -> Self {
        Self(Error::Api(reason))
    }
}

impl From<Refused> for String {
    fn from(Refused(error): Refused) -> Self {
        match error {
            Error::Unauthorized => "the provider does not accept the credentials".to_owned(),
            error => error.to_string(),
        }
    }
}

/// A token that does not last: it is asked for again before it ends.
#[derive(Default)]
pub(super) struct Lent(Mutex<Option<(String, Instant)>>);

impl Lent {
    /// `ask` gives a token and how long that lasts.
    pub(super) async fn token(
        &self,
        ask: impl Future<Output = Result<(String, Duration), String>>,
    ) -> Result<String, String> {
        let mut known = self.0.lock().await;
        if let Some((token, end)) = &*known
            && Instant::now() + EARLY < *end
        {
            return Ok(token.clone());
        }
        let (token, lasts) = ask.await?;
        *known = Some((token.clone(), Instant::now() + lasts.min(LASTS_MAX)));
        Ok(token)
    }
}

/// The answer of an authority that gives tokens out (RFC 6749 §5.1).
pub(super) fn granted(answer: &Value) -> Result<(String, Duration), String> {
    let token = answer.get("access_token").and_then(Value::as_str);
    let token = token.ok_or("no token was given")?.to_owned();
    // Some tell a number as a text.
    let lasts = answer.get("expires_in").map(ToString::to_string).unwrap_or_default();
    let lasts = lasts.trim_matches('"').parse().unwrap_or(300);
    Ok((token, Duration::from_secs(lasts)))
}

/// The name of a record within its zone; empty for the zone itself.
pub(super) fn within<'a>(name: &'a str, zone: &str) -> &'a str {
    let name = name.trim_end_matches('.');
    let zone = zone.trim_end_matches('.');
    name.strip_suffix(zone).map_or(name, |rest| rest.trim_end_matches('.'))
}

/// A text in an answer (RFC 6901); empty where there is none.
pub(super) fn text_at<'a>(answer: &'a Value, place: &str) -> &'a str {
    answer.pointer(place).and_then(Value::as_str).unwrap_or_default()
}

/// The elements of a list in an answer.
pub(super) fn list_at<'a>(answer: &'a Value, place: &str) -> impl Iterator<Item = &'a Value> {
    answer.pointer(place).and_then(Value::as_array).into_iter().flatten()
}

/// A part of a URL or of a form, encoded.
pub(super) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NOT_IN_QUERY_VALUE).to_string()
}

/// Fields of a form or a query, encoded.
pub(super) fn form(fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
    fields.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_a_name_in_its_zone() {
        assert_eq!(within("_acme-challenge.a.test.", "a.test."), "_acme-challenge");
        assert_eq!(within("_acme-challenge.b.a.test.", "a.test"), "_acme-challenge.b");
        assert_eq!(within("a.test.", "a.test."), "");
        assert_eq!(form(&[("a", "b c"), ("d", "&")]), "a=b%20c&d=%26");
    }
}
