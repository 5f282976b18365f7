//! Lists the *obstacles* on a new peer: the local servers, ports and files that the cluster's sites need and this
//! machine lacks, each with its remedy.
//!
//! For example, a site may forward to `127.0.0.1:3000`, where only the first machine runs a server. The new peer would
//! then fail that site's requests. The remedy is to start the server here too, or to give it an *owner*: the option
//! `owner` names the peers that run a server, and the other peers relay its requests through them.
//!
//! Nothing is repaired here, because only the operator knows whether a server is meant to run on every machine.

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

/// The timeout of a test connection. A server on the same machine accepts at once; this leaves room for a busy one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How many servers are tested at the same time. It is well below the usual limit of 1,024 open files.
const CONNECTIONS_MAX: usize = 128;
/// The systemd unit hides these directories from the service.
const HIDDEN_DIRECTORIES: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// A machine that has received its files, and has not started yet.
pub(super) struct NewPeer<'a> {
    /// What `pontoon join` has received from a running peer.
    pub(super) setup: &'a Setup,
    pub(super) startup: &'a Startup,
    /// The file that `startup` was written to.
    pub(super) file: &'a Path,
    /// The configuration that `startup` replaces.
    pub(super) replaced_startup: Option<&'a Startup>,
    /// The directory from which relative paths are resolved.
    pub(super) working_directory: &'a Path,
    /// Whether the systemd unit will start the peer.
    pub(super) is_service: bool,
}

/// One thing that would fail on this machine.
struct Obstacle {
    /// The affected sites, as they are printed. It may be empty.
    sites: String,
    cause: String,
    remedy: String,
    /// A command to run or a configuration line to add, which is printed below the remedy. It may be empty.
    remedy_line: String,
}

/// Compiles the route files of the startup configuration in `file`, and returns what they need on each machine. `peer`
/// names the peer that they come from. Relative paths begin at the current directory.
pub(super) fn route_file_requirements(file: &Path, peer: &str, runtime: &Runtime) -> Requirements {
    let Installation { loaded_startup, dynamic, .. } = Installation::read(&[file.to_owned()]);
    let compiled = loaded_startup.and_then(|loaded| {
        let services = app::names_of_internal_services(&loaded.startup);
        let settings = app::settings(&loaded.startup, services).ok()?;
        Some(compile(&dynamic.sources(), &settings, &Compiled::default()))
    });
    // The empty string takes the place of the joining peer's name. `keep_host_local` then drops the servers whose host
    // names resolve to other machines.
    let requirements = Requirements::of(&compiled.unwrap_or_default(), peer, "");
    runtime.block_on(requirements.keep_host_local())
}

/// For `cluster init`: lists the local servers that each further peer would look for on its own machine.
pub(super) fn print_local_servers(requirements: &Requirements) {
    let local_servers = requirements.all.iter().filter_map(|requirement| match &requirement.need {
        Need::Server(server) if server.can_have_owner => Some((requirement, server)),
        _ => None,
    });
    let obstacles = local_servers.map(|(requirement, server)| Obstacle {
        sites: format_sites(requirement),
        cause: format!("{} uses {}", requirement.object, server.address),
        remedy: "Run that server on every machine, or add this line to it before the others join"
            .to_owned(),
        remedy_line: owner_line(&requirements.peer),
    });
    print_with_heading(
        "Each peer will look for these servers on its own machine:",
        &obstacles.collect::<Vec<_>>(),
    );
}

