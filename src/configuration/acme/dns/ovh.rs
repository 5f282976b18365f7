//! The provider `ovh`. It authenticates with an application's keys, as an `OAuth2` client, or with an access token.
//!
//! Keys need only the permissions `POST` and `DELETE` on `/domain/zone/*`, as with lego, Traefik's ACME library. A
//! change reaches the name servers only when the zone is refreshed.
//!
//! This file adds and removes the TXT record of a DNS-01 challenge.

use std::collections::HashMap;

use aws_lc_rs::digest;
use http::Method;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_base::hex;
use pontoon_upstream::outbound::TokenCache;
use serde_json::{Value, json};

use super::api::{
    Api, ApiError, FORM, encode_form, parse_token_response, relative_name, text_at, url_encode,
};
use super::variables::{ClientSettings, EnvVariables};
use super::{ChallengeRecord, TxtRecordClient};

/// The name, URL and token endpoint of each API. The last is empty if the API has no `OAuth2`.
const ENDPOINTS: &[(&str, &str, &str)] = &[
    ("ovh-eu", "https://eu.api.ovh.com/1.0", "https://www.ovh.com/auth/oauth2/token"),
    ("ovh-ca", "https://ca.api.ovh.com/1.0", "https://ca.ovh.com/auth/oauth2/token"),
    ("ovh-us", "https://api.us.ovhcloud.com/1.0", "https://us.ovhcloud.com/auth/oauth2/token"),
    ("kimsufi-eu", "https://eu.api.kimsufi.com/1.0", ""),
    ("kimsufi-ca", "https://ca.api.kimsufi.com/1.0", ""),
    ("soyoustart-eu", "https://eu.api.soyoustart.com/1.0", ""),
    ("soyoustart-ca", "https://ca.api.soyoustart.com/1.0", ""),
];

enum Auth {
    /// Each request is signed with the application's keys.
    Keys { application: String, secret: String, consumer: String },
    /// An `OAuth2` client gets access tokens from the endpoint `api`.
    Client { api: Api, id: String, secret: String, token: TokenCache },
    /// A fixed access token is sent.
    Token(String),
}

pub(super) struct Ovh {
    api: Api,
    auth: Auth,
    ttl: u32,
    /// The IDs of the records that this peer has added, by TXT value. With the usual permissions, they cannot be looked
    /// up.
    ids: Mutex<HashMap<String, String>>,
}

pub(super) fn new(
    variables: &EnvVariables,
    settings: &ClientSettings,
) -> Result<Box<dyn TxtRecordClient>, String> {
    Ok(Box::new(Ovh::new(variables, settings)?))
}

impl Ovh {
    pub(super) fn new(variables: &EnvVariables, settings: &ClientSettings) -> Result<Self, String> {
        let endpoint =
            variables.optional_public("OVH_ENDPOINT").unwrap_or_else(|| "ovh-eu".to_owned());
        let known = ENDPOINTS.iter().find(|(name, ..)| *name == endpoint);
        let (server, token_url) = match known {
            Some((_, server, token_url)) => ((*server).to_owned(), (*token_url).to_owned()),
            None if endpoint.contains("://") => {
                let token_url = format!("{}/auth/oauth2/token", endpoint.trim_end_matches('/'));
                (endpoint, token_url)
            }
            None => {
                let names: Vec<&str> = ENDPOINTS.iter().map(|(name, ..)| *name).collect();
                return Err(format!(
                    "OVH_ENDPOINT is `{endpoint}`, not one of: {}",
                    names.join(", ")
                ));
            }
        };

        let client =
            variables.optional("OVH_CLIENT_ID").zip(variables.optional("OVH_CLIENT_SECRET"));
        let names = ["OVH_APPLICATION_KEY", "OVH_APPLICATION_SECRET", "OVH_CONSUMER_KEY"];
        let auth = if let Some((id, secret)) = client {
            if token_url.is_empty() {
                return Err(
                    "OVH_CLIENT_ID: this endpoint does not support OAuth2 clients".to_owned()
                );
            }
            Auth::Client {
                api: Api::new(&token_url, settings.timeout, &[]),
                id,
                secret,
                token: TokenCache::default(),
            }
        } else if let Some(token) = variables.optional("OVH_ACCESS_TOKEN") {
            Auth::Token(token)
        } else if names.iter().all(|name| variables.optional(name).is_none()) {
            variables.record_missing("OVH_APPLICATION_KEY with OVH_APPLICATION_SECRET and OVH_CONSUMER_KEY, or OVH_CLIENT_ID with OVH_CLIENT_SECRET, or OVH_ACCESS_TOKEN");
            // This is only a placeholder: the missing variables have been recorded, and are reported as an error.
            Auth::Token(String::new())
        } else {
            let [application, secret, consumer] = names.map(|name| variables.required(name));
            Auth::Keys { application, secret, consumer }
        };
        let api = Api::new(&server, settings.timeout, &[]);
        Ok(Self { api, auth, ttl: settings.ttl, ids: Mutex::default() })
    }

