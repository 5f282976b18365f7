//! Tests of which problems of the cluster are reported.

use pontoon_cluster::Revision;
use serde_json::{Value, json};

use super::*;

fn peer(name: &str) -> PeerStatus {
    PeerStatus {
        name: name.into(),
        address: format!("{name}:7300"),
        role: Role::Voter,
        leader: name == "a",
        reachable: true,
        untrusted: false,
        last_contact_ms: Some(0),
        revision: Revision(7),
        plan_digest: "plan".into(),
        release: "1.0.0".into(),
        level: 4,
        ready: true,
        files: BTreeMap::new(),
        providers: BTreeSet::new(),
        trouble: None,
        round_trip: None,
        sync: None,
        election_timeout: None,
        timing_warning: None,
        clock_offset_ms: None,
        clock_skew_ms: None,
    }
}

fn setup(entry_points: &[&str], tokens: Option<&str>) -> Setup {
    let entry_points = entry_points.iter().map(|name| (*name).to_owned()).collect();
    Setup { entry_points, tokens: tokens.map(str::to_owned), options: None }
}

/// What `a` finds in a healthy cluster of three after `change`, where `b` has the setup `of_b`.
fn found(change: impl FnOnce(&mut Status), of_b: Setup) -> Vec<(Kind, String)> {
    let mut status = Status {
        id: None,
        hash: None,
        name: "a".into(),
        leader: Some("a".into()),
        term: 1,
        level: 4,
        revision: Revision(7),
        committed: Revision(7),
        plan_digest: "plan".into(),
        ready: true,
        peers: ["a", "b", "c"].map(peer).into(),
    };
    change(&mut status);
    let problems =
        find(&status, &MembershipState::Member, &same(), &[("b".to_owned(), of_b)].into());
    problems.into_iter().map(|problem| (problem.kind, problem.peer)).collect()
}

fn same() -> Setup {
    setup(&["web"], Some("tokens"))
}

#[test]
fn one_unreachable_voter_of_three_is_no_problem_and_two_are() {
    assert_eq!(found(|status| status.peers[1].reachable = false, same()), []);
    let two =
        |status: &mut Status| status.peers[1..].iter_mut().for_each(|it| it.reachable = false);
    assert_eq!(found(two, same()), [(Kind::NoQuorum, "a".into())]);
    assert_eq!(found(|status| status.leader = None, same()), [(Kind::NoLeader, "a".into())]);
}

#[test]
fn plans_are_compared_only_at_the_same_revision_and_release() {
    let differs = |status: &mut Status| status.peers[1].plan_digest = "other".into();
    assert_eq!(found(differs, same()), [(Kind::Plan, "b".into())]);
    let excuses: [fn(&mut PeerStatus); 3] = [
        |peer| peer.revision = Revision(6),
        |peer| peer.release = "1.1.0".into(),
        |peer| peer.reachable = false,
    ];
    for excuse in excuses {
        let change = |status: &mut Status| {
            differs(status);
            excuse(&mut status.peers[1]);
        };
        assert_eq!(found(change, same()), []);
    }
}

#[test]
fn different_entry_points_are_reported_instead_of_the_plan_that_they_cause() {
    let differs = |status: &mut Status| status.peers[1].plan_digest = "other".into();
    let of_b = setup(&["web", "admin"], Some("tokens"));
    assert_eq!(found(differs, of_b), [(Kind::EntryPoints, "b".into())]);
}

#[test]
fn tokens_are_compared_only_where_both_peers_have_a_file() {
    assert_eq!(found(|_| (), setup(&["web"], Some("other"))), [(Kind::Tokens, "b".into())]);
    assert_eq!(found(|_| (), setup(&["web"], None)), []);
}

fn digests(startup: Value, key: &str) -> options::Digests {
    options::Digests::new(
        SharedOptions::of(&serde_json::from_value(startup).unwrap()),
        key.as_bytes(),
    )
}

/// The subject and detail of each problem, where the first of three peers has `odd` and the others have `usual`.
fn compared(names: [&str; 3], odd: &options::Digests, usual: &options::Digests) -> Vec<String> {
    let statuses = names.map(peer);
    let peers = statuses.iter().zip([odd, usual, usual]);
    let peers: Vec<_> = peers.map(|(status, digests)| options::Peer { status, digests }).collect();
    options::find(&peers).iter().map(|it| format!("{}: {}", it.peer, it.detail)).collect()
}

#[test]
fn the_minority_is_named_with_its_options_but_without_their_values() {
    let odd = json!({"providers": {"consul": {"token": "s3cret"}}});
    let usual =
        digests(json!({"providers": {"consul": {"token": "other"}}, "accessLog": {}}), "key");
    let sent = digests(odd.clone(), "key");
    assert_eq!(
        compared(["a", "b", "c"], &sent, &usual),
        ["a: `accessLog` is not set on a. `providers.consul.token` differs."]
    );
    assert!(!serde_json::to_string(&sent).unwrap().contains("s3cret"));
    assert_eq!(compared(["a", "b", "c"], &digests(odd, "rotated"), &usual), [""; 0]);
}

#[test]
fn a_voter_may_lack_floating_addresses_and_a_standby_the_responder() {
    let cluster = |options: Value| digests(json!({"cluster": options}), "key");
    let floating = |ip: &str| cluster(json!({"floatingAddresses": [{"address": ip}]}));
    let (plain, one, other) = (cluster(json!({})), floating("192.0.2.1"), floating("192.0.2.2"));
    let names = ["a", "b", "c"];
    assert_eq!(compared(names, &plain, &one), [""; 0]);
    let statuses = names.map(peer);
    let peers = statuses.iter().zip([&plain, &one, &other]);
    let peers: Vec<_> = peers.map(|(status, digests)| options::Peer { status, digests }).collect();
    let details: Vec<_> = options::find(&peers).into_iter().map(|it| it.detail).collect();
    assert_eq!(details, ["`cluster.floatingAddresses[0].address` differs."]);

    let dns = cluster(json!({"dns": {"zone": "a.test"}}));
    assert_eq!(compared(names, &cluster(json!({"standby": true})), &dns), [""; 0]);
    assert_eq!(compared(names, &plain, &dns), ["a: `cluster.dns` is not set on a."]);
}

#[test]
fn ports_are_compared_only_between_machines() {
    let [odd, usual] =
        [":81", ":80"].map(|it| digests(json!({"entryPoints": {"web": {"address": it}}}), "key"));
    assert_eq!(compared(["a", "b", "c"], &odd, &usual), ["a: `entryPoints.web.address` differs."]);
    assert_eq!(compared(["127.0.0.1", "127.0.0.2", "localhost"], &odd, &usual), [""; 0]);
}
