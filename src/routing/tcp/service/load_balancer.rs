//! `loadBalancer`: distributes connections over the healthy endpoints, round robin.
//!
//! Differs: a server whose address is not `host:port` disables its service, where Traefik leaves the server out. If a server
//! refuses the connection or does not respond, the next one is tried, where Traefik closes.

use std::any::Any;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_base::log_throttle;
use pontoon_config::value;
use pontoon_http::linger;
use pontoon_service::endpoints::{EndpointSet, Paths, Policy, Server};
use pontoon_service::health::Checker;
use pontoon_service::{Concurrency, ServerStatus, State};
use pontoon_upstream::StreamServer;
use pontoon_upstream::descriptors::Account;
use pontoon_upstream::peer::Placement;
use pontoon_upstream::relay::copy_bidirectional;
use tracing::warn;

use super::connect::{Preamble, TcpServer, connect};
use super::health::{self, TcpProbe};
use super::passes::{self, Pass};
use super::{BuildError, Service, options, watchdog};
use crate::proxy_protocol::Version;
use crate::transport::{Cut, cut};
use crate::{Connection, Error, Handler, Stream, Transport};

pub(super) struct LoadBalancer {
    name: Arc<str>,
    endpoints: EndpointSet<TcpServer>,
    keep_alive: Option<Duration>,
    cut: Cut,
    /// The PROXY header to send.
    header: Option<Version>,
}

impl LoadBalancer {
    /// `random` gives a number below its argument: servers are shuffled, so that the peers do not all start with the
    /// same one.
    pub(super) fn new(
        options: &options::LoadBalancer,
        name: &str,
        transport: &Arc<Transport>,
        previous: Option<&Self>,
        random: &mut dyn FnMut(usize) -> usize,
    ) -> Result<Self, BuildError> {
        let mut order: Vec<&options::Server> = options.servers.iter().collect();
        for last in (1..order.len()).rev() {
            order.swap(last, random(last + 1).min(last));
        }
        let named = !options.servers_transport.is_empty();
        let header = match &options.proxy_protocol {
            Some(header) if !named => Some(Version::new(header.version)?),
            _ => transport.header,
        };
        let own_cut = options.termination_delay.filter(|_| !named).map(value::Duration::from_nanos);
        let check = options.health_check.as_ref();
        let schedule = check.map(|check| health::schedule(check, name)).transpose()?;
        let account = Account::of_service(&format!("tcp/{name}"));
        let mut servers = Vec::new();
        for configured in order {
            let options::Server { address, tls, owner, standby, secondary } = configured;
            let placement = Placement { owner: owner.as_ref(), fallback: options.relay_fallback };
            let upstream = StreamServer::new(address, None, *tls, transport.stream.clone())
                .map_err(|error| health::bad_server(address, &error))?;
            let upstream = TcpServer {
                server: upstream.placed(placement).charged_to(account.clone()),
                header,
            };
            let mut server = Server::new(configured.name().into(), upstream);
            server.is_standby = *standby;
            server.is_secondary = *secondary;
            if let (Some(check), Some(schedule)) = (check, &schedule) {
                let probe = TcpProbe::new(check, schedule.timeout, configured, transport, header)?;
                server.probe = Some(Arc::new(probe.with_path(server.upstream.server.path())));
            }
            servers.push(server);
        }
        for problem in Concurrency::warnings(options.concurrency.as_ref(), options.slow_start) {
            warn!(service = name, problem, "a service is running with warnings");
        }
        let policy = Policy {
            schedule,
            limit: options.concurrency.as_ref().and_then(Concurrency::limit),
            slow_start: options.slow_start.and_then(value::Duration::positive),
            prefers_local: options.prefer_local.unwrap_or(false),
            ..Policy::default()
        };
        Ok(Self {
            name: name.into(),
            endpoints: EndpointSet::new(name, servers, policy, previous.map(|it| &it.endpoints)),
            keep_alive: transport.keep_alive,
            cut: own_cut.map_or(transport.cut, cut),
            header,
        })
    }

    async fn relay(&self, connection: Connection) -> Result<(), Error> {
        let Connection { mut client, remote, local, starttls } = connection;
        if passes::is_loop(client.tcp()) {
            return Err(Error::Loop);
        }
        let header = self.header.map_or_default(|version| version.header(remote, local));
        let preamble = Preamble { proxy_header: &header, starttls };
        // Boxed, so that an established connection does not keep that memory.
        let mut connected = Box::pin(connect(&self.endpoints, preamble)).await?;
        let leads_back = connected.stream.leads_back();
        let upstream: &mut dyn Stream = &mut connected.stream;
        let _pass = Pass::begin(client.tcp(), upstream.tcp().filter(|_| leads_back));
        let watched = upstream.tcp().map(AsRawFd::as_raw_fd).zip(self.keep_alive);
        let dead = async {
            match watched {
                Some((socket, interval)) => watchdog::until_dead(socket, interval).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = copy_bidirectional(&mut *client, &mut *upstream, self.cut) => return Ok(()),
            () = dead => {}
        }
        linger::reset_on_close(&*upstream);
        linger::reset_on_close(&*client);
        Err(Error::Dead { server: connected.server })
    }

    /// A TCP client only sees its connection close, and there is no access log.
    fn log(&self, error: &Error) {
        let remedy = match error {
            Error::Local(_) => "check whether the servers hang, or raise the limit on open files",
            Error::Dead { .. } => "check the server's machine and the network",
            Error::Loop => "name the server's address instead of an entry point's",
            // The endpoints log these.
            Error::NoServer
            | Error::Overloaded(_)
            | Error::Connect { .. }
            | Error::StartTls { .. } => return,
        };
        if let Some(repeated) = log_throttle::due(&self.name, remedy) {
            warn!(service = %self.name, %error, remedy, repeated, "TCP connection closed");
        }
    }
}

#[async_methods]
impl Handler for LoadBalancer {
    async fn serve(&self, connection: Connection) -> Result<(), Error> {
        self.relay(connection).await.inspect_err(|error| self.log(error))
    }
}

impl Service for LoadBalancer {
    fn up(&self) -> bool {
        self.endpoints.is_up()
    }

