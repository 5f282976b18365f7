//! Lists, finds and describes certificates for the API. No response contains a private key.
//!
//! In addition to Traefik's fields, a resolver's certificate has `resolver`, `id`, `state` (`issued`, `ordering`,
//! `waiting` or `failing`), `renewAt`, `explanationURL`, `nextTry` and `lastError`. An order that has no certificate
//! yet is listed too.
//!
//! A certificate comes either from a provider, such as a file, or from a resolver. The [`Inventory`] is the replicated
//! state of the resolvers: their certificates and their orders. A [`Pair`] is a certificate chain with its private key.

use std::sync::Arc;

use pontoon_acme::customers::is_needed;
use pontoon_acme::inventory::{Certificate, Inventory};
use pontoon_acme::state::{OrderRecord, key_of, split_key};
use pontoon_acme::status::Delay;
use pontoon_base::{date, hex};
use pontoon_compile::Compiled;
use pontoon_tls::Pair;
use pontoon_tls::selection::Selector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use x509_parser::nom::Parser as _;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509CertificateParser, X509Name};
use x509_parser::public_key::PublicKey;

/// A certificate gets the status `warning` this many seconds (30 days) before it expires. If a quarter of its lifetime
/// is shorter, that applies instead, because renewal should have begun by then.
pub(super) const EXPIRY_WARNING_SECONDS: i64 = 30 * 24 * 3600;

/// How close a certificate is to its expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Distant,
    Soon,
    Passed,
}

impl Expiry {
    /// Classifies a certificate with this validity period at the time `now`.
    pub(super) fn classify(not_before: i64, not_after: i64, now: i64) -> Self {
        match not_after - now {
            ..=0 => Self::Passed,
            _ if now >= warning_time(not_before, not_after) => Self::Soon,
            _ => Self::Distant,
        }
    }

    /// The certificate's `status` in responses.
    fn as_status(self) -> &'static str {
        match self {
            Self::Distant => "enabled",
            Self::Soon => "warning",
            Self::Passed => "expired",
        }
    }
}

/// The first second at which a certificate has the status `warning`.
pub(super) fn warning_time(not_before: i64, not_after: i64) -> i64 {
    not_after - EXPIRY_WARNING_SECONDS.min((not_after - not_before) / 4) + 1
}

/// The part of its lifetime that a certificate has left, in thousandths. `validity` is the start and the end of that
/// lifetime. One that has not been issued yet gets the lowest value, so that it sorts as the most urgent.
pub(super) fn lifetime_left_permille(validity: Option<(i64, i64)>, now: i64) -> i64 {
    validity
        .map_or(i64::MIN, |(start, end)| (end - now).saturating_mul(1000) / (end - start).max(1))
}

/// The current time in seconds since 1970.
pub(super) fn now_seconds() -> i64 {
    i64::try_from(pontoon_base::clock::now().as_secs()).unwrap_or(i64::MAX)
}

/// The selector that would choose the certificate for a handshake now, given this copy of the inventory.
pub(super) fn handshake_selector<'a>(
    compiled: &'a Compiled,
    inventory: &'a Inventory,
) -> Selector<'a> {
    inventory.selector(&compiled.handshake_certificates().configured, now_seconds().cast_unsigned())
}

/// Whether the expiry of a resolver's certificate matters. It does if the certificate is served for a host that a
/// router lists. Otherwise it matters unless the certificate is known to be unused, or is no longer needed.
pub(super) fn is_in_use(
    compiled: &Compiled,
    inventory: &Inventory,
    certificate: &Certificate,
) -> bool {
    let selector = handshake_selector(compiled, inventory);
    let hosts = compiled.tls_hosts();
    if hosts.serves_named_host(selector, &certificate.pair) {
        return true;
    }
    // The leader sets `unused_since` when no router uses the certificate any more. That may be outdated, so it counts
    // only if this peer, too, finds no router with a host that gets the certificate.
    let is_unused =
        inventory.order_record(&certificate.key).is_some_and(|order| order.unused_since > 0)
            && hosts.hosts_served_by(selector, &certificate.pair).next().is_none();
    // `is_needed` is false if `onDemand` no longer allows the name, or if other certificates have taken over its names.
    !is_unused && is_needed(inventory, certificate, selector.now.cast_unsigned())
}

