//! The records of a run. They are stored as JSON lines, so that the checkers can be run on them again.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use anyhow::Context as _;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::checker::agreement::FinalState;
use crate::checker::changes::MergedHistory;
use crate::client::Status;
use crate::history::{Loss, Operation, Outage, Outcome, Span, Timestamp, Timing};
use crate::nemesis::lasting::{Impairment, LastingFault};
use crate::roles::RoleChange;
use crate::schedule::Plan;
use crate::workload::guards::Guard;
use crate::workload::protocols::{Protocol, ProtocolResults};
use crate::workload::revocations::Revocation;
use crate::workload::steering::Survey;

/// A fault, from its injection until it was healed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultPeriod {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
    /// Name of its kind.
    pub(crate) fault: String,
    /// Peers that it was about.
    pub(crate) peers: Vec<usize>,
    /// The leader alone was killed while all others were up.
    pub(crate) leader_alone: bool,
    /// For people.
    pub(crate) text: String,
}

/// A phase without faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calm {
    /// It begins after the peers were given time to recover.
    pub(crate) span: Span,
    /// Within that time a write succeeded, and every peer became ready and applied it.
    pub(crate) recovered: bool,
}

/// A liveness round: a fault that lasts on a minority, and what the peers did meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) fault: LastingFault,
    pub(crate) span: Span,
    /// Peers without a fault.
    pub(crate) majority: Vec<usize>,
    /// Peers that are down or exchange messages with no other peer. They cannot know whether a quorum exists.
    pub(crate) unreachable: Vec<usize>,
    /// In the order of their ends.
    pub(crate) writes: Vec<Probe>,
    /// From just before the fault until the peers have recovered from it.
    pub(crate) looks: Vec<StatusSample>,
    /// As [`Calm::recovered`], after the fault.
    pub(crate) recovered: bool,
}

/// A write of a liveness round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) peer: usize,
    pub(crate) span: Span,
    /// `None` unless it was acknowledged.
    pub(crate) revision: Option<u64>,
}

/// A peer's responses to `/ready` and then `/api/cluster`; `None` if it did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusSample {
    pub(crate) peer: usize,
    pub(crate) at: Timestamp,
    pub(crate) ready: Option<u16>,
    pub(crate) status: Option<Status>,
}

/// An element put into the set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) peer: usize,
    pub(crate) element: u64,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) outcome: Outcome,
}

/// The result of a linearizable read of the set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetRead {
    pub(crate) peer: usize,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) elements: Vec<u64>,
    /// Elements of which only one of their two parts was there.
    pub(crate) halves: Vec<u64>,
}

/// An event that a watcher received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatchEvent {
    pub(crate) watcher: usize,
    pub(crate) peer: usize,
    pub(crate) at: Timestamp,
    pub(crate) revision: u64,
    /// Names of the routers that were changed; `None`: all before this revision is compacted away, and was not told.
    pub(crate) routers: Option<Vec<String>>,
}

/// A request that the shared rate limit admitted at some time within the interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) peer: usize,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
}

/// A load below the limit, in a calm phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfferedLoad {
    pub(crate) span: Span,
    pub(crate) sent: usize,
    pub(crate) passed: usize,
}

/// One person's few requests to a slow limit, in a calm phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SparseLoad {
    pub(crate) span: Span,
    /// The peer and the status of each request; 0 if there was no response.
    pub(crate) responses: Vec<(usize, u16)>,
}

/// The clients of the limit that does not refill within a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowLimitResults {
    /// The peers run different releases, so the cluster may not replicate limits yet.
    pub(crate) is_mixed: bool,
    pub(crate) clients: Vec<SlowClient>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowClient {
    /// The requests of its first visit, and those of them that were admitted.
    pub(crate) sent: usize,
    pub(crate) spent: usize,
    /// By this time, that visit must be in the log.
    pub(crate) saved: Timestamp,
    /// Its requests since then, in the order of their ends.
    pub(crate) later: Vec<SlowRequest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlowRequest {
    pub(crate) peer: usize,
    pub(crate) span: Span,
    /// 0 if there was no response.
    pub(crate) status: u16,
}

/// A session that began while faults were injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LearnedSession {
    pub(crate) session: usize,
    /// The only peer that it used during `span`.
    pub(crate) peer: usize,
    /// From its first request until every peer had it.
    pub(crate) span: Span,
}

