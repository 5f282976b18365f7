//! What applying commands does to the state.

use pontoon_state::command::{
    Command, Expected, Idempotency, Operation, PatchDocument, Proposal, ProposalId, PutDocument,
    Reply, Restore, WriteRecords,
};
use pontoon_state::records::{Kind, Records, Write};
use pontoon_state::*;
use proptest::prelude::*;

use super::codec;

fn position(index: u64) -> Position {
    Position { index, term: 1 }
}

fn proposal(sequence: u64, command: Command) -> Proposal {
    let proposer = ProposalId { peer: 1, boot: 1, sequence };
    Proposal {
        command,
        stamp_ms: 1000,
        wall_ms: None,
        passed_ms: None,
        nonce: 0,
        skip_id: 0,
        proposer,
    }
}

fn entries(list: &[(&str, &str)]) -> Vec<(String, Value)> {
    list.iter().map(|(key, value)| ((*key).to_owned(), value.to_string().into())).collect()
}

fn put(list: &[(&str, &str)]) -> PutDocument {
    PutDocument { provider: "p".into(), entries: entries(list), ..PutDocument::default() }
}

fn set(key: &str, value: &str, expected: Expected) -> PatchDocument {
    let set = vec![(key.to_owned(), value.to_owned().into(), expected)];
    PatchDocument { provider: "p".into(), set, ..PatchDocument::default() }
}

fn idempotency(key: &str, request: &str) -> Idempotency {
    Idempotency { key: key.to_owned(), request: request.to_owned().into() }
}

/// Applies commands one after the other and gives the last reply.
fn run(state: &mut State, commands: impl IntoIterator<Item = Command>) -> Reply {
    let mut reply = Reply::Unchanged;
    for command in commands {
        let index = state.stamp_ms.saturating_sub(998).max(1);
        reply = state.apply(position(index), &proposal(index, command)).unwrap().reply;
    }
    reply
}

#[test]
fn entries_that_do_not_differ_keep_their_revision() {
    let mut state = State::default();
    let first = Command::put(put(&[("a", "1"), ("b", "1")]), "t");
    let second = Command::put(put(&[("a", "1"), ("b", "2")]), "t");
    assert_eq!(run(&mut state, [first]), Reply::Stored { revision: Revision(1), created: true });
    assert_eq!(
        run(&mut state, [second.clone()]),
        Reply::Stored { revision: Revision(2), created: false }
    );
    let document = &state.store.documents["p"];
    assert_eq!(document.entries["a"].revision, Revision(1));
    assert_eq!(document.entries["b"].revision, Revision(2));
    assert_eq!(run(&mut state, [second]), Reply::Unchanged);
}

#[test]
fn a_patch_changes_all_or_nothing() {
    let mut state = State::default();
    run(&mut state, [Command::put(put(&[("a", "1")]), "t")]);
    let mut patch = set("b", "1", Expected::Absent);
    patch.delete.push(("a".into(), Expected::At(Revision(7))));
    let conflict = Reply::Conflict { key: Some("a".into()), current: Revision(1) };
    assert_eq!(run(&mut state, [Command::patch(patch.clone(), "t")]), conflict);
    assert!(!state.store.documents["p"].entries.contains_key("b"));
    patch.delete = vec![("a".into(), Expected::At(Revision(1)))];
    assert!(matches!(run(&mut state, [Command::patch(patch, "t")]), Reply::Stored { .. }));
    let keys: Vec<&str> = state.store.documents["p"].entries.keys().map(|key| &**key).collect();
    assert_eq!(keys, ["b"]);
}

#[test]
fn a_former_leader_writes_no_records() {
    let mut state = State::default();
    let write = |term| {
        let writes = vec![Write::put(Kind::Orders, "a", "1")];
        Command::from(WriteRecords { writes, fence: Some(("p".to_owned(), term)) })
    };
    assert!(matches!(run(&mut state, [write(2)]), Reply::Stored { .. }));
    assert!(matches!(run(&mut state, [write(1)]), Reply::Refused { .. }));
}

#[test]
fn the_level_only_rises() {
    let mut state = State::default();
    assert_eq!(state.level(), 1);
    let raise = |level| {
        let operation = Operation::RaiseLevel(level);
        Command { operation, author: "cluster".into(), idempotency: None }
    };
    assert!(matches!(run(&mut state, [raise(3)]), Reply::Stored { .. }));
    assert_eq!(run(&mut state, [raise(2)]), Reply::Unchanged);
    assert_eq!(state.level(), 3);
}

