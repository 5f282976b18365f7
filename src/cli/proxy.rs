//! `pontoon proxy`: one line instead of a file. What it runs is a configuration like any other, and `--print` shows it.

mod addresses;
mod certificate;

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_base::date;
use pontoon_entrypoint as entrypoint;
use pontoon_provider::file::entries_of;
use pontoon_startup::{Inputs, load};

use super::output::{self, quoted};
use super::setup::starter::{self, LOCAL_ENTRY_POINT, Standalone};
use crate::app::{self, Start, Started};
use addresses::Site;
use certificate::RESOLVER;

const EXAMPLES: &str = "Examples:
  pontoon proxy shop.localhost localhost:3000
      http://shop.localhost:8000/, for this machine only
  pontoon proxy localhost:3000
      any host: http://localhost:8000/
  pontoon proxy :8080 localhost:3000
      any host, on port 8080 of all addresses
  pontoon proxy shop.localhost 3000 3001 3002
      three local servers, round robin
  pontoon proxy --https shop.localhost localhost:3000
      https://shop.localhost:8443/
  pontoon proxy --email me@shop.example shop.example localhost:3000
      ports 80 and 443, with a certificate from Let's Encrypt
  pontoon proxy --print shop.localhost localhost:3000 > pontoon.yml
      the equivalent configuration file, as a starting point";
/// What the configuration is called where it is printed.
const FILE: &str = "pontoon.yml";
/// Longest wait for a server to answer, when it is said whether it does.
const LOOK_MAX: Duration = Duration::from_millis(500);
/// Ports that are tried until one is free to be named.
const PORTS_TRIED: u16 = 100;

#[derive(Args)]
#[command(after_help = EXAMPLES, override_usage = "pontoon proxy [OPTIONS] [HOST][:PORT] SERVER...\n       pontoon proxy [OPTIONS] SERVER")]
pub(super) struct Arguments {
    /// The host to serve, then its upstream servers; with only a server, any host is served
    #[arg(required = true, value_name = "HOST SERVER")]
    places: Vec<String>,
    /// Serve HTTPS with a certificate from a local CA; browsers warn until its root is trusted
    #[arg(long, conflicts_with = "email")]
    https: bool,
    /// Obtain a Let's Encrypt certificate with this contact address; the host must resolve to this machine
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Print the equivalent configuration and exit
    #[arg(long)]
    print: bool,
}

/// How clients are encrypted to.
enum Tls {
    None,
    Local(certificate::Files),
    /// `starter` is the startup configuration. With `is_stateless`, the command runs it without data directory, dashboard and local CA.
    LetsEncrypt {
        starter: String,
        is_stateless: bool,
    },
}

/// What is served.
struct Proxy {
    site: Site,
    port: u16,
    servers: Vec<String>,
    tls: Tls,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let proxy = Proxy::new(arguments)?;
    let text = proxy.configuration();
    if arguments.print {
        output::line(text.trim_end());
        return Ok(ExitCode::SUCCESS);
    }
    let read = |path: &Path| match path.to_str() {
        Some(FILE) => Ok(text.clone()),
        _ => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    let flags = [format!("--configFile={FILE}")];
    let mut loaded = load(&Inputs { arguments: &flags, environment: &[], read: &read })?;
    // Its routes are here already.
    loaded.startup.providers.file = None;
    if matches!(proxy.tls, Tls::LetsEncrypt { is_stateless: true, .. }) {
        loaded.startup.cluster = None;
        loaded.startup.api = None;
        loaded.startup.certificates_resolvers.retain(|_, resolver| resolver.acme.is_some());
        loaded.startup.entry_points.remove(LOCAL_ENTRY_POINT);
    }
    let routes = Some(entries_of(&text).map_err(anyhow::Error::msg)?);
    let started = |started: &Started<'_>| proxy.tell(started, arguments);
    let inherited = app::handover::Inherited::receive()?;
    app::run(Start { loaded, inherited, arguments: None, routes, started: &started })
        .map_err(|error| proxy.with_remedy(error, arguments))?;
    Ok(ExitCode::SUCCESS)
}

impl Proxy {
    fn new(arguments: &Arguments) -> anyhow::Result<Self> {
        let (site, servers) = match arguments.places.as_slice() {
            [server] => {
                ensure!(
                    server.contains(':') || server.parse::<u16>().is_ok(),
                    "which server is behind `{server}`? For example: pontoon proxy {server} localhost:3000"
                );
                (Site::here(), std::slice::from_ref(server))
            }
            [site, servers @ ..] => (Site::parse(site)?, servers),
            [] => anyhow::bail!("which server? For example: pontoon proxy localhost:3000"),
        };
        let servers = servers.iter().map(|server| addresses::server(server));
        let servers = servers.collect::<anyhow::Result<Vec<_>>>()?;
        let is_here = site.host.as_ref().is_none_or(|host| host.ends_with(".localhost"));
        let tls = if let Some(email) = &arguments.email {
            ensure!(
                !is_here,
                "Let's Encrypt only issues certificates for public names, and `{}` is not one; `--https` generates a local certificate",
                site.shown()
            );
            ensure!(
                site.port.is_none(),
                "Let's Encrypt validates on ports 80 and 443: omit the port"
            );
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "@.+-_".contains(c);
            ensure!(
                email.contains('@') && email.chars().all(is_plain),
                "`{email}` is not an email address"
            );
            lets_encrypt(email, &servers)?
        } else if arguments.https || site.secure {
            Tls::Local(certificate::of(site.shown().trim_matches(['[', ']']), &data_folder()?)?)
        } else {
            Tls::None
        };
        let port = site.port.unwrap_or(match (&tls, is_here) {
            (Tls::None, true) => 8000,
            (Tls::None, false) => 80,
            (_, true) => 8443,
            (_, false) => 443,
        });
        Ok(Self { site, port, servers, tls })
    }