/// Whether a provider's certificate is the default one, or is chosen for one of its names.
pub(super) fn is_served_in_handshakes(selector: Selector<'_>, pair: &Pair) -> bool {
    let chosen = pair.names.iter().filter_map(|name| selector.find(name));
    // One certificate may be configured more than once, so certificates are compared by content instead of by address.
    chosen
        .chain(selector.default())
        .any(|other| other.not_after == pair.not_after && other.leaf() == pair.leaf())
}

/// A certificate, or an order for one.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CertificateInfo {
    /// The fingerprint, or `ID@RESOLVER` until it is issued.
    pub name: String,
    pub sans: Vec<String>,
    pub common_name: String,
    #[serde(flatten)]
    pub issued: Option<IssuedCertificate>,
    /// `enabled`, `warning` or `expired`.
    pub status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolver: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(flatten)]
    pub order: Option<OrderState>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct IssuedCertificate {
    pub not_before: String,
    pub not_after: String,
    pub serial_number: String,
    pub organization: String,
    pub country: String,
    pub issuer_org: String,
    #[serde(rename = "issuerCN")]
    pub issuer_cn: String,
    pub issuer_country: String,
    pub version: String,
    pub key_type: String,
    pub key_size: usize,
    pub signature_algorithm: String,
    pub cert_fingerprint: String,
    pub public_key_fingerprint: String,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OrderState {
    /// `issued`, `ordering`, `waiting` or `failing`, or `none` for a name without an order.
    pub state: String,
    #[serde(rename = "explanationURL", default, skip_serializing_if = "String::is_empty")]
    pub explanation_url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_try: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub last_error: String,
    /// `onDemand` no longer allows the name, so the certificate is not renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub departed: Option<bool>,
}

/// One row of the certificate list, with the fields that filters and sorting need. Only the rows of the requested page
/// become JSON.
#[derive(Default)]
pub(super) struct CertificateRow<'a> {
    /// `None` if the certificate has been ordered but not issued yet.
    pair: Option<&'a Pair>,
    /// `None` if the certificate comes from a provider.
    inventory_key: Option<&'a str>,
    /// The names of the order, if the certificate has not been issued yet.
    ordered_names: Vec<String>,
    /// The fingerprint, or `ID@RESOLVER` until the certificate is issued.
    pub(super) name: String,
    pub(super) common_name: String,
    pub(super) issuer: String,
    issuer_organization: String,
    /// The start and the end of the validity period, in seconds since 1970.
    pub(super) validity: Option<(i64, i64)>,
}

impl<'a> CertificateRow<'a> {
    /// `None` if the leaf certificate cannot be parsed.
    fn from_pair(pair: &'a Pair, inventory_key: Option<&'a str>) -> Option<Self> {
        let leaf = pair.leaf()?;
        let (_, parsed) =
            X509CertificateParser::new().with_deep_parse_extensions(false).parse(&leaf).ok()?;
        Some(Self {
            pair: Some(pair),
            inventory_key,
            ordered_names: Vec::new(),
            name: hex::lower(&Sha256::digest(&leaf)),
            common_name: first_attribute(parsed.subject().iter_common_name()),
            issuer: first_attribute(parsed.issuer().iter_common_name()),
            issuer_organization: organization(parsed.issuer()),
            validity: Some((parsed.validity().not_before.timestamp(), pair.not_after)),
        })
    }

    fn names(&self) -> &[String] {
        self.pair.map_or(&self.ordered_names, |pair| &pair.names)
    }

