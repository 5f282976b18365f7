//! What a peer reports in `GET /api/cluster`, and whether a fault may be injected into such a cluster.

use std::net::IpAddr;

use serde::Deserialize;

use super::machine::Word;
use crate::page::model::Role;

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) name: Word,
    pub(super) id: Option<String>,
    pub(super) leader: Option<Word>,
    fault_tolerance: Option<usize>,
    quorum: bool,
    pub(super) peers: Vec<Member>,
    #[serde(default)]
    floating_addresses: Vec<Floating>,
    #[serde(default)]
    fitness: Vec<Fitness>,
    #[serde(default)]
    pub(super) problems: Vec<Problem>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Member {
    pub(super) name: Word,
    address: String,
    reachable: bool,
    ready: bool,
    trouble: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Floating {
    address: String,
    holder: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Fitness {
    peer: Word,
    address: Option<IpAddr>,
    grade: String,
    detail: String,
    drained: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Problem {
    pub(super) title: String,
}

impl Member {
    /// The host of its advertised address.
    pub(super) fn host(&self) -> Result<Word, &'static str> {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        host.trim_matches(['[', ']']).parse()
    }
}

impl Status {
    pub(super) fn role(&self) -> Role {
        match &self.leader {
            None => Role::Leaderless,
            Some(_) if self.fitness.iter().any(|it| it.peer == self.name && it.drained) => {
                Role::Drained
            }
            Some(leader) if *leader == self.name => Role::Leader,
            Some(_) => Role::Follower,
        }
    }

    pub(super) fn is_standby(&self, peer: &Word) -> bool {
        self.fitness.iter().any(|it| it.peer == *peer && it.grade == "standby")
    }

    pub(super) fn floating(&self) -> Vec<IpAddr> {
        let addresses = self.floating_addresses.iter();
        addresses.filter_map(|it| it.address.split('/').next()?.parse().ok()).collect()
    }

    /// The public addresses that no other peer has. IPv4 comes first, which more operators reach.
    pub(super) fn public_addresses(&self, peer: &Word) -> Vec<IpAddr> {
        let floating = self.floating();
        let is_own = |address: &IpAddr| {
            let mut holders = self.fitness.iter().filter(|it| it.address == Some(*address));
            !floating.contains(address) && holders.all(|it| it.peer == *peer)
        };
        let mut own: Vec<IpAddr> =
            self.fitness.iter().filter_map(|it| it.address).filter(is_own).collect();
        own.sort();
        own
    }

    /// Why this peer's view of the cluster allows no fault.
    pub(super) fn objections(&self) -> Vec<String> {
        let mut found = Vec::new();
        if !self.quorum || self.leader.is_none() {
            found.push(format!("{} knows no leader with a quorum", self.name));
        } else if self.fault_tolerance.is_none_or(|failures| failures == 0) {
            found.push(
                "the cluster would lose its quorum if a voter failed: it needs three working voters"
                    .to_owned(),
            );
        }
        for Member { name, reachable, ready, trouble, .. } in &self.peers {
            match (reachable, ready, trouble) {
                (false, ..) => found.push(format!("{name} is unreachable")),
                (_, _, Some(trouble)) => found.push(format!("{name} has a fault: {trouble}")),
                (_, false, _) => found.push(format!("{name} is not ready")),
                (true, true, None) => {}
            }
        }
        for Fitness { peer, address, grade, detail, drained } in &self.fitness {
            // A peer need not be able to hold each floating address.
            let is_floating = address.is_some_and(|it| self.floating().contains(&it));
            let works = ["fit", "standby"].contains(&grade.as_str());
            if *drained {
                found.push(format!("{peer} is drained: run `pontoon cluster undrain {peer}`"));
            } else if !works && (!is_floating || grade == "recovering") {
                found.push(format!("{peer} is {grade}: {detail}"));
            }
        }
        let unheld = self.floating_addresses.iter().filter(|it| it.holder.is_none());
        found.extend(unheld.map(|it| format!("no peer holds the floating address {}", it.address)));
        found
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn healthy() -> Value {
        let peer = |name| json!({ "name": name, "address": "[2001:db8::1]:7300", "reachable": true, "ready": true });
        let fitness = |name, address| json!({ "peer": name, "address": address, "grade": "fit", "detail": "", "drained": false });
        json!({
            "name": "a", "leader": "a", "faultTolerance": 1, "quorum": true,
            "peers": [peer("a"), peer("b"), peer("c")],
            "fitness": [fitness("a", "192.0.2.1"), fitness("b", "192.0.2.9"), fitness("c", "192.0.2.9")],
        })
    }

    #[test]
    fn only_a_healthy_cluster_with_a_spare_voter_gets_a_fault() {
        assert_eq!(Status::deserialize(healthy()).unwrap().objections(), [""; 0]);
        for (pointer, value, why) in [
            ("/faultTolerance", json!(0), "would lose its quorum"),
            ("/faultTolerance", Value::Null, "would lose its quorum"),
            ("/quorum", json!(false), "no leader"),
            ("/peers/1/reachable", json!(false), "b is unreachable"),
            ("/peers/2/ready", json!(false), "c is not ready"),
            ("/fitness/1/drained", json!(true), "undrain b"),
            ("/fitness/1/grade", json!("a grade of a later release"), "b is a grade"),
        ] {
            let mut status = healthy();
            *status.pointer_mut(pointer).unwrap() = value;
            let found = Status::deserialize(status).unwrap().objections();
            assert!(found.len() == 1 && found[0].contains(why), "{pointer}: {found:?}");
        }
    }

    #[test]
    fn a_shared_address_is_no_peers_own() {
        let status = Status::deserialize(healthy()).unwrap();
        assert_eq!(status.public_addresses(&status.peers[0].name), [IpAddr::from([192, 0, 2, 1])]);
        assert_eq!(status.public_addresses(&status.peers[1].name), [] as [IpAddr; 0]);
        assert_eq!(status.peers[0].host().unwrap().as_str(), "2001:db8::1");
    }

    #[test]
    fn a_name_that_a_shell_would_interpret_is_rejected() {
        let mut status = healthy();
        status["peers"][1]["name"] = json!("b; true");
        assert!(Status::deserialize(status).is_err());
    }
}