/// The server that one request of a session reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRequest {
    pub(crate) session: usize,
    pub(crate) peer: usize,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) server: String,
}

/// A peer has taken or lost a floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressChange {
    pub(crate) at: Timestamp,
    pub(crate) peer: String,
    pub(crate) address: String,
    pub(crate) holds: bool,
}

/// A change in the version of the provider's configuration that a peer reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionChange {
    pub(crate) peer: usize,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) version: u64,
}

/// The names that wanted a certificate, and what came of it. Certificates are known by their serial numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Certificates {
    pub(crate) names: BTreeMap<String, Name>,
    pub(crate) deadlines: Vec<Deadline>,
}

/// A name that wants a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Name {
    /// Requests for a renewal that were acknowledged, and those with an unknown outcome.
    pub(crate) renewals: usize,
    pub(crate) renewals_unknown: usize,
    /// What the authority has issued for it, oldest first.
    pub(crate) issued: Vec<u64>,
    /// What peers served, where that differed from what the same peer served before.
    pub(crate) served: Vec<Served>,
}

impl Name {
    /// What a peer served last.
    pub(crate) fn at(&self, peer: usize) -> Option<&Served> {
        self.served.iter().rfind(|served| served.peer == peer)
    }
}

/// A certificate that a peer served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub(crate) peer: usize,
    /// The last handshake that showed this.
    pub(crate) span: Span,
    /// `None`: not a certificate of the authority for this name.
    pub(crate) serial: Option<u64>,
}

/// A wait for peers to serve a certificate, at a time when nothing should keep them from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    pub(crate) name: String,
    pub(crate) span: Span,
    /// Peers that did not serve the newest certificate when the wait ended.
    pub(crate) late: Vec<usize>,
}

/// The joining and departure of a temporary member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuestMembership {
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    /// From when it had its vote until it began to go.
    pub(crate) settled: Option<(Timestamp, Timestamp)>,
    /// In which way it went.
    pub(crate) how: String,
    /// What did not come to its end.
    pub(crate) problem: Option<String>,
}

/// A request to the model, on the quota of a team.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Completion {
    pub(crate) team: usize,
    pub(crate) peer: usize,
    pub(crate) stream: bool,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) delivery: Delivery,
}

impl Completion {
    pub(crate) fn tokens(&self) -> usize {
        if let Delivery::Tokens(tokens) = self.delivery { tokens } else { 0 }
    }
}

impl fmt::Display for Completion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { team, peer, start, end, .. } = self;
        write!(formatter, "[{start} to {end}, peer {}] team {team}", peer + 1)
    }
}

/// What came of a request to the model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Delivery {
    /// Of question and answer together.
    Tokens(usize),
    /// Refused for good.
    Spent,
    /// Refused while other requests hold the rest of the quota.
    Reserved,
    NoQuorum,
    /// No whole answer.
    Lost,
    /// An answer that nobody should get here.
    Wrong(String),
}

/// The outcomes of the requests through the plugin or the firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardResults {
    /// Harmless requests that were served, and forbidden ones that were refused, by peer.
    pub(crate) served: Vec<u64>,
    pub(crate) refused: Vec<u64>,
    pub(crate) losses: Vec<Loss>,
    /// What reached the server and should not have.
    pub(crate) breaches: Vec<(Timestamp, String)>,
}

/// The outcomes of the purges or the logouts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevocationResults {
    /// Acknowledged revocations of what had worked at every peer.
    pub(crate) effective: u64,
    /// Attempts to use something after its revocation, and those of them that have succeeded.
    pub(crate) tried: usize,
    pub(crate) survivors: Vec<Survivor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survivor {
    pub(crate) peer: usize,
    pub(crate) revoked: Span,
    pub(crate) used: Span,
    /// The peer has acknowledged the revocation, or the acknowledgement names it.
    pub(crate) is_vouched: bool,
}

/// The outcomes of the requests to servers that have an owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelayResults {
    pub(crate) paths: Vec<RelayPath>,
    /// Wrong responses and repeated requests.
    pub(crate) breaches: Vec<(Timestamp, String)>,
}

