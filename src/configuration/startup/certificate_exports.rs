//! Options of `certificateExports`. Pontoon extension.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_config::secret::Mark;
use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `certificateExports`: PEM files that this peer keeps current for another program.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateExport {
    /// The name or address whose certificate is written, as visitors get it. Required. Pontoon extension.
    pub host: String,
    /// File for the certificate and its intermediates. A missing directory is created. Required. Pontoon extension.
    pub cert_file: String,
    /// File for the private key, with mode 0600. If it is the same as `certFile`, that file has the key and then the chain.
    /// Required. Pontoon extension.
    #[schemars(transform = Mark::Public)]
    pub key_file: String,
    /// Gives the key's file mode 0640. Default: false. Pontoon extension.
    pub group_readable: bool,
    /// A program and its arguments, which run without a shell after the files have changed. It is repeated until it exits
    /// with 0. Default: none. Pontoon extension.
    pub command: Vec<String>,
    /// How long the command may run, from 1 s to 10 min. Then it is killed. Default: 1 min. Pontoon extension.
    #[default(Duration::from_secs(60))]
    pub timeout: Duration,
}

pub(super) fn check(exports: &BTreeMap<String, CertificateExport>, problems: &mut Vec<String>) {
    let mut owners = BTreeMap::new();
    for (name, export) in exports {
        let mut report = |text: &str| problems.push(format!("certificateExports.{name}.{text}"));
        if export.host.is_empty() || !export.host.bytes().all(is_in_host) {
            report("host: must be one host name or address, with Punycode for other than ASCII");
        }
        for (option, file) in [("certFile", &export.cert_file), ("keyFile", &export.key_file)] {
            if file.ends_with('/') || Path::new(file).file_name().is_none() {
                report(&format!("{option}: must be the path of a file"));
            } else if let Some(other) = owners.insert(Path::new(file), name)
                && other != name
            {
                report(&format!("{option}: the export `{other}` writes this file too"));
            }
        }
        if export.command.first().is_some_and(String::is_empty) {
            report("command: must begin with a program");
        }
        if let [line] = export.command.as_slice()
            && line.contains(' ')
            && !Path::new(line).exists()
        {
            report(
                "command: no shell splits it; write a list, such as `[systemctl, reload, postfix]`",
            );
        }
        if !(Duration::from_secs(1)..=Duration::from_secs(600)).contains(&export.timeout) {
            report("timeout: must be between 1s and 10m");
        }
    }
}

fn is_in_host(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"*-.:_".contains(&byte)
}
