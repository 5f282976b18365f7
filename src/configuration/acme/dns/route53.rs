//! The AWS providers `route53` and `lightsail`. Both find their credentials as AWS's own clients do.
//!
//! Route 53 replaces whole record sets, and reports when a change has reached all its name servers. The client is also
//! used for address records, in `addresses/route53.rs`.
//!
//! This file adds and removes the TXT record of a DNS-01 challenge.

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

use super::api::{encode_form, url_encode};
use super::library::ClientPerChange;
use super::sets::{Change, TxtRecordSetClient};
use super::variables::{ClientSettings, EnvVariables};
use super::xml::Element;
use super::{ChallengeRecord, Publication, TxtRecordClient};
use crate::pacer::Pacer;

const API_VERSION: &str = "/2013-04-01";
/// The maximum number of pages of zones to search.
const PAGES_MAX: usize = 100;
/// The region that is used if no variable sets one.
const DEFAULT_REGION: &str = "us-east-1";
/// The time between two calls of `GetChange`, which returns the status of a change. An account may make only five API
/// calls per second, and some must be left for the changes themselves.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Route53 {
    service: Service,
    credentials: Credentials,
    region: String,
    /// The zone's ID from `AWS_HOSTED_ZONE_ID`. Without it, the zone is looked up by name.
    zone: Option<String>,
    /// Whether to look for a private zone instead of a public one.
    is_private: bool,
    ttl: u32,
    /// Whether to poll the status of a change until it is published.
    awaits_changes: bool,
    /// For each name that still has a TXT value, the ID of its last change. Once that change is published, so are the
    /// earlier changes of the name.
    changes: Mutex<HashMap<String, String>>,
    /// Spaces out the calls of `GetChange`.
    status_calls: Mutex<Pacer>,
}

/// The credentials from variables or their files; otherwise they are discovered on demand.
fn credentials(variables: &EnvVariables) -> Credentials {
    let keys =
        variables.optional("AWS_ACCESS_KEY_ID").zip(variables.optional("AWS_SECRET_ACCESS_KEY"));
    let keys = keys.map(|(id, secret)| {
        let token = variables.optional("AWS_SESSION_TOKEN").unwrap_or_default();
        Keys { id, secret: Secret::from(secret), token: Secret::from(token) }
    });
    let role = variables.optional_public("AWS_ASSUME_ROLE_ARN").map(|arn| {
        let external_id = variables.optional("AWS_EXTERNAL_ID").unwrap_or_default();
        Role { arn, external_id, ..Role::default() }
    });
    Credentials::new(keys).acting_as(role)
}

fn region(variables: &EnvVariables) -> String {
    let named = ["AWS_REGION", "AWS_DEFAULT_REGION"]
        .iter()
        .find_map(|name| variables.optional_public(name));
    named.unwrap_or_else(|| DEFAULT_REGION.to_owned())
}

