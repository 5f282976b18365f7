//! A generic client for APIs that create, list and delete records as objects. A [`Description`] holds the specifics of
//! each provider, and `described.rs` has all descriptions.
//!
//! The client adds and removes the TXT record of a DNS-01 challenge.
//!
//! Descriptions are templates with placeholders: `<name>` is the record's name, `<fqdn>` that name with a trailing dot,
//! `<sub>` the name relative to `<zone>`, and `<value>` and `<ttl>` its content. `<zone-id>` and `<id>` are the
//! provider's IDs of the zone and the record. Upper-case names are environment variables.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use serde_json::Value;

use super::api::{Api, ApiError, FORM, relative_name, url_encode};
use super::variables::{ClientSettings, EnvVariables};
use super::{ChallengeRecord, TxtRecordClient};

/// A request: its method, the template of its path, and the template of its body. A body that begins with `{` or `[` is
/// JSON. Any other is sent as a form.
pub(super) struct Call(pub(super) Method, pub(super) &'static str, pub(super) &'static str);

/// A search for one element of a list.
pub(super) struct Search {
    pub(super) call: Call,
    /// The JSON pointer (RFC 6901) to the list in the response.
    pub(super) list_pointer: &'static str,
    /// The element matches if it has all of these values (templates) at these JSON pointers.
    pub(super) conditions: &'static [(&'static str, &'static str)],
    /// The JSON pointer to the ID within the matching element.
    pub(super) id_pointer: &'static str,
}

/// The API of a provider.
pub(super) struct Description {
    pub(super) server: &'static str,
    /// The headers of every request. A value `basic USER:PASSWORD` is encoded for Basic authentication.
    pub(super) headers: &'static [(&'static str, &'static str)],
    /// The search for the `<zone-id>`, if the API needs one.
    pub(super) zone_id_search: Option<Search>,
    pub(super) add: Call,
    /// The JSON pointer to the record's `<id>` in the response to `add`; empty if there is none.
    pub(super) added_id_pointer: &'static str,
    /// The search for a record's `<id>`, if that is not known: `add` did not return it, or another peer added the
    /// record while it was the cluster's leader.
    pub(super) record_id_search: Option<Search>,
    pub(super) remove: Call,
    /// The JSON pointers and values that mark a successful response, if its status is not enough. The empty pointer
    /// stands for the whole response, which then only has to begin with the value.
    pub(super) success_conditions: &'static [(&'static str, &'static str)],
}

/// The client for one [`Description`].
struct Rest {
    api: Api,
    description: &'static Description,
    /// The values of the environment variables that the description uses.
    variables: HashMap<String, String>,
    ttl: u32,
    /// The IDs of the records that this peer has added, by TXT value.
    ids: Mutex<HashMap<String, String>>,
}

/// Replaces each `<placeholder>` in `template` with its `value`, passed through `encode`. Unknown ones become empty.
fn fill_template(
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

/// Yields the names of the environment variables that `template` uses.
fn variable_names(template: &str) -> impl Iterator<Item = &str> {
    let names = template.split('<').skip(1).filter_map(|part| part.split('>').next());
    names.filter(|name| name.starts_with(|first: char| first.is_ascii_uppercase()))
}

/// The defaults of optional variables.
fn default_value(name: &str) -> Option<&'static str> {
    match name {
        "DNSIMPLE_BASE_URL" => Some("https://api.dnsimple.com"),
        _ => None,
    }
}

/// Escapes `text` for use inside a JSON string, without the surrounding quotes.
fn json_escape(text: &str) -> String {
    let quoted = Value::from(text).to_string();
    quoted.get(1..quoted.len().saturating_sub(1)).unwrap_or_default().to_owned()
}

/// Returns a JSON string's content, or any other value as JSON text.
fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Builds the client for `description`.
pub(super) fn client(
    description: &'static Description,
    env: &EnvVariables,
    settings: &ClientSettings,
) -> Box<dyn TxtRecordClient> {
    Box::new(Rest::with_server(description.server, description, env, settings))
}

impl Rest {
    fn with_server(
        server: &str,
        description: &'static Description,
        env: &EnvVariables,
        settings: &ClientSettings,
    ) -> Self {
        // Read every variable that the templates use. One without a default is required.
        let Description { headers, add, remove, .. } = description;
        let Call(_, add_path, add_body) = add;
        let Call(_, remove_path, _) = remove;
        let header_values = headers.iter().map(|(_, text)| *text);
        let templates = header_values.chain([server, *add_path, *add_body, *remove_path]);
        let mut variables = HashMap::new();
        for name in templates.flat_map(variable_names) {
            let value = || {
                default_value(name).map_or_else(
                    || env.required(name),
                    |default| env.optional_public(name).unwrap_or_else(|| default.to_owned()),
                )
            };
            variables.entry(name.to_owned()).or_insert_with(value);
        }

        // The server and the headers depend only on variables, so they are filled in once.
        let fill =
            |text: &str| fill_template(text, |name| variables.get(name).cloned(), str::to_owned);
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
        let api = Api::new(&fill(server), settings.timeout, &headers);
        Self { api, description, ttl: settings.ttl, ids: Mutex::default(), variables }
    }

