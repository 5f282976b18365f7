//! `/api/plugins` and `/api/waf`: what plugins and firewalls do on all peers, and the installation of a rule set.

use http::StatusCode;
use pontoon_control::documents::PublishError;
use pontoon_http::Response;
use pontoon_plugins::Error;
use serde_json::json;

use super::answer;
use super::parts::{Asked, Inner};
use super::problem::Problem;

impl Inner {
    pub(super) async fn plugins(&self) -> Response {
        answer(StatusCode::OK, &json!(self.parts.plugins.usage().await))
    }

    pub(super) async fn firewalls(&self) -> Response {
        let (incidents, proposals) = self.parts.plugins.latest().await;
        let firewalls = &self.parts.plugins.loaded.firewalls;
        let rule_set = match &**firewalls.rule_set.load() {
            Ok(set) => set.describe(),
            Err(reason) => json!({ "missing": reason }),
        };
        let all = json!({"ruleSet": rule_set, "middlewares": firewalls.describe(), "incidents": incidents, "proposals": proposals});
        answer(StatusCode::OK, &all)
    }

    pub(super) async fn incident(&self, id: &str) -> Result<Response, Problem> {
        let detail = "no reachable peer knows this id: each keeps its last 4096 blocked requests until it exits. The \
                      ids of plugin failures are in the log";
        let found = self.parts.plugins.incident(&id.trim().to_ascii_lowercase()).await;
        Ok(answer(StatusCode::OK, &json!(found.ok_or_else(|| Problem::not_found(detail))?)))
    }

    pub(super) async fn install_rules(&self, asked: &Asked) -> Result<Response, Problem> {
        let (head, plugins) = (&asked.head, &self.parts.plugins);
        let url = head.query.get("url");
        let Some(sha256) =
            head.query.get("sha256").filter(|_| url.is_some() == asked.body.is_empty())
        else {
            return Err(Problem::bad_request(
                "give `sha256`, and either `url` or the archive as the body",
            ));
        };
        let set = plugins
            .install(sha256.to_owned().try_into()?, url, asked.body.clone(), &head.author)
            .await?;
        Ok(answer(
            StatusCode::OK,
            &json!({"ruleSet": set.describe(), "applied": plugins.has_rule_set(&set.origin)}),
        ))
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Publish(PublishError::Propose(error)) => return error.into(),
            Error::OwnRules => StatusCode::CONFLICT,
            Error::Download { .. } => StatusCode::BAD_GATEWAY,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}
