//! `/api/maintenance`: takes routers out of service on all peers, and puts them back.

use std::collections::BTreeSet;

use http::StatusCode;
use pontoon_cluster::{Expected, PatchDocument, Reply};
use pontoon_config::decode::nearest_of;
use pontoon_control::plan::maintenance::{DOCUMENT, notices};
use pontoon_control::providers::hosts;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use pontoon_middleware::maintenance::Notice;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::parts::{ApiRequest, ApiState};
use super::{certificates, json_response};

const NOTICE_BYTES_MAX: usize = 16 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MaintenanceRequest {
    message: String,
    allow: Vec<String>,
}

/// A router that is in maintenance.
#[derive(Serialize, JsonSchema)]
pub(super) struct MaintenanceNotice {
    router: String,
    message: String,
    /// Clients that still reach the service.
    allow: Vec<String>,
    by: String,
    since: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct MaintenanceSwitch {
    router: String,
    maintenance: bool,
}

/// The one of `known` that `name` stands for. Its provider can be left out if there is no doubt.
fn resolve(name: &str, known: &BTreeSet<String>) -> Result<Option<String>, Problem> {
    let fitting: Vec<_> = known
        .iter()
        .filter(|it| *it == name || it.rsplit_once('@').is_some_and(|(short, _)| short == name))
        .cloned()
        .collect();
    if fitting.len() > 1 {
        return Err(Problem::new(
            StatusCode::CONFLICT,
            format!("`{name}` is ambiguous: write `{}`", fitting.join("` or `")),
        ));
    }
    Ok(fitting.into_iter().next())
}

impl ApiState {
    pub(super) fn maintenance(&self) -> Response {
        let document = self.parts.store.document(DOCUMENT).unwrap_or_default();
        let shown = notices(&document).map(|(router, Notice { message, allow, by, since })| {
            MaintenanceNotice { router: router.to_string(), message, allow, by, since }
        });
        json_response(StatusCode::OK, &shown.collect::<Vec<_>>())
    }

    /// Routers as they are written, not the copies that entry points make.
    fn router_named(&self, name: &str) -> Result<String, Problem> {
        let now = self.parts.readiness.view.load();
        let known = now
            .sources
            .iter()
            .flat_map(|(provider, source)| {
                source.routers.keys().map(move |short| format!("{short}@{provider}"))
            })
            .collect();
        let merged =
            hosts::State::stored(&self.parts.store.documents()).merged_name("http/routers", name);
        resolve(merged.as_deref().unwrap_or(name), &known)?.ok_or_else(|| {
            let nearest = nearest_of(
                name,
                known.iter().flat_map(|it| [it.as_str(), it.split('@').next().unwrap_or_default()]),
            );
            let hint = nearest.map(|it| format!("; did you mean `{it}`?")).unwrap_or_default();
            Problem::not_found(format!("no HTTP router is named `{name}`{hint}"))
        })
    }

    pub(super) async fn switch_maintenance(
        &self,
        asked: &ApiRequest,
        is_on: bool,
    ) -> Result<Response, Problem> {
        let revision = self.replica().linearizable().await?;
        self.parts.readiness.view.reached(revision, self.parts.timeout).await;
        let (name, mut patch) = (
            asked.values.text(0),
            PatchDocument { provider: DOCUMENT.to_owned(), ..PatchDocument::default() },
        );
        let document = self.parts.store.document(DOCUMENT).unwrap_or_default();
        // A router may have been deleted during its maintenance.
        let closed = resolve(&name, &document.entries.keys().map(ToString::to_string).collect())
            .ok()
            .flatten()
            .filter(|_| !is_on);
        let router = closed.map_or_else(|| self.router_named(&name), Ok)?;
        if is_on {
            patch.set.push((router.clone(), notice(asked)?.into(), Expected::Any));
        } else {
            patch.delete.push((router.clone(), Expected::Any));
        }
        let revision = match self.parts.store.patch(patch, &asked.head.author).await? {
            Reply::Refused { reason, .. } => {
                return Err(Problem::rejected(&reason));
            }
            _ => self.parts.store.documents().revision,
        };
        Ok(json_response(
            StatusCode::OK,
            &self
                .with_progress(
                    &asked.head.query,
                    revision,
                    MaintenanceSwitch { router, maintenance: is_on },
                )
                .await,
        ))
    }
}

fn notice(asked: &ApiRequest) -> Result<Vec<u8>, Problem> {
    let invalid = |problem: &dyn std::fmt::Display| {
        Problem::bad_request(format!("{problem}; nothing was changed"))
    };
    let MaintenanceRequest { message, allow } = if asked.body.is_empty() {
        MaintenanceRequest::default()
    } else {
        serde_json::from_slice(&asked.body).map_err(|error| invalid(&error))?
    };
    let notice = Notice {
        message,
        allow,
        by: asked.head.author.clone(),
        since: certificates::instant(certificates::now()),
    };
    notice.build().map_err(|error| invalid(&error))?;
    let bytes = serde_json::to_vec(&notice).ok().filter(|bytes| bytes.len() <= NOTICE_BYTES_MAX);
    bytes.ok_or_else(|| {
        invalid(&"the message exceeds 16 kB: serve a page with the middleware `errors` instead")
    })
}
