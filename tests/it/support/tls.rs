//! The first steps of a TLS configuration for a test's own clients and servers.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::{ClientCertVerifierBuilder, WebPkiClientVerifier};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier};
use tokio_rustls::TlsConnector;

use super::client::TrustsAll;

pub(crate) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    builder.with_safe_default_protocol_versions().unwrap()
}

/// A client that accepts any certificate, and presents none.
pub(crate) fn trusting_connector() -> TlsConnector {
    let verifier = Arc::new(TrustsAll(Arc::new(default_provider())));
    let builder = client_builder().dangerous().with_custom_certificate_verifier(verifier);
    TlsConnector::from(Arc::new(builder.with_no_client_auth()))
}

pub(crate) fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    builder.with_safe_default_protocol_versions().unwrap()
}

/// Verifies that the certificate of a client is issued by one of `roots`.
pub(crate) fn client_verifier(roots: RootCertStore) -> ClientCertVerifierBuilder {
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()))
}
