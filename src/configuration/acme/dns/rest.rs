//! A generic client for APIs that create, list and delete records as objects. A description holds the specifics of each
//! provider.
//!
//! Descriptions contain placeholders: `<name>` is the record's name, `<fqdn>` that name with a trailing dot, `<sub>` the name
//! relative to `<zone>`, and `<value>` and `<ttl>` its content. `<zone-id>` and `<id>` are the provider's IDs of the zone and
//! the record. Upper-case names are environment variables.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use serde_json::Value;

use super::api::{Api, FORM, Refused, escaped, within};
use super::variables::{Terms, Variables};
use super::{Records, Txt};

/// Method, path and body. A body in JSON begins with a bracket; another one with `=` in it is a form.
pub(super) struct Call(pub(super) Method, pub(super) &'static str, pub(super) &'static str);

/// A search for one element of a list.
pub(super) struct Search {
    pub(super) call: Call,
    /// The JSON pointer (RFC 6901) to the list in the response.
    pub(super) list: &'static str,
    /// The JSON pointers and values that identify the element.
    pub(super) has: &'static [(&'static str, &'static str)],
    pub(super) id: &'static str,
}

/// The API of a provider.
pub(super) struct Description {
    pub(super) server: &'static str,
    /// `basic USER:PASSWORD` is encoded.
    pub(super) headers: &'static [(&'static str, &'static str)],
    /// How a zone gets its `<zone-id>`.
    pub(super) zone: Option<Search>,
    pub(super) add: Call,
    /// The JSON pointer to the record's `<id>` in the response to `add`; empty if there is none.
    pub(super) id: &'static str,
    /// How a record is found that another leader has added.
    pub(super) record: Option<Search>,
    pub(super) remove: Call,
    /// The values that mark a successful response, if its status is not enough.
    pub(super) good: &'static [(&'static str, &'static str)],
}

/// A provider with its credentials.
struct Rest {
    api: Api,
    description: &'static Description,
    variables: HashMap<String, String>,
    ttl: u32,
    /// Records that were added here, by their values.
    ids: Mutex<HashMap<String, String>>,
}

/// Replaces the names in `template`, each value changed by `encode`.
fn filled(
    template: &str,
    value: impl Fn(&str) -> Option<String>,
    encode: impl Fn(&str) -> String,
) -> String {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('<') {
        let (name, after) = after.split_once('>').unwrap_or((after, ""));
        text.push_str(before);
        text.push_str(&encode(&value(name).unwrap_or_default()));
        rest = after;
    }
    text + rest
}

/// Names of variables in a template.
fn variables_of(template: &str) -> impl Iterator<Item = &str> {
    let names = template.split('<').skip(1).filter_map(|part| part.split('>').next());
    names.filter(|name| name.starts_with(|first: char| first.is_ascii_uppercase()))
}

/// The defaults of optional variables.
fn defaults(name: &str) -> Option<&'static str> {
    match name {
        "DNSIMPLE_BASE_URL" => Some("https://api.dnsimple.com"),
        _ => None,
    }
}

