//! `pontoon join TOKEN`: fetches the secret, the startup configuration, the API tokens and the route files from a peer, and writes them.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use pontoon_acme::options::Acme;
use pontoon_cluster::{AdmissionError, Conversion, Invitation};
use pontoon_config::node::Format;
use pontoon_control::membership::admission::{Application, Callback, Cancellation, Setup};
use pontoon_startup::{Dns, Startup};
use serde_json::{Map, Value, json};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use super::files::{Options, Place, SYSTEM_DATA, address, retire};
use super::obstacles::{self, Machine};
use super::search;
use super::section::{cluster_options, parse, with_cluster};
use crate::cli::output;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Join token from `pontoon cluster init` or `pontoon cluster token`; `-` reads it from standard input
    token: String,
    /// Address at which the other peers reach this one; default: the one that this machine calls them from, also behind 1:1 NAT, with their port
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// IP address at which clients reach this peer, for address records and `cluster.dns`; repeatable. Default: this machine's address on its route to the other peer's
    #[arg(long, value_name = "IP")]
    public_address: Vec<IpAddr>,
    /// Serve traffic, but do not vote
    #[arg(long)]
    learner: bool,
    /// Vote, but get visitors only while no other peer works: for a small third machine beside two that serve
    #[arg(long)]
    standby: bool,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let token = match arguments.token.as_str() {
        "-" => std::io::read_to_string(std::io::Read::take(std::io::stdin(), 1 << 16))?,
        token => token.to_owned(),
    };
    let invitation = Invitation::from_token(&token)?;
    let place = arguments.options.place_to_replace()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut attempt = Attempt { runtime, invitation, id: rand::random(), peer: None, guess: None };
    let installed = attempt.fetch(arguments).and_then(|setup| {
        // Behind NAT, entry points cannot listen on the advertised address.
        let local = attempt.guess.map_or_else(|| setup.advertise.clone(), |it| it.to_string());
        Ok((install(&setup, &local, &place, arguments)?, setup))
    });
    let (installed, setup) = &installed.map_err(|error| {
        anyhow::anyhow!("{}{}", output::one_line(&output::with_causes(&error)), attempt.cancel())
    })?;
    let Setup { name, advertise, replaces, .. } = setup;
    let path = &installed.path;
    if *replaces {
        output::line(&format!("It replaces the unreachable peer {}.", output::one_line(name)));
    }
    let is_remote = advertise.parse().is_ok_and(|it: SocketAddr| !it.ip().is_loopback());
    if attempt.guess.is_some_and(|guess| guess.to_string() != *advertise) {
        output::line(&format!(
            "\nThis machine is behind NAT, and the other peer has reached it at {}. If that address can change, set `cluster.advertise` to a DNS name.",
            output::one_line(advertise)
        ));
    } else if arguments.advertise.is_none() && is_remote && is_container() {
        output::line(&format!(
            "\nThis seems to be a container. If {advertise} is in a bridge network, other hosts cannot reach it.\n\
             In that case, publish the port, and set `cluster.advertise` and `cluster.name` in {} to the host's before the start.",
            path.display()
        ));
    }
    let start_command = place
        .start_command(path, installed.has_relative_paths.then_some(installed.working.as_path()));
    print_obstacles(installed, setup, &place, &attempt.runtime);
    output::line(&format!(
        "\nStart this peer. It joins as {}, at {}:",
        output::one_line(name),
        output::one_line(advertise)
    ));
    output::line(&format!("  {start_command}"));
    // A slow name lookup must not delay the end of the command.
    attempt.runtime.shutdown_background();
    Ok(ExitCode::SUCCESS)
}

/// The startup configuration that has been written.
struct Installed {
    path: PathBuf,
    startup: Startup,
    /// The directory at which its relative paths begin.
    working: PathBuf,
    has_relative_paths: bool,
}

