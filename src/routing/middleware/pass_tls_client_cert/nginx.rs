//! The headers in which ingress-nginx passes a client's certificate to servers.

use ::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_observe::subject_and_issuer;
use rustls_pki_types::CertificateDer;

const VERIFY: HeaderName = HeaderName::from_static("ssl-client-verify");
const SUBJECT: HeaderName = HeaderName::from_static("ssl-client-subject-dn");
const ISSUER: HeaderName = HeaderName::from_static("ssl-client-issuer-dn");
const CERTIFICATE: HeaderName = HeaderName::from_static("ssl-client-cert");

/// Servers believe these headers, so that no client may send them.
pub(super) const NAMES: [HeaderName; 4] = [VERIFY, SUBJECT, ISSUER, CERTIFICATE];

/// Adds the headers, which `headers` must not contain yet. `verify` is the result of the certificate's verification.
pub(super) fn add_headers(
    headers: &mut HeaderMap,
    chain: &[CertificateDer<'_>],
    verify: HeaderValue,
) {
    let Some(leaf) = chain.first() else {
        headers.insert(VERIFY, HeaderValue::from_static("NONE"));
        return;
    };
    headers.insert(VERIFY, verify);
    let (subject, issuer) = subject_and_issuer(leaf).unwrap_or_default();
    for (name, text) in [(SUBJECT, subject), (ISSUER, issuer), (CERTIFICATE, escaped(leaf))] {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(name, value);
        }
    }
}

/// URL-encoded PEM.
fn escaped(certificate: &CertificateDer<'_>) -> String {
    let mut text = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for (place, letter) in STANDARD.encode(certificate).chars().enumerate() {
        if place > 0 && place % 64 == 0 {
            text.push('\n');
        }
        text.push(letter);
    }
    text.push_str("\n-----END CERTIFICATE-----\n");
    utf8_percent_encode(&text, NOT_IN_QUERY_VALUE).to_string()
}
