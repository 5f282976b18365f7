//! `desec` replaces whole sets, and has a minimum TTL for each zone.

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::json;

use super::super::api::{Api, Refused, escaped, text_at, within};
use super::super::variables::{Terms, Variables};
use super::{
    AddressApi, Listing, Record, Write, Zone, is_address_kind, list, number_at, unless_missing,
};

const SERVER: &str = "https://desec.io/api/v1/domains";

struct Desec(Api);

pub(super) fn new(variables: &Variables, terms: &Terms) -> Box<dyn AddressApi> {
    let token = format!("Token {}", variables.need("DESEC_TOKEN"));
    Box::new(Desec(Api::new(SERVER, terms.limit, &[("authorization", &token)]).without_retries()))
}

#[async_methods]
impl AddressApi for Desec {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        let found = unless_missing(self.0.get(&format!("/{name}/")).await)?;
        Ok(found.map(|it| Zone {
            ttl_seconds_min: number_at(&it, "/minimum_ttl").unwrap_or(0),
            ..Zone::new(name, name)
        }))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        // Pages begin at 500 sets, and a name has one set for each type.
        let subname = within(name, &zone.name);
        let sets =
            self.0.get(&format!("/{}/rrsets/?subname={}", zone.id, escaped(subname))).await?;
        let mut listing = Listing::default();
        for set in list(&sets, "")? {
            if text_at(set, "/subname") == subname && is_address_kind(text_at(set, "/type"))? {
                for value in list(set, "/records")? {
                    listing.records.push(Record::new(text_at(value, ""), number_at(set, "/ttl"))?);
                }
            }
        }
        Ok(listing)
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        // This one call creates, replaces or deletes the set.
        let sets = json!([{
            "subname": within(write.name, &write.zone.name),
            "type": write.kind,
            "ttl": write.ttl(),
            "records": write.result,
        }]);
        let path = format!("/{}/rrsets/", write.zone.id);
        self.0.json(Method::PATCH, &path, &[], &sets).await.map(drop)
    }
}
