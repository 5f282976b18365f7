//! Servers that follow one script, whichever of them gets the next request, and record what they receive.

use std::collections::{HashMap, VecDeque};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use crate::support::h1::{Reader, Stream};
use crate::support::h2::{
    ACK, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS, WINDOW_UPDATE,
    block, frame, setting,
};
use crate::support::tls::server_builder;

const REFUSED_STREAM: u32 = 7;
const INITIAL_WINDOW_SIZE: u16 = 4;
const WINDOW: u32 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http1Tls,
    H2c,
    Http2Tls,
}

impl Protocol {
    pub(super) const ALL: [Self; 4] = [Self::Http1, Self::Http1Tls, Self::H2c, Self::Http2Tls];
    pub(super) const HTTP2: [Self; 2] = [Self::H2c, Self::Http2Tls];
}

/// What a server does with a complete request. All but the first three need HTTP/2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Respond(u16),
    Close,
    /// Neither reads nor writes on this connection again.
    Freeze,
    GoAway,
    Refuse,
    /// As a connection whose packets are lost.
    DropPackets,
    EmptyFrames,
    /// Responds once it has been probed.
    AwaitProbe,
}

#[derive(Debug, Clone)]
pub(super) struct Received {
    pub(super) server: String,
    pub(super) connection: usize,
    pub(super) body: Vec<u8>,
}

#[derive(Default)]
pub(super) struct State {
    script: VecDeque<Action>,
    listeners: HashMap<String, JoinHandle<()>>,
    pub(super) received: Vec<Received>,
    pub(super) pings: usize,
    /// The stream window that the proxy has announced last.
    pub(super) window: u32,
    pub(super) preface_delay: Duration,
}

#[derive(Clone, Default)]
pub(super) struct Farm(Arc<Mutex<State>>);

impl Farm {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Forgets earlier requests. After the script, all requests get 200.
    pub(super) fn play(&self, script: &[Action]) {
        let mut state = self.state();
        state.script = script.iter().copied().collect();
        state.received.clear();
    }

    pub(super) fn received(&self) -> Vec<Received> {
        self.state().received.clone()
    }

    /// Its open connections stay.
    pub(super) async fn stop_accepting(&self, server: &str) {
        let listener = self.state().listeners.remove(server).unwrap();
        listener.abort();
        drop(listener.await);
    }

    /// A load balancer with `options` and `count` new servers.
    pub(super) fn service(&self, protocol: Protocol, count: usize, mut options: Value) -> Value {
        options["servers"] =
            (0..count).map(|_| json!({"url": self.start_server(protocol)})).collect();
        options["serversTransport"] = json!("farm");
        json!({"loadBalancer": options})
    }

    fn start_server(&self, protocol: Protocol) -> String {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let (address, farm) = (listener.local_addr().unwrap(), self.clone());
        let (scheme, tls) = match protocol {
            Protocol::Http1 => ("http", None),
            Protocol::H2c => ("h2c", None),
            Protocol::Http1Tls => ("https", Some(acceptor(b"http/1.1"))),
            Protocol::Http2Tls => ("https", Some(acceptor(b"h2"))),
        };
        let accepting = tokio::spawn(async move {
            let mut number = 0;
            while let Ok((tcp, _)) = listener.accept().await {
                number += 1;
                tcp.set_nodelay(true).unwrap();
                let socket = socket2::SockRef::from(&tcp).try_clone().unwrap();
                let connection =
                    Connection { farm: farm.clone(), server: address.to_string(), number, socket };
                tokio::spawn(connection.serve(tcp, tls.clone(), protocol));
            }
        });
        self.state().listeners.insert(address.to_string(), accepting);
        format!("{scheme}://{address}")
    }
}

fn acceptor(alpn: &[u8]) -> TlsAcceptor {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let mut config = server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![alpn.to_vec()];
    Arc::new(config).into()
}

struct Connection {
    farm: Farm,
    server: String,
    number: usize,
    socket: socket2::Socket,
}

