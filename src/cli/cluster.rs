//! `pontoon cluster`: its secret, its state, its peers, its backups.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::address_records;
use super::call::Call;
use super::client::{Api, escape, print};
use super::config::diff;
use super::recover::Recover;
use super::{backup, members, output, recover, secret, setup};

const EXAMPLES: &str = "Examples:
  pontoon cluster init --advertise 10.0.0.1  once; prints `pontoon join TOKEN`
  pontoon cluster token                      prints that for one more machine
  pontoon cluster secret > cluster.secret    to set peers up by hand
  pontoon cluster status                     queries the peer on this machine
  pontoon cluster status --api http://10.0.0.2:8080
  pontoon cluster backup edge.backup
  pontoon cluster restore edge.backup
  pontoon cluster drain edge-2               send its clients to the other peers
  pontoon cluster remove edge-3              a peer that is permanently lost
  pontoon cluster leave --api http://10.0.0.2:8080";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Write the files of a new cluster's first peer, and print the command that each further machine runs
    Init(setup::init::Arguments),
    /// Print the command with which a further machine joins; for API tokens, see `pontoon token`
    Token {
        /// How long the join token is valid
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        ttl: String,
        /// How many machines may join with it
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        uses: u32,
        #[command(flatten)]
        api: Api,
    },
    /// Print a new secret for `cluster.secretFile`
    Secret,
    /// Show the peers and their problems, as seen by one of them; exit 1 without a quorum
    Status {
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Write a backup to FILE, encrypted with the cluster secret
    Backup(backup::Backup),
    /// Verify a backup and show what it holds; needs no running peer
    Inspect(backup::Inspect),
    /// Restore a backup, without undoing any revocation; needs --force if the cluster already has data
    Restore(backup::Restore),
    /// Let this machine's peer, whose data directory is empty, found a new cluster after all peers have lost their data
    Found {
        /// Startup configuration of the peer; default: the standard locations
        #[arg(long = "configFile", value_name = "FILE")]
        config_file: Option<PathBuf>,
    },
    /// Make the files of the called peer the active configuration of `providers.file`, and list what changes
    PublishFiles {
        #[command(flatten)]
        api: Api,
    },
    /// Make a running peer join the cluster at ADDRESS, or the one in its configuration; a new machine uses `pontoon join`
    Join {
        /// `host:port` of the peer port of any member
        #[arg(value_name = "ADDRESS")]
        addresses: Vec<String>,
        #[command(flatten)]
        api: Api,
    },
    /// Make the called peer drain its connections, leave the cluster and exit
    Leave {
        #[command(flatten)]
        api: Api,
    },
    /// Take a peer out of traffic until `undrain`; it keeps running and voting
    ///
    /// The peer leaves the DNS answers and address records, gives up its floating addresses and responds 503 at `/ready/fit`, also
    /// after a restart. It still serves clients that reach it. The last peer that can take clients cannot be drained.
    Drain {
        /// The peer, as `pontoon cluster status` names it
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Put a drained peer back into traffic
    Undrain {
        /// The peer, as `pontoon cluster status` names it
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Remove a peer from the cluster, whether it is running or not
    Remove {
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Promote a learner to a voter
    Promote {
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Demote a voter to a learner, which does not count for the quorum
    Demote {
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Transfer leadership to a peer; by default to the most up-to-date one
    Transfer {
        name: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// Turn the last surviving peer into a cluster of one, after the quorum is permanently lost
    Recover(Recover),
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Init(arguments) => setup::init::run(arguments),
        Command::Token { ttl, uses, api } => {
            let path = format!("/api/cluster/token?ttl={}&uses={uses}", escape(ttl));
            let created = api.json(&Call::new("POST", path))?;
            output::line(&format!("pontoon join {}", text(&created, "token")));
            Ok(ExitCode::SUCCESS)
        }
        Command::Secret => secret::run(),
        Command::Status { json, api } => {
            let status = &api.json(&Call::new("GET", "/api/cluster"))?;
            if *json {
                print(status);
            } else {
                for line in table(status) {
                    output::line(&output::one_line(&line));
                }
            }
            // Older releases do not report `quorum`.
            let has_quorum = status["quorum"].as_bool().unwrap_or(status["leader"].is_string());
            Ok(if has_quorum { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Command::Backup(backup) => backup.run(),
        Command::Inspect(inspect) => inspect.run(),
        Command::Restore(restore) => restore.run(),
        Command::Found { config_file } => setup::init::found(config_file.as_deref()),
        Command::PublishFiles { api } => {
            let response = &api.json(&Call::new("POST", "/api/cluster/publish-files?wait=all"))?;
            diff::print(response);
            output::line(&output::one_line(&format!(
                "the files of {} are active at revision {}",
                text(response, "peer"),
                response["revision"]
            )));
            output::caveats(response);
            Ok(ExitCode::SUCCESS)
        }
        Command::Join { addresses, api } => members::join(api, addresses),
        Command::Leave { api } => members::leave(api),
        Command::Drain { name, api } => members::drain(api, name),
        Command::Undrain { name, api } => members::undrain(api, name),
        Command::Remove { name, api } => members::change(api, "remove", Some(name)),
        Command::Promote { name, api } => members::change(api, "promote", Some(name)),
        Command::Demote { name, api } => members::change(api, "demote", Some(name)),
        Command::Transfer { name, api } => members::change(api, "transfer", name.as_deref()),
        Command::Recover(arguments) => recover::run(arguments),
    }
}

const COLUMNS: [&str; 9] =
    ["NAME", "ROLE", "ADDRESS", "CONTACT", "REVISION", "LAG", "PLAN", "RELEASE", "READY"];

fn table(status: &Value) -> Vec<String> {
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    for peer in status["peers"].as_array().into_iter().flatten() {
        rows.push(row(status, peer));
    }
    let mut lines = output::table(&rows);
    let leader = status["leader"].as_str().unwrap_or("none: nothing can be written");
    lines.push(format!(
        "leader {leader}, term {}, seen by {}",
        status["term"],
        text(status, "name")
    ));
    lines.extend(margins(status));
    lines.extend(timings(status));
    lines.extend(presence(status));
    lines.extend(address_records::lines(status));
    lines.extend(fitness(status));
    lines.extend(status["problems"].as_array().into_iter().flatten().map(|problem| {
        format!("{}. {} {}", text(problem, "title"), text(problem, "detail"), text(problem, "hint"))
    }));
    lines.extend(troubles(status));
    lines
}

/// The DNS answers, and the holder of each floating address.
fn presence(status: &Value) -> Vec<String> {
    let dns = &status["dns"];
    let answers = dns["answers"].as_array().map(|answers| {
        let answers: Vec<&str> = answers.iter().filter_map(Value::as_str).collect();
        format!("DNS zone {}: {}", text(dns, "zone"), answers.join(", "))
    });
    let floating = status["floatingAddresses"].as_array().into_iter().flatten().map(|floating| {
        let state = match floating["holder"].as_str() {
            Some(holder) if floating["quorum"] == true => format!("held by {holder}"),
            Some(holder) => format!("held by {holder} without a quorum"),
            None => "no holder".to_owned(),
        };
        format!("floating address {}: {state}", text(floating, "address"))
    });
    answers.into_iter().chain(floating).collect()
}

/// The grade of each address, and of each peer without addresses that is not fit.
fn fitness(status: &Value) -> Vec<String> {
    let line = |row: &Value| {
        let place = match row["address"].as_str() {
            Some(address) => format!(" at {address}"),
            // The table shows readiness.
            None if row["reason"].is_null() || row["reason"] == "readiness" => return None,
            None => String::new(),
        };
        // A fit peer that does not hold the floating address needs no line.
        if row["grade"] == "fit" && row["inTraffic"] == false {
            return None;
        }
        let traffic = if row["inTraffic"] == true { "in traffic" } else { "out of traffic" };
        let reason = match text(row, "detail") {
            detail if detail.is_empty() => detail,
            detail if row["grade"] == "recovering" => format!(" (earlier: {detail})"),
            detail => format!(" ({detail})"),
        };
        let (peer, grade) = (text(row, "peer"), text(row, "grade"));
        Some(format!("fitness of {peer}{place}: {grade}{reason}, {traffic}"))
    };
    status["fitness"].as_array().into_iter().flatten().filter_map(line).collect()
}

/// The slowest link and disk, and the election timeout that follows from them.
fn timings(status: &Value) -> Option<String> {
    let peers = status["peers"].as_array()?;
    let slowest = |field: &str| {
        let reachable = peers.iter().filter(|peer| peer["reachable"] == true);
        reachable.filter_map(|peer| peer[field].as_f64()).reduce(f64::max)
    };
    let (round_trip, sync) = (slowest("roundTripMs")?, slowest("syncMs")?);
    let own = peers.iter().find(|peer| peer["name"] == status["name"])?;
    let timeout = own["electionTimeoutMs"].as_f64()?;
    Some(format!(
        "round trips up to {round_trip} ms, disk syncs up to {sync} ms, election timeout {timeout} ms"
    ))
}

/// One line for each problem that a peer reports.
fn troubles(status: &Value) -> Vec<String> {
    let of_peer = |peer: &Value| {
        let clock = peer["clockSkewMs"].as_i64().map(|ms| {
            format!("its clock differs from the other voters' by {:+} s: check its time synchronization", ms / 1000)
        });
        let told =
            ["trouble", "timingWarning"].map(|field| peer[field].as_str().map(str::to_owned));
        let name = text(peer, "name");
        told.into_iter().chain([clock]).flatten().map(move |problem| format!("{name}: {problem}"))
    };
    status["peers"].as_array().into_iter().flatten().flat_map(of_peer).collect()
}

/// How many failures are tolerated, and the feature level. Earlier releases do not report the former.
fn margins(status: &Value) -> Option<String> {
    let failures = output::plural(status["faultTolerance"].as_u64()?, "more failure");
    let holds = status["levelHolds"].as_object().into_iter().flatten();
    let holds: Vec<String> =
        holds.map(|(peer, level)| format!(", held at {level} by {peer}")).collect();
    Some(format!("tolerates {failures}; feature level {}{}", status["level"], holds.concat()))
}

fn text(value: &Value, name: &str) -> String {
    value[name].as_str().unwrap_or_default().to_owned()
}

fn row(status: &Value, peer: &Value) -> [String; COLUMNS.len()] {
    let own = peer["name"] == status["name"];
    let role = if peer["leader"] == true { "leader".to_owned() } else { text(peer, "role") };
    let contact = match peer["lastContactMs"].as_u64() {
        _ if own => "here".to_owned(),
        Some(ms) if peer["reachable"] == true => format!("{ms} ms"),
        Some(ms) => format!("lost {} s ago", ms / 1000),
        None => "never".to_owned(),
    };
    let committed = status["committed"].as_u64().unwrap_or(0);
    let revision = peer["revision"].as_u64().unwrap_or(0);
    // The last report of a lost peer is old, and revisions can jump, so the difference counts nothing.
    let lag = if own || peer["reachable"] == true {
        committed.saturating_sub(revision).to_string()
    } else {
        "-".to_owned()
    };
    let digest = text(peer, "planDigest");
    // Equal documents give equal plans; a peer at the same revision with another one has a problem.
    let status_revision = status["revision"].as_u64().unwrap_or(0);
    let differs = revision == status_revision && peer["planDigest"] != status["planDigest"];
    let mark = if differs && !digest.is_empty() { " differs" } else { "" };
    let short: String = digest.chars().take(12).collect();
    let plan = format!("{}{mark}", if short.is_empty() { "-" } else { &short });
    let ready = if peer["ready"] == true { "yes" } else { "no" };
    [
        text(peer, "name"),
        role,
        text(peer, "address"),
        contact,
        revision.to_string(),
        lag,
        plan,
        text(peer, "release"),
        ready.to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_peer_that_differs_is_shown_as_such() {
        let peer = |name: &str, leader: bool, reachable: bool, digest: &str| {
            json!({
                "name": name, "address": "10.0.0.1:7300", "role": "voter", "leader": leader,
                "reachable": reachable, "lastContactMs": 2500, "revision": 7, "planDigest": digest,
                "release": "0.1.0", "ready": true,
            })
        };
        let status = json!({
            "name": "a", "leader": "b", "term": 3, "revision": 7, "committed": 9, "planDigest": "1",
            "ready": true,
            "peers": [peer("a", false, true, "1"), peer("b", true, true, "2"), peer("c", false, false, "1")],
        });
        let lines = table(&status);
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            words(&lines[1]),
            ["a", "voter", "10.0.0.1:7300", "here", "7", "2", "1", "0.1.0", "yes"]
        );
        assert!(lines[2].contains("leader") && lines[2].contains("2 differs"), "{}", lines[2]);
        assert_eq!(words(&lines[3])[3..9], ["lost", "2", "s", "ago", "7", "-"]);
        assert_eq!(lines[4..], ["leader b, term 3, seen by a"]);

        let mut status = status;
        status["peers"][1]["trouble"] =
            json!("it receives no updates until there is free space on its disk");
        assert_eq!(
            table(&status)[5],
            "b: it receives no updates until there is free space on its disk"
        );
        status["peers"][1]["trouble"] = Value::Null;
        (status["faultTolerance"], status["level"], status["levelHolds"]) =
            (json!(1), json!(4), json!({"a": 4}));
        assert_eq!(table(&status)[5], "tolerates 1 more failure; feature level 4, held at 4 by a");
    }
}
