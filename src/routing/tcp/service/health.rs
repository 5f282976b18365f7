//! `healthCheck` of a TCP load balancer: connects, says something, and looks at what comes back.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pontoon_service::health::{Checker, Health, Probe, ProbeError, Schedule, Target, Timing};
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

/// A checker of `servers`, which servers with one address share the health of.
pub(super) fn checker<'a>(
    options: &options::HealthCheck,
    service: &str,
    servers: impl Iterator<Item = (&'a options::Server, Arc<Health>)>,
    transport: &Arc<Transport>,
    header: Option<Version>,
) -> Result<Arc<Checker>, BuildError> {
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
    let schedule =
        Schedule::new(service, &times(options), &times(&options::HealthCheck::default()));
    let mut seen = Vec::new();
    let mut targets: Vec<Target> = Vec::new();
    for (server, health) in servers {
        if seen.contains(&&server.address) {
            continue;
        }
        seen.push(&server.address);
        let port = Some(options.port).filter(|port| *port != 0);
        let upstream =
            StreamServer::new(&server.address, port, server.tls, transport.stream.clone())
                .map_err(|error| bad_server(&server.address, &error))?;
        let talk = Talk {
            address: server.address.as_str().into(),
            upstream,
            header: header.map(Version::header_of_our_own).unwrap_or_default(),
            send: options.send.clone(),
            expect: options.expect.clone(),
            timeout: schedule.timeout,
        };
        targets.push((Box::new(talk), health));
    }
    Ok(Arc::new(Checker::with_probes(service, targets, &schedule)))
}

/// What is said to a server, and what must come back.
struct Talk {
    address: Arc<str>,
    upstream: StreamServer,
    header: Vec<u8>,
    send: String,
    expect: String,
    timeout: Duration,
}

impl Talk {
    async fn run(&self) -> Result<(), ProbeError> {
        let mut stream = self.upstream.connect(&self.header).await?;
        stream.write_all(self.send.as_bytes()).await?;
        stream.flush().await?;
        let mut heard = vec![0; self.expect.len()];
        stream.read_exact(&mut heard).await?;
        if heard != self.expect.as_bytes() {
            return Err(ProbeError::UnexpectedResponse);
        }
        Ok(())
    }
}

#[async_trait]
impl Probe for Talk {
    fn server(&self) -> &Arc<str> {
        &self.address
    }

    async fn check(&self) -> Result<(), ProbeError> {
        timeout(self.timeout, self.run())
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

    fn talk(address: &str, send: &str, expect: &str) -> Talk {
        let transport = Transport::build(&ServersTransport::default(), None).unwrap();
        Talk {
            address: address.into(),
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
            talk(&address, "PING\r\n", "+PONG"),
            talk(&address, "", "-ERR"),
            talk(&address, "", ""),
        );
        let server = async {
            for _ in 0..3 {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(b"+PONG\r\n").await.unwrap();
            }
            drop(listener);
        };
        let probes = async {
            good.check().await.unwrap();
            assert!(bad.check().await.unwrap_err().to_string().contains("unexpected response"));
            open.check().await.expect("a connection is enough");
        };
        tokio::join!(server, probes);
        assert!(open.check().await.is_err(), "nobody listens");
    }

    #[test]
    fn options_are_bounded_and_have_defaults() {
        let checked = |options: Value| {
            let options = serde_json::from_value(options).unwrap();
            let transport = Transport::build(&ServersTransport::default(), None).unwrap();
            let server = options::Server { address: "a:1".to_owned(), tls: false };
            let servers = [(&server, Arc::default()), (&server, Arc::default())];
            checker(&options, "x@p", servers.into_iter(), &transport, None).map(|_| ())
        };
        assert_eq!(checked(json!({"interval": 0, "port": 7})), Ok(()));
        let long = checked(json!({"send": "x".repeat(65536)}));
        assert_eq!(long, Err(BuildError::TooLong("send")));
    }
}
