//! The system's files on name resolution: `resolv.conf`, `hosts` and `nsswitch.conf`. Each is read again when it has changed.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use parking_lot::Mutex;

use crate::descriptors;

/// Names a file to use instead of `/etc/resolv.conf`. The C library would not read it, so NSS is then left out.
const FILE_VARIABLE: &str = "PONTOON_RESOLV_CONF";
/// As in the C library.
const NAME_SERVERS_MAX: usize = 3;
const DNS_PORT: u16 = 53;

type Hosts = HashMap<String, Vec<SocketAddr>>;

pub(super) struct Config {
    pub(super) dns: Arc<ResolvConf>,
    /// By name in lower case.
    pub(super) hosts: Arc<Hosts>,
    pub(super) sources: Sources,
}

#[derive(Debug)]
pub(super) struct ResolvConf {
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
    pub(super) timeout: Duration,
    pub(super) attempts: u8,
    pub(super) uses_tcp: bool,
    pub(super) queries_ipv6: bool,
}

/// What follows from the `hosts` line of `nsswitch.conf`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sources {
    pub(super) files_precede_dns: bool,
    pub(super) nss: Nss,
}

/// When the C library is needed, for modules such as mDNS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nss {
    Never,
    AfterDns,
    BeforeDns,
    WithoutDns,
}

impl Config {
    pub(super) fn load() -> io::Result<Self> {
        static DNS: Cached<ResolvConf> = Cached(Mutex::new(None));
        static HOSTS: Cached<Hosts> = Cached(Mutex::new(None));
        static SOURCES: Cached<Sources> = Cached(Mutex::new(None));
        let custom = env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty());
        let sources = match custom {
            Some(_) => Sources::parse(""),
            None => *SOURCES.load(Path::new("/etc/nsswitch.conf"), Sources::parse)?,
        };
        let path = custom.as_ref().map_or(Path::new("/etc/resolv.conf"), Path::new);
        let dns = DNS.load(path, |text| ResolvConf::parse(&with_environment(text)))?;
        Ok(Self { dns, hosts: HOSTS.load(Path::new("/etc/hosts"), parse_hosts)?, sources })
    }
}

/// The inode, size and time of the last change; `None` for a missing file.
type Stamp = Option<(u64, u64, i64, i64)>;

struct Cached<T>(Mutex<Option<(Stamp, Arc<T>)>>);

impl<T> Cached<T> {
    fn load(&self, path: &Path, parse: fn(&str) -> T) -> io::Result<Arc<T>> {
        let stamp =
            fs::metadata(path).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
        let mut cached = self.0.lock();
        if let Some((_, value)) = cached.as_ref().filter(|(known, _)| *known == stamp) {
            return Ok(Arc::clone(value));
        }
        let bytes = match fs::read(path) {
            Err(error) if descriptors::is_local(&error) => return Err(error),
            result => result.unwrap_or_default(),
        };
        let value = Arc::new(parse(&String::from_utf8_lossy(&bytes)));
        *cached = Some((stamp, Arc::clone(&value)));
        Ok(value)
    }
}

/// Adds the default search domain and the variables of resolv.conf(5) as lines. Later lines win.
fn with_environment(text: &str) -> String {
    let host = pontoon_base::host::name();
    let domain = host.split_once('.').map_or("", |(_, domain)| domain);
    let search = env::var("LOCALDOMAIN").map_or_default(|list| format!("search {list}"));
    let options = env::var("RES_OPTIONS").unwrap_or_default();
    format!("search {domain}\n{text}\n{search}\noptions {options}")
}

impl ResolvConf {
    fn parse(text: &str) -> Self {
        let mut config = Self {
            servers: name_servers(text),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            queries_ipv6: true,
        };
        for mut words in text.lines().map(words) {
            match words.next() {
                Some("search" | "domain") => {
                    let domains = words.map(|it| it.trim_matches('.').to_ascii_lowercase());
                    config.search = domains.filter(|domain| !domain.is_empty()).collect();
                }
                Some("options") => words.for_each(|option| config.set(option)),
                _ => {}
            }
        }
        if config.servers.is_empty() {
            config.servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }
        config
    }

    /// The limits are those of the C library.
    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u8>()) {
            ("ndots", Ok(dots)) => self.ndots = dots.min(15).into(),
            ("timeout", Ok(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, 30).into());
            }
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, 5),
            ("use-vc", _) => self.uses_tcp = true,
            ("no-aaaa", _) => self.queries_ipv6 = false,
            _ => {}
        }
    }

    /// The full names to try for `host`, in order, without a final dot.
    pub(super) fn candidates(&self, host: &str) -> Vec<String> {
        if let Some(absolute) = host.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let mut names: Vec<_> =
            self.search.iter().map(|domain| format!("{host}.{domain}")).collect();
        let index = if host.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(index, host.to_owned());
        names
    }
}