    /// Returns the value of the placeholder `name`.
    fn placeholder(
        &self,
        name: &str,
        txt: &ChallengeRecord<'_>,
        zone_id: &str,
        id: &str,
    ) -> Option<String> {
        Some(match name {
            "name" => txt.name.trim_end_matches('.').to_owned(),
            "fqdn" => txt.name.clone(),
            "sub" => relative_name(&txt.name, &txt.zone).to_owned(),
            "zone" => txt.zone.trim_end_matches('.').to_owned(),
            "zone-id" => zone_id.to_owned(),
            "value" => txt.value.clone(),
            "ttl" => self.ttl.to_string(),
            "id" => id.to_owned(),
            variable => return self.variables.get(variable).cloned(),
        })
    }

    /// Fills in the templates of a call, sends it, and returns the response. `zone_id` and `id` are the values of
    /// `<zone-id>` and `<id>`; callers pass an empty string for an ID that is not known yet. The response to a form may
    /// be plain text, which becomes a JSON string.
    async fn call(
        &self,
        Call(method, path, body): &Call,
        txt: &ChallengeRecord<'_>,
        zone_id: &str,
        id: &str,
    ) -> Result<Value, ApiError> {
        let value = |name: &str| self.placeholder(name, txt, zone_id, id);
        let path = fill_template(path, value, url_encode);
        if body.starts_with(['{', '[']) || body.is_empty() {
            let body = fill_template(body, value, json_escape);
            // An empty body becomes `null`, for which no body is sent.
            let body = serde_json::from_str(&body).unwrap_or_default();
            return self.api.json(method.clone(), &path, &[], &body).await;
        }

        // The body is a form. A field's value may itself be JSON.
        let fields = body.split('&').map(|field| match field.split_once('=') {
            Some((name, json)) if json.starts_with('{') => {
                format!("{name}={}", url_encode(&fill_template(json, value, json_escape)))
            }
            Some((name, text)) => format!("{name}={}", fill_template(text, value, url_encode)),
            None => fill_template(field, value, str::to_owned),
        });
        let body = fields.collect::<Vec<_>>().join("&");
        let response = self.api.text(method.clone(), &path, FORM, body).await?;
        Ok(serde_json::from_str(&response).unwrap_or(Value::String(response)))
    }

    /// Returns the provider's ID of the matching element.
    async fn find_id(
        &self,
        search: &Search,
        txt: &ChallengeRecord<'_>,
        zone_id: &str,
    ) -> Result<Option<String>, String> {
        let response = self.call(&search.call, txt, zone_id, "").await?;
        let is_match = |element: &&Value| {
            search.conditions.iter().all(|(pointer, text)| {
                let expected = fill_template(
                    text,
                    |name| self.placeholder(name, txt, zone_id, ""),
                    str::to_owned,
                );
                let actual = element.pointer(pointer).map_or_default(to_text);
                // Some providers return a value in quotes, or a name with a trailing dot.
                actual.trim_matches('"').trim_end_matches('.').eq_ignore_ascii_case(&expected)
            })
        };
        let elements = response.pointer(search.list_pointer).and_then(Value::as_array);
        let found = elements.into_iter().flatten().find(is_match);
        Ok(found.and_then(|element| element.pointer(search.id_pointer)).map(to_text))
    }

    /// Looks up the `<zone-id>`. It is empty if the API needs none.
    async fn zone_id(&self, txt: &ChallengeRecord<'_>) -> Result<String, String> {
        let Some(search) = &self.description.zone_id_search else { return Ok(String::new()) };
        let found = self.find_id(search, txt, "").await?;
        found.ok_or_else(|| format!("the provider has no zone `{}`", txt.zone))
    }

    /// Checks the response against [`Description::success_conditions`], because some providers report errors with a
    /// success status.
    fn check_success(&self, response: Value) -> Result<Value, String> {
        let is_met = |(pointer, expected): &(&str, &str)| {
            let actual = response.pointer(pointer).map_or_default(to_text);
            // A plain-text response may continue after the expected text.
            actual.eq_ignore_ascii_case(expected)
                || (pointer.is_empty() && actual.starts_with(expected))
        };
        if self.description.success_conditions.iter().all(is_met) {
            return Ok(response);
        }
        const EXCERPT_CHARS_MAX: usize = 500;
        Err(format!(
            "the provider returned {}",
            response.to_string().chars().take(EXCERPT_CHARS_MAX).collect::<String>()
        ))
    }
}

