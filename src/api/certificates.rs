//! Certificates as the API shows them. Never a private key.
//!
//! Beside Traefik's fields, those that a resolver orders have `resolver`, `id`, `state` (`issued`, `ordering`, `waiting` or
//! `failing`), `renewAt`, `nextTry` and `lastError`. One that is not there yet is shown, too.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_acme::state::{Place, Record, State};
use pontoon_base::hex;
use pontoon_tls::Pair;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};
use x509_parser::public_key::PublicKey;

/// Less than this many seconds before its end a certificate is a warning: 30 days. Of one that lives shorter than four times
/// that, it is the last quarter: whoever renews has begun to by then.
pub(super) const SOON: i64 = 30 * 24 * 3600;

/// `enabled`, `warning` or `expired`.
pub(super) fn status(not_before: i64, not_after: i64, now: i64) -> &'static str {
    match not_after - now {
        ..=0 => "expired",
        left if left < SOON.min((not_after - not_before) / 4) => "warning",
        _ => "enabled",
    }
}

/// How much of its life a certificate has left, in thousandths; least of all one that is not there yet.
pub(super) fn life_left(one: &Value) -> i64 {
    let time = |field: &str| {
        let time = OffsetDateTime::parse(one[field].as_str()?, &Rfc3339).ok()?;
        Some(time.unix_timestamp())
    };
    let (Some(start), Some(end)) = (time("notBefore"), time("notAfter")) else { return i64::MIN };
    (end - now()).saturating_mul(1000) / (end - start).max(1)
}

/// Seconds since 1970.
pub(super) fn now() -> i64 {
    i64::try_from(pontoon_base::clock::now().as_secs()).unwrap_or(i64::MAX)
}

pub(super) fn all(pairs: &[Arc<Pair>]) -> Vec<Value> {
    pairs.iter().filter_map(|pair| one(pair)).collect()
}

/// Certificates with what is known of their orders, and those that are only on order.
pub(super) fn with_orders(pairs: &[Arc<Pair>], state: &State) -> Vec<Value> {
    let mut orders: BTreeMap<Vec<String>, (&Place, &Record)> = BTreeMap::new();
    for (place, record) in &state.records {
        orders.insert(sorted(&record.names), (place, record));
    }
    // There may be an older one for the same names, as from a file: the order is not about that.
    let mut newest: BTreeMap<&[String], i64> = BTreeMap::new();
    for pair in pairs {
        let end = newest.entry(&pair.names).or_insert(pair.not_after);
        *end = pair.not_after.max(*end);
    }
    let served = pairs.iter().filter_map(|pair| {
        let mut one = one(pair)?;
        let is_newest = newest.get(&*pair.names) == Some(&pair.not_after);
        if is_newest && let Some((place, record)) = orders.remove(&pair.names) {
            add_order(&mut one, place, record, true);
        }
        Some(one)
    });
    let mut all: Vec<Value> = served.collect();
    all.extend(orders.into_values().map(|(place, record)| {
        let (resolver, id) = place;
        let mut one = json!({
            "name": format!("{id}@{resolver}"),
            "sans": record.names,
            "commonName": record.names.first(),
            "status": "warning",
        });
        add_order(&mut one, place, record, false);
        one
    }));
    all
}

/// The one with this fingerprint, or with this `ID`, `ID@RESOLVER` or name of a host.
pub(super) fn find(mut all: Vec<Value>, name: &str) -> Option<Value> {
    let (id, resolver) = name.rsplit_once('@').unwrap_or((name, ""));
    let tests: [&dyn Fn(&Value) -> bool; 3] = [
        &|one| one["name"] == name,
        &|one| one["id"] == id && (resolver.is_empty() || one["resolver"] == resolver),
        &|one| one["sans"].as_array().is_some_and(|names| names.iter().any(|one| one == name)),
    ];
    let at = tests.iter().find_map(|test| all.iter().position(test))?;
    Some(all.swap_remove(at))
}

pub(super) fn sorted(names: &[String]) -> Vec<String> {
    let mut names = names.to_vec();
    names.sort_unstable();
    names.dedup();
    names
}

fn add_order(one: &mut Value, place: &Place, record: &Record, served: bool) {
    let (resolver, id) = place;
    let state = match record {
        Record { order: Some(_), .. } => "ordering",
        Record { failures: 1.., .. } => "failing",
        _ if served => "issued",
        _ => "waiting",
    };
    one["resolver"] = json!(resolver);
    one["id"] = json!(id);
    one["state"] = json!(state);
    for (name, time) in [("renewAt", record.renew_at), ("nextTry", record.next_try)] {
        if time > 0 {
            one[name] = json!(instant(i64::try_from(time).unwrap_or(i64::MAX)));
        }
    }
    if !record.last_error.is_empty() {
        one["lastError"] = json!(record.last_error);
    }
}

