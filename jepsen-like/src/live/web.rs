//! Sends a GET request as a simple client does: on a new connection, with the system's resolver and CAs.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use crate::http::{Connection, Request, Response};

const USER_AGENT: &str = concat!("pontoon-jepsen/", env!("CARGO_PKG_VERSION"));

/// An HTTP or HTTPS URL without credentials.
pub(super) struct Target(Url);

impl Target {
    /// Its errors do not repeat the text, which may have a password.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let text = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
        let url = Url::parse(&text).context("invalid URL")?;
        ensure!(matches!(url.scheme(), "http" | "https"), "a URL must begin with http or https");
        let has_user = !url.username().is_empty() || url.password().is_some();
        ensure!(!has_user, "a URL must not have a user or password");
        Ok(Self(url))
    }

    /// For output and for commands, so without the query, which may have a key.
    pub(super) fn shown(&self) -> &str {
        &self.0[..Position::AfterPath]
    }

    pub(super) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// In ascending order.
    pub(super) async fn resolve(&self, deadline: Instant) -> anyhow::Result<Vec<IpAddr>> {
        let found = timeout_at(deadline, lookup_host((self.host(), 0))).await;
        let found = found.ok().context("the name's lookup has timed out")?;
        let mut addresses: Vec<IpAddr> =
            found.ok().context("the name does not resolve")?.map(|it| it.ip()).collect();
        addresses.sort();
        addresses.dedup();
        Ok(addresses)
    }
}

pub(super) struct Web(TlsConnector);

impl Web {
    pub(super) fn new(authorities: Option<&Path>) -> anyhow::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if let Some(path) = authorities {
            let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
            let more: Vec<_> = read.with_context(|| format!("reading {}", path.display()))?;
            let (added, _) = roots.add_parsable_certificates(more);
            ensure!(added > 0, "{} has no certificate in PEM format", path.display());
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        // A resumed session would hide a peer that has lost its certificate.
        config.resumption = rustls::client::Resumption::disabled();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Returns the last address that was tried. Like curl, it goes on to the next one after an error, but waits for a silent one.
    pub(super) async fn get(
        &self,
        target: &Target,
        addresses: &[IpAddr],
        headers: &[(&str, String)],
        deadline: Instant,
    ) -> (Option<IpAddr>, anyhow::Result<Response>) {
        let port = target.0.port_or_known_default().unwrap_or_default();
        let mut last = (None, Err(anyhow!("the name has no address")));
        for &address in addresses {
            let result = match timeout_at(deadline, TcpStream::connect((address, port))).await {
                Ok(Ok(stream)) => Box::pin(self.exchange(target, stream, headers, deadline)).await,
                Ok(Err(error)) => {
                    last = (Some(address), Err(anyhow!("connecting: {}", error.kind())));
                    continue;
                }
                Err(_) => Err(anyhow!("connect timeout")),
            };
            return (Some(address), result);
        }
        last
    }

    async fn exchange(
        &self,
        target: &Target,
        stream: TcpStream,
        headers: &[(&str, String)],
        deadline: Instant,
    ) -> anyhow::Result<Response> {
        let common = [("User-Agent", USER_AGENT.to_owned()), ("Accept", "*/*".to_owned())];
        let request = Request {
            method: "GET",
            target: &target.0[Position::BeforePath..Position::AfterQuery],
            host: &target.0[Position::BeforeHost..Position::AfterPort],
            headers: &[common.as_slice(), headers].concat(),
            body: &[],
        };
        stream.set_nodelay(true)?;
        // The client's errors already include their sources.
        let flatten = |error: crate::http::Error| anyhow!("{error}");
        if target.0.scheme() == "http" {
            return Connection::over(stream).send(&request, deadline).await.map_err(flatten);
        }
        let name = ServerName::try_from(target.host().to_owned())?;
        let Ok(stream) = timeout_at(deadline, self.0.connect(name, stream)).await else {
            bail!("TLS handshake timeout");
        };
        let stream = stream.context("TLS handshake")?;
        Connection::over(stream).send(&request, deadline).await.map_err(flatten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_a_url_are_never_shown() {
        let target = Target::parse("Shop.example:8443/a b?key=secret#x").unwrap();
        assert_eq!(target.shown(), "https://shop.example:8443/a%20b");
        for text in ["https://ann:secret@shop.example/", "ftp://secret/", "https://a:secret/"] {
            let error = Target::parse(text).err().unwrap();
            assert!(!format!("{error:#}").contains("secret"), "{error:#}");
        }
    }
}
