//! `route53` and `lightsail`: AWS, with the keys that AWS's own clients would find.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dns_update::DnsUpdater;
use dns_update::providers::lightsail::LightsailConfig;
use http::{HeaderMap, Method};
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_aws::{Call, Credentials, Keys, Role, Service};
use pontoon_config::value::Secret;
use quick_xml::escape::escape;
use tokio::time::{Instant, sleep};

use super::api::{escaped, form};
use super::library::ClientPerChange;
use super::sets::{Change, Sets};
use super::variables::{Terms, Variables};
use super::xml::Element;
use super::{Publication, Records, Txt};
use crate::pacer::Pacer;

const VERSION: &str = "/2013-04-01";
/// The maximum number of pages of zones to search.
const PAGES_MAX: usize = 100;
/// The default region.
const REGION: &str = "us-east-1";
/// Between two calls of `GetChange`. An account may make five calls per second, and changes need their share.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Route53 {
    service: Service,
    credentials: Credentials,
    region: String,
    /// The zone that a variable names.
    zone: Option<String>,
    private: bool,
    ttl: u32,
    awaits_changes: bool,
    /// The ID of the last change of each name that has a value. It covers the earlier changes too.
    changes: Mutex<HashMap<String, String>>,
    status_calls: Mutex<Pacer>,
}

/// The credentials from variables or their files; otherwise they are discovered on demand.
fn credentials(v: &Variables) -> Credentials {
    let own = v.optional("AWS_ACCESS_KEY_ID").zip(v.optional("AWS_SECRET_ACCESS_KEY"));
    let own = own.map(|(id, secret)| {
        let token = v.optional("AWS_SESSION_TOKEN").unwrap_or_default();
        Keys { id, secret: Secret::from(secret), token: Secret::from(token) }
    });
    let role = v.public("AWS_ASSUME_ROLE_ARN").map(|arn| {
        let external_id = v.optional("AWS_EXTERNAL_ID").unwrap_or_default();
        Role { arn, external_id, ..Role::default() }
    });
    Credentials::new(own).acting_as(role)
}

fn region(v: &Variables) -> String {
    let named = ["AWS_REGION", "AWS_DEFAULT_REGION"].iter().find_map(|name| v.public(name));
    named.unwrap_or_else(|| REGION.to_owned())
}

pub(super) fn route53(v: &Variables, terms: &Terms) -> Result<Box<dyn Records>, String> {
    Ok(Box::new(Route53::from_variables(v, terms)?))
}

/// A change of one whole set of records.
pub(super) struct SetChange<'a> {
    pub(super) action: &'static str,
    pub(super) name: &'a str,
    pub(super) kind: &'static str,
    pub(super) ttl: u32,
    pub(super) values: Vec<String>,
}

impl Route53 {
    pub(super) fn from_variables(v: &Variables, terms: &Terms) -> Result<Self, String> {
        let region = region(v);
        let service =
            Service::of_all_regions("route53", &region).map_err(|error| error.to_string())?;
        Ok(Self::new(service, region, v, terms))
    }

    fn new(service: Service, region: String, v: &Variables, terms: &Terms) -> Self {
        let zone = v.public("AWS_HOSTED_ZONE_ID");
        Self {
            service,
            credentials: credentials(v),
            region,
            zone: zone.map(|zone| zone.trim_start_matches("/hostedzone/").to_owned()),
            private: v.is_true("AWS_PRIVATE_ZONE"),
            ttl: terms.ttl,
            awaits_changes: v
                .public("AWS_WAIT_FOR_RECORD_SETS_CHANGED")
                .is_none_or(|value| !value.eq_ignore_ascii_case("false")),
            changes: Mutex::default(),
            status_calls: Mutex::new(Pacer::new(STATUS_INTERVAL, 2)),
        }
    }