    /// What the command asks for, as a configuration file.
    fn configuration(&self) -> String {
        let head = format!(
            "# {FILE}: run `pontoon` in this directory. Changes to routes apply without a restart."
        );
        format!("{head}\n{}\n{}", self.startup(), self.routes())
    }

    fn startup(&self) -> String {
        let host = match self.site.address {
            None => String::new(),
            Some(IpAddr::V4(address)) => address.to_string(),
            Some(IpAddr::V6(address)) => format!("[{address}]"),
        };
        let address = format!("{host}:{}", self.port);
        let (name, resolvers) = match &self.tls {
            Tls::None => ("web", String::new()),
            Tls::Local(files) => {
                let options = format!("    localCA:\n      storage: {}\n", scalar(&files.storage));
                ("websecure", format!("certificatesResolvers:\n  {RESOLVER}:\n{options}\n"))
            }
            Tls::LetsEncrypt { starter, .. } => return starter.clone(),
        };
        format!(
            "entryPoints:\n  {name}:\n    address: \"{address}\"\n\n{resolvers}providers:\n  file:\n    filename: {FILE}\n"
        )
    }

    fn routes(&self) -> String {
        let rule = match &self.site.host {
            Some(host) => format!("Host(`{host}`)"),
            None => "PathPrefix(`/`)".to_owned(),
        };
        let (of_router, certificates) = match &self.tls {
            Tls::None | Tls::LetsEncrypt { .. } => (String::new(), String::new()),
            Tls::Local(files) => {
                let earlier = files.earlier.as_ref().map(|it| {
                    let [certificate, key] = [&it.certificate, &it.key].map(|path| scalar(path));
                    format!("\ntls:\n  certificates:\n    - certFile: {certificate}\n      keyFile: {key}\n")
                });
                let tls =
                    format!("      tls:\n        certResolver: {RESOLVER}\n{}", self.domains());
                (tls, earlier.unwrap_or_default())
            }
        };
        let servers = self.servers.join("\n          - url: ");
        format!(
            "http:
  routers:
    app:
      rule: {rule}
      service: app
{of_router}  services:
    app:
      loadBalancer:
        servers:
          - url: {servers}
{certificates}"
        )
    }

    /// The names of the certificate, if the rule has none.
    fn domains(&self) -> String {
        if self.site.host.is_some() {
            return String::new();
        }
        let shown = self.site.shown();
        let main = shown.trim_matches(['[', ']']);
        let others =
            if main == "localhost" { "            sans: [\"127.0.0.1\", \"::1\"]\n" } else { "" };
        format!("        domains:\n          - main: \"{main}\"\n{others}")
    }