/// The requests through `peer` to the server of `owner`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelayPath {
    pub(crate) peer: usize,
    pub(crate) owner: usize,
    pub(crate) served: usize,
    /// The peer whose process held each connection to the server.
    pub(crate) connections: Vec<(Timestamp, usize)>,
    pub(crate) losses: Vec<Loss>,
}

/// The outcomes of the reloads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReloadResults {
    pub(crate) acknowledged: Vec<Reload>,
    pub(crate) failures: Vec<Loss>,
}

/// Whether a new setting applied to one connection before and after its reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reload {
    pub(crate) peer: usize,
    pub(crate) at: Timestamp,
    pub(crate) was_active: bool,
    pub(crate) is_active: bool,
}

/// One line of the file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Record {
    Plan(Plan),
    Trouble(FaultPeriod),
    Outage(Outage),
    Operation(Operation),
    Changes(MergedHistory),
    Answered(Vec<u64>),
    Timings(Vec<Timing>),
    Role(RoleChange),
    Loss(Loss),
    Add(Add),
    Listed(SetRead),
    Told(WatchEvent),
    Passed(Admission),
    Visit(SessionRequest),
    Seen(VersionChange),
    Certificates(Certificates),
    Stay(GuestMembership),
    Holding(AddressChange),
    Completion(Completion),
    Guarded(Guard, GuardResults),
    Revoked(Revocation, RevocationResults),
    Relays(RelayResults),
    Reloads(ReloadResults),
    Protocol(Protocol, ProtocolResults),
    Survey(Survey),
    Stall(Span),
    Calm(Calm),
    Round(Round),
    Offer(OfferedLoad),
    Sparse(SparseLoad),
    SlowLimits(SlowLimitResults),
    Learned(LearnedSession),
    BeforeRestart(FinalState),
    End(FinalState),
}

/// All records of a run, by kind.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct History {
    pub(crate) plan: Plan,
    pub(crate) troubles: Vec<FaultPeriod>,
    pub(crate) outages: Vec<Outage>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) changes: MergedHistory,
    /// Proxied requests that were answered, by peer.
    pub(crate) answered: Vec<u64>,
    /// The times of those requests.
    pub(crate) timings: Vec<Timing>,
    pub(crate) roles: Vec<RoleChange>,
    pub(crate) losses: Vec<Loss>,
    pub(crate) adds: Vec<Add>,
    pub(crate) lists: Vec<SetRead>,
    pub(crate) told: Vec<WatchEvent>,
    pub(crate) passed: Vec<Admission>,
    pub(crate) visits: Vec<SessionRequest>,
    pub(crate) seen: Vec<VersionChange>,
    pub(crate) certificates: Certificates,
    pub(crate) stays: Vec<GuestMembership>,
    pub(crate) holdings: Vec<AddressChange>,
    /// In the order of their ends.
    pub(crate) completions: Vec<Completion>,
    pub(crate) guarded: BTreeMap<Guard, GuardResults>,
    pub(crate) revoked: BTreeMap<Revocation, RevocationResults>,
    pub(crate) relays: RelayResults,
    pub(crate) reloads: ReloadResults,
    pub(crate) protocols: BTreeMap<Protocol, ProtocolResults>,
    pub(crate) surveys: Vec<Survey>,
    /// When this program did not run.
    pub(crate) stalls: Vec<Span>,
    pub(crate) calms: Vec<Calm>,
    pub(crate) rounds: Vec<Round>,
    pub(crate) offers: Vec<OfferedLoad>,
    pub(crate) sparse_loads: Vec<SparseLoad>,
    pub(crate) slow_limits: SlowLimitResults,
    pub(crate) learned: Vec<LearnedSession>,
    /// What the peers agreed on after the load, before all were restarted.
    pub(crate) before_restart: Vec<FinalState>,
    pub(crate) ends: Vec<FinalState>,
}

impl History {
    /// When the last record ended.
    pub(crate) fn end(&self) -> Timestamp {
        let operations = self.operations.iter().map(|operation| operation.end);
        let troubles = self.troubles.iter().map(|trouble| trouble.to);
        let passed = self.passed.iter().map(|passed| passed.end);
        operations.chain(troubles).chain(passed).max().unwrap_or_default()
    }

