//! Names the sites that would fail on a further machine, each with its repair. Nothing is repaired here: only the operator
//! knows whether a server is meant to run on every machine.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use pontoon_compile::{Compiled, compile};
use pontoon_control::membership::admission::{Need, Requirement, Requirements, Server, Setup};
use pontoon_startup::Startup;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use super::draft::yaml_scalar;
use crate::app;
use crate::cli::check::Installation;
use crate::cli::local::Proxies;
use crate::cli::output::{self, quoted};

/// A server on the same machine accepts a connection at once. This leaves room for a busy one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Servers that are tried at the same time, well below the usual limit of 1,024 open files.
const CONNECTIONS_MAX: usize = 128;
/// The systemd unit hides these directories from the service.
const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// A machine that has received its files, and has not started yet.
pub(super) struct Machine<'a> {
    pub(super) setup: &'a Setup,
    pub(super) startup: &'a Startup,
    /// The path of `startup`.
    pub(super) file: &'a Path,
    /// The configuration that `startup` replaces.
    pub(super) former: Option<&'a Startup>,
    /// Relative paths begin here.
    pub(super) working: &'a Path,
    /// The systemd unit starts it.
    pub(super) is_service: bool,
}

struct Obstacle {
    sites: String,
    cause: String,
    remedy: String,
    /// What to type or to add.
    line: String,
}

/// What the route files of the startup configuration in `file` need. Relative paths begin at the current directory.
pub(super) fn of_route_files(file: &Path, peer: &str, runtime: &Runtime) -> Requirements {
    let Installation { loaded, files, .. } = Installation::read(&[file.to_owned()]);
    let compiled = loaded.and_then(|loaded| {
        let services = app::names_of_internal_services(&loaded.startup);
        let settings = app::settings(&loaded.startup, services).ok()?;
        Some(compile(&files.sources(), &settings, &Compiled::default()))
    });
    let found = Requirements::of(&compiled.unwrap_or_default(), peer, "");
    runtime.block_on(found.keep_host_local())
}

/// For the first machine, before another has joined: the servers that each of the others would look for on itself.
pub(super) fn print_local_servers(requirements: &Requirements) {
    let owned = requirements.all.iter().filter_map(|requirement| match &requirement.need {
        Need::Server(server) if server.can_have_owner => Some((requirement, server)),
        _ => None,
    });
    let obstacles = owned.map(|(requirement, server)| Obstacle {
        sites: sites(requirement),
        cause: format!("{} uses {}", requirement.object, server.address),
        remedy: "Run that server on every machine, or add this line to it before the others join"
            .to_owned(),
        line: owner_line(&requirements.peer),
    });
    print(
        "Each peer will look for these servers on its own machine:",
        &obstacles.collect::<Vec<_>>(),
    );
}