fn print_obstacles(installed: &Installed, setup: &Setup, place: &Place, runtime: &Runtime) {
    let Installed { path, startup, working, .. } = installed;
    // A peer of 0.4.0 does not say what its sites need, but its route files are here.
    let requirements = setup.requirements.clone().unwrap_or_else(|| {
        let theirs =
            Format::of(&setup.startup.path).and_then(|it| parse(&setup.startup.text, it).ok());
        let peer = theirs.and_then(|it| it.cluster).map(|it| it.name).filter(|it| !it.is_empty());
        drop(std::env::set_current_dir(working));
        obstacles::of_route_files(path, peer.as_deref().unwrap_or("THAT-PEER"), runtime)
    });
    let machine = Machine {
        setup,
        startup,
        file: path,
        former: place.existing.as_ref().map(|existing| &existing.startup),
        working,
        is_service: place.is_service(path),
    };
    machine.print_obstacles(&requirements, runtime);
}

/// A container's command is process 1, and its default host name is its short id.
fn is_container() -> bool {
    let name = pontoon_base::host::name();
    std::process::id() == 1 || (name.len() == 12 && name.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// Writes all files. The startup configuration comes last, so a failed join can be repeated.
fn install(
    setup: &Setup,
    local: &str,
    place: &Place,
    arguments: &Arguments,
) -> anyhow::Result<Installed> {
    let (files, path, startup) = files(setup, local, place, arguments)?;
    let dependencies = &setup.dependencies;
    search::note_other_file(&path);
    let base = if place.is_service(&path) {
        PathBuf::from(SYSTEM_DATA)
    } else if dependencies.runs_in_data_dir {
        place.data.clone()
    } else {
        place.path("").components().collect()
    };
    let routes = startup.providers.file.clone().unwrap_or_default();
    if !routes.directory.is_empty() {
        place.create_directory(&base.join(&routes.directory))?;
    }
    for file in &dependencies.files {
        let content = file.content().context("the peer's response cannot be read")?;
        place.copy(&base.join(&file.path), &content, file.is_executable)?;
    }
    place.write(&files)?;
    if let Some(existing) = place.existing.as_ref().filter(|existing| existing.path != path) {
        retire(&existing.path)?;
    }
    if place.single_node_secrets.is_some() {
        Conversion::Join.request(&place.data)?;
        output::line(&format!(
            "The cluster's routes and certificates replace this node's own. Its next start moves those to {}.",
            place.data.join("before-join").display()
        ));
    }
    let copied = dependencies.files.iter().map(|file| &file.path).chain(&dependencies.omitted);
    let has_relative_paths = copied
        .map(PathBuf::as_path)
        .chain([&routes.directory, &routes.filename].map(Path::new))
        .any(|path| path.is_relative() && !path.as_os_str().is_empty());
    Ok(Installed { path, startup, working: base, has_relative_paths })
}

/// One use of a token.
struct Attempt {
    runtime: Runtime,
    invitation: Invitation,
    id: u64,
    /// The peer that may have counted it.
    peer: Option<String>,
    /// This machine has proposed this address of its own, for lack of `--advertise`.
    guess: Option<SocketAddr>,
}

/// Sends `application`. If that has no address yet, it gets this end of the connection, where callbacks are answered meanwhile.
async fn apply(
    invitation: &Invitation,
    peer: &str,
    port: u16,
    mut application: Application,
    guess: &mut Option<SocketAddr>,
) -> Result<Vec<u8>, AdmissionError> {
    let callback = application.callback;
    let (bound, listener) = oneshot::channel();
    let request = |local: SocketAddr| {
        if callback.is_some() {
            let address = *guess.insert(SocketAddr::new(local.ip(), port));
            application.advertise = address.to_string();
            drop(bound.send(TcpListener::bind(address)));
        }
        serde_json::to_vec(&application).unwrap_or_default()
    };
    // A port that is in use matters only behind NAT, where the peer then refuses.
    let answer = async {
        let listener = listener.await.ok()?.ok()?;
        listener.set_nonblocking(true).ok()?;
        callback?.answer(tokio::net::TcpListener::from_std(listener).ok()?).await;
        Some(())
    };
    let mut exchange = Box::pin(invitation.redeem(peer, request));
    tokio::select! {
        result = &mut exchange => result,
        _ = answer => exchange.await,
    }
}

impl Attempt {
    /// Gives the use back. Returns what to tell the operator about the token.
    fn cancel(&self) -> &'static str {
        let Some(peer) = &self.peer else { return "" };
        let request = |_| serde_json::to_vec(&Cancellation { cancel: self.id }).unwrap_or_default();
        match self.runtime.block_on(self.invitation.redeem(peer, request)) {
            Ok(_) => "; the token is still valid",
            Err(_) => {
                "; the token may be used up: `pontoon cluster token` on a peer prints a new one"
            }
        }
    }

    /// Tries the peers of the token until one responds.
    fn fetch(&mut self, arguments: &Arguments) -> anyhow::Result<Setup> {
        let (runtime, invitation, attempt) = (&self.runtime, &self.invitation, Some(self.id));
        let (name, may_rename) = (arguments.options.name()?, arguments.options.name.is_none());
        let mut first_error = None;
        for peer in &invitation.addresses {
            let port = peer
                .rsplit_once(':')
                .and_then(|(_, port)| port.parse().ok())
                .context("the token names no port")?;
            let chosen =
                arguments.advertise.as_deref().map(|text| address(text, port)).transpose()?;
            let callback = Callback { nonce: rand::random(), is_optional: is_container() };
            let application = Application {
                name: name.clone(),
                may_rename,
                callback: chosen.is_none().then_some(callback),
                advertise: chosen.unwrap_or_default(),
                attempt,
            };
            let result =
                runtime.block_on(apply(invitation, peer, port, application, &mut self.guess));
            if matches!(result, Ok(_) | Err(AdmissionError::Interrupted(_))) {
                self.peer = Some(peer.clone());
            }
            match result {
                Ok(setup) => {
                    return serde_json::from_slice(&setup)
                        .context("the peer's response cannot be read: use the same release");
                }
                Err(
                    error @ (AdmissionError::Unreachable { .. } | AdmissionError::Impostor { .. }),
                ) => {
                    first_error.get_or_insert(error);
                }
                Err(error @ (AdmissionError::Refused(_) | AdmissionError::Interrupted(_))) => {
                    return Err(error.into());
                }
            }
        }
        Err(first_error.context("the token names no peer")?.into())
    }
}

type Files = Vec<(PathBuf, String)>;

/// The files to write, the path of the startup configuration among them, and what that says.
fn files(
    setup: &Setup,
    local: &str,
    place: &Place,
    arguments: &Arguments,
) -> anyhow::Result<(Files, PathBuf, Startup)> {
    let format = Format::of(&setup.startup.path)
        .context("the format of the peer's configuration is unknown")?;
    let path = place.path(if format == Format::Toml { "pontoon.toml" } else { "pontoon.yml" });
    let theirs = parse(&setup.startup.text, format)?;
    let mut files = vec![(place.path("secret"), setup.secrets.join("\n") + "\n")];
    let mut moved = vec![(setup.startup.path.display().to_string(), path.display().to_string())];
    if let Some(tokens) = &setup.tokens {
        files.push((place.path("tokens"), tokens.text.clone()));
        moved.push((tokens.path.display().to_string(), place.path("tokens").display().to_string()));
    }
    if let Some(filename) = own_route_file(setup, &theirs) {
        moved.push((filename.to_owned(), path.display().to_string()));
    }
    moved.extend(own_addresses(&theirs, &setup.advertised_there, local));
    let text = moved
        .iter()
        .fold(setup.startup.text.clone(), |text, (old, new)| replace_value(&text, old, new));
    let mut cluster = shared_options(&theirs);
    let public = public_addresses(&theirs, arguments)?;
    if public.is_empty() {
        cluster.remove("dns");
    } else {
        cluster.insert("publicAddresses".to_owned(), json!(public));
    }
    cluster.extend(arguments.learner.then(|| ("learner".to_owned(), json!(true))));
    set_role(&mut cluster, &theirs, arguments.standby);
    if let Some(address) = cluster.get_mut("dns").and_then(|dns| dns.get_mut("address"))
        && let Some(dns) = theirs.cluster.as_ref().and_then(|it| it.dns.as_ref())
    {
        let own = |text: String| own_dns_address(&text, &theirs, &public).unwrap_or(text);
        *address = dns.listen_addresses().into_iter().map(own).collect();
    }
    cluster.extend(place.cluster(&setup.name, &setup.advertise));
    cluster.insert("join".to_owned(), json!(setup.members));
    let (text, startup) = with_cluster(&text, format, &cluster)?;
    files.push((path.clone(), text));
    Ok((files, path, startup))
}

/// `providers.file.filename`, if it names the startup configuration itself. Any other route file is among the dependencies.
fn own_route_file<'a>(setup: &Setup, theirs: &'a Startup) -> Option<&'a str> {
    let filename = &theirs.providers.file.as_ref()?.filename;
    let path = Path::new(filename);
    let dependencies = &setup.dependencies;
    let mut others = dependencies.files.iter().map(|file| &file.path).chain(&dependencies.omitted);
    (path.file_name() == setup.startup.path.file_name() && others.all(|other| other != path))
        .then_some(filename.as_str())
}