    pub(super) fn without_retries(self) -> Self {
        Self { api: self.api.without_retries(), ..self }
    }

    /// Makes an authenticated JSON call.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Value, ApiError> {
        let headers: Vec<(&'static str, String)> = match &self.auth {
            Auth::Token(token) => vec![("authorization", format!("Bearer {token}"))],
            Auth::Client { api, id, secret, token } => {
                let token = token.token(request_token(api, id, secret)).await?;
                vec![("authorization", format!("Bearer {token}"))]
            }
            Auth::Keys { application, secret, consumer } => {
                // The signature uses the server's time, because our clock may be wrong.
                let time = self.api.get("/auth/time").await?.to_string();
                let text = if body.is_null() { String::new() } else { body.to_string() };
                let url = format!("{}{path}", self.api.base());
                let to_sign = [secret, consumer, method.as_str(), &url, &text, &time].join("+");
                let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, to_sign.as_bytes());
                vec![
                    ("x-ovh-application", application.clone()),
                    ("x-ovh-consumer", consumer.clone()),
                    ("x-ovh-signature", format!("$1${}", hex::lower(hash.as_ref()))),
                    ("x-ovh-timestamp", time),
                ]
            }
        };
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        self.api.json(method, path, &headers, &body).await
    }

    /// Looks up the ID of a record that another peer has added. This needs the `GET` permission, which few keys have.
    async fn find_record_id(
        &self,
        txt: &ChallengeRecord<'_>,
        zone_path: &str,
    ) -> Result<Option<String>, String> {
        let name = url_encode(relative_name(&txt.name, &txt.zone));
        let list = format!("{zone_path}/record?fieldType=TXT&subDomain={name}");
        let ids = self.call(Method::GET, &list, Value::Null).await.map_err(|error| {
            let reason = String::from(error);
            format!("another peer has added it, and the credentials may not look it up (GET /domain/zone/*): {reason}")
        })?;
        for id in ids.as_array().into_iter().flatten() {
            let record =
                self.call(Method::GET, &format!("{zone_path}/record/{id}"), Value::Null).await?;
            if text_at(&record, "/target").trim_matches('"') == txt.value {
                return Ok(Some(id.to_string()));
            }
        }
        Ok(None)
    }
}

/// Requests an access token with the client credentials grant, and returns it with its lifetime.
async fn request_token(
    api: &Api,
    id: &str,
    secret: &str,
) -> Result<(String, std::time::Duration), String> {
    let fields = [
        ("grant_type", "client_credentials"),
        ("client_id", id),
        ("client_secret", secret),
        ("scope", "all"),
    ];
    let response = api.text(Method::POST, "", FORM, encode_form(&fields)).await?;
    parse_token_response(&serde_json::from_str(&response).unwrap_or_default())
}