impl Machine<'_> {
    pub(super) fn print_obstacles(&self, requirements: &Requirements, runtime: &Runtime) {
        let providers = Requirements::of_providers(self.startup);
        let all = requirements.all.iter().chain(&providers);
        let tried = stream::iter(all).map(|it| self.obstacle(it, &requirements.peer));
        let tried: Vec<_> = runtime.block_on(tried.buffered(CONNECTIONS_MAX).collect());
        let mut obstacles = self.entry_points(requirements);
        obstacles.extend(tried.into_iter().flatten());
        obstacles.extend(self.files(requirements));
        print("Repair these before you start this peer, or they fail here:", &obstacles);
        if requirements.omitted > 0 {
            let count = requirements.omitted;
            output::line(&format!("{count} further local servers and paths were not checked."));
        }
    }

    async fn obstacle(&self, requirement: &Requirement, peer: &str) -> Option<Obstacle> {
        let object = &requirement.object;
        let obstacle = match &requirement.need {
            Need::Server(server) if !self.is_own_port(server) && !responds(server).await => {
                server_obstacle(requirement, server, peer)
            }
            Need::Socket { path } if !self.working.join(path).exists() => Obstacle {
                sites: String::new(),
                cause: format!("the socket {} of {object} does not exist here", path.display()),
                remedy:
                    "Start its server on this machine too: no other peer can stand in for a socket"
                        .to_owned(),
                line: String::new(),
            },
            Need::Directory { path } => self.missing(path, &format!("{object} serves it"))?,
            Need::Server(_) | Need::Socket { .. } | Need::EntryPoint { .. } | Need::Unknown => {
                return None;
            }
        };
        Some(Obstacle { sites: sites(requirement), ..obstacle })
    }

    /// A server that is one of the proxy's own entry points responds only after the start.
    fn is_own_port(&self, server: &Server) -> bool {
        let mut entry_points = self.startup.entry_points.values();
        entry_points.any(|it| {
            let host = it.address.rsplit_once(':').map_or("", |(host, _)| host);
            it.port() == Some(server.port)
                && it.is_udp() == server.is_udp
                && ["", "0.0.0.0", "[::]", "127.0.0.1", &server.host].contains(&host)
        })
    }

    /// The entry points that could not listen.
    fn entry_points(&self, requirements: &Requirements) -> Vec<Obstacle> {
        // A proxy that is about to be restarted still holds its ports.
        let former = self.former.filter(|_| Proxies::find().is_ok_and(|it| !it.trusted.is_empty()));
        let held = former.iter().flat_map(|startup| startup.entry_points.values());
        let held: Vec<u16> = held.filter_map(pontoon_entrypoint::Options::port).collect();
        let floating = self.startup.cluster.iter().flat_map(|it| &it.floating_addresses);
        let floating: Vec<_> = floating.filter_map(pontoon_startup::FloatingAddress::ip).collect();
        let mut obstacles = Vec::new();
        for (name, options) in &self.startup.entry_points {
            let Some(address) = listen_address(&options.address) else { continue };
            let port = address.port();
            let (cause, remedy) = match bind(address, options.is_udp()).map_err(|it| it.kind()) {
                Err(ErrorKind::AddrInUse) if !held.contains(&port) => {
                    ("another program listens there", "Stop that program, or change this option")
                }
                Err(ErrorKind::AddrNotAvailable) if !floating.contains(&address.ip()) => {
                    ("this machine lacks that address", "Write one of its own into this option")
                }
                Err(ErrorKind::PermissionDenied) => {
                    ("ports below 1024 need privileges", "Start as root, or change this option")
                }
                _ => continue,
            };
            let need = Need::EntryPoint { name: name.clone() };
            let requirement = requirements.all.iter().find(|it| it.need == need);
            obstacles.push(Obstacle {
                sites: requirement.map(sites).unwrap_or_default(),
                cause: format!(
                    "the entry point {name} cannot listen on {}: {cause}",
                    options.address
                ),
                remedy: format!("{remedy} in {}", self.file.display()),
                line: format!("entryPoints.{name}.address"),
            });
        }
        obstacles
    }

    /// The files and directories that the configuration names, apart from those that sites serve.
    fn files(&self, requirements: &Requirements) -> Vec<Obstacle> {
        let dependencies = &self.setup.dependencies;
        let routes = self.startup.providers.file.iter().map(|file| PathBuf::from(&file.filename));
        let copied = dependencies.files.iter().map(|file| file.path.clone());
        let mut paths: Vec<PathBuf> =
            dependencies.omitted.iter().cloned().chain(routes).chain(copied).collect();
        paths.sort();
        paths.dedup();
        paths.retain(|path| {
            let served = Need::Directory { path: path.clone() };
            !path.as_os_str().is_empty() && requirements.all.iter().all(|it| it.need != served)
        });
        paths.iter().filter_map(|path| self.missing(path, "the configuration names it")).collect()
    }

    /// `None` if the peer will find `path`. An empty directory does not count.
    fn missing(&self, path: &Path, reason: &str) -> Option<Obstacle> {
        let here: PathBuf = self.working.join(path).components().collect();
        let shown = path.display();
        if self.is_service && HIDDEN.iter().any(|hidden| here.starts_with(hidden)) {
            return Some(Obstacle {
                sites: String::new(),
                cause: format!("the systemd unit hides {shown}, but {reason}"),
                remedy: "On every peer, move it below /etc/pontoon or /srv, and correct the path"
                    .to_owned(),
                line: String::new(),
            });
        }
        if here.read_dir().map_or_else(|_| here.exists(), |mut entries| entries.next().is_some()) {
            return None;
        }
        let there = self.setup.dependencies.working_directory.join(path);
        let there: PathBuf = there.components().collect();
        let (host, _) = self.setup.advertised_there.rsplit_once(':').unwrap_or_default();
        let source = quoted(&format!("{host}:{}", there.display()));
        let parent = quoted(&here.parent().unwrap_or(&here).display().to_string());
        Some(Obstacle {
            sites: String::new(),
            cause: format!("{shown} is missing here"),
            remedy: format!("Copy {shown} from another peer: {reason}"),
            line: format!("mkdir -p {parent} && scp -rp {source} {parent}"),
        })
    }
}

fn server_obstacle(requirement: &Requirement, server: &Server, peer: &str) -> Obstacle {
    let Requirement { object, .. } = requirement;
    let cause = format!("{object} uses {}, where nothing responds on this machine", server.address);
    let (remedy, line) = if server.can_have_owner {
        let place = if object.ends_with("@file") {
            "in the route file on every peer"
        } else {
            "where it is defined"
        };
        let remedy = format!(
            "Start that server here too. If only {peer} runs it, add this line to it {place}"
        );
        (remedy, owner_line(peer))
    } else {
        let remedy = "Start that server here too, or give it an address that all peers reach";
        (remedy.to_owned(), String::new())
    };
    Obstacle { sites: String::new(), cause, remedy, line }
}

fn owner_line(peer: &str) -> String {
    format!("owner: {{peers: [{}]}}", yaml_scalar(peer))
}

fn sites(requirement: &Requirement) -> String {
    let named = requirement.sites.join(", ");
    match requirement.further_sites {
        0 => named,
        count => format!("{named} and {count} more"),
    }
}

async fn responds(server: &Server) -> bool {
    let address = (server.host.as_str(), server.port);
    if server.is_udp {
        // A UDP server need not reply, but its port is taken.
        let mut addresses = address.to_socket_addrs().into_iter().flatten();
        return addresses
            .any(|it| bind(it, true).is_err_and(|it| it.kind() == ErrorKind::AddrInUse));
    }
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// `None` for a port that the system chooses.
fn listen_address(address: &str) -> Option<SocketAddr> {
    let address = address.split('/').next()?;
    let any = if address.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{any}{address}").to_socket_addrs().ok()?.next().filter(|it| it.port() != 0)
}

fn bind(address: SocketAddr, is_udp: bool) -> io::Result<()> {
    if is_udp { UdpSocket::bind(address).map(drop) } else { TcpListener::bind(address).map(drop) }
}

fn print(heading: &str, obstacles: &[Obstacle]) {
    if !obstacles.is_empty() {
        output::line(&format!("\n{heading}"));
    }
    for Obstacle { sites, cause, remedy, line } in obstacles {
        let separator = if sites.is_empty() { "" } else { ": " };
        output::line(&output::one_line(&format!("  {sites}{separator}{cause}.")));
        if line.is_empty() {
            output::line(&output::one_line(&format!("    {remedy}.")));
        } else {
            output::line(&output::one_line(&format!("    {remedy}:")));
            output::line(&output::one_line(&format!("      {line}")));
        }
    }
}