pub(super) fn instant(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

fn first<'a>(
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> String {
    values.next().and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
}

fn organization(name: &X509Name<'_>) -> String {
    first(name.iter_organization())
}

/// By which a certificate is found.
pub(super) fn fingerprint(pair: &Pair) -> Option<String> {
    Some(hex::lower(&Sha256::digest(pair.leaf()?)))
}

/// When a certificate begins and ends, in seconds since 1970.
pub(super) fn life(pair: &Pair) -> Option<(i64, i64)> {
    let leaf = pair.leaf()?;
    let (_, parsed) = X509Certificate::from_der(&leaf).ok()?;
    let validity = parsed.validity();
    Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
}

fn one(pair: &Pair) -> Option<Value> {
    let leaf = &pair.leaf()?;
    let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
    let not_before = parsed.validity().not_before.timestamp();
    let not_after = parsed.validity().not_after.timestamp();
    let (key_type, key_size) = match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => ("RSA", key.key_size()),
        Ok(PublicKey::EC(key)) => ("ECDSA", key.key_size()),
        _ => ("Unknown", 0),
    };
    let fingerprint = hex::lower(&Sha256::digest(leaf));
    Some(json!({
        "name": fingerprint,
        "sans": pair.names,
        "notBefore": instant(not_before),
        "notAfter": instant(not_after),
        "serialNumber": parsed.serial.to_string(),
        "commonName": first(parsed.subject().iter_common_name()),
        "organization": organization(parsed.subject()),
        "country": first(parsed.subject().iter_country()),
        "issuerOrg": organization(parsed.issuer()),
        "issuerCN": first(parsed.issuer().iter_common_name()),
        "issuerCountry": first(parsed.issuer().iter_country()),
        "version": format!("v{}", parsed.version().0 + 1),
        "keyType": key_type,
        "keySize": key_size,
        "signatureAlgorithm": signature(&parsed.signature_algorithm.algorithm.to_id_string()),
        "certFingerprint": fingerprint,
        "publicKeyFingerprint": hex::lower(&Sha256::digest(parsed.public_key().raw)),
        "status": status(not_before, not_after, now()),
    }))
}

/// Go's name of a signature algorithm.
fn signature(id: &str) -> &str {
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
mod tests {
    use super::*;

    fn pair(names: &[&str]) -> Arc<Pair> {
        pair_until(names, 4000)
    }

    fn pair_until(names: &[&str], year: i32) -> Arc<Pair> {
        let key = rcgen::KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = rcgen::CertificateParams::new(names).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let certificate = params.self_signed(&key).unwrap();
        Arc::new(Pair::from_pem(&certificate.pem(), &key.serialize_pem()).unwrap())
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
            assert_eq!(status(0, life * day, (life - left) * day), expected, "{left} of {life}");
        }
        let one = |start: i64, end: i64| {
            let (start, end) = (instant(now() + start * day), instant(now() + end * day));
            life_left(&json!({"notBefore": start, "notAfter": end}))
        };
        assert!(one(-9, 1) < one(-300, 60) && one(-300, 60) < one(-1, 4));
        assert!(life_left(&json!({})) < one(-9, -1));
    }

    /// An old one from a file was shown as that of the resolver, and the new one as that of nobody.
    #[test]
    fn an_order_is_shown_with_the_newest_certificate_for_its_names() {
        let record = Record { names: vec!["a.test".to_owned()], ..Record::default() };
        let place = ("le".to_owned(), "a.test".to_owned());
        let state = State { records: [(place, record)].into(), ..State::default() };
        let all = with_orders(&[pair_until(&["a.test"], 2001), pair(&["a.test"])], &state);
        assert_eq!((&all[0]["resolver"], &all[1]["resolver"]), (&Value::Null, &json!("le")));
    }

    #[test]
    fn orders_are_shown_with_their_certificates_or_alone() {
        let record = |names: &[&str], failures, last_error: &str| Record {
            names: names.iter().map(|&name| name.to_owned()).collect(),
            failures,
            last_error: last_error.to_owned(),
            next_try: u64::from(failures) * 60,
            ..Record::default()
        };
        let place = |id: &str| ("le".to_owned(), id.to_owned());
        let records = [
            (place("b.test+1"), record(&["b.test", "a.test"], 0, "")),
            (place("c.test"), record(&["c.test"], 1, "no address")),
        ];
        let state = State { records: records.into(), ..State::default() };
        let all = with_orders(&[pair(&["a.test", "b.test"]), pair(&["file.test"])], &state);
        assert_eq!((&all[0]["state"], &all[0]["id"]), (&json!("issued"), &json!("b.test+1")));
        assert_eq!(all[1]["resolver"], Value::Null);
        assert_eq!(all[2]["state"], "failing");
        assert_eq!(all[2]["lastError"], "no address");
        assert_eq!(all[2]["nextTry"], "1970-01-01T00:01:00Z");
        let found = |name: &str| find(all.clone(), name).map(|one| one["sans"][0].clone());
        let fingerprint = all[1]["name"].as_str().unwrap();
        assert_eq!(found(fingerprint), Some(json!("file.test")));
        assert_eq!(found("b.test+1@le"), Some(json!("a.test")));
        assert_eq!(found("a.test"), Some(json!("a.test")));
        assert_eq!(found("c.test@other"), None);
    }
}