    pub(super) async fn call(
        &self,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<Element, String> {
        let keys = self.credentials.keys(&self.region).await.map_err(|error| error.to_string())?;
        let target = format!("{VERSION}{target}");
        let call =
            Call { method, target: &target, headers: HeaderMap::new(), body: Bytes::from(body) };
        let response = self.service.send(&keys, call).await;
        let response = response.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(response.body());
        if response.status().is_success() {
            return Element::parse(&text);
        }
        self.credentials.forget().await;
        let document = Element::parse(&text).unwrap_or_default();
        let part = |name: &str| document.find(name).map(|one| one.text.clone()).unwrap_or_default();
        Err(format!("AWS returned {}: {} {}", response.status(), part("Code"), part("Message")))
    }

    /// The zone whose name matches exactly. It is public unless a private one is configured.
    pub(super) async fn find_zone(&self, wanted: &str) -> Result<Option<String>, String> {
        if self.zone.is_some() {
            return Ok(self.zone.clone());
        }
        let mut next = vec![("dnsname", wanted.to_owned())];
        for _ in 0..PAGES_MAX {
            let query: Vec<(&str, &str)> =
                next.iter().map(|(name, value)| (*name, &**value)).collect();
            let page = self
                .call(Method::GET, &format!("/hostedzonesbyname?{}", form(&query)), String::new())
                .await?;
            let text = |one: &Element, name: &str| {
                one.find(name).map(|one| one.text.clone()).unwrap_or_default()
            };
            for zone in page.all().into_iter().filter(|one| one.name == "HostedZone") {
                let name =
                    zone.child("Name").map(|name| name.text.trim_end_matches('.').to_owned());
                if !name.is_some_and(|name| name.eq_ignore_ascii_case(wanted)) {
                    // They come in the order of their names.
                    return Ok(None);
                }
                if (text(zone, "PrivateZone") == "true") == self.private {
                    return Ok(Some(
                        text(zone, "Id").trim_start_matches("/hostedzone/").to_owned(),
                    ));
                }
            }
            if text(&page, "IsTruncated") != "true" {
                break;
            }
            next = vec![
                ("dnsname", text(&page, "NextDNSName")),
                ("hostedzoneid", text(&page, "NextHostedZoneId")),
            ];
        }
        Ok(None)
    }

    /// Returns the ID of the change.
    pub(super) async fn submit(
        &self,
        zone: &str,
        change: &SetChange<'_>,
    ) -> Result<Option<String>, String> {
        let SetChange { action, name, kind, ttl, values } = change;
        let path = format!("/hostedzone/{}/rrset", escaped(zone));
        let record = |value: &String| {
            format!("<ResourceRecord><Value>{}</Value></ResourceRecord>", escape(&**value))
        };
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\
             <ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\"><ChangeBatch><Changes>\
             <Change><Action>{action}</Action><ResourceRecordSet><Name>{}</Name><Type>{kind}</Type><TTL>{ttl}</TTL>\
             <ResourceRecords>{}</ResourceRecords></ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>",
            escape(*name),
            values.iter().map(record).collect::<String>(),
        );
        let response = self.call(Method::POST, &path, body).await?;
        Ok(response.find("Id").map(|id| id.text.trim_start_matches("/change/").to_owned()))
    }

    fn unknown(&self, zone: &str) -> String {
        let (kind, other) = if self.private {
            ("private", "AWS_PRIVATE_ZONE=false selects public zones")
        } else {
            ("public", "AWS_PRIVATE_ZONE=true selects private zones")
        };
        format!(
            "the account has no {kind} zone `{zone}`; {other}, and AWS_HOSTED_ZONE_ID names any"
        )
    }
}

#[async_methods]
impl Sets for Route53 {
    fn needs_zone(&self) -> bool {
        self.zone.is_none()
    }

    async fn publication(&self, txt: &Txt<'_>) -> Result<Publication, String> {
        let id = self.changes.lock().get(&txt.name).cloned();
        let Some(id) = id else { return Ok(Publication::Unknown) };
        let delay = self.status_calls.lock().reserve(Instant::now());
        sleep(delay).await;
        let response =
            self.call(Method::GET, &format!("/change/{}", escaped(&id)), String::new()).await;
        let response = response.map_err(|error| format!("calling `route53:GetChange`: {error}"))?;
        Ok(match response.find("Status").map(|status| status.text.as_str()) {
            Some("INSYNC") => Publication::Complete,
            Some("PENDING") => Publication::Pending,
            _ => Publication::Unknown,
        })
    }

