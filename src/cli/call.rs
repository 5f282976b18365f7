//! Runs calls of the outbound client for commands, which are synchronous.

use std::io::{self, BufRead as _, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::{Buf as _, Bytes};
use http::header::{ACCEPT, AUTHORIZATION, ETAG, HOST};
use http::{HeaderMap, Request, Uri};
use http_body_util::BodyExt as _;
use pontoon_api::calls::AS_TOKEN;
use pontoon_config::encoding::lines_of;
use pontoon_config::value::{self, FileOrContent};
use pontoon_http::Body;
use pontoon_upstream::outbound::{self, Route};
use pontoon_upstream::{FetchError, ForwardingTimeouts, Options, Server, Transport};
use tokio::runtime::{self, Runtime};

use crate::app::socket::{KEY_FIELD, Socket};

const CONNECT_TIMEOUT: value::Duration = value::Duration::from_secs(5);
/// Until the response headers. It includes uploading a backup over a slow link.
const RESPONSE_TIMEOUT: Duration = Duration::from_hours(12);
/// For a response that is read into memory.
const BODY_BYTES_MAX: u64 = 128 << 20;

/// The server and credentials of a command. Each call has its own connection.
#[derive(Clone)]
pub(super) struct Client {
    /// The paths of calls are relative to this URL.
    pub(super) base: Uri,
    pub(super) route: Route,
    /// The one address of the host of `base` that is used.
    pub(super) address: Option<SocketAddr>,
    /// Replaces the host of `base`.
    pub(super) socket: Option<Socket>,
    pub(super) token: Option<String>,
    /// The token should also limit reads on the socket. `PONTOON_TOKEN` does not, as it may be meant for another cluster.
    pub(super) reads_as_token: bool,
    /// A PEM file with CAs to trust in addition to the system's.
    pub(super) authorities: Option<PathBuf>,
    /// Longest wait for the next byte.
    pub(super) read_timeout: Duration,
    /// Lets the peers recognize the repetitions of a write.
    pub(super) idempotency_key: Option<String>,
}

/// A call.
#[derive(Default)]
pub(super) struct Call<'a> {
    pub(super) method: &'a str,
    /// Below the API's address, with the query.
    pub(super) path: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
    /// What `Host` says. Default: the host of the URL.
    pub(super) host: Option<&'a str>,
    /// It acts on the peer that receives it, so it is neither repeated nor sent to another one.
    pub(super) is_for_one_peer: bool,
}

impl<'a> Call<'a> {
    /// With a body in JSON.
    pub(super) fn json(
        method: &'static str,
        path: impl Into<String>,
        body: &serde_json::Value,
    ) -> Self {
        let mut call = Self { body: body.to_string().into(), ..Self::new(method, path) };
        call.headers.push(("Content-Type", "application/json".to_owned()));
        call
    }

    pub(super) fn new(method: &'a str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), ..Self::default() }
    }

    /// A POST that acts on the peer that receives it.
    pub(super) fn for_one_peer(path: impl Into<String>) -> Self {
        Self { is_for_one_peer: true, ..Self::new("POST", path) }
    }
}

/// A response whose body is still to be read.
pub(super) struct Answer {
    pub(super) status: u16,
    /// Its `ETag`, if that is a revision.
    pub(super) revision: Option<u64>,
    pub(super) headers: HeaderMap,
    body: BodyReader,
}

impl Client {
    /// Calls `address` (host and port) on this machine, over plain HTTP.
    pub(super) fn plain(address: &str, read_timeout: Duration) -> anyhow::Result<Self> {
        let base = Uri::builder().scheme("http").authority(address).path_and_query("/").build();
        let base = base.with_context(|| format!("`{address}` is not an address"))?;
        Ok(Self {
            base,
            route: Route::Direct,
            address: None,
            socket: None,
            token: None,
            reads_as_token: false,
            authorities: None,
            read_timeout,
            idempotency_key: None,
        })
    }

    /// Resolves the host's name. The list is empty if there is nothing to choose from.
    pub(super) fn addresses(&self) -> anyhow::Result<Vec<SocketAddr>> {
        let client = self.outbound()?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let addresses = runtime.block_on(client.addresses());
        Ok(if addresses.len() > 1 { addresses } else { Vec::new() })
    }