#[test]
fn presence_is_met_by_any_revision() {
    let mut state = State::default();
    let present = || Command::patch(set("a", "2", Expected::Present), "t");
    let missing = Reply::Conflict { key: Some("a".into()), current: Revision(0) };
    assert_eq!(run(&mut state, [present()]), missing);
    run(&mut state, [Command::put(put(&[("a", "0")]), "t"), Command::put(put(&[("a", "1")]), "t")]);
    assert!(matches!(run(&mut state, [present()]), Reply::Stored { .. }));
    let whole = |expected| Command::put(PutDocument { expected, ..put(&[("a", "3")]) }, "t");
    assert!(matches!(run(&mut state, [whole(Expected::Present)]), Reply::Stored { .. }));
    assert!(matches!(run(&mut state, [whole(Expected::Absent)]), Reply::Conflict { .. }));
}

#[test]
fn an_older_term_is_refused_after_a_later_one() {
    let mut state = State::default();
    let fenced = |term, value| {
        Command::put(PutDocument { fence: Some(term), ..put(&[("a", value)]) }, "file")
    };
    assert!(matches!(run(&mut state, [fenced(3, "1")]), Reply::Stored { .. }));
    assert!(matches!(run(&mut state, [fenced(2, "2")]), Reply::Refused { .. }));
    assert!(matches!(run(&mut state, [fenced(3, "3")]), Reply::Stored { .. }));
}

#[test]
fn a_command_sent_twice_is_carried_out_once() {
    let mut state = State::default();
    let one = proposal(1, Command::patch(set("a", "1", Expected::Absent), "t"));
    let first = state.apply(position(1), &one).unwrap();
    let again = state.apply(position(2), &one).unwrap();
    assert_eq!(first, again);
    let mut later = one.clone();
    later.proposer.boot = 2;
    assert!(matches!(
        state.apply(position(3), &later).unwrap().reply,
        Reply::Conflict { current: Revision(1), .. }
    ));
    assert_eq!(state.apply(position(4), &proposal(9, one.command)), None);
}

#[test]
fn an_idempotency_key_holds_for_a_day_and_one_command() {
    let mut state = State::default();
    let keyed = |value: &'static str| Command {
        idempotency: Some(idempotency("k", value)),
        ..Command::patch(set("a", value, Expected::Any), "t")
    };
    let first = state.apply(position(1), &proposal(1, keyed("1"))).unwrap();
    run(&mut state, [Command::patch(set("a", "0", Expected::Any), "u")]);
    let mut again = keyed("1");
    again.operation =
        Operation::Patch(set("b", "what the same request comes to now", Expected::Any));
    let again = state.apply(position(3), &proposal(11, again)).unwrap();
    assert_eq!(first, again);
    assert_eq!(state.cached_outcome("t", &idempotency("k", "1")), Some(first));
    assert_eq!(state.cached_outcome("u", &idempotency("k", "1")), None);
    let other = state.apply(position(4), &proposal(12, keyed("2"))).unwrap();
    assert!(matches!(other.reply, Reply::Refused { .. }));
    let mut late = proposal(13, keyed("2"));
    late.stamp_ms += 25 * 60 * 60 * 1000;
    let late = state.apply(position(5), &late).unwrap();
    assert!(matches!(late.reply, Reply::Stored { .. }));
}

#[test]
fn idempotency_keys_outlast_a_leap_of_the_clock_but_not_a_quiet_day() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let keyed = |state: &mut State, index, key, step_ms: u64, passed_ms| {
        let command = Command {
            idempotency: Some(idempotency(key, "1")),
            ..Command::patch(set("a", key, Expected::Any), "t")
        };
        let (stamp_ms, passed_ms) = (state.stamp_ms + step_ms, Some(passed_ms));
        let proposal = Proposal { stamp_ms, passed_ms, ..proposal(index, command) };
        state.apply(position(index), &proposal).unwrap().revision.0
    };
    let mut state = State { level: level::MONOTONIC_IDEMPOTENCY_AGES, ..State::default() };
    assert_eq!(keyed(&mut state, 1, "k", 1000, 0), 1);
    assert_eq!(keyed(&mut state, 2, "l", 3000 * DAY_MS, 0), 2);
    assert_eq!(keyed(&mut state, 3, "k", 2 * DAY_MS, 500), 1);
    assert_eq!(state.outcomes.idempotent_outcomes().count(), 2);
    assert_eq!(keyed(&mut state, 4, "k", DAY_MS, DAY_MS), 4);

    let mut state = State { level: level::MONOTONIC_IDEMPOTENCY_AGES - 1, ..State::default() };
    assert_eq!(keyed(&mut state, 1, "k", 1000, 0), 1);
    assert_eq!(keyed(&mut state, 2, "k", 2 * DAY_MS, 0), 2, "as peers of the release before");
}