    async fn change(&self, txt: &Txt<'_>, change: Change<'_>) -> Result<(), String> {
        let zone_name = txt.zone.trim_end_matches('.');
        let zone = self.find_zone(zone_name).await?.ok_or_else(|| self.unknown(zone_name))?;
        let path = format!("/hostedzone/{}/rrset", escaped(&zone));
        let query = form(&[("maxitems", "1"), ("name", &txt.name), ("type", "TXT")]);
        let found = self.call(Method::GET, &format!("{path}?{query}"), String::new()).await?;
        // The list begins at this name, and may have nothing but others.
        let set = found.find("ResourceRecordSet").filter(|set| {
            let is = |name: &str, wanted: &str| {
                set.child(name).is_some_and(|one| one.text.eq_ignore_ascii_case(wanted))
            };
            is("Name", &txt.name) && is("Type", "TXT")
        });
        let records = set.map(Element::all).unwrap_or_default();
        let there: Vec<String> = records
            .into_iter()
            .filter(|one| one.name == "Value")
            .map(|one| one.text.clone())
            .collect();
        let wanted = change(there.clone());
        if wanted == there {
            return Ok(());
        }
        let known = set.and_then(|set| set.child("TTL")).and_then(|ttl| ttl.text.parse().ok());
        // A deletion must match the existing record exactly.
        let (action, values, ttl) = match known {
            Some(ttl) if wanted.is_empty() => ("DELETE", there, ttl),
            _ => ("UPSERT", wanted, self.ttl),
        };
        let change = SetChange { action, name: &txt.name, kind: "TXT", ttl, values };
        let id = self.submit(&zone, &change).await?;
        match id.filter(|_| self.awaits_changes && action == "UPSERT") {
            Some(id) => self.changes.lock().insert(txt.name.clone(), id),
            None => self.changes.lock().remove(&txt.name),
        };
        Ok(())
    }
}