    /// When a peer could not respond: its outages, and the liveness rounds for all of which it was paused.
    pub(crate) fn absences(&self) -> Vec<Outage> {
        let paused = self.rounds.iter().filter(|round| round.fault.harm == Impairment::Pause);
        let pauses = paused.flat_map(|round| {
            let (from, to) = (round.span.from, Some(round.span.to));
            round.unreachable.iter().map(move |&peer| Outage { peer, from, to, graceful: false })
        });
        self.outages.iter().copied().chain(pauses).collect()
    }

    fn add(&mut self, record: Record) {
        match record {
            Record::Plan(plan) => self.plan = plan,
            Record::Trouble(one) => self.troubles.push(one),
            Record::Outage(one) => self.outages.push(one),
            Record::Operation(one) => self.operations.push(one),
            Record::Changes(changes) => self.changes = changes,
            Record::Answered(answered) => self.answered = answered,
            Record::Timings(all) => self.timings = all,
            Record::Role(one) => self.roles.push(one),
            Record::Loss(one) => self.losses.push(one),
            Record::Add(one) => self.adds.push(one),
            Record::Listed(one) => self.lists.push(one),
            Record::Told(one) => self.told.push(one),
            Record::Passed(one) => self.passed.push(one),
            Record::Visit(one) => self.visits.push(one),
            Record::Seen(one) => self.seen.push(one),
            Record::Certificates(all) => self.certificates = all,
            Record::Stay(one) => self.stays.push(one),
            Record::Holding(one) => self.holdings.push(one),
            Record::Completion(one) => self.completions.push(one),
            Record::Guarded(guard, seen) => drop(self.guarded.insert(guard, seen)),
            Record::Revoked(kind, seen) => drop(self.revoked.insert(kind, seen)),
            Record::Relays(all) => self.relays = all,
            Record::Reloads(all) => self.reloads = all,
            Record::Protocol(protocol, seen) => drop(self.protocols.insert(protocol, seen)),
            Record::Survey(one) => self.surveys.push(one),
            Record::Stall(one) => self.stalls.push(one),
            Record::Calm(one) => self.calms.push(one),
            Record::Round(one) => self.rounds.push(one),
            Record::Offer(one) => self.offers.push(one),
            Record::Sparse(one) => self.sparse_loads.push(one),
            Record::SlowLimits(all) => self.slow_limits = all,
            Record::Learned(one) => self.learned.push(one),
            Record::BeforeRestart(one) => self.before_restart.push(one),
            Record::End(one) => self.ends.push(one),
        }
    }

    fn records(self) -> impl Iterator<Item = Record> {
        [Record::Plan(self.plan)]
            .into_iter()
            .chain(self.troubles.into_iter().map(Record::Trouble))
            .chain(self.outages.into_iter().map(Record::Outage))
            .chain(self.operations.into_iter().map(Record::Operation))
            .chain([Record::Changes(self.changes), Record::Answered(self.answered)])
            .chain([Record::Timings(self.timings)])
            .chain(self.roles.into_iter().map(Record::Role))
            .chain(self.losses.into_iter().map(Record::Loss))
            .chain(self.adds.into_iter().map(Record::Add))
            .chain(self.lists.into_iter().map(Record::Listed))
            .chain(self.told.into_iter().map(Record::Told))
            .chain(self.passed.into_iter().map(Record::Passed))
            .chain(self.visits.into_iter().map(Record::Visit))
            .chain(self.seen.into_iter().map(Record::Seen))
            .chain([Record::Certificates(self.certificates)])
            .chain(self.stays.into_iter().map(Record::Stay))
            .chain(self.holdings.into_iter().map(Record::Holding))
            .chain(self.completions.into_iter().map(Record::Completion))
            .chain(self.guarded.into_iter().map(|(guard, seen)| Record::Guarded(guard, seen)))
            .chain(self.revoked.into_iter().map(|(kind, seen)| Record::Revoked(kind, seen)))
            .chain([Record::Relays(self.relays), Record::Reloads(self.reloads)])
            .chain(self.protocols.into_iter().map(|(one, seen)| Record::Protocol(one, seen)))
            .chain(self.surveys.into_iter().map(Record::Survey))
            .chain(self.stalls.into_iter().map(Record::Stall))
            .chain(self.calms.into_iter().map(Record::Calm))
            .chain(self.rounds.into_iter().map(Record::Round))
            .chain(self.offers.into_iter().map(Record::Offer))
            .chain(self.sparse_loads.into_iter().map(Record::Sparse))
            .chain([Record::SlowLimits(self.slow_limits)])
            .chain(self.learned.into_iter().map(Record::Learned))
            .chain(self.before_restart.into_iter().map(Record::BeforeRestart))
            .chain(self.ends.into_iter().map(Record::End))
    }