/// Adapts the options in `cluster` for a standby, and points out what those of a standby may lack.
fn set_role(cluster: &mut Map<String, Value>, theirs: &Startup, is_standby: bool) {
    if is_standby {
        cluster.insert("standby".to_owned(), json!(true));
        if !needs_floating_addresses(theirs) && cluster.remove("floatingAddresses").is_some() {
            output::line(
                "This machine is not on the network of the floating addresses, so it only votes on their holders.",
            );
        }
    } else if theirs.cluster.as_ref().is_some_and(|it| it.standby) {
        output::line(
            "These options come from a standby. If the other peers have `cluster.floatingAddresses` or `cluster.dns`, check that this one has them too.",
        );
    }
}

/// Returns whether a standby can hold one of the floating addresses, or has to listen on one. Otherwise it is spared their
/// capabilities, interfaces and hooks.
fn needs_floating_addresses(theirs: &Startup) -> bool {
    let Some(cluster) = &theirs.cluster else { return false };
    let mut listeners: Vec<String> = cluster.dns.iter().flat_map(Dns::listen_addresses).collect();
    listeners.extend(theirs.entry_points.values().map(|entry_point| entry_point.address.clone()));
    let ip_of =
        |address: &String| Some(address.split('/').next()?.parse::<SocketAddr>().ok()?.ip());
    cluster.floating_addresses.iter().any(|floating| {
        floating.ip().is_some_and(|ip| {
            pontoon_presence::is_on_network(&floating.interface, ip)
                || listeners.iter().any(|listener| ip_of(listener) == Some(ip))
        })
    })
}