pub(super) fn lightsail(v: &Variables, terms: &Terms) -> Box<dyn Records> {
    let credentials = Arc::new(credentials(v));
    let (region, own, domain) = (region(v), v.public("LIGHTSAIL_REGION"), v.public("DNS_ZONE"));
    let limit = terms.limit;
    let make = move || {
        let (credentials, region, own, domain) =
            (credentials.clone(), region.clone(), own.clone(), domain.clone());
        async move {
            let keys = credentials.keys(&region).await.map_err(|error| error.to_string())?;
            let token = keys.token.expose().to_owned();
            let updater = DnsUpdater::new_lightsail(LightsailConfig {
                access_key_id: keys.id,
                secret_access_key: keys.secret.expose().to_owned(),
                session_token: Some(token).filter(|token| !token.is_empty()),
                region: own,
                domain,
                request_timeout: Some(limit),
            });
            updater.map_err(|error| error.to_string())
        }
    };
    Box::new(ClientPerChange { make, ttl: terms.ttl })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::testing::{Provider, TERMS, change};
    use super::super::variables::testing::environment;
    use super::super::{Location, PropagationCheck};
    use super::*;
    use crate::challenge::Challenge;
    use crate::options::DnsChallenge;

    /// The mock follows the API reference, and lists the private zone of the same name first.
    async fn provider() -> Provider {
        Provider::start(|received| {
            let zone = |id: &str, name: &str, private: bool| {
                format!("<HostedZone><Id>/hostedzone/{id}</Id><Name>{name}</Name><Config><PrivateZone>{private}</PrivateZone></Config></HostedZone>")
            };
            let zones = |zones: String, more: &str| {
                format!("<ListHostedZonesByNameResponse><HostedZones>{zones}</HostedZones>{more}</ListHostedZonesByNameResponse>")
            };
            let more = "<IsTruncated>true</IsTruncated><NextDNSName>zone.test.</NextDNSName><NextHostedZoneId>ZPUB</NextHostedZoneId>";
            let response = match &*received.call {
                "GET /2013-04-01/hostedzonesbyname?dnsname=zone.test" => zones(zone("ZPRIV", "zone.test.", true), more),
                "GET /2013-04-01/hostedzonesbyname?dnsname=zone.test.&hostedzoneid=ZPUB" => {
                    zones(zone("ZPUB", "zone.test.", false) + &zone("ZX", "zoneb.test.", false), "<IsTruncated>false</IsTruncated>")
                }
                "GET /2013-04-01/hostedzone/ZPUB/rrset?maxitems=1&name=_acme-challenge.a.zone.test.&type=TXT" => {
                    "<R><ResourceRecordSets><ResourceRecordSet><Name>_acme-challenge.a.zone.test.</Name><Type>TXT</Type><TTL>7</TTL>\
                     <ResourceRecords><ResourceRecord><Value>&quot;value-1&quot;</Value></ResourceRecord></ResourceRecords>\
                     </ResourceRecordSet></ResourceRecordSets></R>".to_owned()
                }
                "GET /2013-04-01/hostedzone/ZPRIV/rrset?maxitems=1&name=_acme-challenge.a.zone.test.&type=TXT" => "<R/>".to_owned(),
                "POST /2013-04-01/hostedzone/ZPUB/rrset" | "POST /2013-04-01/hostedzone/ZPRIV/rrset" => "<R/>".to_owned(),
                _ => return None,
            };
            Some((200, response))
        })
        .await
    }

    fn at(url: &str, private: &str) -> Route53 {
        let v = environment(&[
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_PRIVATE_ZONE", private),
        ]);
        let service = Service::at(url, "route53", REGION).unwrap();
        Route53::new(service, REGION.to_owned(), &v, &TERMS)
    }

    /// Returns whether the record counts as published if `GetChange` responds with these in turn, and how often it was called.
    async fn publish(statuses: &'static [(u16, &'static str)]) -> (bool, usize) {
        let polls = AtomicUsize::new(0);
        let provider = Provider::start(move |received| {
            let (code, status) = match &*received.call {
                "GET /2013-04-01/change/C1" => statuses[polls.fetch_add(1, Ordering::Relaxed)],
                _ => (200, "PENDING"),
            };
            let info = format!("<Id>/change/C1</Id><Status>{status}</Status>");
            Some((code, format!("<R><ChangeInfo>{info}</ChangeInfo></R>")))
        })
        .await;
        let route53 = Route53 { zone: Some("Z1".to_owned()), ..at(&provider.url, "false") };
        let (name, token) = ("a.test".to_owned(), "t".to_owned());
        let challenge = Challenge { name, token, key_authorization: "t.k".to_owned() };
        let name = "_acme-challenge.a.test.".to_owned();
        let txt = Location { name, zone: String::new() }.txt(&challenge);
        route53.add(&txt).await.unwrap();
        let (options, timeout) = (DnsChallenge::default(), Duration::from_mins(1));
        let checker = PropagationCheck::new(&options, timeout, Duration::ZERO, Duration::ZERO);
        let is_published = checker.until_published(&route53, &txt).await;
        (is_published, provider.calls().iter().filter(|call| call.contains("/change/")).count())
    }

    #[tokio::test]
    async fn a_change_is_awaited_unless_its_status_cannot_be_read() {
        assert_eq!(publish(&[(200, "PENDING"), (400, ""), (200, "INSYNC")]).await, (true, 3));
        assert_eq!(publish(&[(403, ""); 3]).await, (false, 3));
    }

    /// The choice between a public and a private zone of one name must be deterministic.
    #[tokio::test]
    async fn the_record_goes_into_the_public_zone_unless_the_private_one_is_asked_for() {
        let provider = provider().await;
        change(&at(&provider.url, "false"), false).await.unwrap();
        let last = provider.received().pop().unwrap();
        assert_eq!(last.call, "POST /2013-04-01/hostedzone/ZPUB/rrset");
        assert!(
            last.body.contains("<Action>DELETE</Action>") && last.body.contains("<TTL>7</TTL>"),
            "{}",
            last.body
        );
        assert!(last.header("authorization").contains("/us-east-1/route53/aws4_request"));
        change(&at(&provider.url, "true"), true).await.unwrap();
        let last = provider.received().pop().unwrap();
        assert_eq!(last.call, "POST /2013-04-01/hostedzone/ZPRIV/rrset");
        assert!(last.body.contains("<Value>&quot;value-1&quot;</Value>"), "{}", last.body);
    }
}
