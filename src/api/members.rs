//! `POST /cluster/{join,leave,remove,promote,demote,transfer,publish-files}`: who is in the cluster, and whose files apply.

use http::StatusCode;
use pontoon_cluster::MemberChange;
use pontoon_control::documents::PublishError;
use pontoon_control::providers::files;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use schemars::JsonSchema;
use serde::Serialize;

use super::json_response;
use super::parts::{ApiState, RequestHead};

/// What is wished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberAction {
    Join,
    Leave,
    Remove,
    Promote,
    Demote,
    Transfer,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct PublishedFiles {
    /// Whose files are now active.
    peer: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Joined {
    #[serde(rename = "joined")]
    name: String,
    /// `voter` or `learner`.
    role: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Leaving {
    leaving: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct MembersChanged {
    /// False for a dry run.
    changed: bool,
    leader: Option<String>,
}

impl ApiState {
    /// `POST /cluster/publish-files`
    pub(super) async fn publish_files(&self, head: &RequestHead) -> Result<Response, Problem> {
        self.cluster()?;
        let conflict = |detail: &str| Problem::new(StatusCode::CONFLICT, detail);
        let files = self
            .parts
            .files
            .as_ref()
            .ok_or_else(|| conflict("this peer has no `providers.file`"))?;
        let revision = files.publish().await.map_err(|error| match error {
            files::Error::Publish(PublishError::Propose(error)) => error.into(),
            error => conflict(&error.to_string()),
        })?;
        Ok(json_response(
            StatusCode::OK,
            &self
                .with_progress(
                    &head.query,
                    revision,
                    PublishedFiles { peer: self.parts.name.clone() },
                )
                .await,
        ))
    }

    /// Any peer takes these calls. `join` and `leave` are about the peer that is asked; the others name one.
    pub(super) async fn change_members(
        &self,
        action: MemberAction,
        head: &RequestHead,
    ) -> Result<Response, Problem> {
        let cluster = self.cluster()?;
        let name = head.query.get("name").map(ToOwned::to_owned);
        let dry = head.query.get("dryRun") == Some("true");
        let named = || {
            name.clone().ok_or_else(|| Problem::bad_request("`name` is missing: the peer's name"))
        };
        let change = match action {
            MemberAction::Join => {
                let addresses = head.query.all("address");
                cluster.join(addresses.into_iter().map(ToOwned::to_owned).collect()).await?;
                let role = if cluster.joins_as_learner() { "learner" } else { "voter" };
                return Ok(json_response(
                    StatusCode::OK,
                    &Joined { name: cluster.status().name, role },
                ));
            }
            MemberAction::Leave => {
                let own = cluster.status().name;
                if name.is_some_and(|name| name != own) {
                    let detail =
                        format!("`{own}` was asked to leave: use `remove` for another peer");
                    return Err(Problem::bad_request(detail));
                }
                // What would lose the quorum is refused before anything is drained.
                cluster.change(MemberChange::Remove(own.clone()), true).await?;
                if dry {
                    let answered =
                        MembersChanged { changed: false, leader: cluster.status().leader };
                    return Ok(json_response(StatusCode::OK, &answered));
                }
                self.parts.leave.cancel();
                return Ok(json_response(StatusCode::ACCEPTED, &Leaving { leaving: own }));
            }
            MemberAction::Remove => MemberChange::Remove(named()?),
            MemberAction::Promote => MemberChange::Promote(named()?),
            MemberAction::Demote => MemberChange::Demote(named()?),
            MemberAction::Transfer => MemberChange::Transfer(name),
        };
        cluster.change(change, dry).await?;
        let leader = cluster.status().leader;
        Ok(json_response(StatusCode::OK, &MembersChanged { changed: !dry, leader }))
    }
}
