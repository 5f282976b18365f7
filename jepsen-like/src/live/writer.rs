//! Writes and reads one register through every peer. It is a middleware that no router uses, so it routes nothing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Run;
use super::cluster::{self, Cluster, Peer};
use crate::checker::{linearizable, registers};
use crate::history::{Action, Condition, Operation, Outcome};

pub(super) const REGISTER: &str = "pontoon-jepsen-register";
/// Holds the number of the newest run, by which an earlier one notices that it is not alone.
pub(super) const CLAIM: &str = "pontoon-jepsen-run";
/// The cluster keeps 1,000 changes for `pontoon config rollback`, and most of them must remain the operator's.
pub(super) const WRITES_MAX: usize = 200;
/// What a fault takes besides its own length, for spreading the writes over the run.
const RECOVERY_ESTIMATE: Duration = Duration::from_secs(5);
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The value with which [`begin`] creates the register.
const FIRST_VALUE: u64 = 1;
/// Longer than a peer waits for a quorum.
const TIMEOUT: Duration = Duration::from_secs(12);

/// Replaces what an aborted run has left.
pub(super) async fn begin(run: &Run) -> anyhow::Result<()> {
    let peer = run.cluster.peers.first().context("the cluster has no peer")?;
    put(peer, CLAIM, run.id, &[]).await?;
    let write = Action::Write { value: FIRST_VALUE, condition: Condition::Any };
    let first = operate(run, 0, write).await;
    ensure!(matches!(first, Outcome::Ok { .. }), "the first write has failed: {first:?}");
    Ok(())
}

/// Whether another run has begun since this one did.
pub(super) async fn is_displaced(run: &Run) -> anyhow::Result<bool> {
    let mut result = Ok(false);
    for peer in &run.cluster.peers {
        result = get(peer, CLAIM).await.map(|id| id != run.id);
        if result.is_ok() {
            break;
        }
    }
    result.with_context(|| format!("reading the middleware {CLAIM}"))
}

