//! The provider `allinkl`: the KAS API of all-inkl.com. Its requests are JSON inside a SOAP envelope.
//!
//! The API has a flood protection: each response says how long to wait before the next call.
//!
//! This file adds and removes the TXT record of a DNS-01 challenge.

use std::collections::HashMap;
use std::time::Duration;

use http::Method;
use pontoon_async_methods::async_methods;
use pontoon_upstream::outbound::TokenCache;
use quick_xml::escape::escape;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::api::{Api, relative_name};
use super::variables::{ClientSettings, EnvVariables};
use super::xml::Element;
use super::{ChallengeRecord, TxtRecordClient};

const SERVER: &str = "https://kasapi.kasserver.com/soap";
/// How long a session is reused. Twice this lifetime is requested, so that it does not expire while in use.
const SESSION_REUSE: Duration = Duration::from_mins(10);
/// The longest delay between two calls that the API may demand.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often a call is attempted while the flood protection rejects it.
const ATTEMPTS_MAX: u32 = 3;

struct AllInkl {
    api: Api,
    login: String,
    password: String,
    session: TokenCache,
    /// The earliest time at which the API accepts the next call. The lock also serializes the calls.
    next_call: Mutex<Instant>,
    /// The IDs of the records that this peer has added, by TXT value.
    ids: Mutex<HashMap<String, String>>,
}

pub(super) fn new(variables: &EnvVariables, settings: &ClientSettings) -> Box<dyn TxtRecordClient> {
    Box::new(with_server(SERVER, variables, settings))
}

fn with_server(server: &str, variables: &EnvVariables, settings: &ClientSettings) -> AllInkl {
    AllInkl {
        api: Api::new(server, settings.timeout, &[]),
        login: variables.required("ALL_INKL_LOGIN"),
        password: variables.required("ALL_INKL_PASSWORD"),
        session: TokenCache::default(),
        next_call: Mutex::new(Instant::now()),
        ids: Mutex::default(),
    }
}

impl AllInkl {
    /// Sends one SOAP request to the endpoint `name`. The error is the fault's text and its detail.
    async fn send(&self, name: &str, input: &Value) -> Result<Element, (String, String)> {
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Envelope xmlns=\"http://schemas.xmlsoap.org/soap/envelope/\"><Body>\
             <{name} xmlns=\"https://kasserver.com/\"><Params>{}</Params></{name}></Body></Envelope>",
            escape(input.to_string())
        );
        let without_detail = |reason: String| (reason, String::new());
        let response = self.api.text(Method::POST, &format!("/{name}.php"), "text/xml", body).await;
        let response = Element::parse(&response.map_err(|error| without_detail(error.into()))?)
            .map_err(without_detail)?;
        match response.find("Fault") {
            Some(fault) => {
                let text = |name: &str| fault.child(name).map_or_default(Element::first_text);
                Err((text("faultstring").to_owned(), text("detail").to_owned()))
            }
            None => Ok(response),
        }
    }

    /// Opens a session, and returns its token and how long to use it.
    async fn sign_in(&self) -> Result<(String, Duration), String> {
        let input = json!({
            "kas_login": self.login,
            "kas_auth_type": "plain",
            "kas_auth_data": self.password,
            "session_lifetime": SESSION_REUSE.as_secs() * 2,
            "session_update_lifetime": "Y",
        });
        let response = self.send("KasAuth", &input).await.map_err(|(reason, _)| reason)?;
        let token = response.find("return").map_or_default(Element::first_text);
        Ok((token.to_owned(), SESSION_REUSE))
    }

    /// Calls `action` within a session, and observes the delays that the API demands.
    async fn call(&self, action: &str, input: &Value) -> Result<Element, String> {
        let input = json!({
            "kas_login": self.login,
            "kas_auth_type": "session",
            "kas_auth_data": self.session.token(self.sign_in()).await?,
            "kas_action": action,
            "KasRequestParams": input,
        });
        let mut next_call = self.next_call.lock().await;
        let mut attempts = 0;
        loop {
            sleep_until(*next_call).await;
            attempts += 1;
            let response = self.send("KasApi", &input).await;

            // The delay is in seconds: a field of a successful response, or the detail of a fault.
            let pause = match &response {
                Ok(response) => response.map_value("key", "KasFloodDelay").map(Element::first_text),
                Err((_, detail)) => Some(&**detail),
            };
            let pause = pause.and_then(|pause| pause.parse().ok()).unwrap_or(0.0_f64);
            let pause = Duration::try_from_secs_f64(pause).unwrap_or_default().min(PAUSE_MAX);
            *next_call = Instant::now() + pause;
            match response {
                Ok(response) => return Ok(response),
                Err((reason, _)) if reason == "flood_protection" && attempts < ATTEMPTS_MAX => {}
                Err((reason, _)) => return Err(format!("{action}: {reason}")),
            }
        }
    }

    /// Looks up the ID of a record that another peer has added.
    async fn find_record_id(&self, txt: &ChallengeRecord<'_>) -> Result<Option<String>, String> {
        let zone = format!("{}.", txt.zone.trim_end_matches('.'));
        let response = self.call("get_dns_settings", &json!({"zone_host": zone})).await?;

        // A record is an element whose children are all `<item>`s with a `<key>` and a `<value>`. One of the keys is
        // `record_data`. Comparing that value alone would match the record's ancestors too, because `map_value`
        // searches all descendants. So the element's own children are checked first.
        let is_this_record = |element: &&Element| {
            let text =
                |key: &str| element.map_value("key", key).map_or_default(Element::first_text);
            element.children.iter().all(|child| child.name == "item")
                && element
                    .children
                    .iter()
                    .any(|child| child.child("key").is_some_and(|key| key.text == "record_data"))
                && text("record_data").trim_matches('"') == txt.value
        };
        let found = response.descendants().into_iter().find(is_this_record);
        Ok(found
            .and_then(|element| element.map_value("key", "record_id"))
            .map(|id| id.first_text().to_owned()))
    }
}