#[test]
fn a_conflict_leaves_the_idempotency_key_free() {
    let mut state = State::default();
    let keyed = |expected| Command {
        idempotency: Some(idempotency("k", "1")),
        ..Command::patch(set("a", "1", expected), "t")
    };
    let conflict = run(&mut state, [keyed(Expected::At(Revision(7)))]);
    assert!(matches!(conflict, Reply::Conflict { .. }));
    assert!(matches!(run(&mut state, [keyed(Expected::Absent)]), Reply::Stored { .. }));
}

#[test]
fn restoring_over_documents_needs_force() {
    let mut state = State::default();
    let restore = |force| Command {
        operation: Operation::Restore(Restore {
            documents: vec![("q".into(), entries(&[("x", "1")]))],
            force,
            ..Restore::default()
        }),
        author: "admin".into(),
        idempotency: None,
    };
    run(&mut state, [Command::put(put(&[("a", "1")]), "t")]);
    assert!(matches!(run(&mut state, [restore(false)]), Reply::Refused { .. }));
    assert!(matches!(run(&mut state, [restore(true)]), Reply::Stored { .. }));
    assert!(state.store.documents["p"].entries.is_empty());
    assert_eq!(state.store.documents["q"].entries.len(), 1);
}

#[test]
fn internal_documents_have_no_history_and_do_not_stand_in_the_way_of_a_backup() {
    let mut state = State::default();
    let secret = PutDocument { provider: ".keys".into(), ..put(&[("a", "old")]) };
    let renewed = PutDocument { provider: ".keys".into(), ..put(&[("a", "new")]) };
    run(&mut state, [Command::put(secret, "t"), Command::put(renewed, "t")]);
    assert_eq!(&*state.store.documents[".keys"].entries["a"].bytes, b"new");
    assert_eq!(state.history.changes().len(), 0);
    let documents = vec![("p".into(), entries(&[("a", "1")]))];
    let operation = Operation::Restore(Restore { documents, ..Restore::default() });
    let restore = Command { operation, author: "t".into(), idempotency: None };
    assert!(matches!(run(&mut state, [restore]), Reply::Stored { .. }));
}

#[test]
fn history_is_bounded_and_says_from_where() {
    let mut state = State::default();
    for number in 0..1100 {
        run(&mut state, [Command::put(put(&[("a", &number.to_string())]), "t")]);
    }
    assert_eq!(state.history.changes().len(), 1000);
    let [_, floor] = state.history.floors();
    assert_eq!(floor, Revision(100));
    assert_eq!(state.document_at("p", Revision(99)), Err(Compacted { floor }));
    assert_eq!(state.document_at("p", floor).unwrap()["a"].bytes, "99".into());
    assert_eq!(state.history.changes_since("p", floor).unwrap().len(), 1000);
}

/// Frequent changes by a provider must not prevent a rollback to what a person has written.
#[test]
fn providers_push_nothing_out_that_people_wrote() {
    let written = |value: &str| {
        let put = PutDocument { provider: API_DOCUMENT.into(), ..put(&[("a", value)]) };
        Command::put(put, "ann")
    };
    let provided = (0..1100).map(|number| Command::put(put(&[("a", &number.to_string())]), "p"));
    for (level, kept) in [(2, 0), (3, 2)] {
        let mut state = State { level, ..State::default() };
        run(&mut state, [written("old"), written("new")].into_iter().chain(provided.clone()));
        assert_eq!(state.history.newest_first(API_DOCUMENT).count(), kept, "level {level}");
        let then = state.document_at(API_DOCUMENT, Revision(1));
        assert_eq!(then.is_ok_and(|then| *then["a"].bytes == *b"old"), kept > 0);
        assert_eq!(through_codec(&state), state);
    }
}

