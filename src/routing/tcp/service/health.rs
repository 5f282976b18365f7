//! `healthCheck` of a TCP load balancer: connects, sends a request, and compares the response.

use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_service::health::{Probe, ProbeError, Schedule, Timing};
use pontoon_upstream::resolver::Target;
use pontoon_upstream::{self as upstream, StreamServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{BuildError, options};
use crate::Transport;
use crate::proxy_protocol::Version;

/// Longest `send` and `expect`.
const TEXT_BYTES_MAX: usize = 65535;

/// Names the address that cannot be used.
pub(super) fn bad_server(address: &str, error: &upstream::BuildError) -> BuildError {
    BuildError::Server { address: address.to_owned(), problem: error.to_string() }
}

/// Validates the options, and returns when to probe.
pub(super) fn schedule(
    options: &options::HealthCheck,
    service: &str,
) -> Result<Schedule, BuildError> {
    for (name, text) in [("send", &options.send), ("expect", &options.expect)] {
        if text.len() > TEXT_BYTES_MAX {
            return Err(BuildError::TooLong(name));
        }
    }
    let times = |check: &options::HealthCheck| Timing {
        interval: check.interval,
        unhealthy_interval: check.unhealthy_interval,
        timeout: check.timeout,
        rise: check.rise,
        fall: check.fall,
    };
    Ok(Schedule::new(service, options, times))
}

/// The probe for the endpoints of one server.
pub(super) struct TcpProbe {
    upstream: StreamServer,
    port: Option<u16>,
    header: Vec<u8>,
    send: String,
    expect: String,
    timeout: Duration,
}

impl TcpProbe {
    pub(super) fn new(
        options: &options::HealthCheck,
        timeout: Duration,
        server: &options::Server,
        transport: &Transport,
        header: Option<Version>,
    ) -> Result<Self, BuildError> {
        let port = Some(options.port).filter(|port| *port != 0);
        let upstream =
            StreamServer::new(&server.address, port, server.tls, transport.stream.clone())
                .map_err(|error| bad_server(&server.address, &error))?;
        Ok(Self {
            upstream,
            port,
            header: header.map_or_default(Version::header_of_our_own),
            send: options.send.clone(),
            expect: options.expect.clone(),
            timeout,
        })
    }

    pub(super) fn with_path(self, path: Option<&upstream::peer::Path>) -> Self {
        Self { upstream: self.upstream.with_path(path), ..self }
    }

    async fn run(&self, upstream: &StreamServer) -> Result<(), ProbeError> {
        let mut stream = upstream.connect(&self.header).await?;
        stream.write_all(self.send.as_bytes()).await?;
        stream.flush().await?;
        let mut response = vec![0; self.expect.len()];
        stream.read_exact(&mut response).await?;
        if response != self.expect.as_bytes() {
            return Err(ProbeError::UnexpectedResponse);
        }
        Ok(())
    }
}

#[async_methods]
impl Probe for TcpProbe {
    fn port(&self) -> Option<u16> {
        self.port
    }

    async fn check(&self, target: Option<&Target>) -> Result<(), ProbeError> {
        let bound = target.map(|target| {
            let mut address = target.address;
            address.set_port(self.port.unwrap_or(address.port()));
            self.upstream.bound_to(address)
        });
        timeout(self.timeout, self.run(bound.as_ref().unwrap_or(&self.upstream)))
            .await
            .map_err(|_elapsed| ProbeError::Timeout(self.timeout))?
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::*;
    use crate::options::ServersTransport;

    fn probe(address: &str, send: &str, expect: &str) -> TcpProbe {
        let transport = Transport::build(&ServersTransport::default(), None).unwrap();
        TcpProbe {
            port: None,
            upstream: StreamServer::new(address, None, false, transport.stream.clone()).unwrap(),
            header: Vec::new(),
            send: send.to_owned(),
            expect: expect.to_owned(),
            timeout: Duration::from_secs(5),
        }
    }

    #[tokio::test]
    async fn what_comes_back_decides() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (good, bad, open) = (
            probe(&address, "PING\r\n", "+PONG"),
            probe(&address, "", "-ERR"),
            probe(&address, "", ""),
        );
        let server = async {
            for _ in 0..3 {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(b"+PONG\r\n").await.unwrap();
            }
            drop(listener);
        };
        let probes = async {
            good.check(None).await.unwrap();
            assert!(bad.check(None).await.unwrap_err().to_string().contains("unexpected response"));
            open.check(None).await.expect("a connection is enough");
        };
        tokio::join!(server, probes);
        assert!(open.check(None).await.is_err(), "nobody listens");
    }

    #[test]
    fn options_are_bounded_and_have_defaults() {
        let checked = |options: Value| {
            let options = serde_json::from_value(options).unwrap();
            schedule(&options, "x@p").map(drop)
        };
        assert_eq!(checked(json!({"interval": 0, "port": 7})), Ok(()));
        let long = checked(json!({"send": "x".repeat(65536)}));
        assert_eq!(long, Err(BuildError::TooLong("send")));
    }
}
