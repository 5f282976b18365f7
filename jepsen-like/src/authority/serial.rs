//! A proxy that serializes requests to Pebble, whose version 2.4.0 deadlocks if it creates an order while an authorization
//! is read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde_json::Value;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const CONNECTIONS_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Longer than the peers' own response timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(1);

/// The first name of each order, by the order's id.
pub(super) type Orders = Arc<parking_lot::Mutex<BTreeMap<String, String>>>;

pub(super) struct SerializingProxy {
    orders: Orders,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// Its address; held for a request and its answer.
    pebble: Mutex<String>,
}

impl SerializingProxy {
    /// With the certificates that pebble has in `folder`.
    pub(super) fn new(folder: &Path, pebble: String, orders: Orders) -> anyhow::Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let certificate = |name| CertificateDer::from_pem_file(folder.join(name));
        let key = PrivateKeyDer::from_pem_file(folder.join("api.key"))?;
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate("api.pem")?], key)?;
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca.pem")?)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (acceptor, connector) = (Arc::new(server).into(), Arc::new(client).into());
        Ok(Self { orders, acceptor, connector, pebble: Mutex::new(pebble) })
    }

    pub(super) async fn run(self, listener: TcpListener) {
        let (serial, mut connections) = (Arc::new(self), JoinSet::new());
        while let Ok((stream, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            if connections.len() < CONNECTIONS_MAX {
                // What fails is a lost request to the peer, as with any authority.
                connections.spawn(timeout(CONNECTION_TIMEOUT, serial.clone().forward(stream)));
            }
        }
    }

    async fn forward(self: Arc<Self>, stream: TcpStream) -> anyhow::Result<()> {
        stream.set_nodelay(true)?;
        let mut peer = self.acceptor.accept(stream).await?;
        let request = last_request(&mut peer).await?;
        let mut answer = Vec::new();
        {
            let address = self.pebble.lock().await;
            let stream = TcpStream::connect(&*address).await?;
            stream.set_nodelay(true)?;
            let name = ServerName::try_from("localhost")?;
            let mut pebble = self.connector.connect(name, stream).await?;
            pebble.write_all(&request).await?;
            pebble.take(MESSAGE_BYTES_MAX).read_to_end(&mut answer).await?;
        }
        self.orders.lock().extend(order(&answer));
        peer.write_all(&answer).await?;
        Ok(peer.shutdown().await?)
    }
}

/// The id and the first name of the order in a response (RFC 8555, 7.1.3), if it has one.
fn order(response: &[u8]) -> Option<(String, String)> {
    let (_, body) = str::from_utf8(response).ok()?.split_once("\r\n\r\n")?;
    let order: Value = serde_json::from_str(body).ok()?;
    let id = order.get("finalize")?.as_str()?.rsplit('/').next()?;
    Some((id.to_owned(), order.pointer("/identifiers/0/value")?.as_str()?.to_owned()))
}

/// Reads a request and makes it the last of its connection: its answer then ends with that.
async fn last_request(from: impl AsyncRead + Unpin) -> anyhow::Result<Vec<u8>> {
    let mut from = BufReader::new(from.take(MESSAGE_BYTES_MAX));
    let (mut request, mut length) = (Vec::new(), 0);
    loop {
        let mut line = String::new();
        ensure!(from.read_line(&mut line).await? > 0, "the headers are truncated");
        if line == "\r\n" {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
        request.extend(line.bytes());
    }
    request.extend(b"Connection: close\r\n\r\n");
    let read = from.take(length).read_to_end(&mut request).await?;
    ensure!(read as u64 == length, "the body is truncated");
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_whole_request_goes_on() {
        let sent = b"POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}GET";
        let expected = b"POST / HTTP/1.1\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}";
        assert_eq!(last_request(&sent[..]).await.unwrap(), expected);
        for end in [20, sent.len() - 4] {
            assert!(last_request(&sent[..end]).await.is_err(), "{end}");
        }
    }
}