impl NewPeer<'_> {
    /// Checks the requirements of the sites and providers on this machine, and prints those that are not met.
    pub(super) fn print_obstacles(&self, requirements: &Requirements, runtime: &Runtime) {
        let providers = Requirements::of_providers(self.startup);
        let all_requirements = requirements.all.iter().chain(&providers);
        let checks = stream::iter(all_requirements)
            .map(|requirement| self.check_requirement(requirement, &requirements.peer));
        let results: Vec<_> = runtime.block_on(checks.buffered(CONNECTIONS_MAX).collect());
        let mut obstacles = self.check_entry_points(requirements);
        obstacles.extend(results.into_iter().flatten());
        obstacles.extend(self.check_files(requirements));
        print_with_heading(
            "Repair these before you start this peer, or they fail here:",
            &obstacles,
        );
        if requirements.omitted > 0 {
            let count = requirements.omitted;
            output::line(&format!("{count} further local servers and paths were not checked."));
        }
    }

    /// Tests one server, socket or directory, and returns an obstacle if it is missing. Other kinds of requirement are
    /// skipped. `peer` names the running peer that the requirement comes from.
    async fn check_requirement(&self, requirement: &Requirement, peer: &str) -> Option<Obstacle> {
        let object = &requirement.object;
        let obstacle = match &requirement.need {
            Need::Server(server)
                if !self.is_own_port(server) && !is_server_running(server).await =>
            {
                server_obstacle(requirement, server, peer)
            }
            Need::Socket { path } if !self.working_directory.join(path).exists() => Obstacle {
                sites: String::new(),
                cause: format!("the socket {} of {object} does not exist here", path.display()),
                remedy:
                    "Start its server on this machine too: no other peer can stand in for a socket"
                        .to_owned(),
                remedy_line: String::new(),
            },
            Need::Directory { path } => self.check_path(path, &format!("{object} serves it"))?,
            Need::Server(_) | Need::Socket { .. } | Need::EntryPoint { .. } | Need::Unknown => {
                return None;
            }
        };
        Some(Obstacle { sites: format_sites(requirement), ..obstacle })
    }

    /// Whether `server` is one of the proxy's own entry points, which responds only after the start.
    fn is_own_port(&self, server: &Server) -> bool {
        let mut entry_points = self.startup.entry_points.values();
        entry_points.any(|entry_point| {
            let host = entry_point.address.rsplit_once(':').map_or("", |(host, _)| host);
            entry_point.port() == Some(server.port)
                && entry_point.is_udp() == server.is_udp
                && ["", "0.0.0.0", "[::]", "127.0.0.1", &server.host].contains(&host)
        })
    }

    /// Tries to bind the address of each entry point, and returns an obstacle for each that could not listen.
    fn check_entry_points(&self, requirements: &Requirements) -> Vec<Obstacle> {
        // If a proxy still runs with the former configuration, its ports are in use now. They are not obstacles,
        // because the restart frees them. `trusted` lists the running proxies, except those of unrelated users.
        let is_running = self.replaced_startup.is_some()
            && Proxies::find().is_ok_and(|proxies| !proxies.trusted.is_empty());
        let replaced_startup = if is_running { self.replaced_startup } else { None };
        let replaced = replaced_startup.iter().flat_map(|startup| startup.entry_points.values());
        let ports_freed_by_restart: Vec<u16> =
            replaced.filter_map(pontoon_entrypoint::Options::port).collect();

        // A floating address moves between the peers, and exists only on the machine that holds it. So it is no
        // obstacle that this machine lacks it now.
        let floating = self.startup.cluster.iter().flat_map(|cluster| &cluster.floating_addresses);
        let floating: Vec<_> = floating.filter_map(pontoon_startup::FloatingAddress::ip).collect();

        let mut obstacles = Vec::new();
        for (name, options) in &self.startup.entry_points {
            let Some(address) = listen_address(&options.address) else { continue };
            let port = address.port();
            let (cause, remedy) = match bind(address, options.is_udp())
                .map_err(|error| error.kind())
            {
                Err(ErrorKind::AddrInUse) if !ports_freed_by_restart.contains(&port) => {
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
            let requirement = requirements.all.iter().find(|requirement| requirement.need == need);
            obstacles.push(Obstacle {
                sites: requirement.map_or_default(format_sites),
                cause: format!(
                    "the entry point {name} cannot listen on {}: {cause}",
                    options.address
                ),
                remedy: format!("{remedy} in {}", self.file.display()),
                remedy_line: format!("entryPoints.{name}.address"),
            });
        }
        obstacles
    }

    /// Checks the files and directories that the configuration names. Directories that sites serve are skipped, because
    /// they are checked as requirements.
    fn check_files(&self, requirements: &Requirements) -> Vec<Obstacle> {
        let dependencies = &self.setup.dependencies;
        // The other peer has either sent a file (`files`), or left it for the operator to copy (`omitted`).
        let routes = self.startup.providers.file.iter().map(|file| PathBuf::from(&file.filename));
        let copied = dependencies.files.iter().map(|file| file.path.clone());
        let mut paths: Vec<PathBuf> =
            dependencies.omitted.iter().cloned().chain(routes).chain(copied).collect();
        paths.sort();
        paths.dedup();
        paths.retain(|path| {
            let served = Need::Directory { path: path.clone() };
            !path.as_os_str().is_empty()
                && requirements.all.iter().all(|requirement| requirement.need != served)
        });
        paths
            .iter()
            .filter_map(|path| self.check_path(path, "the configuration names it"))
            .collect()
    }

    /// Returns an obstacle if the peer will not find `path`, or finds an empty directory there. `reason` says why it is
    /// needed.
    fn check_path(&self, path: &Path, reason: &str) -> Option<Obstacle> {
        let local: PathBuf = self.working_directory.join(path).components().collect();
        let name = path.display();
        if self.is_service && HIDDEN_DIRECTORIES.iter().any(|hidden| local.starts_with(hidden)) {
            return Some(Obstacle {
                sites: String::new(),
                cause: format!("the systemd unit hides {name}, but {reason}"),
                remedy: "On every peer, move it below /etc/pontoon or /srv, and correct the path"
                    .to_owned(),
                remedy_line: String::new(),
            });
        }
        // A directory must have an entry. Anything else only has to exist.
        let has_content = local
            .read_dir()
            .map_or_else(|_| local.exists(), |mut entries| entries.next().is_some());
        if has_content {
            return None;
        }

        // Suggest copying it from the peer that has sent the setup. `advertised_there` is that peer's `HOST:PORT`.
        let remote = self.setup.dependencies.working_directory.join(path);
        let remote: PathBuf = remote.components().collect();
        let (host, _) = self.setup.advertised_there.rsplit_once(':').unwrap_or_default();
        let source = quoted(&format!("{host}:{}", remote.display()));
        let parent = quoted(&local.parent().unwrap_or(&local).display().to_string());
        Some(Obstacle {
            sites: String::new(),
            cause: format!("{name} is missing here"),
            remedy: format!("Copy {name} from another peer: {reason}"),
            remedy_line: format!("mkdir -p {parent} && scp -rp {source} {parent}"),
        })
    }
}

/// The obstacle for a local server that does not respond on this machine.
fn server_obstacle(requirement: &Requirement, server: &Server, peer: &str) -> Obstacle {
    let Requirement { object, .. } = requirement;
    let cause = format!("{object} uses {}, where nothing responds on this machine", server.address);
    let (remedy, remedy_line) = if server.can_have_owner {
        let location = if object.ends_with("@file") {
            "in the route file on every peer"
        } else {
            "where it is defined"
        };
        let remedy = format!(
            "Start that server here too. If only {peer} runs it, add this line to it {location}"
        );
        (remedy, owner_line(peer))
    } else {
        let remedy = "Start that server here too, or give it an address that all peers reach";
        (remedy.to_owned(), String::new())
    };
    Obstacle { sites: String::new(), cause, remedy, remedy_line }
}

/// The option that assigns a server to `peer`, so that the other peers relay through it.
fn owner_line(peer: &str) -> String {
    format!("owner: {{peers: [{}]}}", yaml_scalar(peer))
}

/// Formats the sites that have this requirement.
fn format_sites(requirement: &Requirement) -> String {
    let named = requirement.sites.join(", ");
    match requirement.further_sites {
        0 => named,
        count => format!("{named} and {count} more"),
    }
}

/// Whether `server` is running on this machine.
async fn is_server_running(server: &Server) -> bool {
    let address = (server.host.as_str(), server.port);
    if server.is_udp {
        // A UDP server need not reply, so test whether its port is taken.
        let mut addresses = address.to_socket_addrs().into_iter().flatten();
        return addresses.any(|address| {
            UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        });
    }
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Resolves the address of an entry point. Returns `None` if it cannot be resolved, or if the system chooses its port.
fn listen_address(address: &str) -> Option<SocketAddr> {
    let address = address.split('/').next()?;
    let default_host = if address.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{default_host}{address}")
        .to_socket_addrs()
        .ok()?
        .next()
        .filter(|address| address.port() != 0)
}

fn bind(address: SocketAddr, is_udp: bool) -> io::Result<()> {
    if is_udp { UdpSocket::bind(address).map(drop) } else { TcpListener::bind(address).map(drop) }
}

fn print_with_heading(heading: &str, obstacles: &[Obstacle]) {
    if !obstacles.is_empty() {
        output::line(&format!("\n{heading}"));
    }
    for Obstacle { sites, cause, remedy, remedy_line } in obstacles {
        let separator = if sites.is_empty() { "" } else { ": " };
        output::line(&output::one_line(&format!("  {sites}{separator}{cause}.")));
        if remedy_line.is_empty() {
            output::line(&output::one_line(&format!("    {remedy}.")));
        } else {
            output::line(&output::one_line(&format!("    {remedy}:")));
            output::line(&output::one_line(&format!("      {remedy_line}")));
        }
    }
}
