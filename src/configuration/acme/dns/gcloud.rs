//! `gcloud`: Google Cloud DNS. It uses the public zone whose name matches exactly.

use http::Method;
use pontoon_async_methods::async_methods;
use pontoon_google::Identity;
use serde_json::{Value, json};

use super::api::{Api, escaped, list_at, text_at};
use super::sets::{Change, Sets};
use super::variables::{Terms, Variables};
use super::{Records, Txt};

const SERVER: &str = "https://dns.googleapis.com";
/// The maximum number of pages of zones to search.
const PAGES_MAX: usize = 100;

struct GoogleCloud {
    api: Api,
    identity: Identity,
    /// The zone that a variable names.
    zone: Option<String>,
    private: bool,
    ttl: u32,
}

pub(super) fn new(v: &Variables, terms: &Terms) -> Result<Box<dyn Records>, String> {
    // The `gcloud` command reads this variable for private API endpoints.
    let server = v.public("CLOUDSDK_API_ENDPOINT_OVERRIDES_DNS");
    let server = server.unwrap_or_else(|| SERVER.to_owned());
    let variable =
        |name: &str| if name == "GCE_SERVICE_ACCOUNT" { v.optional(name) } else { v.public(name) };
    Ok(Box::new(GoogleCloud {
        api: Api::new(
            &format!("{}/dns/v1/projects", server.trim_end_matches('/')),
            terms.limit,
            &[],
        ),
        identity: Identity::new(&variable, terms.limit).map_err(|error| error.to_string())?,
        zone: v.public("GCE_ZONE_ID"),
        private: v.is_true("GCE_ALLOW_PRIVATE_ZONE"),
        ttl: terms.ttl,
    }))
}

impl GoogleCloud {
    async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value, String> {
        let token = self.identity.token().await.map_err(|error| error.to_string())?;
        let bearer = format!("Bearer {token}");
        Ok(self.api.json(method, path, &[("authorization", &bearer)], body).await?)
    }

    /// The path of the zone.
    async fn place(&self, txt: &Txt<'_>) -> Result<String, String> {
        let project = self.identity.project().await.map_err(|error| error.to_string())?;
        let zones = format!("/{}/managedZones", escaped(&project));
        if let Some(zone) = &self.zone {
            return Ok(format!("{zones}/{}", escaped(zone)));
        }
        let mut private = None;
        let mut page = String::new();
        for _ in 0..PAGES_MAX {
            let list = format!("{zones}?dnsName={}{page}", escaped(&txt.zone));
            let response = self.call(Method::GET, &list, &Value::Null).await?;
            let all = list_at(&response, "/managedZones");
            for zone in all.filter(|one| text_at(one, "/dnsName") == txt.zone) {
                let name = text_at(zone, "/name");
                let place = format!("{zones}/{}", escaped(name));
                if text_at(zone, "/visibility") != "private" {
                    return Ok(place);
                }
                private.get_or_insert(place);
            }
            match text_at(&response, "/nextPageToken") {
                "" => break,
                next => page = format!("&pageToken={}", escaped(next)),
            }
        }
        private.filter(|_| self.private).ok_or_else(|| {
            format!("the project has no public zone `{}`; GCE_ALLOW_PRIVATE_ZONE=true allows private ones, too", txt.zone)
        })
    }
}

#[async_methods]
impl Sets for GoogleCloud {
    fn needs_zone(&self) -> bool {
        self.zone.is_none()
    }

    async fn change(&self, txt: &Txt<'_>, values: Change<'_>) -> Result<(), String> {
        let place = self.place(txt).await?;
        let list = format!("{place}/rrsets?name={}&type=TXT", escaped(&txt.name));
        let mut response = self.call(Method::GET, &list, &Value::Null).await?;
        let old = response.pointer_mut("/rrsets/0").map(Value::take);
        let there = old.iter().flat_map(|old| list_at(old, "/rrdatas"));
        let there = there.filter_map(Value::as_str).map(str::to_owned);
        let there: Vec<String> = there.collect();
        let wanted = values(there.clone());
        if wanted == there {
            return Ok(());
        }
        let new = json!({"name": txt.name, "type": "TXT", "ttl": self.ttl, "rrdatas": wanted});
        let additions: Vec<Value> = Some(new).filter(|_| !wanted.is_empty()).into_iter().collect();
        let deletions: Vec<Value> = old.into_iter().collect();
        let change = json!({"additions": additions, "deletions": deletions});
        self.call(Method::POST, &format!("{place}/changes"), &change).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, change, records};
    use super::*;

    /// A machine that gives tokens, and two pages of zones: the private one comes first.
    async fn provider() -> Provider {
        Provider::start(|received| {
            let zones = "/dns/v1/projects/p-1/managedZones";
            let (method, target) = received.call.split_once(' ')?;
            let response = match (method, target.strip_prefix(zones).unwrap_or(target)) {
                (_, "/computeMetadata/v1/project/project-id") => "p-1".to_owned(),
                (_, "/computeMetadata/v1/instance/service-accounts/default/token") => {
                    r#"{"access_token":"lent","expires_in":3600}"#.to_owned()
                }
                ("GET", "?dnsName=zone.test.") => json!({
                    "managedZones": [
                        {"name": "other", "dnsName": "notzone.test.", "visibility": "public"},
                        {"name": "inner", "dnsName": "zone.test.", "visibility": "private"},
                    ],
                    "nextPageToken": "2",
                })
                .to_string(),
                ("GET", "?dnsName=zone.test.&pageToken=2") => {
                    json!({"managedZones": [{"name": "outer", "dnsName": "zone.test.", "visibility": "public"}]})
                        .to_string()
                }
                ("GET", "/outer/rrsets?name=_acme-challenge.a.zone.test.&type=TXT") => {
                    json!({"rrsets": [{"name": "n", "type": "TXT", "ttl": 9, "rrdatas": ["\"other\""]}]}).to_string()
                }
                ("POST", "/outer/changes") => "{}".to_owned(),
                _ => return None,
            };
            Some((200, response))
        })
        .await
    }

    /// The public zone must be chosen over a private one with the same name, and later pages must be read.
    #[tokio::test]
    async fn the_machines_identity_changes_the_public_zone() {
        let provider = provider().await;
        let host = provider.url.trim_start_matches("http://");
        let records = records(
            "gcloud",
            &[("CLOUDSDK_API_ENDPOINT_OVERRIDES_DNS", &provider.url), ("GCE_METADATA_HOST", host)],
        );
        change(&*records, true).await.unwrap();
        let received = provider.received();
        let last = received.last().unwrap();
        assert_eq!(last.header("authorization"), "Bearer lent");
        let sent: Value = serde_json::from_str(&last.body).unwrap();
        assert_eq!(sent["additions"][0]["rrdatas"], json!(["\"other\"", "\"value-1\""]));
        assert_eq!(sent["deletions"][0]["rrdatas"], json!(["\"other\""]));
        change(&*records, false).await.unwrap();
        assert!(
            !provider.calls().iter().any(|call| call.starts_with("POST")),
            "nothing to take away"
        );
    }
}