    /// What is served, and what to know of it.
    fn tell(&self, started: &Started<'_>, arguments: &Arguments) {
        let (name, scheme, usual) = match self.tls {
            Tls::None => ("web", "http", 80),
            Tls::Local(_) | Tls::LetsEncrypt { .. } => ("websecure", "https", 443),
        };
        let bound = started.addresses.iter().find(|(entry_point, _)| entry_point == name);
        let port = bound.and_then(|(_, address)| address.rsplit_once(':')?.1.parse().ok());
        let port: u16 = port.unwrap_or(self.port);
        let port = if port == usual { String::new() } else { format!(":{port}") };
        let link = format!("{scheme}://{}{port}/", self.site.shown());
        output::line(&format!("{link}  goes to  {}", self.servers.join("  ")));
        for server in self.servers.iter().filter(|server| !answers(server)) {
            output::line(&format!(
                "  {server} does not respond yet: clients get 502 until it does"
            ));
        }
        if self.site.is_open() {
            output::line(
                "  other machines can reach it too: it listens on all addresses, or on a public one",
            );
        }
        if let Some((_, address)) =
            started.addresses.iter().find(|(name, _)| name == LOCAL_ENTRY_POINT)
        {
            output::line(&format!("  the dashboard is at http://{address}/dashboard/"));
        }
        if let Tls::Local(files) = &self.tls {
            let shown = |path: &Path| quoted(&path.display().to_string());
            let authority = shown(files.earlier.as_ref().map_or(&files.root, |it| &it.root));
            output::line(&format!(
                "  its certificate is generated locally: browsers warn until you add an exception or trust
    {authority}
  with curl:  curl --cacert {authority} {link}"
            ));
            if let Some(earlier) = &files.earlier {
                output::line(&format!(
                    "  that root expires at {}; then trust the one that all hosts share: {}",
                    date::rfc3339(earlier.not_after),
                    shown(&files.root)
                ));
            }
        }
        output::line(&format!(
            "Ctrl-C stops it. To continue with a file:  {} > {FILE}",
            command(arguments, &arguments.places, "--print ")
        ));
    }

    /// Names a port that can be had, where this one cannot.
    fn with_remedy(&self, error: anyhow::Error, arguments: &Arguments) -> anyhow::Error {
        let Some(entrypoint::Error::Listen { address, source, .. }) = error.downcast_ref() else {
            return error;
        };
        let why = match source.kind() {
            io::ErrorKind::AddrInUse => "another program listens there",
            io::ErrorKind::PermissionDenied => "ports below 1024 require privileges",
            _ => return error,
        };
        if matches!(self.tls, Tls::LetsEncrypt { .. }) {
            return error;
        }
        let first = match self.port {
            80 => 8000,
            port @ ..1024 => port + 8000,
            port => port.saturating_add(1),
        };
        let mut ports = first..first.saturating_add(PORTS_TRIED);
        let free = ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        let mut places = vec![self.site.on_port(free.unwrap_or(first))];
        let servers = arguments.places.get(usize::from(arguments.places.len() > 1)..);
        places.extend_from_slice(servers.unwrap_or_default());
        anyhow::anyhow!(
            "cannot listen on {address}: {why}. Use another port:\n  {}",
            command(arguments, &places, "")
        )
    }
}

/// The starter configuration, with its data in the user's directory and its dashboard on a free port.
fn lets_encrypt(email: &str, servers: &[String]) -> anyhow::Result<Tls> {
    let folder = data_folder()?;
    let data = folder.join("data");
    let storage = folder.join("acme.json");
    let has_data = pontoon_cluster::stored_name(&data)?.is_some();
    // `cluster init` takes the secret out of the directory.
    ensure!(
        !has_data || data.join("secret").exists(),
        "{} holds the data of a cluster's peer: start that with its file, or set XDG_DATA_HOME to another directory",
        data.display()
    );
    let ports = servers.iter().filter_map(|server| server.parse::<http::Uri>().ok()?.port_u16());
    let starter = Standalone {
        email,
        file: FILE,
        data: &data,
        storage: storage.exists().then_some(storage.as_path()),
        dashboard_port: starter::dashboard_port(&ports.collect::<Vec<_>>()),
    };
    // An installation of 0.4.0 or earlier has only `acme.json`. An upgrade must not make it open another port.
    Ok(Tls::LetsEncrypt { starter: starter.text(), is_stateless: storage.exists() && !has_data })
}

/// The command as it is typed.
fn command(arguments: &Arguments, places: &[String], more: &str) -> String {
    let https = arguments.https.then(|| "--https".to_owned());
    let email = arguments.email.iter().map(|email| format!("--email {}", quoted(email)));
    let places = places.iter().map(|place| quoted(place));
    let words: Vec<String> = https.into_iter().chain(email).chain(places).collect();
    format!("pontoon proxy {more}{}", words.join(" "))
}

/// True where somebody listens at `server`.
fn answers(server: &str) -> bool {
    let Ok(uri) = server.parse::<http::Uri>() else { return false };
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut addresses = (host, port).to_socket_addrs().into_iter().flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, LOOK_MAX).is_ok())
}

/// Where certificates are kept between two starts.
fn data_folder() -> anyhow::Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let folder = variable("XDG_DATA_HOME").map(PathBuf::from);
    let folder = folder
        .or_else(|| Some(PathBuf::from(variable("HOME")?).join(".local/share")))
        .context("there is no directory for certificates: set HOME or XDG_DATA_HOME")?;
    Ok(folder.join("pontoon"))
}

/// A path in YAML.
fn scalar(path: &Path) -> String {
    serde_json::Value::from(path.display().to_string()).to_string()
}