    /// Writes one record a line.
    pub(crate) fn write(self, path: &Path) -> anyhow::Result<()> {
        let write = || {
            let mut file = BufWriter::new(std::fs::File::create(path)?);
            for record in self.records() {
                serde_json::to_writer(&mut file, &record)?;
                file.write_all(b"\n")?;
            }
            file.flush()?;
            anyhow::Ok(())
        };
        write().with_context(|| format!("writing {}", path.display()))
    }

    /// Reads what [`History::write`] has written.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let file = std::fs::File::open(path)
            .with_context(|| format!("opening {}: `run` writes such a file", path.display()))?;
        let mut history = Self::default();
        for (number, line) in (1..).zip(BufReader::new(file).lines()) {
            let record: Record = serde_json::from_str(&line?)
                .with_context(|| format!("{}, line {number}: invalid record", path.display()))?;
            history.add(record);
        }
        Ok(history)
    }
}

/// Gathers the records of all who take part in a run.
pub(crate) struct Journal(Mutex<History>);

impl Journal {
    pub(crate) fn new(plan: Plan) -> Self {
        Self(Mutex::new(History { answered: vec![0; plan.peers], plan, ..History::default() }))
    }

    /// For a moment, to add to it or to look at it.
    pub(crate) fn open(&self) -> MutexGuard<'_, History> {
        self.0.lock()
    }

    /// How much has been done, in a line.
    pub(crate) fn progress(&self) -> String {
        let history = self.open();
        let answered: u64 = history.answered.iter().sum();
        let counts = [
            (history.operations.len(), "operations on registers"),
            (usize::try_from(answered).unwrap_or(usize::MAX), "requests served"),
            (history.adds.len(), "elements"),
            (history.told.len(), "changes watched"),
            (history.passed.len(), "requests within the limit"),
            (history.visits.len(), "session requests"),
            (history.learned.len(), "sessions learned"),
            (history.seen.len(), "versions of the provider"),
            (history.certificates.names.len(), "names with certificates"),
            (history.stays.len(), "guests"),
            (
                history.holdings.iter().filter(|it| it.holds).count(),
                "takeovers of floating addresses",
            ),
            (history.completions.len(), "requests to the model"),
            (history.relays.paths.iter().map(|path| path.served).sum(), "requests relayed"),
            (history.reloads.acknowledged.len(), "reloads"),
            (history.protocols.values().map(|seen| seen.timings.len()).sum(), "streams over TLS"),
        ];
        let done = counts.into_iter().filter(|(count, _)| *count > 0);
        done.map(|(count, what)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Condition};

    #[test]
    fn a_history_comes_back_from_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        let journal = Journal::new(Plan::default());
        let (start, end) = (Timestamp(3), Timestamp(9));
        journal.open().operations.push(Operation {
            client: 1,
            peer: 2,
            register: 0,
            action: Action::Write { value: 7, condition: Condition::At(4) },
            start,
            end,
            outcome: Outcome::Fail { reason: "412 </script>".to_owned(), current: Some(5) },
        });
        journal.open().passed.push(Admission { peer: 1, start, end });
        let routers = Some(vec!["register-1".to_owned()]);
        journal.open().told.push(WatchEvent { watcher: 0, peer: 1, at: end, revision: 8, routers });
        let history = journal.open().clone();
        history.clone().write(&path).unwrap();
        assert_eq!(History::read(&path).unwrap(), history);
        assert_eq!(history.end(), end);
    }

    #[test]
    fn a_line_that_is_no_record_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        std::fs::write(&path, "{\"answered\":[1]}\n{}\n").unwrap();
        assert!(format!("{:#}", History::read(&path).unwrap_err()).contains("line 2"));
    }
}