fn in_json(text: &str) -> String {
    let quoted = Value::from(text).to_string();
    quoted.get(1..quoted.len().saturating_sub(1)).unwrap_or_default().to_owned()
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The records of a provider that is described.
pub(super) fn records(
    description: &'static Description,
    v: &Variables,
    terms: &Terms,
) -> Box<dyn Records> {
    Box::new(Rest::at(description.server, description, v, terms))
}

impl Rest {
    fn at(server: &str, description: &'static Description, v: &Variables, terms: &Terms) -> Self {
        let Description { headers, add, remove, .. } = description;
        let texts = headers.iter().map(|(_, text)| *text).chain([server, add.1, add.2, remove.1]);
        let mut variables = HashMap::new();
        for name in texts.flat_map(variables_of) {
            let value = || {
                defaults(name).map_or_else(
                    || v.need(name),
                    |usual| v.public(name).unwrap_or_else(|| usual.to_owned()),
                )
            };
            variables.entry(name.to_owned()).or_insert_with(value);
        }
        let fill = |text: &str| filled(text, |name| variables.get(name).cloned(), str::to_owned);
        let headers: Vec<(&str, String)> = headers
            .iter()
            .map(|(name, text)| match fill(text).strip_prefix("basic ") {
                Some(credentials) => {
                    (*name, format!("Basic {}", BASE64_STANDARD.encode(credentials)))
                }
                None => (*name, fill(text)),
            })
            .collect();
        let headers: Vec<(&str, &str)> =
            headers.iter().map(|(name, text)| (*name, &**text)).collect();
        let api = Api::new(&fill(server), terms.limit, &headers);
        Self { api, description, ttl: terms.ttl, ids: Mutex::default(), variables }
    }

    fn value(&self, name: &str, txt: &Txt<'_>, zone: &str, id: &str) -> Option<String> {
        Some(match name {
            "name" => txt.name.trim_end_matches('.').to_owned(),
            "fqdn" => txt.name.clone(),
            "sub" => within(&txt.name, &txt.zone).to_owned(),
            "zone" => txt.zone.trim_end_matches('.').to_owned(),
            "zone-id" => zone.to_owned(),
            "value" => txt.value.clone(),
            "ttl" => self.ttl.to_string(),
            "id" => id.to_owned(),
            variable => return self.variables.get(variable).cloned(),
        })
    }

    async fn call(
        &self,
        Call(method, path, body): &Call,
        txt: &Txt<'_>,
        zone: &str,
        id: &str,
    ) -> Result<Value, Refused> {
        let value = |name: &str| self.value(name, txt, zone, id);
        let path = filled(path, value, escaped);
        if body.starts_with(['{', '[']) || body.is_empty() {
            let body = filled(body, value, in_json);
            let body = serde_json::from_str(&body).unwrap_or_default();
            return self.api.json(method.clone(), &path, &[], &body).await;
        }
        let fields = body.split('&').map(|field| match field.split_once('=') {
            Some((name, json)) if json.starts_with('{') => {
                format!("{name}={}", escaped(&filled(json, value, in_json)))
            }
            Some((name, text)) => format!("{name}={}", filled(text, value, escaped)),
            None => filled(field, value, str::to_owned),
        });
        let body = fields.collect::<Vec<_>>().join("&");
        let response = self.api.text(method.clone(), &path, FORM, body).await?;
        Ok(serde_json::from_str(&response).unwrap_or(Value::String(response)))
    }

    /// Returns the provider's ID of the matching element.
    async fn find(
        &self,
        search: &Search,
        txt: &Txt<'_>,
        zone: &str,
    ) -> Result<Option<String>, String> {
        let response = self.call(&search.call, txt, zone, "").await?;
        let is_it = |one: &&Value| {
            search.has.iter().all(|(at, text)| {
                let wanted = filled(text, |name| self.value(name, txt, zone, ""), str::to_owned);
                let is = one.pointer(at).map(text_of).unwrap_or_default();
                // Some show a text in quotes, or the whole name.
                is.trim_matches('"').trim_end_matches('.').eq_ignore_ascii_case(&wanted)
            })
        };
        let all = response.pointer(search.list).and_then(Value::as_array);
        let found = all.into_iter().flatten().find(is_it);
        Ok(found.and_then(|one| one.pointer(search.id)).map(text_of))
    }

    async fn zone(&self, txt: &Txt<'_>) -> Result<String, String> {
        let Some(search) = &self.description.zone else { return Ok(String::new()) };
        let found = self.find(search, txt, "").await?;
        found.ok_or_else(|| format!("the provider has no zone `{}`", txt.zone))
    }

    /// Some providers report errors with a success status.
    fn checked(&self, response: Value) -> Result<Value, String> {
        let is = |(at, text): &(&str, &str)| {
            let is = response.pointer(at).map(text_of).unwrap_or_default();
            // A plain-text response may continue after the expected text.
            is.eq_ignore_ascii_case(text) || (at.is_empty() && is.starts_with(text))
        };
        if self.description.good.iter().all(is) {
            return Ok(response);
        }
        const SHOWN_MAX: usize = 500;
        Err(format!(
            "the provider returned {}",
            response.to_string().chars().take(SHOWN_MAX).collect::<String>()
        ))
    }
}

#[async_methods]
impl Records for Rest {
    fn needs_zone(&self) -> bool {
        let Description { zone, add, record, remove, .. } = self.description;
        let texts = [add.1, add.2, remove.1, remove.2];
        let names_zone = texts.iter().any(|text| text.contains("<zone>") || text.contains("<sub>"));
        names_zone || zone.is_some() || record.is_some()
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        let zone = self.zone(txt).await?;
        let response = self.call(&self.description.add, txt, &zone, "").await?;
        let response = self.checked(response)?;
        let id = Some(self.description.id).filter(|id| !id.is_empty());
        if let Some(id) = id.and_then(|id| response.pointer(id)) {
            // One provider returns a path that ends with the ID.
            let id = text_of(id).rsplit('/').next().unwrap_or_default().to_owned();
            self.ids.lock().insert(txt.value.clone(), id);
        }
        Ok(())
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        let zone = self.zone(txt).await?;
        let mut id = self.ids.lock().remove(&txt.value);
        let needs_id = [self.description.remove.1, self.description.remove.2];
        if id.is_none() && needs_id.iter().any(|text| text.contains("<id>")) {
            let Some(search) = &self.description.record else {
                return Err("it was added by another peer, and cannot be found here".to_owned());
            };
            id = self.find(search, txt, &zone).await?;
            if id.is_none() {
                return Ok(());
            }
        }
        let id = id.unwrap_or_default();
        match self.call(&self.description.remove, txt, &zone, &id).await {
            Err(refused) if refused.is_missing() => Ok(()),
            response => self.checked(response?).map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::described::{CIVO, IONOSCLOUD, JOKER, NJALLA, REGRU, TECHNITIUM, VARIOMEDIA};
    use super::super::testing::{Provider, Received, TERMS, change};
    use super::super::variables::testing::environment;
    use super::*;

    /// Builds the provider with all its variables set, and its endpoints pointing to a mock.
    fn at(url: &str, description: &'static Description) -> Rest {
        let url = url.to_owned();
        let v = Variables::new(move |name| match name {
            name if name.ends_with("_URL") => Some(url.clone()),
            "TECHNITIUM_API_TOKEN" | "REGRU_PASSWORD" => Some("a&b".to_owned()),
            name => Some(name.to_ascii_lowercase()),
        });
        let server = if description.server.starts_with('<') { description.server } else { "" };
        let server = if server.is_empty() { v.need("SERVER_URL") } else { server.to_owned() };
        Rest::at(&server, description, &v, &TERMS)
    }

    fn body(received: &Received) -> Value {
        serde_json::from_str(&received.body).unwrap()
    }

    /// The mocks follow the references of Civo and IONOS. Another leader must find the added record.
    #[tokio::test]
    async fn records_are_objects_in_zones() {
        let provider = Provider::start(|received| {
            let record = json!({"id": "r-1", "name": "_acme-challenge.a", "value": "value-1"});
            let properties = json!({"name": "_acme-challenge.a", "content": "value-1"});
            let response = match &*received.call {
                "GET /dns" => {
                    json!([{"id": "z-0", "name": "other.test"}, {"id": "z-1", "name": "zone.test"}])
                }
                "GET /zones?filter.zoneName=zone.test" => {
                    json!({"items": [{"id": "z-1", "properties": {"zoneName": "zone.test"}}]})
                }
                "POST /dns/z-1/records" => record,
                "GET /dns/z-1/records" => {
                    json!([{"id": "r-0", "name": "www", "value": "x"}, record])
                }
                "GET /zones/z-1/records?limit=1000" => {
                    json!({"items": [{"id": "r-1", "properties": properties}]})
                }
                "POST /zones/z-1/records" => json!({"id": "r-1"}),
                "DELETE /dns/z-1/records/r-1" | "DELETE /zones/z-1/records/r-1" => {
                    json!({"result": "success"})
                }
                _ => return None,
            };
            Some((200, response.to_string()))
        })
        .await;
        for (description, token) in [(&CIVO, "civo_token"), (&IONOSCLOUD, "ionoscloud_api_token")] {
            let first = at(&provider.url, description);
            change(&first, true).await.unwrap();
            let received = provider.received();
            let added = received.last().unwrap();
            assert_eq!(added.header("authorization"), format!("Bearer {token}"));
            let record = body(added);
            let record = record.get("properties").unwrap_or(&record);
            assert_eq!(
                (&record["name"], &record["ttl"]),
                (&json!("_acme-challenge.a"), &json!(120))
            );
            for peer in [&first, &at(&provider.url, description)] {
                change(peer, false).await.unwrap();
                assert!(provider.calls().last().unwrap().starts_with("DELETE "));
            }
        }
    }

    /// Covers form bodies, and errors with a success status.
    #[tokio::test]
    async fn forms_are_encoded_and_rejections_are_reported() {
        let provider = Provider::start(|received| {
            let response = match &*received.call {
                "POST /api/zones/records/add" => r#"{"status":"ok"}"#,
                "POST /api/zones/records/delete" => {
                    r#"{"status":"error","errorMessage":"no access"}"#
                }
                "POST /zone/add_txt" => {
                    r#"{"result":"success","answer":{"domains":[{"result":"success"}]}}"#
                }
                "POST /nic/replace" => "OK: 1 inserted, 0 deleted",
                _ => return None,
            };
            Some((200, response.to_owned()))
        })
        .await;
        let technitium = at(&provider.url, &TECHNITIUM);
        change(&technitium, true).await.unwrap();
        let sent = provider.received().remove(0);
        assert_eq!(
            sent.body,
            "token=a%26b&domain=_acme-challenge.a.zone.test&type=TXT&ttl=120&text=value-1"
        );
        assert_eq!(sent.header("content-type"), FORM);
        let error = change(&technitium, false).await.unwrap_err();
        assert!(error.contains("no access"), "{error}");
        change(&at(&provider.url, &REGRU), true).await.unwrap();
        let sent = provider.received().pop().unwrap().body;
        let fields: HashMap<&str, String> = sent
            .split('&')
            .map(|field| field.split_once('=').unwrap())
            .map(|(name, value)| {
                (
                    name,
                    percent_encoding::percent_decode_str(value).decode_utf8().unwrap().into_owned(),
                )
            })
            .collect();
        let input: Value = serde_json::from_str(&fields["input_data"]).unwrap();
        assert_eq!((&*fields["password"], &input["text"]), ("a&b", &json!("value-1")));
        assert_eq!(input["domains"], json!([{"dname": "zone.test"}]));
        let joker = at(&provider.url, &JOKER);
        change(&joker, true).await.unwrap();
        change(&joker, false).await.unwrap();
        assert!(
            provider.received()[1].body.ends_with("&type=TXT&value="),
            "an empty value takes it away"
        );
    }

    #[tokio::test]
    async fn a_password_in_a_form_keeps_its_quotes_and_backslashes() {
        let provider = Provider::start(|_| Some((200, "OK".to_owned()))).await;
        let v = environment(&[("JOKER_USERNAME", "ann"), ("JOKER_PASSWORD", r#"a"b\c"#)]);
        change(&Rest::at(&provider.url, &JOKER, &v, &TERMS), true).await.unwrap();
        let sent = provider.received().remove(0).body;
        assert!(sent.starts_with("username=ann&password=a%22b%5Cc&"), "{sent}");
    }

    #[tokio::test]
    async fn an_id_may_stand_at_the_end_of_a_path() {
        let provider = Provider::start(|received| {
            let response = match &*received.call {
                "POST /dns-records" => {
                    json!({"data": {"links": {"dns-record": "https://x.test/dns-records/77"}}})
                }
                "DELETE /dns-records/77" => json!({}),
                "POST /api/1/" if received.body.contains("add-record") => {
                    json!({"result": {"id": 5}})
                }
                "POST /api/1/" if received.body.contains(r#""id":"5""#) => json!({"result": {}}),
                _ => return None,
            };
            Some((200, response.to_string()))
        })
        .await;
        for description in [&VARIOMEDIA, &NJALLA] {
            let records = at(&provider.url, description);
            change(&records, true).await.unwrap();
            change(&records, false).await.unwrap();
        }
        let received = provider.received();
        assert_eq!(received[0].header("content-type"), "application/vnd.api+json");
        assert_eq!((received.len(), &*received[1].call), (4, "DELETE /dns-records/77"));
    }

    /// Otherwise only a user would notice an error in a description.
    #[tokio::test]
    async fn every_description_makes_whole_requests() {
        use super::super::described::ALL;

        let provider = Provider::start(|received| {
            // This element matches every search.
            let one = json!({
                "id": "1", "recordId": "1", "record_id": "1", "name": "zone.test", "domain": "zone.test",
                "unicode_fqdn": "zone.test", "properties": {"zoneName": "zone.test"},
            });
            let all = json!([one]);
            let list = matches!(received.call.split('?').next().unwrap(), "GET /" | "GET /dns" | "GET /domain/");
            let response = json!({
                "id": "1", "recordId": "1", "status": "ok", "result": "success", "success": "true", "message": "ok",
                "data": all, "items": all, "domains": all, "answer": {"domains": [{"result": "success"}]},
            });
            Some((200, if list { all } else { response }.to_string()))
        })
        .await;
        for (number, description) in ALL.iter().enumerate() {
            let records = at(&provider.url, description);
            let added = change(&records, true).await;
            assert!(added.is_ok() || !description.good.is_empty(), "{number}: {added:?}");
            let sent = provider.received().pop().unwrap();
            let whole = format!("{}{}", sent.call, sent.body);
            assert!(!whole.contains(['<', '>']), "{number}: {whole}");
            let text = description.add.2;
            if text.starts_with(['{', '[']) {
                assert!(sent.body.contains("value-1"), "{number}: {text} is no JSON: {sent:?}");
            }
        }
        let none = environment(&[]);
        Rest::at(CIVO.server, &CIVO, &none, &TERMS);
        assert!(none.complete("civo").unwrap_err().to_string().ends_with("CIVO_TOKEN"));
    }
}