    /// Returns the response, whatever its status.
    pub(super) fn send(&self, call: &Call<'_>) -> anyhow::Result<Answer> {
        let (client, request) = (self.outbound()?, self.request(call)?);
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let response = runtime.block_on(client.open(request, RESPONSE_TIMEOUT));
        // Callers name the server themselves.
        let response = response.map_err(|error| match error {
            FetchError::Connect { reason, .. } => io::Error::new(reason.kind, reason).into(),
            FetchError::Broken { reason, .. } => anyhow!(reason),
            error => error.into(),
        });
        let (head, body) = response?.into_parts();
        let etag = head.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
        Ok(Answer {
            status: head.status.as_u16(),
            revision: etag.and_then(|etag| etag.trim_matches('"').parse().ok()),
            headers: head.headers,
            body: BodyReader { body, chunk: Bytes::new(), runtime },
        })
    }

    fn outbound(&self) -> anyhow::Result<outbound::Client> {
        let scheme = self.base.scheme_str();
        ensure!(
            matches!(scheme, Some("http" | "https")),
            "the URL must begin with http:// or https://"
        );
        let io_timeout = value::Duration::from_millis(self.read_timeout.as_millis().try_into()?);
        let mut options = Options {
            adds_system_cas: true,
            disable_http2: true,
            forwarding_timeouts: Some(ForwardingTimeouts {
                dial_timeout: CONNECT_TIMEOUT,
                read_timeout: io_timeout,
                write_timeout: io_timeout,
                ..ForwardingTimeouts::default()
            }),
            ..Options::default()
        };
        if let (Some(path), Some("https")) = (&self.authorities, scheme) {
            let pem = std::fs::read(path).and_then(|bytes| lines_of(&bytes));
            let pem = pem.with_context(|| format!("reading {}", path.display()))?;
            ensure!(pem.contains("BEGIN CERTIFICATE"), "{}: no certificate in it", path.display());
            options.root_cas.push(FileOrContent(pem));
        }
        let transport = Transport::outbound(&options, self.route.clone())?;
        if let Some(socket) = &self.socket {
            // A leading NUL selects the abstract namespace.
            let path = format!("\0{}", socket.name);
            return Ok(Server::at_socket(Path::new(&path), transport).into());
        }
        let client = outbound::Client::with_transport(&self.base.to_string(), transport)?;
        Ok(match self.address {
            Some(address) => client.bound_to(address),
            None => client,
        })
    }

    fn request(&self, call: &Call<'_>) -> anyhow::Result<Request<Bytes>> {
        let path = format!("{}{}", self.base.path().trim_end_matches('/'), call.path);
        let mut request = Request::builder().method(call.method).uri(path).header(ACCEPT, "*/*");
        if let Some(host) = call.host {
            request = request.header(HOST, host);
        }
        if let Some(token) = &self.token {
            ensure!(
                token.bytes().all(|byte| byte.is_ascii_graphic()),
                "the token contains invalid characters"
            );
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        if let Some(socket) = &self.socket {
            request = request.header(KEY_FIELD, &socket.key);
            if self.reads_as_token {
                request = request.header(AS_TOKEN, "true");
            }
        }
        if let Some(key) = &self.idempotency_key {
            request = request.header("Idempotency-Key", key);
        }
        for (name, value) in &call.headers {
            ensure!(!value.contains(['\r', '\n']), "the value of {name} has several lines");
            request = request.header(*name, value);
        }
        Ok(request.body(call.body.clone().into())?)
    }
}

struct BodyReader {
    body: Body,
    chunk: Bytes,
    /// Drives the connection.
    runtime: Runtime,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(frame) = self.runtime.block_on(self.body.frame()) else { return Ok(0) };
            self.chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

impl Answer {
    /// The whole body.
    pub(super) fn bytes(self) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.body
            .take(BODY_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .context("reading the response")?;
        ensure!(bytes.len() as u64 <= BODY_BYTES_MAX, "the response is too large");
        Ok(bytes)
    }

    pub(super) fn reader(self) -> impl Read {
        self.body
    }

    /// The body as it comes, line by line.
    pub(super) fn lines(self) -> impl Iterator<Item = io::Result<String>> {
        BufReader::new(self.body).lines()
    }
}