#[async_methods]
impl TxtRecordClient for Rest {
    fn needs_zone(&self) -> bool {
        let Description { zone_id_search, add, record_id_search, remove, .. } = self.description;
        let Call(_, add_path, add_body) = add;
        let Call(_, remove_path, remove_body) = remove;
        let templates = [*add_path, *add_body, *remove_path, *remove_body];
        let uses_zone =
            templates.iter().any(|text| text.contains("<zone>") || text.contains("<sub>"));
        uses_zone || zone_id_search.is_some() || record_id_search.is_some()
    }

    async fn add(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let zone_id = self.zone_id(txt).await?;
        let response = self.call(&self.description.add, txt, &zone_id, "").await?;
        let response = self.check_success(response)?;
        let id_pointer = self.description.added_id_pointer;
        if !id_pointer.is_empty()
            && let Some(id) = response.pointer(id_pointer)
        {
            // One provider returns a path that ends with the ID.
            let id = to_text(id).rsplit('/').next().unwrap_or_default().to_owned();
            self.ids.lock().insert(txt.value.clone(), id);
        }
        Ok(())
    }

    async fn remove(&self, txt: &ChallengeRecord<'_>) -> Result<(), String> {
        let zone_id = self.zone_id(txt).await?;
        let mut id = self.ids.lock().remove(&txt.value);

        // If the removal needs an ID that this peer does not know, search for the record.
        let Call(_, remove_path, remove_body) = &self.description.remove;
        let templates = [*remove_path, *remove_body];
        if id.is_none() && templates.iter().any(|text| text.contains("<id>")) {
            let Some(search) = &self.description.record_id_search else {
                return Err("it was added by another peer, and cannot be found here".to_owned());
            };
            id = self.find_id(search, txt, &zone_id).await?;
            if id.is_none() {
                // The provider has no such record, so there is nothing to remove.
                return Ok(());
            }
        }

        let id = id.unwrap_or_default();
        match self.call(&self.description.remove, txt, &zone_id, &id).await {
            Err(error) if error.is_not_found() => Ok(()),
            response => self.check_success(response?).map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::described::{CIVO, IONOSCLOUD, JOKER, NJALLA, REGRU, TECHNITIUM, VARIOMEDIA};
    use super::super::testing::{Provider, Received, SETTINGS, change};
    use super::super::variables::testing::environment;
    use super::*;

    /// Builds the provider with all its variables set, and its endpoints pointing to a mock.
    fn at(url: &str, description: &'static Description) -> Rest {
        let url = url.to_owned();
        let env = EnvVariables::new(move |name| match name {
            name if name.ends_with("_URL") => Some(url.clone()),
            "TECHNITIUM_API_TOKEN" | "REGRU_PASSWORD" => Some("a&b".to_owned()),
            name => Some(name.to_ascii_lowercase()),
        });
        let server = if description.server.starts_with('<') { description.server } else { "" };
        let server = if server.is_empty() { env.required("SERVER_URL") } else { server.to_owned() };
        Rest::with_server(&server, description, &env, &SETTINGS)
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
        let env = environment(&[("JOKER_USERNAME", "ann"), ("JOKER_PASSWORD", r#"a"b\c"#)]);
        change(&Rest::with_server(&provider.url, &JOKER, &env, &SETTINGS), true).await.unwrap();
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
            let element = json!({
                "id": "1", "recordId": "1", "record_id": "1", "name": "zone.test", "domain": "zone.test",
                "unicode_fqdn": "zone.test", "properties": {"zoneName": "zone.test"},
            });
            let all = json!([element]);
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
            assert!(
                added.is_ok() || !description.success_conditions.is_empty(),
                "{number}: {added:?}"
            );
            let sent = provider.received().pop().unwrap();
            let whole = format!("{}{}", sent.call, sent.body);
            assert!(!whole.contains(['<', '>']), "{number}: {whole}");
            let text = description.add.2;
            if text.starts_with(['{', '[']) {
                assert!(sent.body.contains("value-1"), "{number}: {text} is no JSON: {sent:?}");
            }
        }
        let none = environment(&[]);
        Rest::with_server(CIVO.server, &CIVO, &none, &SETTINGS);
        assert!(none.check_complete("civo").unwrap_err().to_string().ends_with("CIVO_TOKEN"));
    }
}
