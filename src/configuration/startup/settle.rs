//! Normalizes options that are unset, written in words, or unusable. Traefik starts with them, so Pontoon must too.

use std::io;
use std::path::Path;

use super::Startup;

/// Ports that have a name wherever we run; the system's list has more.
const PORTS: [(&str, u16); 4] = [("http", 80), ("https", 443), ("domain", 53), ("ssh", 22)];
/// The system's list: `NAME PORT/PROTOCOL ALIASES # COMMENT`.
const SERVICES: &str = "/etc/services";

impl Startup {
    /// Gives each entry point an address with a number, and takes resolvers out that can order nothing. Returns a
    /// sentence about each thing that its author should know.
    pub(super) fn settle(&mut self, read: &dyn Fn(&Path) -> io::Result<String>) -> Vec<String> {
        let mut messages = Vec::new();
        for (name, entry_point) in &mut self.entry_points {
            let address = entry_point.address.clone();
            let (socket, protocol) = address.split_once('/').unwrap_or((&address, ""));
            let (host, port) = match socket {
                "" => ("", ""),
                _ => socket.rsplit_once(':').unwrap_or((socket, "?")),
            };
            let number = if port.is_empty() {
                messages.push(format!(
                    "entryPoints.{name}.address: has no port: it listens on one chosen by the system"
                ));
                0
            } else if let Some(number) = port_of(port, protocol, read) {
                number
            } else {
                continue;
            };
            let slash = if protocol.is_empty() { "" } else { "/" };
            entry_point.address = format!("{host}:{number}{slash}{protocol}");
        }
        self.certificates_resolvers.retain(|name, resolver| {
            let hours = resolver.acme.as_ref().map(|acme| acme.certificates_duration);
            let is_used = hours.is_none_or(|hours| hours >= 1);
            if !is_used {
                // Every certificate would be renewed every day.
                messages.push(format!(
                    "certificatesResolvers.{name}.acme.certificatesDuration: must be 1 hour or more: this resolver is \
                     not used"
                ));
            }
            is_used
        });
        messages
    }
}

/// The number of a port that is given by its name.
fn port_of(name: &str, protocol: &str, read: &dyn Fn(&Path) -> io::Result<String>) -> Option<u16> {
    if !name.contains(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let known = PORTS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    known.map(|(_, port)| *port).or_else(|| {
        let protocol = if protocol.is_empty() { "tcp" } else { protocol };
        let services = read(Path::new(SERVICES)).ok()?;
        services.lines().find_map(|line| {
            let mut words = line.split('#').next()?.split_whitespace();
            let (first, port) = (words.next()?, words.next()?);
            let (port, spoken) = port.split_once('/')?;
            let is_meant =
                std::iter::once(first).chain(words).any(|it| it.eq_ignore_ascii_case(name));
            (is_meant && spoken.eq_ignore_ascii_case(protocol)).then(|| port.parse().ok())?
        })
    })
}
