//! `ovh` has single records, which reach its name servers when the zone is refreshed.

use http::Method;
use pontoon_async_methods::async_methods;
use serde_json::{Value, json};

use super::super::api::{Refused, escaped, text_at, within};
use super::super::ovh::Ovh;
use super::super::variables::{Terms, Variables};
use super::{
    AddressApi, Listing, Record, Write, Zone, is_address_kind, list, number_at, unless_missing,
};

/// Each record takes a call of its own.
const RECORDS_MAX: usize = 100;

pub(super) fn new(variables: &Variables, terms: &Terms) -> Result<Box<dyn AddressApi>, String> {
    Ok(Box::new(Ovh::new(variables, terms)?.without_retries()))
}

impl Ovh {
    async fn get(&self, zone: &str, path: &str) -> Result<Value, Refused> {
        self.call(Method::GET, &format!("/domain/zone/{zone}/{path}"), Value::Null).await
    }

    async fn record_ids(&self, zone: &Zone, subdomain: &str) -> Result<Vec<String>, Refused> {
        let mut ids = Vec::new();
        for kind in ["A", "AAAA", "CNAME"] {
            let path = format!("record?fieldType={kind}&subDomain={}", escaped(subdomain));
            ids.extend(
                list(&self.get(&zone.id, &path).await?, "")?.iter().map(ToString::to_string),
            );
        }
        if ids.len() > RECORDS_MAX {
            return Err(
                format!("the provider lists more than {RECORDS_MAX} records for the name").into()
            );
        }
        Ok(ids)
    }
}

#[async_methods]
impl AddressApi for Ovh {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        match self.get(name, "soa").await {
            // Keys for one zone may not ask about another name.
            Err(Refused::Status { status: 403 | 404, .. }) => Ok(None),
            response => response.map(|_| Some(Zone::new(name, name))),
        }
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        let subdomain = within(name, &zone.name);
        let mut listing = Listing::default();
        for id in self.record_ids(zone, subdomain).await? {
            let response = self.get(&zone.id, &format!("record/{}", escaped(&id))).await;
            let Some(found) = unless_missing(response)? else { continue };
            // The filter is a pattern, so it can match other names.
            let is_of_name = text_at(&found, "/subDomain").eq_ignore_ascii_case(subdomain);
            if is_of_name && is_address_kind(text_at(&found, "/fieldType"))? {
                let ttl = number_at(&found, "/ttl").filter(|ttl| *ttl != 0);
                listing
                    .records
                    .push(Record { id, ..Record::new(text_at(&found, "/target"), ttl)? });
            }
        }
        if listing.records.iter().any(|record| record.ttl_seconds.is_none()) {
            listing.default_ttl_seconds = number_at(&self.get(&zone.id, "soa").await?, "/ttl");
        }
        Ok(listing)
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        let path = format!("/domain/zone/{}/record", write.zone.id);
        for address in &write.added {
            let record = json!({
                "fieldType": write.kind,
                "subDomain": within(write.name, &write.zone.name),
                "target": address,
                "ttl": write.ttl_seconds.unwrap_or(0),
            });
            self.call(Method::POST, &path, record).await?;
        }
        for record in &write.removed {
            let path = format!("{path}/{}", escaped(&record.id));
            unless_missing(self.call(Method::DELETE, &path, Value::Null).await)?;
        }
        Ok(())
    }

    async fn deploy(&self, zone: &Zone) -> Result<(), Refused> {
        let path = format!("/domain/zone/{}/refresh", zone.id);
        self.call(Method::POST, &path, Value::Null).await.map(drop)
    }
}