/// A leader whose clock had been years ahead for a moment dated all later changes in that future.
#[test]
fn a_change_has_the_time_of_the_wall_clock_and_stamps_go_on_rising() {
    let mut state = State { level: 3, ..State::default() };
    for (sequence, (stamp_ms, wall_ms)) in (1..).zip([(9000, 9000), (9001, 1000)]) {
        let command = Command::put(put(&[("a", &stamp_ms.to_string())]), "t");
        let proposal = Proposal { stamp_ms, wall_ms: Some(wall_ms), ..proposal(sequence, command) };
        state.apply(position(sequence), &proposal).unwrap();
    }
    let times: Vec<u64> = state.history.newest_first("p").map(|change| change.stamp_ms).collect();
    assert_eq!((times, state.stamp_ms), (vec![1000, 9000], 9001));
}

fn expected() -> impl Strategy<Value = Expected> {
    prop_oneof![
        3 => Just(Expected::Any),
        1 => Just(Expected::Absent),
        1 => Just(Expected::Present),
        1 => (1..30_u64).prop_map(|revision| Expected::At(Revision(revision))),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    let value = || "[ab]{0,2}".prop_map(Value::from);
    let provider = || "[pq]";
    let put = (provider(), prop::collection::btree_map("[a-d]", value(), 0..4), any::<bool>());
    let put = put.prop_map(|(provider, entries, fenced)| {
        let entries = entries.into_iter().collect();
        Operation::Put(PutDocument {
            provider,
            entries,
            expected: Expected::Any,
            fence: fenced.then_some(1),
        })
    });
    let set = prop::collection::vec(("[a-d]", value(), expected()), 0..3);
    let delete = prop::collection::vec(("[a-d]", expected()), 0..3);
    let patch = (provider(), set, delete).prop_map(|(provider, set, delete)| {
        let patch = PatchDocument { provider, set, delete, ..PatchDocument::default() };
        Operation::Patch(patch)
    });
    let restore = prop::collection::vec((provider(), Just(entries(&[("a", "r")]))), 0..3).prop_map(
        |documents| {
            let stale_records = Some(Revision(9));
            Operation::Restore(Restore {
                documents,
                force: true,
                stale_records,
                ..Restore::default()
            })
        },
    );
    let session = (0..6_u128, 1..4_u64, 0..4_u64);
    let session =
        session.prop_map(|(key, server, instead_of)| NewSession { key, server, instead_of });
    let scope = ("[st]", 1..2000_u64, 1..5_u32, prop::collection::vec(session, 0..6));
    let scope = scope.prop_map(|(name, ttl_ms, sessions_max, sessions)| LearnScope {
        name,
        ttl_ms,
        sessions_max,
        sessions,
    });
    let learn = prop::collection::vec(scope, 0..3)
        .prop_map(|scopes| Operation::Learn(LearnSessions { scopes }));
    let write = (any::<bool>(), "[a-d]", prop::option::of(value()), expected(), 0..3000_u64);
    let write = write.prop_map(|(is_order, key, value, expected, ttl_ms)| {
        let kind = if is_order { Kind::Orders } else { Kind::Chains };
        Write { kind, key, value, expected, ttl_ms }
    });
    let records = (prop::collection::vec(write, 0..3), prop::option::of(0..3_u64));
    let records = records.prop_map(|(writes, term)| {
        Operation::Records(WriteRecords { writes, fence: term.map(|term| ("p".to_owned(), term)) })
    });
    prop_oneof![4 => put, 4 => patch, 1 => restore, 3 => learn, 4 => records]
}

fn proposals() -> impl Strategy<Value = Vec<Proposal>> {
    let one = (operation(), prop::option::of("[kl]"), 0..5000_u64, 1..3_u64, 1..3_u64, 1..20_u64);
    let one = one.prop_map(|(operation, key, stamp_ms, peer, boot, sequence)| {
        let idempotency = key.map(|key| idempotency(&key, "r"));
        let command = Command { operation, author: "t".into(), idempotency };
        Proposal {
            nonce: stamp_ms,
            skip_id: stamp_ms % 3,
            command,
            stamp_ms,
            wall_ms: None,
            passed_ms: None,
            proposer: ProposalId { peer, boot, sequence },
        }
    });
    prop::collection::vec(one, 0..40)
}

fn through_codec(state: &State) -> State {
    let mut records = Records::default();
    for batch in codec::records::encode_batches(&state.records) {
        codec::records::load_batch(&mut records, batch.into()).unwrap();
    }
    codec::state_from_proto(codec::state_to_proto(state), records).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn same_commands_give_same_state_also_from_a_snapshot(
        proposals in proposals(),
        cut in 0..40_usize,
    ) {
        use prost::Message as _;

        let (mut one, mut other) = (State::default(), State::default());
        for (at, proposal) in proposals.iter().enumerate() {
            if at == cut {
                other = through_codec(&other);
            }
            let bytes = codec::proposal_to_proto(proposal).encode_to_vec();
            let decoded = codec::decode_proposal(bytes.into()).unwrap();
            prop_assert_eq!(&decoded, proposal);
            let index = position(at as u64 + 1);
            prop_assert_eq!(one.apply(index, proposal), other.apply(index, &decoded));
        }
        prop_assert_eq!(&one, &other);
        prop_assert_eq!(&through_codec(&one), &one);
    }

    #[test]
    fn what_an_old_leader_made_never_follows_what_a_newer_one_made(
        // Terms, in the order in which their commands reach the log; some are sent twice.
        terms in prop::collection::vec((1..6_u64, any::<bool>(), any::<bool>()), 1..60),
    ) {
        let mut state = State::default();
        let (mut index, mut newest) = (0, 0);
        for (number, (term, patches, twice)) in terms.into_iter().enumerate() {
            let value = format!("{term} {number}");
            let command = if patches {
                let patch = PatchDocument { fence: Some(term), ..set("a", &value, Expected::Any) };
                Command::patch(patch, "t")
            } else {
                Command::put(PutDocument { fence: Some(term), ..put(&[("a", &value)]) }, "t")
            };
            let proposal = proposal(number as u64 + 1, command);
            for _ in 0..=usize::from(twice) {
                index += 1;
                state.apply(position(index), &proposal);
            }
            let bytes = state.store.documents["p"].entries["a"].bytes.to_bytes();
            let made: u64 = str::from_utf8(&bytes).unwrap().split(' ').next().unwrap().parse().unwrap();
            prop_assert!(made >= newest, "term {made} after {newest}");
            newest = newest.max(term);
            prop_assert_eq!(made, newest);
        }
    }

    #[test]
    fn every_revision_can_be_gone_back_to(proposals in proposals()) {
        let mut state = State::default();
        let mut seen = Vec::new();
        for (at, proposal) in proposals.iter().enumerate() {
            let index = at as u64 + 1;
            state.apply(position(index), proposal);
            let document = state.store.documents.get("p");
            seen.push((index, document.map_or_default(|one| one.entries.clone())));
        }
        for (index, entries) in seen {
            prop_assert_eq!(state.document_at("p", Revision(index)).unwrap(), entries);
        }
    }

    #[test]
    fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        drop(codec::decode_proposal(bytes.into()));
    }
}

