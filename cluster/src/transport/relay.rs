//! The relay's share of the peer port: connections with the cluster's mutual TLS that never reach Raft's threads.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rustls::client::Resumption;
use rustls::server::ServerSessionMemoryCache;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_rustls::{TlsConnector, client, server};

use super::tls::PEER_NAME;

pub(super) const ALPN: &[u8] = b"pontoon-relay/1";
const SESSIONS_MAX: usize = 256;

/// Takes the relay's incoming connections.
pub trait RelayHandler: Send + Sync {
    /// Where the next connection runs, beginning with its handshake.
    fn runtime(&self) -> Handle;

    /// Called on that runtime, once the caller has shown a certificate of the cluster's secret.
    fn serve(&self, stream: server::TlsStream<TcpStream>);
}

/// Its connections, and those that it opens later, do not depend on a running peer.
pub struct RelayPort {
    pub(super) server: Arc<ServerConfig>,
    client: ClientConfig,
    handler: watch::Sender<Option<Arc<dyn RelayHandler>>>,
}

/// Connects to one peer, and resumes its TLS sessions.
pub struct RelayConnector(TlsConnector);

impl RelayPort {
    pub(super) fn new(mut server: ServerConfig, mut client: ClientConfig) -> Self {
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        client.alpn_protocols = vec![ALPN.to_vec()];
        Self { server: Arc::new(server), client, handler: watch::Sender::new(None) }
    }

    /// Until this call, incoming connections wait.
    pub fn set_handler(&self, handler: Arc<dyn RelayHandler>) {
        self.handler.send_replace(Some(handler));
    }

    /// Each peer needs its own, because all certificates have the same name.
    pub fn connector(&self) -> RelayConnector {
        let mut client = self.client.clone();
        client.resumption = Resumption::default();
        RelayConnector(Arc::new(client).into())
    }

    pub(super) async fn handler(&self) -> Option<Arc<dyn RelayHandler>> {
        self.handler.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl RelayConnector {
    /// Performs the handshake on a connection to the peer port.
    pub fn secure(
        &self,
        tcp: TcpStream,
    ) -> BoxFuture<'_, io::Result<client::TlsStream<TcpStream>>> {
        Box::pin(async move {
            let name = ServerName::try_from(PEER_NAME).map_err(io::Error::other)?;
            self.0.connect(name, tcp).await
        })
    }
}
