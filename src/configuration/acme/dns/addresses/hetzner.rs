//! Address records at `hetzner` (the Cloud API), which adds values to a record set and removes them from it. Each
//! change is an asynchronous *action*, which may finish after its response.
//!
//! Pontoon changes a name's A and AAAA records to keep it pointing at the healthy peers.

use std::time::Duration;

use pontoon_async_methods::async_methods;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::api::{Api, ApiError, text_at, url_encode};
use super::super::variables::{ClientSettings, EnvVariables};
use super::{
    AddressApi, AddressRecord, ListedRecords, PAGES_MAX, RecordSetChange, Zone,
    is_address_type_rejecting_cname, none_if_not_found, number_at, relative_name_or_at_sign,
    required_list_at, too_many_pages,
};

const SERVER: &str = "https://api.hetzner.cloud/v1";
/// Hetzner's own client polls an action at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Hetzner(Api);

pub(super) fn new(variables: &EnvVariables, settings: &ClientSettings) -> Box<dyn AddressApi> {
    let token = format!("Bearer {}", variables.required("HETZNER_API_TOKEN"));
    Box::new(Hetzner(
        Api::new(SERVER, settings.timeout, &[("authorization", &token)]).without_retries(),
    ))
}

impl Hetzner {
    /// Waits until the action in `response` has finished. Otherwise the next write could remove an old address before
    /// the new one exists. The loop has no timeout of its own, because the caller sets one.
    async fn wait_for_action(&self, mut response: Value) -> Result<(), ApiError> {
        while text_at(&response, "/action/status") == "running" {
            sleep(POLL_INTERVAL).await;
            let id = response.pointer("/action/id").map_or_default(ToString::to_string);
            response = self.0.get(&format!("/actions/{}", url_encode(&id))).await?;
        }
        if text_at(&response, "/action/status") == "error" {
            let reason = text_at(&response, "/action/error/message");
            return Err(format!("the change has failed: {reason}").into());
        }
        Ok(())
    }

    async fn default_ttl(&self, zone: &Zone) -> Result<Option<u32>, ApiError> {
        Ok(number_at(&self.0.get(&format!("/zones/{}", zone.id)).await?, "/zone/ttl"))
    }
}

#[async_methods]
impl AddressApi for Hetzner {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, ApiError> {
        let found = none_if_not_found(self.0.get(&format!("/zones/{name}")).await)?;
        Ok(found.map(|_| Zone::new(name, name)))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<ListedRecords, ApiError> {
        let name = relative_name_or_at_sign(name, zone);
        let mut listing = ListedRecords::default();
        for page in 1..=PAGES_MAX {
            let query = format!("name={}&per_page=50&page={page}", url_encode(name));
            let response = self.0.get(&format!("/zones/{}/rrsets?{query}", zone.id)).await?;
            for set in required_list_at(&response, "/rrsets")? {
                if text_at(set, "/name") == name
                    && is_address_type_rejecting_cname(text_at(set, "/type"))?
                {
                    for found in required_list_at(set, "/records")? {
                        let ttl = number_at(set, "/ttl");
                        listing.records.push(AddressRecord::new(text_at(found, "/value"), ttl)?);
                    }
                }
            }
            if number_at(&response, "/meta/pagination/next_page").is_none() {
                // This was the last page. A record without a TTL of its own has the zone's default TTL.
                if listing.records.iter().any(|record| record.ttl_seconds.is_none()) {
                    listing.default_ttl_seconds = self.default_ttl(zone).await?;
                }
                return Ok(listing);
            }
        }
        Err(too_many_pages())
    }

    async fn write(&self, change: &RecordSetChange<'_>) -> Result<(), ApiError> {
        // A change either adds addresses or removes them, never both.
        let (action, body) = if change.added.is_empty() {
            let records = change.removed.iter().map(|record| json!({"value": record.address}));
            ("remove_records", json!({"records": records.collect::<Value>()}))
        } else {
            let records = change.added.iter().map(|address| json!({"value": address}));
            (
                "add_records",
                json!({"records": records.collect::<Value>(), "ttl": change.ttl_seconds}),
            )
        };
        let set = format!("{}/{}", relative_name_or_at_sign(change.name, change.zone), change.kind);
        let path = format!("/zones/{}/rrsets/{set}/actions/{action}", change.zone.id);
        self.wait_for_action(self.0.post(&path, &body).await?).await
    }
}
