//! `designate`: the DNS service of `OpenStack`, as a user or with the credentials of an application.

use std::time::Duration;

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::api::{Api, escaped, list_at, text_at};
use super::sets::{Change, Sets};
use super::variables::{Terms, Variables};
use super::{Records, Txt};

/// A token is renewed after this time, which is below the default lifetime.
const TOKEN: Duration = Duration::from_mins(20);

struct Designate {
    /// The identity service, which issues tokens.
    identity: String,
    auth: Value,
    region: Option<String>,
    zone: Option<String>,
    limit: Duration,
    ttl: u32,
    api: Mutex<Option<(Instant, std::sync::Arc<Api>)>>,
}

pub(super) fn new(v: &Variables, terms: &Terms) -> Result<Box<dyn Records>, String> {
    if v.public("OS_CLOUD").is_some() {
        return Err(
            "OS_CLOUD: clouds.yaml is not read: set OS_AUTH_URL and related variables".to_owned()
        );
    }
    let server = v.need("OS_AUTH_URL");
    let server = server.trim_end_matches('/');
    let server = if server.ends_with("/v3") { server.to_owned() } else { format!("{server}/v3") };
    Ok(Box::new(Designate {
        identity: format!("{server}/auth/tokens"),
        auth: auth(v),
        region: v.public("OS_REGION_NAME"),
        zone: v.public("DESIGNATE_ZONE_NAME"),
        limit: terms.limit,
        ttl: terms.ttl,
        api: Mutex::default(),
    }))
}

/// The authentication request (Identity API v3).
fn auth(v: &Variables) -> Value {
    let domain = |kind: &str| {
        let id = v.any(&[&format!("OS_{kind}_DOMAIN_ID"), "OS_DOMAIN_ID"]);
        let name = v.any(&[&format!("OS_{kind}_DOMAIN_NAME"), "OS_DOMAIN_NAME"]);
        match (id, name) {
            (Some(id), _) => json!({"id": id}),
            (None, Some(name)) => json!({"name": name}),
            (None, None) => json!({"id": "default"}),
        }
    };
    let user = || match v.optional("OS_USER_ID") {
        Some(id) => json!({"id": id}),
        None => json!({"name": v.first(&["OS_USERNAME", "OS_USER_ID"]), "domain": domain("USER")}),
    };
    if let Some(secret) = v.optional("OS_APPLICATION_CREDENTIAL_SECRET") {
        let application = if let Some(id) = v.optional("OS_APPLICATION_CREDENTIAL_ID") {
            json!({"id": id, "secret": secret})
        } else {
            let names = ["OS_APPLICATION_CREDENTIAL_ID", "OS_APPLICATION_CREDENTIAL_NAME"];
            json!({"name": v.first(&names), "user": user(), "secret": secret})
        };
        let methods = ["application_credential"];
        return json!({"auth": {"identity": {"methods": methods, "application_credential": application}}});
    }
    let mut user = user();
    let password = v.first(&["OS_PASSWORD", "OS_APPLICATION_CREDENTIAL_SECRET"]);
    if let Some(user) = user.as_object_mut() {
        user.insert("password".to_owned(), password.into());
    }
    let project = if let Some(id) = v.any(&["OS_PROJECT_ID", "OS_TENANT_ID"]) {
        json!({"id": id})
    } else {
        let name = v.first(&["OS_PROJECT_NAME", "OS_TENANT_NAME", "OS_PROJECT_ID"]);
        json!({"name": name, "domain": domain("PROJECT")})
    };
    json!({"auth": {"identity": {"methods": ["password"], "password": {"user": user}}, "scope": {"project": project}}})
}

impl Designate {
    /// The service, with a token for it.
    async fn api(&self) -> Result<std::sync::Arc<Api>, String> {
        let mut known = self.api.lock().await;
        if let Some((since, api)) = &*known
            && since.elapsed() < TOKEN
        {
            return Ok(api.clone());
        }
        let identity = Api::new(&self.identity, self.limit, &[]);
        let response = identity.send(Method::POST, "", &[], self.auth.to_string()).await;
        let response = response.map_err(|error| format!("signing in at OS_AUTH_URL: {error}"))?;
        let token = response.headers().get("x-subject-token").and_then(|token| token.to_str().ok());
        let token = token.ok_or("signing in at OS_AUTH_URL: no token was given")?;
        let decoded: Value = serde_json::from_str(response.body()).unwrap_or_default();
        let services = list_at(&decoded, "/token/catalog");
        let dns = services.filter(|one| text_at(one, "/type") == "dns");
        let mut endpoints = dns.flat_map(|one| list_at(one, "/endpoints")).filter(|one| {
            let region =
                self.region.as_ref().is_none_or(|region| text_at(one, "/region") == *region);
            text_at(one, "/interface") == "public" && region
        });
        let url = endpoints.next().map(|one| text_at(one, "/url"));
        let url = url.ok_or("this cloud has no DNS service in the region OS_REGION_NAME")?;
        let url = url.trim_end_matches('/');
        let url = if url.ends_with("/v2") { url.to_owned() } else { format!("{url}/v2") };
        let api = std::sync::Arc::new(Api::new(&url, self.limit, &[("x-auth-token", token)]));
        *known = Some((Instant::now(), api.clone()));
        Ok(api)
    }
}

