//! The starter configuration. Its source is the Debian package's file, from which `pontoon proxy` and `pontoon cluster init`
//! derive theirs.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use serde_json::json;

use super::section::without_yaml_section;

/// What a first installation of the package gets.
pub(super) const PACKAGED: &str = include_str!("../../../deploy/package.d/pontoon.yml");
pub(super) const RESOLVER: &str = "letsencrypt";
/// The entry point of the API and the dashboard.
pub(in crate::cli) const LOCAL_ENTRY_POINT: &str = "traefik";
pub(super) const DASHBOARD_PORT: u16 = 8080;
pub(super) const ROUTE_DIRECTORY: &str = "/etc/pontoon/dynamic";

/// Comments out the lines that need an email address.
const HTTPS: &str = "#https ";
const EMAIL: &str = "\"you@example.com\"";
/// Ports that are tried for the dashboard, from the usual one upwards.
const PORTS_TRIED: u16 = 100;

/// The starter configuration of a process that is no service, and has its routes in the same file.
pub(in crate::cli) struct Standalone<'a> {
    pub(in crate::cli) email: &'a str,
    /// The name of the configuration file.
    pub(in crate::cli) file: &'a str,
    pub(in crate::cli) data: &'a Path,
    /// An `acme.json` whose certificates are to be used.
    pub(in crate::cli) storage: Option<&'a Path>,
    pub(in crate::cli) dashboard_port: u16,
}

impl Standalone<'_> {
    pub(in crate::cli) fn text(&self) -> String {
        let scalar = |path: &Path| json!(path.display().to_string()).to_string();
        // At a terminal, the log would bury what the command prints.
        let text = without_yaml_section(&with_dashboard_port(self.dashboard_port), "log");
        let mut text = text
            .replace(&format!("directory: {ROUTE_DIRECTORY}"), &format!("filename: {}", self.file))
            .replace("/var/lib/pontoon", &scalar(self.data));
        if let Some(storage) = self.storage {
            let lines = format!("{EMAIL}\n{HTTPS}      storage: {}", scalar(storage));
            text = text.replacen(EMAIL, &lines, 1);
        }
        keep_lines(&with_https(&text, self.email), |line| !line.starts_with('#'))
    }
}

pub(super) fn with_dashboard_port(port: u16) -> String {
    PACKAGED.replace(&format!(":{DASHBOARD_PORT}"), &format!(":{port}"))
}

/// The first loopback port from 8080 on that is free now and not `reserved`. A server that is stopped has reserved its port too:
/// its visitors must not arrive at the API.
pub(in crate::cli) fn dashboard_port(reserved: &[u16]) -> u16 {
    let mut ports =
        (DASHBOARD_PORT..DASHBOARD_PORT + PORTS_TRIED).filter(|it| !reserved.contains(it));
    // With port 0, the system chooses one at each start.
    ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).unwrap_or(0)
}

/// Does what the file's comment asks of the operator.
pub(super) fn with_https(text: &str, email: &str) -> String {
    let enabled = without_https(&text.replace(&format!("\n{HTTPS}"), "\n"));
    enabled.replace(EMAIL, &json!(email).to_string())
}

/// Removes the commented lines, and the comment about them.
pub(super) fn without_https(text: &str) -> String {
    keep_lines(text, |line| !(line.starts_with('#') && line.contains(HTTPS)))
}

fn keep_lines(text: &str, is_kept: fn(&str) -> bool) -> String {
    text.split_inclusive('\n').filter(|line| is_kept(line)).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_config::node::Format;

    use super::super::section::parse;
    use super::*;

    #[test]
    fn a_standalone_configuration_differs_from_the_packaged_one_only_in_its_places() {
        let standalone = Standalone {
            email: "a@example.com",
            file: "own.yml",
            data: Path::new("/home/a: #b/data"),
            storage: Some(Path::new("/home/a: #b/acme.json")),
            dashboard_port: 8081,
        };
        let packaged = parse(&with_https(PACKAGED, standalone.email), Format::Yaml).unwrap();
        let mut expected = json!(packaged);
        expected["entryPoints"]["traefik"]["address"] = json!("127.0.0.1:8081");
        expected["certificatesResolvers"][RESOLVER]["acme"]["storage"] = json!(standalone.storage);
        expected["cluster"]["dataDir"] = json!(standalone.data);
        let actual = parse(&standalone.text(), Format::Yaml).unwrap();
        for section in ["entryPoints", "certificatesResolvers", "api", "cluster"] {
            assert_eq!(json!(actual)[section], expected[section]);
        }
        let routes = actual.providers.file.unwrap();
        assert_eq!((routes.filename.as_str(), routes.directory.as_str()), ("own.yml", ""));
    }
}
