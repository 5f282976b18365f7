//! The transport below `kube`'s client: it applies the outbound policy, and the current credentials and CAs.

use std::path::PathBuf;
use std::time::Duration;

use ::http::{Request, Response, Uri};
use bytes::Bytes;
use pontoon_base::waits::capped;
use pontoon_config::encoding::lines_of;
use pontoon_config::value::FileOrContent;
use pontoon_http::Body;
use pontoon_upstream::outbound::{Client, Route};
use pontoon_upstream::{self as upstream, BuildError, Transport};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tower::BoxError;
use tracing::warn;

use super::client::READ_TIMEOUT;
use super::credentials::{self, Credentials};

/// The file of authorities is read again after this time, since clusters rotate them.
const RELOAD_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("failed to read a certificate bundle `{}`: {source}", .path.display())]
    Authorities { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Transport(#[from] BuildError),
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
}

/// Where the API server is and how to authenticate to it.
pub(super) struct Config {
    /// Its `root_cert_file` replaces the CAs of `tls`.
    pub(super) kube: kube::Config,
    pub(super) route: Route,
    pub(super) tls: upstream::Options,
}

pub(super) struct Connection(Mutex<State>);

struct State {
    config: Config,
    credentials: Credentials,
    server: Client,
    authorities_read: Instant,
}

impl Connection {
    /// Reads files and runs the credential plugin, but does not connect.
    pub(super) async fn new(
        mut config: Config,
        mut credentials: Credentials,
    ) -> Result<Self, Error> {
        // With a connection for each watch, one that breaks does not stall the others.
        config.tls.disable_http2 = true;
        config.tls = config.with_current_authorities()?;
        if let Some(certificate) = credentials.refresh().await? {
            config.tls.certificates = vec![certificate];
        }
        let server = server(&config, &config.tls)?;
        Ok(Self(Mutex::new(State {
            config,
            credentials,
            server,
            authorities_read: Instant::now(),
        })))
    }

    pub(super) async fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Body>, BoxError> {
        *request.uri_mut() = request.uri().path_and_query().cloned().map_or_default(Uri::from);
        let (server, issued) = {
            // Held while a plugin runs, so that it runs once for all waiting requests.
            let mut state = self.0.lock().await;
            state.refresh().await?;
            request = state.credentials.authorize(request);
            (state.server.clone(), state.credentials.issued())
        };
        let response = server.open(request, READ_TIMEOUT).await;
        let response = response.inspect_err(|_| server.discard_connections())?;
        if response.status() == 401
            && let Some(rejected) = issued
        {
            self.0.lock().await.credentials.forget(&rejected);
        }
        Ok(response)
    }

    pub(super) async fn discard_connections(&self) {
        self.0.lock().await.server.discard_connections();
    }
}

impl State {
    async fn refresh(&mut self) -> Result<(), Error> {
        if self.authorities_read.elapsed() >= capped(RELOAD_INTERVAL) {
            self.authorities_read = Instant::now();
            let reloaded = self.config.with_current_authorities().and_then(|tls| self.set_tls(tls));
            if let Err(error) = reloaded {
                warn!(%error, "cannot reload the CA certificates of the API server; keeping the old ones");
            }
        }
        let Some(certificate) = self.credentials.refresh().await? else { return Ok(()) };
        let certificates = vec![certificate];
        self.set_tls(upstream::Options { certificates, ..self.config.tls.clone() })
    }

    fn set_tls(&mut self, tls: upstream::Options) -> Result<(), Error> {
        if tls != self.config.tls {
            self.server = server(&self.config, &tls)?;
            self.config.tls = tls;
        }
        Ok(())
    }
}

impl Config {
    fn with_current_authorities(&self) -> Result<upstream::Options, Error> {
        let mut tls = self.tls.clone();
        if let Some(path) = &self.kube.root_cert_file {
            let pem = std::fs::read(path);
            let pem = pem.map_err(|source| Error::Authorities { path: path.clone(), source })?;
            tls.root_cas = vec![pem_of(&pem)];
        }
        Ok(tls)
    }
}

/// The text of a PEM file. Binary data is left for the TLS setup to report.
pub(super) fn pem_of(bytes: &[u8]) -> FileOrContent {
    FileOrContent(
        lines_of(bytes).unwrap_or_else(|_binary| String::from_utf8_lossy(bytes).into_owned()),
    )
}

fn server(config: &Config, tls: &upstream::Options) -> Result<Client, BuildError> {
    let url = config.kube.cluster_url.to_string();
    Client::with_transport(&url, Transport::outbound(tls, config.route.clone())?)
}
