//! What the firewalls of this peer have found: the latest incidents, and proposals for exclusions from what `detect` would have
//! refused. Both are bounded, and in memory only.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Write as _;
use std::net::IpAddr;

use parking_lot::{Mutex, MutexGuard};
use pontoon_waf::{Match, parameter_for};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

/// The id under which a request is reported that the firewall could not inspect.
pub(super) const RULE_UNINSPECTED: u32 = 200_012;
/// Of each kind: requests that passed push out no refusal.
const INCIDENTS_MAX: usize = 4096;
const FINDINGS_MAX: usize = 16;
const PROPOSALS_MAX: usize = 2048;
/// Clients that a proposal tells apart.
const CLIENTS_MAX: usize = 10;
/// Of a text that a client has sent.
const TEXT_BYTES_MAX: usize = 200;
/// Variables that a client names, so that an exclusion can be as narrow as one of them.
const PARAMETERS: [&str; 5] = ["ARGS", "FILES", "REQUEST_COOKIES", "REQUEST_HEADERS", "XML"];

/// A request in which rules have found something.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "FirewallIncident")]
pub struct Incident {
    pub id: String,
    /// Since the Unix epoch.
    pub time_ms: u64,
    pub middleware: String,
    pub router: String,
    pub client: IpAddr,
    pub method: String,
    pub host: String,
    /// Without the query, which may hold secrets.
    pub path: String,
    pub refused: bool,
    /// With which it was refused, or would have been.
    pub status: Option<u16>,
    /// The rule that has decided so.
    pub rule: Option<u32>,
    pub score: u32,
    pub findings: Vec<Finding>,
}

/// What one rule has found.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FirewallFinding")]
pub struct Finding {
    pub rule: u32,
    pub message: String,
    pub variable: String,
    /// Masked.
    pub text: String,
    pub score: u32,
    /// The entry of `exclusions` that would let it pass; empty if the firewall could not inspect the request.
    pub exclusion: String,
}

impl Finding {
    pub(super) fn new(found: Match, path: &str) -> Self {
        let Match { rule, message, variable, text, score, .. } = found;
        let exclusion =
            exclusion(rule, common_folder(path, &clipped(path)), &parameter_for(&variable));
        Self { rule, message, variable, text, score, exclusion }
    }

    pub(super) fn uninspected(reason: &str) -> Self {
        Self {
            rule: RULE_UNINSPECTED,
            message: format!("Not inspected: {reason}"),
            ..Self::default()
        }
    }

    fn is_match(&self) -> bool {
        !self.exclusion.is_empty()
    }
}

/// An exclusion that would have let requests pass.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FirewallProposal")]
pub struct Proposal {
    pub middleware: String,
    pub rule: u32,
    pub message: String,
    /// As the `parameter` of an exclusion, so one for all members of a list.
    pub variable: String,
    /// What the paths of all of them begin with.
    pub path: String,
    pub requests: u64,
    /// Many speak for a false positive, one for an attack.
    pub clients: Vec<IpAddr>,
    /// The id of one of them.
    pub example: String,
    pub exclusion: String,
}

/// Proposals, one for each middleware, rule, variable and first segment of the path.
#[derive(Default)]
pub struct Proposals(HashMap<(String, u32, String, String), Proposal>);

impl Proposals {
    pub fn add(&mut self, new: Proposal) {
        let segment = new.path.split('/').nth(1).unwrap_or_default().to_owned();
        let key = (new.middleware.clone(), new.rule, new.variable.clone(), segment);
        let Some(known) = self.0.get_mut(&key) else {
            self.make_room();
            self.0.insert(key, new);
            return;
        };
        known.requests += new.requests;
        known.example = new.example;
        known.path = common_folder(&known.path, &new.path).to_owned();
        known.exclusion = exclusion(known.rule, &known.path, &known.variable);
        for client in new.clients {
            if known.clients.len() < CLIENTS_MAX && !known.clients.contains(&client) {
                known.clients.push(client);
            }
        }
    }

    /// Evicts the less likely half, so that a scanner pushes out nothing that many clients meet.
    fn make_room(&mut self) {
        if self.0.len() >= PROPOSALS_MAX {
            let kept = self.likeliest(PROPOSALS_MAX / 2);
            self.0.clear();
            for proposal in kept {
                self.add(proposal);
            }
        }
    }

    /// Those of most clients first.
    pub(crate) fn likeliest(&self, most: usize) -> Vec<Proposal> {
        let mut all: Vec<&Proposal> = self.0.values().collect();
        all.sort_unstable_by_key(|&one| {
            (Reverse((one.clients.len(), one.requests)), &one.exclusion)
        });
        all.into_iter().take(most).cloned().collect()
    }
}

#[derive(Default)]
pub struct Incidents(Mutex<Rings>);

#[derive(Default)]
struct Rings {
    /// The newest first.
    refused: VecDeque<Incident>,
    passed: VecDeque<Incident>,
    proposals: Proposals,
}

