//! `/api/plugins`, `/api/waf` and `/api/geoip`: what plugins and firewalls do on all peers, and the installation of their files.

use http::StatusCode;
use pontoon_ai_formats::json::set;
use pontoon_control::documents::PublishError;
use pontoon_http::{Response, geo};
use pontoon_plugins::{Error, Upload};
use serde_json::json;

use super::answer;
use super::parts::{Asked, Head, Inner};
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
        let plugins = &self.parts.plugins;
        let set = plugins.install(upload(asked)?).await?;
        Ok(answer(
            StatusCode::OK,
            &json!({"ruleSet": set.describe(), "applied": plugins.has_rule_set(&set.origin)}),
        ))
    }

    /// The databases of this peer, and with `address` what they say about that.
    pub(super) fn databases(&self, head: &Head) -> Result<Response, Problem> {
        let databases = &self.parts.plugins.loaded.databases;
        let mut all = json!({"databases": databases.describe(), "errors": databases.errors()});
        if let Some(text) = head.query.get("address") {
            let address = text
                .trim()
                .parse()
                .map_err(|_error| Problem::bad_request(format!("`{text}` is not an IP address")))?;
            let country = geo::COUNTRIES.get(address);
            set(
                &mut all,
                "found",
                json!({"country": country.as_ref().map(geo::Country::as_str), "asn": geo::NETWORKS.get(address)}),
            );
        }
        Ok(answer(StatusCode::OK, &all))
    }

    pub(super) async fn install_database(&self, asked: &Asked) -> Result<Response, Problem> {
        let plugins = &self.parts.plugins;
        let applied = plugins.install_database(upload(asked)?).await?;
        Ok(answer(
            StatusCode::OK,
            &json!({"databases": plugins.loaded.databases.describe(), "applied": applied}),
        ))
    }
}

fn upload(asked: &Asked) -> Result<Upload<'_>, Problem> {
    let url = asked.head.query.get("url");
    let Some(sha256) =
        asked.head.query.get("sha256").filter(|_| url.is_some() == asked.body.is_empty())
    else {
        return Err(Problem::bad_request(
            "give `sha256`, and either `url` or the file as the body",
        ));
    };
    Ok(Upload {
        sha256: sha256.to_owned().try_into()?,
        url,
        sent: asked.body.clone(),
        author: &asked.head.author,
    })
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Publish(PublishError::Propose(error)) => return error.into(),
            Error::OwnRules | Error::OwnDatabases => StatusCode::CONFLICT,
            Error::Download { .. } => StatusCode::BAD_GATEWAY,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}