/// Alternates between a write and a read until `stop`. An operation in flight is completed, so that the history has it.
pub(super) async fn keep_writing(run: Arc<Run>, peer: usize, stop: CancellationToken) {
    let peers = run.cluster.peers.len();
    // `begin` and `remove` take three.
    let writes = (WRITES_MAX - 3) / peers;
    let length = (run.options.fault_seconds + RECOVERY_ESTIMATE).mul_f64(run.steps() as f64);
    let pause = length.div_f64(writes.max(1) as f64).max(WRITE_INTERVAL_MIN) / 2;
    for turn in 0_usize.. {
        let value = u64::try_from(2 + turn * peers + peer).unwrap_or(u64::MAX);
        let is_write = turn % 2 == 0 && turn / 2 < writes;
        let write = Action::Write { value, condition: Condition::Any };
        operate(&run, peer, if is_write { write } else { Action::Read }).await;
        if stop.run_until_cancelled(sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// Reads the register through every peer of a cluster that has recovered, and returns those that cannot.
pub(super) async fn read_everywhere(run: &Run) -> Vec<String> {
    let mut wrong = Vec::new();
    for (number, peer) in run.cluster.peers.iter().enumerate() {
        if let Outcome::Fail { reason, .. } = operate(run, number, Action::Read).await {
            wrong.push(format!(
                "registers: {} cannot read after the last fault: {reason}",
                peer.name
            ));
        }
    }
    wrong
}

/// Reads do not tell their revision, so `registers` judges the writes, and `linearizable` the values of all operations.
pub(super) fn check(operations: &[Operation]) -> Vec<String> {
    let writes: Vec<Operation> =
        operations.iter().filter(|it| it.action != Action::Read).cloned().collect();
    let by_revision = registers::check(&writes).into_iter().map(|it| format!("registers: {it}"));
    let by_value = linearizable::check(operations).into_iter();
    by_revision.chain(by_value.map(|it| format!("linearizable: {it}"))).collect()
}

/// Removes both objects, whichever run has written them, through the first peer that can.
pub(super) async fn remove(cluster: &Cluster) -> anyhow::Result<()> {
    let patch =
        json!({ "http": { "middlewares": { (REGISTER): null, (CLAIM): null } } }).to_string();
    let mut errors = Vec::new();
    for peer in &cluster.peers {
        match peer.machine.proxy(&["config", "patch", "-"], &patch, TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error) => errors.push(format!("{}: {error:#}", peer.name)),
        }
    }
    bail!("{REGISTER} and {CLAIM} may remain; run again with --cleanup ({})", errors.join("; "))
}

async fn operate(run: &Run, number: usize, action: Action) -> Outcome {
    let peer = run.cluster.peers.get(number).expect("the number is a peer's");
    let start = run.clock.now();
    let outcome = match action {
        Action::Write { value, .. } => match write_register(peer, value).await {
            Ok(revision) => Outcome::Ok { revision, value },
            // The exit status does not tell whether a failed write may have been applied.
            Err(error) => Outcome::Unknown { reason: format!("{error:#}") },
        },
        Action::Read => match get(peer, REGISTER).await {
            Ok(value) => Outcome::Ok { revision: 0, value },
            Err(error) => Outcome::Fail { reason: format!("{error:#}"), current: None },
        },
    };
    let end = run.clock.now();
    run.operations.lock().push(Operation {
        client: number,
        peer: number,
        register: 0,
        action,
        start,
        end,
        outcome: outcome.clone(),
    });
    outcome
}

/// A write that waits at a frozen peer can be applied after the run has ended. It must not create the register again.
async fn write_register(peer: &Peer, value: u64) -> anyhow::Result<u64> {
    let options: &[&str] = if value == FIRST_VALUE { &[] } else { &["--if-match", "*"] };
    put(peer, REGISTER, value, options).await
}

/// Returns the revision.
async fn put(peer: &Peer, name: &str, value: u64, options: &[&str]) -> anyhow::Result<u64> {
    let object = json!({ "buffering": { "maxRequestBodyBytes": value } }).to_string();
    let path = format!("http/middlewares/{name}");
    let arguments = [&["config", "put", "-", &path], options].concat();
    let output = peer.machine.proxy(&arguments, &object, TIMEOUT).await?;
    let mut after = output.split_whitespace().skip_while(|word| *word != "revision");
    let revision = after.nth(1).and_then(|it| it.trim_matches([',', '.', ':', ';']).parse().ok());
    revision.with_context(|| format!("`pontoon config put` names no revision: {output}"))
}

async fn get(peer: &Peer, name: &str) -> anyhow::Result<u64> {
    let arguments = ["config", "get", &format!("http/middlewares/{name}")];
    let object: Value = cluster::json(&peer.machine.proxy(&arguments, "", TIMEOUT).await?)?;
    let value = object.pointer("/buffering/maxRequestBodyBytes").and_then(Value::as_u64);
    value.with_context(|| format!("{name} is not the harness's middleware"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    fn operation(second: u64, action: Action, revision: u64, value: u64) -> Operation {
        let (start, end) = (Timestamp::second(second), Timestamp::second(second + 1));
        let outcome = Outcome::Ok { revision, value };
        Operation { client: 0, peer: 0, register: 0, action, start, end, outcome }
    }

    #[test]
    fn a_lost_write_is_found_although_reads_have_no_revision() {
        let write = |value| Action::Write { value, condition: Condition::Any };
        let history = |read| {
            [
                operation(0, write(1), 7, 1),
                operation(2, write(2), 8, 2),
                operation(4, Action::Read, 0, read),
            ]
        };
        assert_eq!(check(&history(2)), Vec::<String>::new());
        assert!(check(&history(1))[0].starts_with("linearizable: "));
    }
}