#[async_methods]
impl TxtRecordClient for Ovh {
    async fn add(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let zone = format!("/domain/zone/{}", url_encode(txt.zone.trim_end_matches('.')));
        let record = json!({
            "fieldType": "TXT",
            "subDomain": relative_name(&txt.name, &txt.zone),
            "target": txt.value,
            "ttl": self.ttl,
        });
        let added = self.call(Method::POST, &format!("{zone}/record"), record).await?;
        let id = added.get("id").map_or_default(ToString::to_string);
        self.ids.lock().insert(txt.value.clone(), id);
        self.call(Method::POST, &format!("{zone}/refresh"), Value::Null).await?;
        Ok(())
    }

    async fn remove(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let zone = format!("/domain/zone/{}", url_encode(txt.zone.trim_end_matches('.')));
        let known_id = self.ids.lock().remove(&txt.value);
        let id = match known_id {
            Some(id) => id,
            None => match self.find_record_id(txt, &zone).await? {
                Some(id) => id,
                None => return Ok(()),
            },
        };
        match self.call(Method::DELETE, &format!("{zone}/record/{id}"), Value::Null).await {
            Err(error) if error.is_not_found() => return Ok(()),
            deleted => drop(deleted?),
        }
        self.call(Method::POST, &format!("{zone}/refresh"), Value::Null).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, change, records};
    use super::*;

    async fn provider() -> Provider {
        Provider::start(|received| {
            let response = match &*received.call {
                "GET /auth/time" => "1700000000",
                "POST /auth/oauth2/token" => r#"{"access_token":"lent","expires_in":3600}"#,
                "POST /domain/zone/zone.test/record" => r#"{"id":7}"#,
                "POST /domain/zone/zone.test/refresh"
                | "DELETE /domain/zone/zone.test/record/7" => "null",
                _ => return None,
            };
            Some((200, response.to_owned()))
        })
        .await
    }

    /// Keys that follow lego's instructions have no permission to read.
    #[tokio::test]
    async fn keys_may_add_and_delete_and_nothing_else() {
        let provider = provider().await;
        let records = records(
            "ovh",
            &[
                ("OVH_ENDPOINT", &provider.url),
                ("OVH_APPLICATION_KEY", "app"),
                ("OVH_APPLICATION_SECRET", "secret"),
                ("OVH_CONSUMER_KEY", "consumer"),
            ],
        );
        change(&*records, true).await.unwrap();
        change(&*records, false).await.unwrap();
        let received = provider.received();
        let calls: Vec<&str> = received
            .iter()
            .map(|one| &*one.call)
            .filter(|call| !call.ends_with("/auth/time"))
            .collect();
        assert_eq!(
            calls,
            [
                "POST /domain/zone/zone.test/record",
                "POST /domain/zone/zone.test/refresh",
                "DELETE /domain/zone/zone.test/record/7",
                "POST /domain/zone/zone.test/refresh",
            ]
        );
        let (first, body) = (&received[1], &received[1].body);
        let url = format!("{}/domain/zone/zone.test/record", provider.url);
        let text = format!("secret+consumer+POST+{url}+{body}+1700000000");
        let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
        assert_eq!(first.header("x-ovh-signature"), format!("$1${}", hex::lower(hash.as_ref())));
        assert_eq!(first.header("x-ovh-timestamp"), "1700000000");
        let record: Value = serde_json::from_str(body).unwrap();
        assert_eq!(record["subDomain"], "_acme-challenge.a");
    }

    #[tokio::test]
    async fn clients_get_a_token_once() {
        let provider = provider().await;
        let records = records(
            "ovh",
            &[
                ("OVH_ENDPOINT", &provider.url),
                ("OVH_CLIENT_ID", "id"),
                ("OVH_CLIENT_SECRET", "secret"),
            ],
        );
        change(&*records, true).await.unwrap();
        let received = provider.received();
        assert_eq!((&*received[0].call, received.len()), ("POST /auth/oauth2/token", 3));
        assert!(received[0].body.contains("client_secret=secret"));
        assert_eq!(received[2].header("authorization"), "Bearer lent");
    }
}