#[async_methods]
impl TxtRecordClient for AllInkl {
    async fn add(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let record = json!({
            "zone_host": format!("{}.", txt.zone.trim_end_matches('.')),
            "record_type": "TXT",
            "record_name": relative_name(&txt.name, &txt.zone),
            "record_data": txt.value,
            "record_aux": 0,
        });
        let response = self.call("add_dns_settings", &record).await?;
        let id = response.map_value("key", "ReturnInfo").map_or_default(Element::first_text);
        self.ids.lock().await.insert(txt.value.clone(), id.to_owned());
        Ok(())
    }

    async fn remove(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let known_id = self.ids.lock().await.remove(&txt.value).filter(|id| !id.is_empty());
        let id = match known_id {
            Some(id) => Some(id),
            None => self.find_record_id(txt).await?,
        };
        match id {
            Some(id) => self.call("delete_dns_settings", &json!({"record_id": id})).await.map(drop),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, SETTINGS, change};
    use super::super::variables::testing::environment;
    use super::*;

    fn item(key: &str, value: &str) -> String {
        format!("<item><key>{key}</key><value>{value}</value></item>")
    }

    #[tokio::test]
    async fn records_come_and_go_in_a_session() {
        let provider = Provider::start(|received| {
            let body = &received.body;
            let info = if body.contains("add_dns_settings") {
                item("ReturnInfo", "77")
            } else if body.contains("get_dns_settings") {
                let record = |id, data| {
                    format!("<item>{}{}</item>", item("record_id", id), item("record_data", data))
                };
                format!(
                    "<item><key>ReturnInfo</key><value>{}{}</value></item>",
                    record("76", "other"),
                    record("77", "value-1")
                )
            } else {
                item("ReturnString", "TRUE")
            };
            let response = match &*received.call {
                "POST /KasAuth.php" => "<return>session-1</return>".to_owned(),
                _ => format!("<return>{}{info}</return>", item("KasFloodDelay", "0.01")),
            };
            Some((
                200,
                format!(
                    "<SOAP-ENV:Envelope><SOAP-ENV:Body>{response}</SOAP-ENV:Body></SOAP-ENV:Envelope>"
                ),
            ))
        })
        .await;
        let variables = environment(&[("ALL_INKL_LOGIN", "w1"), ("ALL_INKL_PASSWORD", "p")]);
        let first = with_server(&provider.url, &variables, &SETTINGS);
        change(&first, true).await.unwrap();
        change(&first, false).await.unwrap();
        let received = provider.received();
        assert_eq!(received.len(), 3, "one session");
        assert!(received[1].body.contains("&quot;kas_auth_data&quot;:&quot;session-1&quot;"));
        assert!(received[1].body.contains("&quot;record_name&quot;:&quot;_acme-challenge.a&quot;"));
        assert!(received[2].body.contains("&quot;record_id&quot;:&quot;77&quot;"));
        change(&with_server(&provider.url, &variables, &SETTINGS), false).await.unwrap();
        let last = provider.received().pop().unwrap().body;
        assert!(
            last.contains("&quot;record_id&quot;:&quot;77&quot;"),
            "what another peer has added: {last}"
        );
    }
}
