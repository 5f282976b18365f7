//! Address records at `digitalocean`, whose API creates and deletes single records.
//!
//! Pontoon changes a name's A and AAAA records to keep it pointing at the healthy peers.

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};

use super::super::api::{Api, ApiError, text_at, url_encode};
use super::super::variables::{ClientSettings, EnvVariables};
use super::{
    AddressApi, AddressRecord, ListedRecords, PAGES_MAX, RecordSetChange, Zone,
    is_address_type_rejecting_cname, none_if_not_found, number_at, relative_name_or_at_sign,
    required_list_at, too_many_pages,
};

const SERVER: &str = "https://api.digitalocean.com/v2/domains";

struct DigitalOcean(Api);

pub(super) fn new(variables: &EnvVariables, settings: &ClientSettings) -> Box<dyn AddressApi> {
    let token = format!("Bearer {}", variables.required("DO_AUTH_TOKEN"));
    let api = Api::new(SERVER, settings.timeout, &[("authorization", &token)]);
    Box::new(DigitalOcean(api.without_retries()))
}

#[async_methods]
impl AddressApi for DigitalOcean {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, ApiError> {
        let found = none_if_not_found(self.0.get(&format!("/{name}")).await)?;
        Ok(found.map(|_| Zone::new(name, name)))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<ListedRecords, ApiError> {
        let mut records = Vec::new();
        for page in 1..=PAGES_MAX {
            // The filter takes the full name, but the response has names relative to the zone.
            let query = format!("name={}&per_page=200&page={page}", url_encode(name));
            let response = self.0.get(&format!("/{}/records?{query}", zone.id)).await?;
            for found in required_list_at(&response, "/domain_records")? {
                let has_name = text_at(found, "/name")
                    .eq_ignore_ascii_case(relative_name_or_at_sign(name, zone));
                if has_name && is_address_type_rejecting_cname(text_at(found, "/type"))? {
                    records.push(AddressRecord {
                        id: found.get("id").map_or_default(ToString::to_string),
                        ..AddressRecord::new(text_at(found, "/data"), number_at(found, "/ttl"))?
                    });
                }
            }
            if text_at(&response, "/links/pages/next").is_empty() {
                return Ok(ListedRecords { records, default_ttl_seconds: None });
            }
        }
        Err(too_many_pages())
    }

    async fn write(&self, change: &RecordSetChange<'_>) -> Result<(), ApiError> {
        let path = format!("/{}/records", change.zone.id);
        for address in &change.added {
            let name = relative_name_or_at_sign(change.name, change.zone);
            let record =
                json!({"type": change.kind, "name": name, "data": address, "ttl": change.ttl()});
            self.0.post(&path, &record).await?;
        }
        for record in &change.removed {
            let path = format!("{path}/{}", url_encode(&record.id));
            // A record that is already gone counts as deleted.
            none_if_not_found(self.0.json(Method::DELETE, &path, &[], &Value::Null).await)?;
        }
        Ok(())
    }
}