/// Entry points that listen on the address of the other machine, and the same on this one.
fn own_addresses(theirs: &Startup, there: &str, here: &str) -> Vec<(String, String)> {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| format!("{host}:"));
    let (Some(old), Some(new)) = (host(there), host(here)) else {
        return Vec::new();
    };
    let addresses = theirs.entry_points.values().map(|entry_point| &entry_point.address);
    addresses
        .filter_map(|it| Some((it.clone(), format!("{new}{}", it.strip_prefix(&old)?))))
        .collect()
}

/// Returns the addresses of `--public-address`. Without any, DNS gets those from which this machine reaches the other peer's public addresses.
fn public_addresses(theirs: &Startup, arguments: &Arguments) -> anyhow::Result<Vec<IpAddr>> {
    let cluster =
        theirs.cluster.as_ref().filter(|it| it.dns.is_some() || it.address_records.is_some());
    let Some(cluster) = cluster.filter(|_| arguments.public_address.is_empty()) else {
        return Ok(arguments.public_address.clone());
    };
    let mut found: Vec<IpAddr> =
        cluster.public_addresses.iter().filter_map(|text| source_for(text.parse().ok()?)).collect();
    found.sort_unstable();
    found.dedup();
    let mut resolvers = theirs.certificates_resolvers.values().flat_map(|resolver| &resolver.acme);
    anyhow::ensure!(
        !found.is_empty() || !resolvers.any(Acme::uses_own_dns),
        "`cluster.dns` needs the address at which clients reach this machine: pass --public-address"
    );
    anyhow::ensure!(
        !found.is_empty() || cluster.address_records.is_none() || arguments.standby,
        "`cluster.addressRecords` needs the address at which clients reach this machine: pass --public-address"
    );
    output::line(&if found.is_empty() && cluster.dns.is_none() {
        "This machine's public address is unknown, so it gets no visitors: add `cluster.publicAddresses` if it should.".to_owned()
    } else if found.is_empty() {
        "This machine's public address is unknown: add `cluster.publicAddresses` and `cluster.dns` yourself.".to_owned()
    } else {
        let when = if arguments.standby { " as the last resort" } else { "" };
        format!(
            "DNS will name this peer by {found:?}{when}; correct `cluster.publicAddresses` if clients reach it elsewhere."
        )
    });
    Ok(found)
}