pub(super) fn route53(
    variables: &EnvVariables,
    settings: &ClientSettings,
) -> Result<Box<dyn TxtRecordClient>, String> {
    Ok(Box::new(Route53::from_variables(variables, settings)?))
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
    pub(super) fn from_variables(
        variables: &EnvVariables,
        settings: &ClientSettings,
    ) -> Result<Self, String> {
        let region = region(variables);
        let service =
            Service::of_all_regions("route53", &region).map_err(|error| error.to_string())?;
        Ok(Self::new(service, region, variables, settings))
    }

    fn new(
        service: Service,
        region: String,
        variables: &EnvVariables,
        settings: &ClientSettings,
    ) -> Self {
        let zone = variables.optional_public("AWS_HOSTED_ZONE_ID");
        Self {
            service,
            credentials: credentials(variables),
            region,
            zone: zone.map(|zone| zone.trim_start_matches("/hostedzone/").to_owned()),
            is_private: variables.is_true("AWS_PRIVATE_ZONE"),
            ttl: settings.ttl,
            awaits_changes: variables
                .optional_public("AWS_WAIT_FOR_RECORD_SETS_CHANGED")
                .is_none_or(|value| !value.eq_ignore_ascii_case("false")),
            changes: Mutex::default(),
            status_calls: Mutex::new(Pacer::new(STATUS_INTERVAL, 2)),
        }
    }

    /// Sends a signed request, and parses its XML response.
    pub(super) async fn call(
        &self,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<Element, String> {
        let keys = self.credentials.keys(&self.region).await.map_err(|error| error.to_string())?;
        let target = format!("{API_VERSION}{target}");
        let call =
            Call { method, target: &target, headers: HeaderMap::new(), body: Bytes::from(body) };
        let response = self.service.send(&keys, call).await;
        let response = response.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(response.body());
        if response.status().is_success() {
            return Element::parse(&text);
        }

        // The credentials may be the cause, so they are fetched again for the next call.
        self.credentials.forget().await;
        let document = Element::parse(&text).unwrap_or_default();
        let part = |name: &str| document.find(name).map_or_default(|element| element.text.clone());
        Err(format!("AWS returned {}: {} {}", response.status(), part("Code"), part("Message")))
    }

    /// Returns the ID of the configured zone, or else of the zone with exactly this name. That zone is public unless a
    /// private one is configured.
    pub(super) async fn find_zone(&self, zone_name: &str) -> Result<Option<String>, String> {
        if self.zone.is_some() {
            return Ok(self.zone.clone());
        }
        // `position` has the query parameters that say where the next page of the list starts.
        let mut position = vec![("dnsname", zone_name.to_owned())];
        for _ in 0..PAGES_MAX {
            let query: Vec<(&str, &str)> =
                position.iter().map(|(name, value)| (*name, &**value)).collect();
            let page = self
                .call(
                    Method::GET,
                    &format!("/hostedzonesbyname?{}", encode_form(&query)),
                    String::new(),
                )
                .await?;
            let text = |element: &Element, name: &str| {
                element.find(name).map_or_default(|element| element.text.clone())
            };
            for zone in
                page.descendants().into_iter().filter(|element| element.name == "HostedZone")
            {
                let name =
                    zone.child("Name").map(|name| name.text.trim_end_matches('.').to_owned());
                if !name.is_some_and(|name| name.eq_ignore_ascii_case(zone_name)) {
                    // The list is sorted and starts at this name, so no later zone can match.
                    return Ok(None);
                }
                if (text(zone, "PrivateZone") == "true") == self.is_private {
                    return Ok(Some(
                        text(zone, "Id").trim_start_matches("/hostedzone/").to_owned(),
                    ));
                }
            }
            if text(&page, "IsTruncated") != "true" {
                break;
            }
            position = vec![
                ("dnsname", text(&page, "NextDNSName")),
                ("hostedzoneid", text(&page, "NextHostedZoneId")),
            ];
        }
        Ok(None)
    }

    /// Submits `change` to the zone with the ID `zone`, and returns the ID of the change.
    pub(super) async fn submit(
        &self,
        zone: &str,
        change: &SetChange<'_>,
    ) -> Result<Option<String>, String> {
        let SetChange { action, name, kind, ttl, values } = change;
        let path = format!("/hostedzone/{}/rrset", url_encode(zone));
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

    fn zone_not_found(&self, zone: &str) -> String {
        let (kind, advice) = if self.is_private {
            ("private", "AWS_PRIVATE_ZONE=false selects public zones")
        } else {
            ("public", "AWS_PRIVATE_ZONE=true selects private zones")
        };
        format!(
            "the account has no {kind} zone `{zone}`; {advice}, and AWS_HOSTED_ZONE_ID names any"
        )
    }
}

#[async_methods]
impl TxtRecordSetClient for Route53 {
    fn needs_zone(&self) -> bool {
        self.zone.is_none()
    }

    async fn publication(&self, txt: &ChallengeRecord<'_>) -> Result<Publication, String> {
        let id = self.changes.lock().get(&txt.name).cloned();
        let Some(id) = id else { return Ok(Publication::Unknown) };
        let delay = self.status_calls.lock().reserve(Instant::now());
        sleep(delay).await;
        let response =
            self.call(Method::GET, &format!("/change/{}", url_encode(&id)), String::new()).await;
        let response = response.map_err(|error| format!("calling `route53:GetChange`: {error}"))?;
        Ok(match response.find("Status").map(|status| status.text.as_str()) {
            Some("INSYNC") => Publication::Complete,
            Some("PENDING") => Publication::Pending,
            _ => Publication::Unknown,
        })
    }

    async fn change(&self, txt: &ChallengeRecord<'_>, change: Change<'_>) -> Result<(), String> {
        let zone_name = txt.zone.trim_end_matches('.');
        let zone =
            self.find_zone(zone_name).await?.ok_or_else(|| self.zone_not_found(zone_name))?;

        // Read the current values.
        let path = format!("/hostedzone/{}/rrset", url_encode(&zone));
        let query = encode_form(&[("maxitems", "1"), ("name", &txt.name), ("type", "TXT")]);
        let found = self.call(Method::GET, &format!("{path}?{query}"), String::new()).await?;
        // The list starts at this name and type. If there is no such set, it has the next one instead.
        let set = found.find("ResourceRecordSet").filter(|set| {
            let has_child = |name: &str, expected: &str| {
                set.child(name).is_some_and(|element| element.text.eq_ignore_ascii_case(expected))
            };
            has_child("Name", &txt.name) && has_child("Type", "TXT")
        });
        let records = set.map_or_default(Element::descendants);
        let current: Vec<String> = records
            .into_iter()
            .filter(|element| element.name == "Value")
            .map(|element| element.text.clone())
            .collect();

        let desired = change(current.clone());
        if desired == current {
            return Ok(());
        }
        let current_ttl =
            set.and_then(|set| set.child("TTL")).and_then(|ttl| ttl.text.parse().ok());
        // A deletion must match the existing record exactly.
        let (action, values, ttl) = match current_ttl {
            Some(ttl) if desired.is_empty() => ("DELETE", current, ttl),
            _ => ("UPSERT", desired, self.ttl),
        };
        let change = SetChange { action, name: &txt.name, kind: "TXT", ttl, values };
        let id = self.submit(&zone, &change).await?;

        // Remember the change, so that `publication` can poll its status.
        let is_awaited = self.awaits_changes && action == "UPSERT";
        match id {
            Some(id) if is_awaited => self.changes.lock().insert(txt.name.clone(), id),
            Some(_) | None => self.changes.lock().remove(&txt.name),
        };
        Ok(())
    }
}

/// Returns the client for Lightsail. It builds a new client of the `dns-update` crate for each change, because that
/// client takes fixed keys, whereas discovered keys expire.
pub(super) fn lightsail(
    variables: &EnvVariables,
    settings: &ClientSettings,
) -> Box<dyn TxtRecordClient> {
    let credentials = Arc::new(credentials(variables));
    let region = region(variables);
    let lightsail_region = variables.optional_public("LIGHTSAIL_REGION");
    let domain = variables.optional_public("DNS_ZONE");
    let timeout = settings.timeout;
    let make = move || {
        let credentials = credentials.clone();
        let region = region.clone();
        let lightsail_region = lightsail_region.clone();
        let domain = domain.clone();
        async move {
            let keys = credentials.keys(&region).await.map_err(|error| error.to_string())?;
            let token = keys.token.expose().to_owned();
            let updater = DnsUpdater::new_lightsail(LightsailConfig {
                access_key_id: keys.id,
                secret_access_key: keys.secret.expose().to_owned(),
                session_token: Some(token).filter(|token| !token.is_empty()),
                region: lightsail_region,
                domain,
                request_timeout: Some(timeout),
            });
            updater.map_err(|error| error.to_string())
        }
    };
    Box::new(ClientPerChange { make, ttl: settings.ttl })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::testing::{Provider, SETTINGS, change};
    use super::super::variables::testing::environment;
    use super::super::{Location, PropagationCheck};
    use super::*;
    use crate::challenge::Challenge;
    use crate::options::DnsChallenge;

    /// The mock follows the API reference, and lists the private zone of the same name first.
    async fn provider() -> Provider {
        Provider::start(|received| {
            let zone = |id: &str, name: &str, is_private: bool| {
                format!("<HostedZone><Id>/hostedzone/{id}</Id><Name>{name}</Name><Config><PrivateZone>{is_private}</PrivateZone></Config></HostedZone>")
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

    fn at(url: &str, is_private: &str) -> Route53 {
        let variables = environment(&[
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_PRIVATE_ZONE", is_private),
        ]);
        let service = Service::at(url, "route53", DEFAULT_REGION).unwrap();
        Route53::new(service, DEFAULT_REGION.to_owned(), &variables, &SETTINGS)
    }

    /// Returns whether the record counts as published if `GetChange` responds with these in turn, and how often it was
    /// called.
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
        let is_published = checker.wait_for_provider_confirmation(&route53, &txt).await;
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