    fn reports_health(&self) -> Result<(), &'static str> {
        if self.endpoints.is_probed() {
            return Ok(());
        }
        Err("healthCheck not enabled in config for this weighted service")
    }

    fn server_statuses(&self) -> Vec<ServerStatus> {
        self.endpoints.statuses()
    }

    fn untested_count(&self) -> usize {
        self.endpoints.untested_count()
    }

    fn set_server_state(&self, server: &str, state: State) {
        self.endpoints.set_state(server, state);
    }

    fn checkers(&self) -> Vec<Arc<Checker>> {
        self.endpoints.checkers()
    }

    fn paths(&self) -> Option<Arc<dyn Paths>> {
        Some(self.endpoints.paths())
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::options::ServersTransport;

    fn try_built(
        options: Value,
        transport: Value,
        previous: Option<&LoadBalancer>,
    ) -> Result<LoadBalancer, BuildError> {
        let options: options::LoadBalancer = serde_json::from_value(options).unwrap();
        let transport: ServersTransport = serde_json::from_value(transport).unwrap();
        let transport = Transport::build(&transport, None).unwrap();
        LoadBalancer::new(&options, "x@p", &transport, previous, &mut |below| below - 1)
    }

    fn built(options: Value, previous: Option<&LoadBalancer>) -> LoadBalancer {
        try_built(options, json!({}), previous).unwrap()
    }

    fn three() -> Value {
        json!({"servers": [{"address": "[::1]:1"}, {"address": "[::1]:2"}, {"address": "[::1]:3"}]})
    }

    fn picked(service: &LoadBalancer) -> String {
        let endpoints = service.endpoints.current();
        let choice = endpoints.choose(Default::default(), &|_| false).unwrap();
        choice.attempt.endpoint.server().to_string()
    }

    #[test]
    fn servers_take_turns_and_go_on_after_a_new_configuration() {
        let old = built(three(), None);
        let first = picked(&old);
        let new = built(three(), Some(&old));
        let next = [picked(&new), picked(&new)];
        assert!(!next.contains(&first) && next[0] != next[1], "{first} {next:?}");
    }

    #[test]
    fn what_is_down_is_left_out() {
        let mut options = three();
        options["healthCheck"] = json!({});
        let service = built(options, None);
        assert!(service.up() && service.reports_health().is_ok() && !service.checkers().is_empty());
        service.set_server_state("[::1]:1", State::Down);
        service.set_server_state("[::1]:2", State::Drain);
        assert!((0..6).all(|_| picked(&service) == "[::1]:3"));
        service.set_server_state("[::1]:3", State::Down);
        assert!(!service.up());
        assert!(built(three(), None).reports_health().is_err());
    }

    #[test]
    fn a_new_server_starts_slowly() {
        let old = built(json!({"servers": [{"address": "[::1]:1"}], "slowStart": "1h"}), None);
        let mut options = three();
        options["slowStart"] = json!("1h");
        let new = built(options, Some(&old));
        assert!((0..1000).filter(|_| picked(&new) == "[::1]:1").count() > 600);
    }

    #[test]
    fn deprecated_options_count_only_without_a_named_transport() {
        let own = json!({"servers": [], "proxyProtocol": {"version": 1}, "terminationDelay": 7});
        let mut named = own.clone();
        named["serversTransport"] = json!("t");
        let transport = json!({"proxyProtocol": {}, "terminationDelay": "1s"});
        let own = try_built(own, transport.clone(), None).unwrap();
        assert_eq!((own.header, own.cut), (Some(Version::One), Some(Duration::from_nanos(7))));
        let named = try_built(named, transport, None).unwrap();
        assert_eq!((named.header, named.cut), (Some(Version::Two), Some(Duration::from_secs(1))));
    }

    #[test]
    fn mistakes_are_named() {
        let refused = |options| try_built(options, json!({}), None).err().unwrap().to_string();
        let address = refused(json!({"servers": [{"address": "db"}]}));
        assert!(address.starts_with("error parsing server address db: "), "{address}");
        let version = refused(json!({"servers": [], "proxyProtocol": {"version": 5}}));
        assert_eq!(version, "unknown proxyProtocol version: 5");
    }
}