/// The address from which this machine reaches `other`, unless that is private while `other` is not, as behind NAT.
fn source_for(other: IpAddr) -> Option<IpAddr> {
    let is_private = |address| match address {
        IpAddr::V4(address) => address.is_private() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    };
    // Connecting a UDP socket chooses the route, and sends nothing.
    let socket = UdpSocket::bind(if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((other, 53)).ok()?;
    Some(socket.local_addr().ok()?.ip())
        .filter(|own| *own != other && is_private(*own) == is_private(other))
}

/// This machine's match for a listen address of the other machine's DNS responder; `None` if it stays the same.
fn own_dns_address(address: &str, startup: &Startup, public: &[IpAddr]) -> Option<String> {
    let theirs: SocketAddr = address.parse().ok()?;
    let mut floating = startup.cluster.iter().flat_map(|cluster| &cluster.floating_addresses);
    if theirs.ip().is_unspecified() || floating.any(|it| it.ip() == Some(theirs.ip())) {
        return None;
    }
    let given = public.iter().copied().find(|own| {
        own.is_ipv4() == theirs.is_ipv4()
            && own.is_loopback() == theirs.ip().is_loopback()
            && UdpSocket::bind((*own, 0)).is_ok()
    });
    Some(SocketAddr::new(given.or_else(|| source_for(theirs.ip()))?, theirs.port()).to_string())
}

/// The options of `cluster` that all peers share, where they are not the default.
fn shared_options(theirs: &Startup) -> Map<String, Value> {
    let names = [
        "heartbeatInterval",
        "electionTimeout",
        "requestTimeout",
        "snapshotThreshold",
        "syncInterval",
        "holdLevel",
        "backups",
        "addressRecords",
        "dns",
        "fitness",
        "floatingAddresses",
    ];
    let mut options = cluster_options(theirs);
    options.retain(|name, _| names.contains(&name.as_str()));
    options
}

/// Replaces `old` where it is a whole value: not a key, nor a part of a longer text.
fn replace_value(text: &str, old: &str, new: &str) -> String {
    let (mut replaced, mut done) = (String::new(), 0);
    for (start, _) in text.match_indices(old) {
        let (before, after) = (
            text.get(..start).unwrap_or_default(),
            text.get(start + old.len()..).unwrap_or_default(),
        );
        let begins =
            before.trim_end_matches(['"', '\'']).trim_end_matches(' ').ends_with([':', '='])
                && !before.ends_with(':');
        let ends = after.is_empty() || after.starts_with(['"', '\'', ' ', ',', '}', '\r', '\n']);
        if begins && ends {
            replaced.extend([text.get(done..start).unwrap_or_default(), new]);
            done = start + old.len();
        }
    }
    replaced + text.get(done..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_values_are_replaced() {
        let text = "tokens: tokens\nb = \"tokens\"\nc: {d: 'tokens', e: my/tokens, f: tokens.old} # tokens";
        let expected = "tokens: /t\nb = \"/t\"\nc: {d: '/t', e: my/tokens, f: tokens.old} # tokens";
        assert_eq!(replace_value(text, "tokens", "/t"), expected);
    }
}
