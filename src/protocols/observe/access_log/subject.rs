//! The names in a client's certificate, as Go writes them: `TLSClientSubject`.

use pontoon_base::hex;
use x509_parser::asn1_rs::{Oid, oid};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::X509Name;

/// What Go knows by name, in the order in which it stands in the text.
const NAMED: [(Oid<'static>, &str); 9] = [
    (oid!(2.5.4.5), "SERIALNUMBER"),
    (oid!(2.5.4.3), "CN"),
    (oid!(2.5.4.11), "OU"),
    (oid!(2.5.4.10), "O"),
    (oid!(2.5.4.17), "POSTALCODE"),
    (oid!(2.5.4.9), "STREET"),
    (oid!(2.5.4.7), "L"),
    (oid!(2.5.4.8), "ST"),
    (oid!(2.5.4.6), "C"),
];

/// Those of which only the last counts.
const SINGLE: [&str; 2] = ["SERIALNUMBER", "CN"];

/// The subject of a certificate in DER; `None` where it cannot be read.
pub(super) fn subject(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(text(certificate.subject()))
}

/// Subject and issuer.
pub fn subject_and_issuer(certificate: &[u8]) -> Option<(String, String)> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some((text(certificate.subject()), text(certificate.issuer())))
}

fn text(name: &X509Name<'_>) -> String {
    let all: Vec<(&Oid<'_>, &str)> = name
        .iter_attributes()
        .map(|attribute| (attribute.attr_type(), attribute.as_str().unwrap_or_default()))
        .collect();
    let mut parts = Vec::new();
    for (kind, name) in &NAMED {
        let values = all.iter().filter(|(found, _)| *found == kind);
        let mut values: Vec<String> =
            values.map(|(_, value)| format!("{name}={}", escaped(value))).collect();
        if SINGLE.contains(name) {
            values.drain(..values.len().saturating_sub(1));
        }
        if !values.is_empty() {
            parts.push(values.join("+"));
        }
    }
    let others = all.iter().rev().filter(|(found, _)| NAMED.iter().all(|(kind, _)| *found != kind));
    parts.extend(others.map(|(kind, value)| format!("{}=#{}", kind.to_id_string(), der(value))));
    parts.join(",")
}

/// RFC 2253, 2.4.
fn escaped(value: &str) -> String {
    let last = value.chars().count().saturating_sub(1);
    let mut text = String::with_capacity(value.len());
    for (place, letter) in value.chars().enumerate() {
        let special = match letter {
            ',' | '+' | '"' | '\\' | '<' | '>' | ';' => true,
            ' ' => place == 0 || place == last,
            '#' => place == 0,
            _ => false,
        };
        if special {
            text.push('\\');
        }
        text.push(letter);
    }
    text
}

/// A text in DER, in digits: a `PrintableString` where it can be one, else a `UTF8String`.
fn der(value: &str) -> String {
    let printable = |byte: u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte);
    let mut bytes = vec![if value.bytes().all(printable) { 0x13 } else { 0x0c }];
    let length = value.len().to_be_bytes();
    let zeros = length.iter().take_while(|byte| **byte == 0).count();
    if let Ok(short @ 0..=0x7f) = u8::try_from(value.len()) {
        bytes.push(short);
    } else {
        bytes.push(0x80 | u8::try_from(length.len() - zeros).unwrap_or_default());
        bytes.extend(length.iter().skip(zeros));
    }
    bytes.extend(value.bytes());
    hex::lower(&bytes)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    /// It had the order of the certificate, other names, and no escapes.
    #[test]
    fn a_subject_reads_as_in_go() {
        let mut name = DistinguishedName::new();
        for (kind, value) in [
            (DnType::CountryName, "FR"),
            (DnType::StateOrProvinceName, "Ain"),
            (DnType::LocalityName, "Bourg"),
            (DnType::OrganizationName, "Cheese, Inc."),
            (DnType::OrganizationalUnitName, "#1"),
            (DnType::CommonName, "ann"),
            (DnType::CustomDnType(vec![2, 5, 4, 5]), "42"),
            (DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]), "a@b.test"),
        ] {
            name.push(kind, value);
        }
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = name;
        let certificate = parameters.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(
            subject(certificate.der()).unwrap(),
            "SERIALNUMBER=42,CN=ann,OU=\\#1,O=Cheese\\, Inc.,L=Bourg,ST=Ain,C=FR,\
             1.2.840.113549.1.9.1=#0c086140622e74657374"
        );
        assert_eq!(subject(b"x"), None);
    }

    #[test]
    fn long_texts_have_long_lengths() {
        assert!(der(&"a".repeat(200)).starts_with("1381c861"));
        assert!(der(&"a".repeat(300)).starts_with("1382012c61"));
    }
}