impl Connection {
    async fn serve(
        self,
        tcp: TcpStream,
        tls: Option<TlsAcceptor>,
        protocol: Protocol,
    ) -> io::Result<()> {
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(tls.accept(tcp).await?),
            None => Box::new(tcp),
        };
        if Protocol::HTTP2.contains(&protocol) {
            self.http2(stream).await
        } else {
            self.http1(stream).await
        }
    }

    fn receive(&self, body: Vec<u8>) -> Action {
        let mut state = self.farm.state();
        state.received.push(Received {
            server: self.server.clone(),
            connection: self.number,
            body,
        });
        state.script.pop_front().unwrap_or(Action::Respond(200))
    }

    async fn http1(&self, stream: Box<dyn Stream>) -> io::Result<()> {
        let mut reader = Reader::new(stream);
        while let Some(head) = reader.head().await? {
            let status = match self.receive(reader.body(&head, false).await?.bytes) {
                Action::Respond(status) => status,
                Action::Freeze => pending().await,
                _ => break,
            };
            let challenge = if status == 401 { "WWW-Authenticate: NTLM\r\n" } else { "" };
            let response = format!(
                "HTTP/1.1 {status} X\r\n{challenge}Mcp-Session-Id: 1\r\nContent-Length: 0\r\n\r\n"
            );
            reader.stream.write_all(response.as_bytes()).await?;
        }
        Ok(())
    }

    async fn http2(&self, mut stream: Box<dyn Stream>) -> io::Result<()> {
        stream.read_exact(&mut [0; 24]).await?;
        let delay = self.farm.state().preface_delay;
        sleep(delay).await;
        let mut out = frame(SETTINGS, 0, 0, &setting(INITIAL_WINDOW_SIZE, WINDOW));
        out.extend(frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes()));
        let (mut bodies, mut deferred) = (HashMap::<u32, Vec<u8>>::new(), Vec::new());
        loop {
            stream.write_all(&std::mem::take(&mut out)).await?;
            let [high, middle, low, kind] = stream.read_u32().await?.to_be_bytes();
            let (flags, id) = (stream.read_u8().await?, stream.read_u32().await?);
            let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            stream.read_exact(&mut payload).await?;
            match kind {
                SETTINGS if flags != ACK => {
                    if let Some(window) =
                        payload.chunks(6).find(|it| it[..2] == INITIAL_WINDOW_SIZE.to_be_bytes())
                    {
                        self.farm.state().window =
                            u32::from_be_bytes(window[2..].try_into().unwrap());
                    }
                    out = [frame(SETTINGS, ACK, 0, &[]), std::mem::take(&mut deferred)].concat();
                }
                PING => self.farm.state().pings += 1,
                DATA => bodies.entry(id).or_default().extend(payload),
                _ => {}
            }
            if !matches!(kind, DATA | HEADERS) || flags & END_STREAM == 0 {
                continue;
            }
            let head = |status: u16, flags| {
                frame(
                    HEADERS,
                    END_HEADERS | flags,
                    id,
                    &block(&[(":status", &status.to_string()), ("mcp-session-id", "1")]),
                )
            };
            match self.receive(bodies.remove(&id).unwrap_or_default()) {
                Action::Respond(status) => out = head(status, END_STREAM),
                Action::Close => return Ok(()),
                Action::Freeze => pending::<()>().await,
                Action::GoAway => {
                    out =
                        frame(GOAWAY, 0, 0, &[id.saturating_sub(2).to_be_bytes(), [0; 4]].concat());
                }
                Action::Refuse => out = frame(RST_STREAM, 0, id, &REFUSED_STREAM.to_be_bytes()),
                Action::DropPackets => crate::tcp::ignore_packets(&self.socket),
                Action::EmptyFrames => {
                    let empty = frame(DATA, 0, id, &[]).repeat(300);
                    out = [head(200, 0), empty, frame(DATA, END_STREAM, id, b"end")].concat();
                }
                Action::AwaitProbe => deferred = head(200, END_STREAM),
            }
        }
    }
}