#[async_methods]
impl Sets for Designate {
    fn needs_zone(&self) -> bool {
        self.zone.is_none()
    }

    async fn change(&self, txt: &Txt<'_>, change: Change<'_>) -> Result<(), String> {
        let api = self.api().await?;
        let zone = self.zone.as_ref().unwrap_or(&txt.zone);
        let zone = format!("{}.", zone.trim_end_matches('.'));
        let zones = api.get(&format!("/zones?name={}", escaped(&zone))).await?;
        let mut zones = list_at(&zones, "/zones");
        let id = zones.find(|one| text_at(one, "/name") == zone).map(|one| text_at(one, "/id"));
        let id = id.ok_or_else(|| format!("the project has no zone `{zone}`"))?;
        let sets = format!("/zones/{}/recordsets", escaped(id));
        let found = api.get(&format!("{sets}?type=TXT&name={}", escaped(&txt.name))).await?;
        let mut all = list_at(&found, "/recordsets");
        let set = all.find(|one| text_at(one, "/name").eq_ignore_ascii_case(&txt.name));
        let there = set.into_iter().flat_map(|set| list_at(set, "/records"));
        let there: Vec<String> = there.filter_map(Value::as_str).map(str::to_owned).collect();
        let wanted = change(there.clone());
        if wanted == there {
            return Ok(());
        }
        let own = set.map(|set| format!("{sets}/{}", escaped(text_at(set, "/id"))));
        match own {
            Some(own) if wanted.is_empty() => {
                api.json(Method::DELETE, &own, &[], &Value::Null).await?;
            }
            Some(own) => {
                let body = json!({"ttl": self.ttl, "records": wanted});
                api.json(Method::PUT, &own, &[], &body).await?;
            }
            None => {
                let body =
                    json!({"name": txt.name, "type": "TXT", "ttl": self.ttl, "records": wanted});
                api.post(&sets, &body).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Provider, change, records};
    use super::*;

    /// The mock follows the Identity API v3 and the DNS API v2.
    #[tokio::test]
    async fn a_user_signs_in_once_and_keeps_other_values() {
        let url = std::sync::Arc::new(std::sync::OnceLock::<String>::new());
        let own = url.clone();
        let provider = Provider::start(move |received| {
            let endpoint = |region: &str, url: &str| json!({"interface": "public", "region": region, "url": url});
            let decoded = match &*received.call {
                "POST /v3/auth/tokens" => json!({"token": {"catalog": [
                    {"type": "compute", "endpoints": [endpoint("r2", "http://127.0.0.1:1")]},
                    {"type": "dns", "endpoints": [endpoint("r1", "http://127.0.0.1:1"), endpoint("r2", own.get()?)]},
                ]}}),
                "GET /v2/zones?name=zone.test." => json!({"zones": [{"id": "z1", "name": "zone.test."}]}),
                "GET /v2/zones/z1/recordsets?type=TXT&name=_acme-challenge.a.zone.test." => json!({
                    "recordsets": [{"id": "s1", "name": "_acme-challenge.a.zone.test.", "records": ["\"other\""]}],
                }),
                "PUT /v2/zones/z1/recordsets/s1" => json!({}),
                _ => return None,
            };
            Some((200, decoded.to_string()))
        })
        .await;
        url.set(provider.url.clone()).unwrap();
        let records = records(
            "designate",
            &[
                ("OS_AUTH_URL", &provider.url),
                ("OS_USERNAME", "ann"),
                ("OS_PASSWORD", "p-1"),
                ("OS_PROJECT_NAME", "web"),
                ("OS_REGION_NAME", "r2"),
            ],
        );
        change(&*records, true).await.unwrap();
        let received = provider.received();
        let auth: Value = serde_json::from_str(&received[0].body).unwrap();
        assert_eq!(auth["auth"]["identity"]["password"]["user"]["name"], "ann");
        assert_eq!(auth["auth"]["scope"]["project"]["name"], "web");
        let last = received.last().unwrap();
        assert_eq!(last.header("x-auth-token"), "of-cloud");
        let sent: Value = serde_json::from_str(&last.body).unwrap();
        assert_eq!(sent["records"], json!(["\"other\"", "\"value-1\""]));
        change(&*records, false).await.unwrap();
        assert!(!provider.calls().iter().any(|call| call.contains("auth/tokens")));
    }
}
