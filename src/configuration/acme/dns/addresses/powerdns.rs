//! `pdns` replaces whole sets, which may contain disabled records.

use std::net::IpAddr;

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};

use super::super::api::{Api, Refused, escaped, text_at};
use super::super::variables::{Terms, Variables};
use super::{AddressApi, Listing, Record, Write, Zone, is_address_kind, list, number_at};

struct PowerDns(Api);

pub(super) fn new(variables: &Variables, terms: &Terms) -> Box<dyn AddressApi> {
    let key = variables.need("PDNS_API_KEY");
    let url = variables.need("PDNS_API_URL");
    let server = variables.public("PDNS_SERVER_NAME").unwrap_or_else(|| "localhost".to_owned());
    let root = url.trim().trim_end_matches('/').trim_end_matches("/api/v1");
    let base = format!("{root}/api/v1/servers/{}/zones", escaped(&server));
    Box::new(PowerDns(Api::new(&base, terms.limit, &[("x-api-key", &key)]).without_retries()))
}

fn sets_of<'a>(zone: &'a Value, name: &str) -> Result<Vec<&'a Value>, Refused> {
    let name = format!("{name}.");
    let sets = list(zone, "/rrsets")?.iter();
    Ok(sets.filter(|set| text_at(set, "/name").eq_ignore_ascii_case(&name)).collect())
}

fn is_disabled(record: &Value) -> bool {
    record.get("disabled") == Some(&Value::Bool(true))
}

impl PowerDns {
    /// The disabled records that a replaced set must keep. Some releases list them only with the whole zone.
    async fn disabled(&self, write: &Write<'_>) -> Result<Vec<Value>, Refused> {
        let zone = self.0.get(&format!("/{}", write.zone.id)).await?;
        let sets = sets_of(&zone, write.name)?;
        let Some(set) = sets.iter().find(|set| text_at(set, "/type") == write.kind) else {
            return Ok(Vec::new());
        };
        let is_enabled_now = |record: &Value| {
            let address = text_at(record, "/content").parse::<IpAddr>();
            address.is_ok_and(|address| write.result.contains(&address))
        };
        let records = list(set, "/records")?.iter();
        Ok(records.filter(|it| is_disabled(it) && !is_enabled_now(it)).cloned().collect())
    }
}

#[async_methods]
impl AddressApi for PowerDns {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        let absolute = format!("{name}.");
        let zones = self.0.get(&format!("?zone={absolute}")).await?;
        let found = list(&zones, "")?.iter().find(|it| text_at(it, "/name") == absolute);
        Ok(found.map(|it| Zone::new(name, text_at(it, "/id"))))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        let response = self.0.get(&format!("/{}?rrset_name={}.", zone.id, escaped(name))).await?;
        let mut listing = Listing::default();
        for set in sets_of(&response, name)? {
            for record in list(set, "/records")?.iter().filter(|it| !is_disabled(it)) {
                if is_address_kind(text_at(set, "/type"))? {
                    let ttl = number_at(set, "/ttl");
                    listing.records.push(Record::new(text_at(record, "/content"), ttl)?);
                }
            }
        }
        Ok(listing)
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        let mut records = self.disabled(write).await?;
        records.extend(write.result.iter().map(|it| json!({"content": it, "disabled": false})));
        let change = json!({"rrsets": [{
            "name": format!("{}.", write.name),
            "type": write.kind,
            "ttl": write.ttl(),
            "changetype": "REPLACE",
            "records": records,
        }]});
        self.0.json(Method::PATCH, &format!("/{}", write.zone.id), &[], &change).await.map(drop)
    }

    /// Secondaries would otherwise hear of the change up to a minute later.
    async fn deploy(&self, zone: &Zone) -> Result<(), Refused> {
        match self.0.json(Method::PUT, &format!("/{}/notify", zone.id), &[], &Value::Null).await {
            // The server is no primary for this zone, or the key may not notify.
            Err(Refused::Status { status: 400..=499, .. }) => Ok(()),
            response => response.map(drop),
        }
    }
}
