//! Decodes the labels of one container or service into objects, without defaults.
//!
//! Keys are the same in any case, but for the names of objects, headers and the like, which keep theirs.

use std::collections::BTreeMap;

use pontoon_config::decode::Error;
use pontoon_config::node::{Dotted, segments};
use pontoon_dynamic::Configuration;

const ROOT: &str = "traefik.";

/// The labels below a load balancer's `server` that are not server options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ServerLabels {
    pub(super) port: Option<String>,
    pub(super) scheme: Option<String>,
}

/// The result of decoding labels.
#[derive(Debug, Default)]
pub(super) struct Decoded {
    pub(super) configuration: Configuration,
    /// By section and service, in lower case: `http.web`.
    pub(super) servers: BTreeMap<String, ServerLabels>,
    /// Each names a label.
    pub(super) problems: Vec<String>,
    /// The errors affect only individual routers and HTTP middlewares, which are kept and marked as invalid.
    pub(super) is_contained: bool,
}

/// True for a label that is about routing or about us in another way.
pub fn is_ours(label: &str) -> bool {
    label.get(..ROOT.len()).is_some_and(|start| start.eq_ignore_ascii_case(ROOT))
}

/// Decodes the routing labels, and ignores all others.
pub(super) fn decode(labels: &BTreeMap<String, String>) -> Decoded {
    let mut dotted = Dotted::default();
    let mut decoded = Decoded::default();
    for (label, value) in labels.iter().filter(|(label, _)| is_ours(label)) {
        let path: Vec<&str> = segments(label.get(ROOT.len()..).unwrap_or_default()).collect();
        let added = add(&mut dotted, &mut decoded.servers, &path, value, label);
        if let Err(problem) = added {
            decoded.problems.push(format!("label `{label}`: {problem}"));
        }
    }
    let (configuration, errors) =
        Configuration::decode_each(&dotted.ordered().finish("labels").handmade());
    decoded.is_contained = decoded.problems.is_empty()
        && errors.iter().all(|error| error.in_object)
        && configuration.mistakes.keys().all(|key| key.starts_with("http/middlewares/"));
    decoded.configuration = configuration;
    decoded.problems.extend(errors.iter().map(|error| described("label", error)));
    decoded.problems.extend(labels.keys().filter_map(|label| lost_middlewares(label)));
    decoded
}

/// Traefik ignores a label of an unknown section, such as `traefik.htp.routers.a.middlewares`, and serves the router without them.
fn lost_middlewares(label: &str) -> Option<String> {
    let lower = label.to_ascii_lowercase();
    let path: Vec<&str> = segments(lower.strip_prefix(ROOT)?).collect();
    let is_lost =
        !matches!(path.first(), Some(&("http" | "tcp" | "udp"))) && path.contains(&"middlewares");
    is_lost.then(|| {
        format!("label `{label}` is ignored: begin it with `traefik.http.` or `traefik.tcp.`")
    })
}

/// Describes the error of a label or key without its value, which may be a secret.
pub fn described(what: &str, error: &Error) -> String {
    let hint = error.hint.as_ref().map(|hint| format!("; did you mean `{hint}`?"));
    let line = error.excerpt.as_deref().unwrap_or(&error.path);
    format!("{what} `{line}`: {}{}", error.message, hint.unwrap_or_default())
}

fn add(
    dotted: &mut Dotted,
    servers: &mut BTreeMap<String, ServerLabels>,
    path: &[&str],
    value: &str,
    label: &str,
) -> Result<(), String> {
    let lower: Vec<String> = path.iter().take(6).map(|part| part.to_ascii_lowercase()).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    match lower.as_slice() {
        ["http" | "tcp", "serverstransports", ..]
        | ["http" | "tcp" | "udp", "services", _, "weighted", ..]
        | ["http", "services", _, "mirroring" | "failover" | "highestrandomweight", ..]
        | ["http", "routers", _, "parentrefs", ..]
        | ["tls", "stores", "default", "defaultcertificate", ..] => {
            Err("cannot be set by labels: define it in a file, and name it here".to_owned())
        }
        ["http" | "tcp" | "udp", "services", _, "loadbalancer", "servers", ..] => {
            Err("a container is one server: write `server`, without a number".to_owned())
        }
        [
            section @ ("http" | "tcp" | "udp"),
            "services",
            name,
            "loadbalancer",
            "server",
            rest @ ..,
        ] => {
            let server_labels = servers.entry(format!("{section}.{name}")).or_default();
            match rest {
                ["port"] => server_labels.port = Some(value.trim().to_owned()),
                ["scheme"] if *section == "http" => {
                    server_labels.scheme = Some(value.trim().to_owned());
                }
                ["address"] => return Err("cannot be set by labels: set `port`".to_owned()),
                [] => {}
                _ => {
                    let start = path.iter().take(4).copied();
                    let field = path.iter().skip(5).copied();
                    let server = start.chain(["servers", "0"]).chain(field);
                    return dotted.insert(server, value, label);
                }
            }
            // The service exists even if the labels configure only its server.
            dotted.insert(path.iter().take(4).copied().chain(["servers"]), "", label)
        }
        ["http" | "tcp" | "udp", ..] | ["tls", "stores", "default", ..] => {
            dotted.insert(path.iter().copied(), value, label)
        }
        _ => Ok(()),
    }
}