    /// The `status` in responses. An order without a certificate has `warning`.
    pub(super) fn status(&self, now: i64) -> &'static str {
        self.validity
            .map_or("warning", |(start, end)| Expiry::classify(start, end, now).as_status())
    }

    /// Whether each of the lower-case `words` occurs in one of the searchable fields.
    pub(super) fn matches_all_words(&self, words: &[String]) -> bool {
        let fields = [&self.name, &self.common_name, &self.issuer, &self.issuer_organization];
        let texts: Vec<String> =
            fields.into_iter().chain(self.names()).map(|text| text.to_lowercase()).collect();
        words.iter().all(|word| texts.iter().any(|text| text.contains(word.as_str())))
    }

    pub(super) fn info(&self, inventory: &Inventory) -> CertificateInfo {
        let (resolver, id) = self.inventory_key.map(split_key).unzip();
        let order = self.inventory_key.map(|key| inventory.order_record(key).unwrap_or_default());
        CertificateInfo {
            name: self.name.clone(),
            sans: self.names().to_vec(),
            common_name: self.common_name.clone(),
            issued: self.pair.and_then(describe_leaf),
            status: self.status(now_seconds()).to_owned(),
            resolver,
            id,
            order: order.map(|order| OrderState::new(&order, self.pair.is_some())),
        }
    }
}

/// The rows of the certificates from providers and from resolvers, and of the pending orders.
pub(super) fn rows<'a>(
    inventory: &'a Inventory,
    from_providers: &'a [Arc<Pair>],
) -> impl Iterator<Item = CertificateRow<'a>> {
    let from_providers =
        from_providers.iter().filter_map(|pair| CertificateRow::from_pair(pair, None));
    let from_resolvers = inventory.certificates().values().filter_map(|certificate| {
        CertificateRow::from_pair(&certificate.pair, Some(&certificate.key))
    });
    from_providers.chain(from_resolvers).chain(pending_order_rows(inventory))
}

/// The rows of the orders that have no certificate yet.
fn pending_order_rows(inventory: &Inventory) -> impl Iterator<Item = CertificateRow<'_>> {
    let pending = inventory
        .pending_or_failing_orders()
        .filter(|(key, _)| !inventory.certificates().contains_key(*key));
    pending.map(|(key, order)| {
        let (resolver, id) = split_key(key);
        let common_name = order.names.first().cloned().unwrap_or_default();
        CertificateRow {
            inventory_key: Some(key),
            ordered_names: order.names,
            name: format!("{id}@{resolver}"),
            common_name,
            ..CertificateRow::default()
        }
    })
}

/// Finds a certificate or an order by its fingerprint, its `ID` or `ID@RESOLVER`, or one of its host names.
pub(super) fn find(
    inventory: &Inventory,
    from_providers: &[Arc<Pair>],
    name: &str,
) -> Option<CertificateInfo> {
    // An empty `resolver` means any resolver.
    let (id, resolver) = name.rsplit_once('@').unwrap_or((name, ""));
    let resolvers =
        if resolver.is_empty() { inventory.resolvers() } else { vec![resolver.to_owned()] };

    // Parsing a certificate is expensive, and the resolvers may have thousands. So first select the ones that may match
    // `name`, and parse only those.
    let by_id = resolvers
        .iter()
        .filter_map(|resolver| inventory.certificates().get(key_of(resolver, id).as_str()));
    let is_fingerprint = name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let scanned = is_fingerprint.then(|| inventory.certificates().values()).into_iter().flatten();
    let by_fingerprint = scanned
        .filter(|certificate| fingerprint(&certificate.pair).is_some_and(|digest| digest == name));
    let by_host_name = inventory.certificates_listing(name);
    let may_match = by_fingerprint.chain(by_host_name).chain(by_id);
    let from_resolvers = may_match.filter_map(|certificate| {
        CertificateRow::from_pair(&certificate.pair, Some(&certificate.key))
    });
    let from_providers =
        from_providers.iter().filter_map(|pair| CertificateRow::from_pair(pair, None));
    let candidates: Vec<_> =
        from_providers.chain(from_resolvers).chain(pending_order_rows(inventory)).collect();

    // A match by fingerprint wins over one by id, which wins over one by host name.
    let has_id = |key: &str| {
        let (key_resolver, key_id) = split_key(key);
        key_id == id && (resolver.is_empty() || key_resolver == resolver)
    };
    let found = candidates
        .iter()
        .find(|row| row.name == name)
        .or_else(|| candidates.iter().find(|row| row.inventory_key.is_some_and(has_id)))
        .or_else(|| candidates.iter().find(|row| row.names().iter().any(|host| host == name)));
    found.map(|row| row.info(inventory))
}