#[test]
fn records_expire_by_the_wall_clock_after_clocks_were_ahead() {
    for (level, expires_ms) in [(4, 7_203_001), (5, 4000)] {
        let mut state = State { level, stamp_ms: 7_200_000, ..State::default() };
        let write = Write { ttl_ms: 3000, ..Write::put(Kind::Bans, "client", "1") };
        let command = WriteRecords { writes: vec![write], fence: None }.into();
        state.apply(position(1), &Proposal { wall_ms: Some(1000), ..proposal(1, command) });
        assert_eq!(state.records.table(Kind::Bans).get("client").unwrap().expires_ms, expires_ms);
    }
}

#[test]
fn a_restore_conflicts_with_a_change_that_it_has_not_seen() {
    let mut state = State { level: 5, ..State::default() };
    run(&mut state, [Command::put(put(&[("a", "1")]), "t")]);
    let (documents, expected) =
        (vec![("p".to_owned(), Vec::new())], [("p".to_owned(), Expected::Absent)].into());
    let restore = Restore { documents, expected, force: true, ..Restore::default() };
    let operation =
        Operation::Restore(codec::restore_from_proto(codec::restore_to_proto(&restore)));
    let reply = run(&mut state, [Command { operation, author: "t".into(), idempotency: None }]);
    assert!(matches!(reply, Reply::Conflict { .. }) && state.has_configuration(), "{reply:?}");
}
