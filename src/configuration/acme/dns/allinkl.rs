//! `allinkl`: the KAS API of all-inkl.com, in SOAP around JSON.

use std::collections::HashMap;
use std::time::Duration;

use http::Method;
use pontoon_async_methods::async_methods;
use pontoon_upstream::outbound::TokenCache;
use quick_xml::escape::escape;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::api::{Api, within};
use super::variables::{Terms, Variables};
use super::xml::Element;
use super::{Records, Txt};

const SERVER: &str = "https://kasapi.kasserver.com/soap";
/// How long a session lasts.
const SESSION: Duration = Duration::from_mins(10);
/// The longest delay between two calls that the API may demand.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const TRIES: u32 = 3;

struct AllInkl {
    api: Api,
    login: String,
    password: String,
    session: TokenCache,
    /// Until when it wants to be left alone.
    next: Mutex<Instant>,
    /// Records that were added here, by their values.
    ids: Mutex<HashMap<String, String>>,
}

pub(super) fn new(v: &Variables, terms: &Terms) -> Box<dyn Records> {
    Box::new(at(SERVER, v, terms))
}

fn at(server: &str, v: &Variables, terms: &Terms) -> AllInkl {
    AllInkl {
        api: Api::new(server, terms.limit, &[]),
        login: v.need("ALL_INKL_LOGIN"),
        password: v.need("ALL_INKL_PASSWORD"),
        session: TokenCache::default(),
        next: Mutex::new(Instant::now()),
        ids: Mutex::default(),
    }
}

impl AllInkl {
    /// Calls once; the error is the fault's text with its detail.
    async fn send(&self, name: &str, input: &Value) -> Result<Element, (String, String)> {
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Envelope xmlns=\"http://schemas.xmlsoap.org/soap/envelope/\"><Body>\
             <{name} xmlns=\"https://kasserver.com/\"><Params>{}</Params></{name}></Body></Envelope>",
            escape(input.to_string())
        );
        let failed = |reason: String| (reason, String::new());
        let response = self.api.text(Method::POST, &format!("/{name}.php"), "text/xml", body).await;
        let response =
            Element::parse(&response.map_err(|refused| failed(refused.into()))?).map_err(failed)?;
        match response.find("Fault") {
            Some(fault) => {
                let text = |name: &str| fault.child(name).map(Element::inner).unwrap_or_default();
                Err((text("faultstring").to_owned(), text("detail").to_owned()))
            }
            None => Ok(response),
        }
    }

    async fn sign_in(&self) -> Result<(String, Duration), String> {
        let input = json!({
            "kas_login": self.login,
            "kas_auth_type": "plain",
            "kas_auth_data": self.password,
            "session_lifetime": SESSION.as_secs() * 2,
            "session_update_lifetime": "Y",
        });
        let response = self.send("KasAuth", &input).await.map_err(|(why, _)| why)?;
        let token = response.find("return").map(Element::inner).unwrap_or_default();
        Ok((token.to_owned(), SESSION))
    }

    async fn call(&self, action: &str, input: &Value) -> Result<Element, String> {
        let input = json!({
            "kas_login": self.login,
            "kas_auth_type": "session",
            "kas_auth_data": self.session.token(self.sign_in()).await?,
            "kas_action": action,
            "KasRequestParams": input,
        });
        let mut next = self.next.lock().await;
        let mut tries = 0;
        loop {
            sleep_until(*next).await;
            tries += 1;
            let response = self.send("KasApi", &input).await;
            let pause = match &response {
                Ok(response) => response.value("key", "KasFloodDelay").map(Element::inner),
                Err((_, detail)) => Some(&**detail),
            };
            let pause = pause.and_then(|pause| pause.parse().ok()).unwrap_or(0.0_f64);
            let pause = Duration::try_from_secs_f64(pause).unwrap_or_default().min(PAUSE_MAX);
            *next = Instant::now() + pause;
            match response {
                Ok(response) => return Ok(response),
                Err((why, _)) if why == "flood_protection" && tries < TRIES => {}
                Err((why, _)) => return Err(format!("{action}: {why}")),
            }
        }
    }

    /// A record that another peer has added.
    async fn find(&self, txt: &Txt<'_>) -> Result<Option<String>, String> {
        let zone = format!("{}.", txt.zone.trim_end_matches('.'));
        let response = self.call("get_dns_settings", &json!({"zone_host": zone})).await?;
        let is_it = |one: &&Element| {
            let text = |key: &str| one.value("key", key).map(Element::inner).unwrap_or_default();
            one.children.iter().all(|child| child.name == "item")
                && one
                    .children
                    .iter()
                    .any(|child| child.child("key").is_some_and(|key| key.text == "record_data"))
                && text("record_data").trim_matches('"') == txt.value
        };
        let found = response.all().into_iter().find(is_it);
        Ok(found.and_then(|one| one.value("key", "record_id")).map(|id| id.inner().to_owned()))
    }
}

#[async_methods]
impl Records for AllInkl {
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        let record = json!({
            "zone_host": format!("{}.", txt.zone.trim_end_matches('.')),
            "record_type": "TXT",
            "record_name": within(&txt.name, &txt.zone),
            "record_data": txt.value,
            "record_aux": 0,
        });
        let response = self.call("add_dns_settings", &record).await?;
        let id = response.value("key", "ReturnInfo").map(Element::inner).unwrap_or_default();
        self.ids.lock().await.insert(txt.value.clone(), id.to_owned());
        Ok(())
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        let known = self.ids.lock().await.remove(&txt.value).filter(|id| !id.is_empty());
        let id = match known {
            Some(id) => Some(id),
            None => self.find(txt).await?,
        };
        match id {
            Some(id) => self.call("delete_dns_settings", &json!({"record_id": id})).await.map(drop),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, TERMS, change};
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
        let first = at(&provider.url, &variables, &TERMS);
        change(&first, true).await.unwrap();
        change(&first, false).await.unwrap();
        let received = provider.received();
        assert_eq!(received.len(), 3, "one session");
        assert!(received[1].body.contains("&quot;kas_auth_data&quot;:&quot;session-1&quot;"));
        assert!(received[1].body.contains("&quot;record_name&quot;:&quot;_acme-challenge.a&quot;"));
        assert!(received[2].body.contains("&quot;record_id&quot;:&quot;77&quot;"));
        change(&at(&provider.url, &variables, &TERMS), false).await.unwrap();
        let last = provider.received().pop().unwrap().body;
        assert!(
            last.contains("&quot;record_id&quot;:&quot;77&quot;"),
            "what another peer has added: {last}"
        );
    }
}
