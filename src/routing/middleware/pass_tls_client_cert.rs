//! `passTLSClientCert`: passes the client's certificate to the server.
//!
//! Traefik v3: HTTP middlewares, `PassTLSClientCert`.
//!
//! Differs: where the connection has no certificate, the headers are taken off the request even if the entry point
//! trusts the client's, so that they always speak of this connection.

mod describe;
mod nginx;

use std::sync::Arc;

use ::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_options::options;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::claimed::{Names, claim};
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Passes the client's TLS certificate to the upstream in request headers.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "PassTLSClientCert")]
pub struct PassTlsClientCert {
    /// Sends the whole chain in `X-Forwarded-Tls-Client-Cert`. Default: false.
    pub pem: bool,
    /// Sends selected certificate fields in `X-Forwarded-Tls-Client-Cert-Info`.
    pub info: Option<Info>,
    /// Sends what nginx tells of a certificate, in `Ssl-Client-…`. `Ssl-Client-Verify` is `SUCCESS` where the handshake had TLS
    /// options of one of these names, with commas between them and a provider in each; a text without one is sent as it is, and
    /// for `-` nothing is. What the client says in these headers is taken off. Default: empty, nothing of it.
    /// The provider of ingress-nginx's annotations sets it; there is nothing to set.
    #[schemars(skip)]
    pub nginx_verify: String,
}

/// Options of `passTLSClientCert.info`. Default of all: left out.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "TLSClientCertificateInfo")]
pub struct Info {
    /// Expiry date.
    pub not_after: bool,
    /// Start of validity.
    pub not_before: bool,
    /// Subject alternative names.
    pub sans: bool,
    /// Serial number of the certificate.
    pub(crate) serial_number: bool,
    /// Fields of the subject.
    pub subject: Option<Subject>,
    /// Fields of the issuer.
    pub issuer: Option<Issuer>,
}

/// Options of `passTLSClientCert.info.subject`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "TLSClientCertificateSubject")]
pub struct Subject {
    /// Country (C).
    pub(crate) country: bool,
    /// State or province (ST).
    pub(crate) province: bool,
    /// Locality (L).
    pub(crate) locality: bool,
    /// Organization (O).
    pub(crate) organization: bool,
    /// Organizational unit (OU).
    pub(crate) organizational_unit: bool,
    /// Common name (CN).
    pub common_name: bool,
    /// Serial number (SN).
    pub(crate) serial_number: bool,
    /// Domain component (DC).
    pub(crate) domain_component: bool,
}

/// Options of `passTLSClientCert.info.issuer`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "TLSClientCertificateIssuer")]
pub struct Issuer {
    /// Country (C).
    pub(crate) country: bool,
    /// State or province (ST).
    pub(crate) province: bool,
    /// Locality (L).
    pub(crate) locality: bool,
    /// Organization (O).
    pub(crate) organization: bool,
    /// Common name (CN).
    pub common_name: bool,
    /// Serial number (SN).
    pub(crate) serial_number: bool,
    /// Domain component (DC).
    pub(crate) domain_component: bool,
}

impl Build for PassTlsClientCert {
    const SPAN: Option<&'static str> = Some("PassClientTLSCert");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, _: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let verify = match self.nginx_verify.as_str() {
            "" => None,
            "-" => Some(Verify::Silent),
            options if options.contains('@') => Some(Verify::By(options.into())),
            text => Some(Verify::Known(HeaderValue::try_from(text).map_err(|_error| {
                BuildError::option("nginxVerify", "is not a valid header value")
            })?)),
        };
        let mut described = Vec::new();
        described.extend(self.pem.then_some(CERTIFICATE));
        described.extend(self.info.is_some().then_some(INFO));
        described.extend(verify.iter().flat_map(|_| nginx::NAMES));
        let claimed = described.into_iter().collect();
        Ok(Arc::new(Passer { pem: self.pem, info: self.info.clone(), verify, claimed }))
    }
}

const CERTIFICATE: HeaderName = HeaderName::from_static("x-forwarded-tls-client-cert");
const INFO: HeaderName = HeaderName::from_static("x-forwarded-tls-client-cert-info");

struct Passer {
    pem: bool,
    info: Option<Info>,
    /// Option `nginxVerify`.
    verify: Option<Verify>,
    /// Headers that speak of this connection alone.
    claimed: Names,
}

/// The value of `Ssl-Client-Verify` for a certificate.
enum Verify {
    /// This header and the related ones are omitted.
    Silent,
    /// Whether these TLS options have checked it.
    By(Box<str>),
    Known(HeaderValue),
}

#[async_methods]
impl Middleware for Passer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let exchange = request.exchange().clone();
        let chain = exchange.connection.tls.as_ref().map(|tls| tls.peer_certificates.as_slice());
        let chain = chain.unwrap_or_default();
        let options = exchange.connection.tls.as_ref().map_or("", |tls| &*tls.options);
        claim(&mut request, &self.claimed, |headers| {
            if self.pem {
                put(headers, CERTIFICATE, chain, whole);
            }
            if let Some(info) = &self.info {
                put(headers, INFO, chain, |chain| describe::info(info, chain));
            }
            match &self.verify {
                None | Some(Verify::Silent) => {}
                Some(Verify::Known(verify)) => nginx::add_headers(headers, chain, verify.clone()),
                Some(Verify::By(wanted)) => {
                    let checked = wanted.split(',').any(|wanted| wanted == options);
                    let verify =
                        if checked { "SUCCESS" } else { "FAILED:not checked for this host" };
                    nginx::add_headers(headers, chain, HeaderValue::from_static(verify));
                }
            }
        });
        next.run(request).await
    }
}

/// Sets a header to the result of `describe` for the chain.
fn put(
    headers: &mut HeaderMap,
    name: HeaderName,
    chain: &[CertificateDer<'_>],
    describe: impl FnOnce(&[CertificateDer<'_>]) -> String,
) {
    if chain.is_empty() {
        return;
    }
    if let Ok(value) = HeaderValue::try_from(describe(chain)) {
        headers.insert(name, value);
    }
}

/// The chain in Base64, without the marks and line ends of PEM.
fn whole(chain: &[CertificateDer<'_>]) -> String {
    chain.iter().map(|certificate| STANDARD.encode(certificate)).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