impl Incidents {
    fn lock(&self) -> MutexGuard<'_, Rings> {
        self.0.lock()
    }

    pub(super) fn note(&self, mut incident: Incident) {
        incident.findings.truncate(FINDINGS_MAX);
        incident.findings.shrink_to_fit();
        let Incident { id, middleware, client, path, refused, score, findings, .. } = &incident;
        let matches = || findings.iter().filter(|finding| finding.is_match());
        let rules: Vec<u32> = matches().map(|finding| finding.rule).collect();
        match findings.iter().find(|it| !it.is_match()).map(|it| &it.message) {
            Some(reason) if *refused => {
                error!(id, middleware, %client, path, reason, "the firewall answered 503");
            }
            Some(reason) => {
                warn!(id, middleware, %client, path, reason, ?rules, "the firewall skipped part of a request");
            }
            None => {
                warn!(id, middleware, %client, path, refused, score, ?rules, "firewall rules matched");
            }
        }
        let mut rings = self.lock();
        let mut counted = HashSet::new();
        for finding in matches().filter(|_| incident.status.is_some() && !refused) {
            // Many values may have one name, as all texts of an XML body do.
            let variable = parameter_for(&finding.variable);
            if !counted.insert((finding.rule, variable.clone())) {
                continue;
            }
            rings.proposals.add(Proposal {
                middleware: middleware.clone(),
                rule: finding.rule,
                message: finding.message.clone(),
                variable,
                path: path.clone(),
                requests: 1,
                clients: vec![*client],
                example: id.clone(),
                exclusion: finding.exclusion.clone(),
            });
        }
        let ring = if *refused { &mut rings.refused } else { &mut rings.passed };
        ring.truncate(INCIDENTS_MAX - 1);
        ring.push_front(incident);
    }

    pub fn find(&self, id: &str) -> Option<Incident> {
        let rings = self.lock();
        rings.refused.iter().chain(&rings.passed).find(|incident| incident.id == id).cloned()
    }

    /// The `most` newest of each kind, with their first finding only.
    pub fn latest(&self, most: usize) -> Vec<Incident> {
        let rings = self.lock();
        let mut latest: Vec<_> = rings
            .refused
            .iter()
            .take(most)
            .chain(rings.passed.iter().take(most))
            .cloned()
            .collect();
        for incident in &mut latest {
            incident.findings.truncate(1);
        }
        latest
    }

    pub(crate) fn proposals(&self, most: usize) -> Vec<Proposal> {
        self.lock().proposals.likeliest(most)
    }
}

pub(super) fn clipped(text: &str) -> String {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default().to_owned()
}

/// The whole segments that two paths begin with.
fn common_folder<'a>(one: &'a str, other: &str) -> &'a str {
    let shared = one.split('/').zip(other.split('/')).take_while(|(mine, theirs)| mine == theirs);
    let length = shared.map(|(segment, _)| segment.len() + 1).sum::<usize>().saturating_sub(1);
    one.get(..length).filter(|folder| !folder.is_empty()).unwrap_or("/")
}

/// An entry of `exclusions`, as a line of YAML.
fn exclusion(rule: u32, path: &str, variable: &str) -> String {
    let is_parameter = PARAMETERS.iter().any(|collection| variable.starts_with(collection))
        && variable.contains(':');
    let parameter =
        if is_parameter { format!(", parameter: {}", quoted(variable)) } else { String::new() };
    // `/` reads like the front page alone.
    let remark =
        if path.trim_end_matches('/').is_empty() { "  # covers the whole site" } else { "" };
    format!("{{rule: {rule}, path: {}{parameter}}}{remark}", quoted(path))
}

/// A client's text for a file that an operator will paste it into. Files are templates, and Compose expands `$`.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        if letter.is_alphanumeric() || " /.:-_[]*@~+=,".contains(letter) {
            quoted.push(letter);
        } else {
            write!(quoted, "\\U{:08x}", u32::from(letter))
                .expect("memory takes all that is written");
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(path: &str, client: u8) -> Proposal {
        Proposal {
            middleware: "waf@file".to_owned(),
            rule: 7,
            message: String::new(),
            variable: "ARGS:q".to_owned(),
            path: path.to_owned(),
            requests: 1,
            clients: vec![[192, 0, 2, client].into()],
            example: String::new(),
            exclusion: String::new(),
        }
    }

    #[test]
    fn what_many_clients_meet_outlives_a_scanner_and_covers_their_paths() {
        let mut proposals = Proposals::default();
        proposals.add(proposal("/blog/posts/12", 1));
        proposals.add(proposal("/blog/posts/13/edit", 2));
        for number in 0..3 * PROPOSALS_MAX {
            proposals.add(proposal(&format!("/{number}"), 9));
        }
        assert!(proposals.0.len() <= PROPOSALS_MAX);
        let first = &proposals.likeliest(1)[0];
        assert_eq!(
            (first.requests, &*first.exclusion),
            (2, r#"{rule: 7, path: "/blog/posts", parameter: "ARGS:q"}"#)
        );
    }

    #[test]
    fn a_client_writes_neither_yaml_nor_a_template_into_an_exclusion() {
        let name = "ARGS:\"}\n{{ env `A` }}$B\u{202e}\\";
        let line = exclusion(7, "/", name);
        assert!(!line.contains("{{") && !line.contains(['\n', '$', '\u{202e}']), "{line}");
        assert_eq!(serde_saphyr::from_str::<serde_json::Value>(&line).unwrap()["parameter"], name);
    }
}
