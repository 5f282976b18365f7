//! The signature of a handshake, checked with the key of a certificate that is judged elsewhere.
//!
//! rustls reads the certificate again for it, and takes none of X.509 version 1, as `openssl x509 -req` makes them, nor
//! with an unknown critical extension. Go takes both.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::certificate::provider;

/// For TLS 1.2, which does not say which curve a scheme is for: each is tried.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = read(certificate)?;
    let key = &certificate.public_key().subject_public_key.data;
    let schemes = provider().signature_verification_algorithms.mapping;
    let fitting = schemes.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = fitting.is_some_and(|(_, algorithms)| {
        algorithms.iter().any(|one| one.verify_signature(key, message, signed.signature()).is_ok())
    });
    if !is_valid {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// For TLS 1.3.
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = read(certificate)?;
    let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
    let algorithms = &provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

fn read<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let read = X509Certificate::from_der(certificate);
    read.map(|(_, certificate)| certificate).map_err(|_error| CertificateError::BadEncoding.into())
}