impl Sources {
    fn parse(text: &str) -> Self {
        let line = text.lines().find_map(|line| line.trim_start().strip_prefix("hosts:"));
        let sources: Vec<_> = words(line.unwrap_or("files dns")).collect();
        let nss = match sources.as_slice() {
            ["files", "dns"] | ["dns"] => Nss::Never,
            ["files", "dns", ..] | ["dns", ..] => Nss::AfterDns,
            all if all.contains(&"dns") || all.contains(&"resolve") => Nss::BeforeDns,
            _ => Nss::WithoutDns,
        };
        let mut before_dns = sources.iter().take_while(|source| **source != "dns");
        Self { files_precede_dns: before_dns.any(|source| *source == "files"), nss }
    }
}

/// The name servers of a `resolv.conf` that the C library would use.
pub fn name_servers(text: &str) -> Vec<SocketAddr> {
    all_name_servers(text).take(NAME_SERVERS_MAX).collect()
}

/// The `nameserver` lines of a `resolv.conf`. `[ADDRESS]:PORT` is accepted too.
pub fn all_name_servers(text: &str) -> impl Iterator<Item = SocketAddr> {
    text.lines().map(words).filter_map(|mut words| {
        words.next().filter(|word| *word == "nameserver")?;
        let word = words.next()?;
        match word.strip_prefix('[').and_then(|rest| rest.rsplit_once("]:")) {
            Some((ip, port)) => socket_address(ip, port.parse().ok()?),
            None => socket_address(word, DNS_PORT),
        }
    })
}

/// Parses an IP address, which may have a zone, as in `fe80::1%eth0`.
fn socket_address(ip: &str, port: u16) -> Option<SocketAddr> {
    let Some((ip, zone)) = ip.split_once('%') else {
        return Some(SocketAddr::new(ip.parse().ok()?, port));
    };
    let index = fs::read_to_string(format!("/sys/class/net/{zone}/ifindex"));
    format!("[{ip}%{}]:{port}", index.as_deref().map_or(zone, str::trim)).parse().ok()
}

fn parse_hosts(text: &str) -> Hosts {
    let mut hosts = Hosts::new();
    for mut words in text.lines().map(words) {
        let Some(Ok(ip)) = words.next().map(str::parse::<IpAddr>) else { continue };
        for name in words {
            hosts.entry(name.to_ascii_lowercase()).or_default().push(SocketAddr::new(ip, 0));
        }
    }
    hosts
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['#', ';']).next().unwrap_or_default().split_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ndots_decides_whether_search_domains_come_first() {
        let config = ResolvConf::parse("domain old\nsearch a B. . # c\noptions edns0 ndots:2");
        assert_eq!(config.candidates("x.y"), ["x.y.a", "x.y.b", "x.y"]);
        assert_eq!(config.candidates("x.y.z"), ["x.y.z", "x.y.z.a", "x.y.z.b"]);
        assert_eq!(config.candidates("x."), ["x"]);
        assert_eq!(ResolvConf::parse("search a\noptions ndots:0").candidates("x"), ["x", "x.a"]);
    }

    #[test]
    fn name_servers_may_have_ports_and_zones() {
        let servers = |text| format!("{:?}", ResolvConf::parse(text).servers);
        let text = "nameserver bad\nnameserver [10.0.0.1]:8600\nnameserver fe80::1%2";
        assert_eq!(servers(text), "[10.0.0.1:8600, [fe80::1%2]:53]");
        assert_eq!(servers(""), "[127.0.0.1:53]");
    }

    #[test]
    fn a_host_has_the_addresses_of_all_its_lines() {
        let hosts = parse_hosts("10.0.0.1\tApp alias # old\n::1 app\nbad other");
        assert_eq!((hosts["app"].len(), hosts["alias"].len(), hosts.len()), (2, 1, 2));
    }

    #[test]
    fn other_sources_need_the_c_library() {
        for (text, files_precede_dns, nss) in [
            ("", true, Nss::Never),
            ("# hosts: nis\nhosts:  files dns", true, Nss::Never),
            ("hosts: files dns myhostname", true, Nss::AfterDns),
            ("hosts: dns files", false, Nss::AfterDns),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true, Nss::BeforeDns),
            ("hosts: files ldap", true, Nss::WithoutDns),
        ] {
            assert_eq!(Sources::parse(text), Sources { files_precede_dns, nss }, "{text}");
        }
    }
}