impl OrderState {
    /// The state of a name that has no order.
    pub(super) fn none() -> Self {
        Self { state: "none".to_owned(), ..Self::default() }
    }

    /// Describes an order's record. `is_served` tells whether the order already has a certificate that is served.
    pub(super) fn new(record: &OrderRecord, is_served: bool) -> Self {
        // The record has 0 for a time that is not set.
        let format_time = |time: u64| (time > 0).then(|| date::rfc3339(time));
        Self {
            state: match record {
                OrderRecord { order: Some(_), .. } => "ordering",
                _ if record.is_failing() => "failing",
                _ if is_served => "issued",
                _ => "waiting",
            }
            .to_owned(),
            explanation_url: record
                .renewal_info
                .as_ref()
                .map_or_default(|info| info.explanation_url.clone()),
            renew_at: format_time(record.renew_at),
            next_try: format_time(record.next_try),
            last_error: record.last_error.clone(),
            departed: record.departed.then_some(true),
        }
    }

    /// Clears the error and the retry times if `onDemand` no longer allows the name (`departed`). That is not a
    /// failure, and no renewal follows.
    pub(super) fn clear_if_departed(&mut self) {
        if self.departed.is_some() {
            (self.renew_at, self.next_try) = (None, None);
            self.last_error.clear();
        }
    }

    /// Adds the reason for which the order is delayed, unless the order has an error of its own to show. The time of
    /// the next try is postponed to the end of the delay.
    pub(super) fn with_delay(mut self, delay: Option<Delay<'_>>) -> Self {
        let Some(Delay { reason, until }) = delay else { return self };
        if self.last_error.is_empty() {
            reason.clone_into(&mut self.last_error);
        }
        // RFC 3339 timestamps sort as text, so this takes the later one.
        self.next_try = self.next_try.take().max(until.map(date::rfc3339));
        self
    }
}

/// The first value of an attribute of a distinguished name, or an empty string.
fn first_attribute<'a>(
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> String {
    values.next().and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
}

fn organization(name: &X509Name<'_>) -> String {
    first_attribute(name.iter_organization())
}

/// The SHA-256 digest of the leaf certificate in hex, which is the certificate's name in the API.
pub(super) fn fingerprint(pair: &Pair) -> Option<String> {
    Some(hex::lower(&Sha256::digest(pair.leaf()?)))
}

/// The fields of the leaf certificate that Traefik's API shows.
fn describe_leaf(pair: &Pair) -> Option<IssuedCertificate> {
    let leaf = &pair.leaf()?;
    let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
    let not_before = parsed.validity().not_before.timestamp();
    let not_after = parsed.validity().not_after.timestamp();
    let (key_type, key_size) = match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => ("RSA", key.key_size()),
        Ok(PublicKey::EC(key)) => ("ECDSA", key.key_size()),
        _ => ("Unknown", 0),
    };
    Some(IssuedCertificate {
        not_before: date::rfc3339(not_before),
        not_after: date::rfc3339(not_after),
        serial_number: parsed.serial.to_string(),
        organization: organization(parsed.subject()),
        country: first_attribute(parsed.subject().iter_country()),
        issuer_org: organization(parsed.issuer()),
        issuer_cn: first_attribute(parsed.issuer().iter_common_name()),
        issuer_country: first_attribute(parsed.issuer().iter_country()),
        version: format!("v{}", parsed.version().0 + 1),
        key_type: key_type.to_owned(),
        key_size,
        signature_algorithm: signature_algorithm_name(
            &parsed.signature_algorithm.algorithm.to_id_string(),
        )
        .to_owned(),
        cert_fingerprint: hex::lower(&Sha256::digest(leaf)),
        public_key_fingerprint: hex::lower(&Sha256::digest(parsed.public_key().raw)),
    })
}

