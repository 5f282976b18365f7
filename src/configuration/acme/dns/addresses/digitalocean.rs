//! `digitalocean` has single records.

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};

use super::super::api::{Api, Refused, escaped, text_at};
use super::super::variables::{Terms, Variables};
use super::{
    AddressApi, Listing, PAGES_MAX, Record, Write, Zone, is_address_kind, list, number_at,
    relative, too_many_pages, unless_missing,
};

const SERVER: &str = "https://api.digitalocean.com/v2/domains";

struct DigitalOcean(Api);

pub(super) fn new(variables: &Variables, terms: &Terms) -> Box<dyn AddressApi> {
    let token = format!("Bearer {}", variables.need("DO_AUTH_TOKEN"));
    let api = Api::new(SERVER, terms.limit, &[("authorization", &token)]);
    Box::new(DigitalOcean(api.without_retries()))
}

#[async_methods]
impl AddressApi for DigitalOcean {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        let found = unless_missing(self.0.get(&format!("/{name}")).await)?;
        Ok(found.map(|_| Zone::new(name, name)))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        let mut records = Vec::new();
        for page in 1..=PAGES_MAX {
            // The filter takes the whole name, but the records have their name within the zone.
            let query = format!("name={}&per_page=200&page={page}", escaped(name));
            let response = self.0.get(&format!("/{}/records?{query}", zone.id)).await?;
            for found in list(&response, "/domain_records")? {
                let is_of_name = text_at(found, "/name").eq_ignore_ascii_case(relative(name, zone));
                if is_of_name && is_address_kind(text_at(found, "/type"))? {
                    records.push(Record {
                        id: found.get("id").map(ToString::to_string).unwrap_or_default(),
                        ..Record::new(text_at(found, "/data"), number_at(found, "/ttl"))?
                    });
                }
            }
            if text_at(&response, "/links/pages/next").is_empty() {
                return Ok(Listing { records, default_ttl_seconds: None });
            }
        }
        Err(too_many_pages())
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        let path = format!("/{}/records", write.zone.id);
        for address in &write.added {
            let name = relative(write.name, write.zone);
            let record =
                json!({"type": write.kind, "name": name, "data": address, "ttl": write.ttl()});
            self.0.post(&path, &record).await?;
        }
        for record in &write.removed {
            let path = format!("{path}/{}", escaped(&record.id));
            unless_missing(self.0.json(Method::DELETE, &path, &[], &Value::Null).await)?;
        }
        Ok(())
    }
}
