//! `route53` replaces whole sets. Aliases and routing policies are left alone.

use http::Method;
use pontoon_async_methods::async_methods;

use super::super::api::{Refused, escaped, form};
use super::super::route53::{Route53, SetChange};
use super::super::variables::{Terms, Variables};
use super::super::xml::Element;
use super::{AddressApi, Listing, Record, Write, Zone, is_address_kind};

/// The list begins at the name, in the order of the types, so A, AAAA and CNAME are among its first sets.
const SETS_LISTED: &str = "20";

pub(super) fn new(variables: &Variables, terms: &Terms) -> Result<Box<dyn AddressApi>, String> {
    Ok(Box::new(Route53::from_variables(variables, terms)?))
}

fn text<'a>(set: &'a Element, child: &str) -> &'a str {
    set.child(child).map_or("", |it| &it.text)
}

#[async_methods]
impl AddressApi for Route53 {
    async fn zone(&self, name: &str) -> Result<Option<Zone>, Refused> {
        Ok(self.find_zone(name).await?.map(|id| Zone::new(name, &id)))
    }

    async fn read(&self, zone: &Zone, name: &str) -> Result<Listing, Refused> {
        let name = format!("{name}.");
        let query = form(&[("maxitems", SETS_LISTED), ("name", &name)]);
        let path = format!("/hostedzone/{}/rrset?{query}", escaped(&zone.id));
        let response = self.call(Method::GET, &path, String::new()).await?;
        let sets = response.find("ResourceRecordSets");
        let sets =
            sets.ok_or_else(|| "the provider's response lacks the expected list".to_owned())?;
        let mut listing = Listing::default();
        for set in &sets.children {
            // Responses have the asterisk of a wildcard as an octal escape.
            let is_of_name = text(set, "Name").replace("\\052", "*").eq_ignore_ascii_case(&name);
            if !is_of_name || !is_address_kind(text(set, "Type"))? {
                continue;
            }
            if set.child("AliasTarget").is_some() || set.child("SetIdentifier").is_some() {
                let reason = "the name is an alias or has a routing policy: give it simple records";
                return Err(reason.to_owned().into());
            }
            for value in set.all().into_iter().filter(|it| it.name == "Value") {
                listing.records.push(Record::new(&value.text, text(set, "TTL").parse().ok())?);
            }
        }
        Ok(listing)
    }

    async fn write(&self, write: &Write<'_>) -> Result<(), Refused> {
        // A deletion must match the existing set exactly.
        let (action, values) = if write.result.is_empty() {
            ("DELETE", write.removed.iter().map(|record| record.address.to_string()).collect())
        } else {
            ("UPSERT", write.result.iter().map(ToString::to_string).collect())
        };
        let name = format!("{}.", write.name);
        let change = SetChange { action, name: &name, kind: write.kind, ttl: write.ttl(), values };
        Ok(self.submit(&write.zone.id, &change).await.map(drop)?)
    }
}