/// Go's name for the signature algorithm with this object identifier, as Traefik shows it.
fn signature_algorithm_name(id: &str) -> &str {
    match id {
        "1.2.840.113549.1.1.11" => "SHA256-RSA",
        "1.2.840.113549.1.1.12" => "SHA384-RSA",
        "1.2.840.113549.1.1.13" => "SHA512-RSA",
        "1.2.840.10045.4.3.2" => "ECDSA-SHA256",
        "1.2.840.10045.4.3.3" => "ECDSA-SHA384",
        "1.2.840.10045.4.3.4" => "ECDSA-SHA512",
        "1.3.101.112" => "Ed25519",
        other => other,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use pontoon_acme::acme_store::Batch;
    use pontoon_acme::packed::Packed;
    use pontoon_acme::state::Issued;
    use pontoon_control::documents::Store;
    use serde_json::{Value, json};

    use super::*;

    pub(crate) fn issued(names: &[&str], year: i32) -> Issued {
        let key = rcgen::KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = rcgen::CertificateParams::new(names.clone()).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        Issued {
            names,
            chain: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem().into(),
        }
    }

    /// What resolver `le` has after `batch`, with these certificates by id.
    pub(crate) async fn inventory(
        mut batch: Batch,
        certificates: Vec<(&str, Issued)>,
    ) -> Arc<Inventory> {
        let store = Store::alone();
        for (id, issued) in certificates {
            let packed = Packed::new(&issued).unwrap();
            batch.put_certificate(("le".to_owned(), id.to_owned()), issued, packed);
        }
        pontoon_control::tls::acme::propose(
            &store,
            batch.into_operations(&store.inventory(), None),
            "",
        )
        .await
        .unwrap();
        store.inventory()
    }

    fn pair(names: &[&str], year: i32) -> Arc<Pair> {
        let one = issued(names, year);
        Arc::new(Pair::from_pem(&one.chain, one.key.expose()).unwrap())
    }

    /// A certificate for five days was a warning from its first hour.
    #[test]
    fn when_a_certificate_is_a_warning_depends_on_its_life() {
        let day = 24 * 3600;
        for (life, left, expected) in [
            (5, 5, "enabled"),
            (5, 2, "enabled"),
            (5, 1, "warning"),
            (90, 29, "enabled"),
            (90, 22, "warning"),
            (365, 31, "enabled"),
            (365, 29, "warning"),
            (365, 0, "expired"),
        ] {
            let expiry = Expiry::classify(0, life * day, (life - left) * day);
            assert_eq!(expiry.as_status(), expected, "{left} of {life}");
        }
        let one = |start: i64, end: i64| lifetime_left_permille(Some((start * day, end * day)), 0);
        assert!(one(-9, 1) < one(-300, 60) && one(-300, 60) < one(-1, 4));
        assert!(lifetime_left_permille(None, 0) < one(-9, -1));
    }

    #[tokio::test]
    async fn orders_are_shown_with_their_certificates_or_alone() {
        let (names, last_error) = (vec!["c.test".to_owned()], "no address".to_owned());
        let mut batch = Batch::default();
        batch.put_order_record(
            "le",
            "c.test",
            Some(OrderRecord {
                names,
                failures: 1,
                last_error,
                next_try: 60,
                ..OrderRecord::default()
            }),
        );
        let inventory =
            inventory(batch, vec![("b.test+1", issued(&["b.test", "a.test"], 4000))]).await;
        let configured = [pair(&["file.test"], 4000), pair(&["a.test", "b.test"], 2001)];
        let all: Vec<_> =
            rows(&inventory, &configured).map(|row| json!(row.info(&inventory))).collect();
        assert_eq!((&all[0]["resolver"], &all[1]["resolver"]), (&Value::Null, &Value::Null));
        assert_eq!((&all[2]["state"], &all[2]["id"]), (&json!("issued"), &json!("b.test+1")));
        assert_eq!(all[3]["state"], "failing");
        assert_eq!(all[3]["lastError"], "no address");
        assert_eq!(all[3]["nextTry"], "1970-01-01T00:01:00Z");
        let found = |name: &str| find(&inventory, &configured[..1], name).map(|it| json!(it));
        for one in [&all[0], &all[2], &all[3]] {
            assert_eq!(found(one["name"].as_str().unwrap()).as_ref(), Some(one));
        }
        for name in ["b.test+1@le", "b.test+1", "a.test"] {
            assert_eq!(found(name).as_ref(), Some(&all[2]), "{name}");
        }
        assert_eq!(found("c.test@other"), None);
    }
}
