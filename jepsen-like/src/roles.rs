//! Records the role of each peer, for the lanes of the report. No checker depends on it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::client::Status;
use crate::history::Timestamp;
use crate::page::model::Role;
use crate::workload::RunContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoleChange {
    pub(crate) peer: usize,
    pub(crate) at: Timestamp,
    pub(crate) role: Role,
}

/// Polls one peer until the task is dropped.
pub(crate) async fn record(peer: usize, setting: RunContext) {
    let mut last = None;
    loop {
        let at = setting.clock.now();
        let role = role(setting.client.status_within(STATUS_TIMEOUT, peer).await);
        if last.replace(role) != Some(role) {
            setting.journal.open().roles.push(RoleChange { peer, at, role });
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn role(status: Option<Status>) -> Role {
    match status {
        None => Role::Down,
        Some(Status { leader: None, .. }) => Role::Leaderless,
        Some(Status { leader: Some(leader), name, .. }) if leader == name => Role::Leader,
        Some(_) => Role::Follower,
    }
}
