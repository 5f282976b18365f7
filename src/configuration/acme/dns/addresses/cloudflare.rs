//! `cloudflare` has single records, each with a proxy flag.

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};

use super::super::api::{Api, Refused, escaped, text_at};
use super::super::variables::{Terms, Variables};
use super::{
    AddressApi, Listing, PAGES_MAX, Record, Write, Zone, is_address_kind, list, number_at,
    too_many_pages, unless_missing,
};

/// This TTL means "automatic". Resolvers then get [`AUTOMATIC_TTL_SECONDS`].
const AUTOMATIC: u32 = 1;
const AUTOMATIC_TTL_SECONDS: u32 = 300;

struct Cloudflare {
    zones: Api,
    records: Api,
}

pub(super) fn new(variables: &Variables, terms: &Terms) -> Box<dyn AddressApi> {
    let (zones, records) = super::super::cloudflare::apis(variables, terms);
    Box::new(Cloudflare { zones: zones.without_retries(), records: records.without_retries() })
}

fn path(zone: &Zone) -> String {
    format!("/zones/{}/dns_records", escaped(&zone.id))
}

#[async_methods]
impl AddressApi for Cloudflare {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        let response = self.zones.get(&format!("/zones?name={}", escaped(name))).await?;
        let found = list(&response, "/result")?.iter().find(|it| text_at(it, "/name") == name);
        Ok(found.map(|it| Zone::new(name, text_at(it, "/id"))))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        let mut records = Vec::new();
        for page in 1..=PAGES_MAX {
            let query = format!("name={}&per_page=100&page={page}", escaped(name));
            let response = self.records.get(&format!("{}?{query}", path(zone))).await?;
            for found in list(&response, "/result")? {
                if text_at(found, "/name") != name || !is_address_kind(text_at(found, "/type"))? {
                    continue;
                }
                let ttl = number_at(found, "/ttl").filter(|ttl| *ttl != AUTOMATIC);
                records.push(Record {
                    id: text_at(found, "/id").to_owned(),
                    is_proxied: found.get("proxied") == Some(&Value::Bool(true)),
                    ..Record::new(text_at(found, "/content"), ttl)?
                });
            }
            if page >= number_at(&response, "/result_info/total_pages").unwrap_or(0) {
                return Ok(Listing { records, default_ttl_seconds: Some(AUTOMATIC_TTL_SECONDS) });
            }
        }
        Err(too_many_pages())
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        for address in &write.added {
            let record = json!({
                "type": write.kind,
                "name": write.name,
                "content": address,
                "ttl": write.ttl_seconds.unwrap_or(AUTOMATIC),
                "proxied": write.is_proxied,
            });
            self.records.post(&path(write.zone), &record).await?;
        }
        for record in &write.removed {
            let path = format!("{}/{}", path(write.zone), escaped(&record.id));
            unless_missing(self.records.json(Method::DELETE, &path, &[], &Value::Null).await)?;
        }
        Ok(())
    }
}
