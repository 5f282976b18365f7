//! `POST /api/webhooks/test`: sends a test message from this peer.

use std::sync::Arc;

use futures_util::future::join_all;
use http::StatusCode;
use pontoon_base::{clock, date};
use pontoon_feature::api::{Access, Call, Outcome, Problem, Route, json_response};
use pontoon_feature::problems::{ProblemObject, ReportedProblem};
use pontoon_settings::Webhook;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::message::{Event, Message, Transition};
use crate::{Webhooks, digest, receiver};

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct WebhookTest {
    pub name: String,
    /// Null if the receiver has accepted the message.
    pub error: Option<String>,
}

pub(crate) fn routes(webhooks: &Arc<Webhooks>) -> Vec<Route> {
    vec![
        Route::new("POST", "/api/webhooks/test", Access::Owner, webhooks, test)
            .returns::<Vec<WebhookTest>>(),
    ]
}

async fn test(_: Arc<Webhooks>, call: Call) -> Outcome {
    if let Some(other) = call.query.names().find(|name| *name != "name") {
        return Err(Problem::bad_request(format!(
            "this endpoint accepts `name`, not `{other}`; nothing was sent"
        )));
    }
    let mut all = call.context.settings.borrow().notifications.clone().unwrap_or_default().webhooks;
    if all.is_empty() {
        return Err(Problem::not_found(
            "this peer has no webhook: add `notifications.webhooks`, and run `pontoon reload`",
        ));
    }
    if let Some(wanted) = call.query.get("name") {
        let known = all.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        all.retain(|name, _| name == wanted);
        if all.is_empty() {
            return Err(Problem::not_found(format!(
                "there is no webhook `{wanted}`; there are: {known}"
            )));
        }
    }
    let results =
        join_all(all.into_iter().map(|(name, options)| send(&call.context.name, name, options)))
            .await;
    Ok(json_response(StatusCode::OK, &results))
}

async fn send(peer: &str, name: String, options: Webhook) -> WebhookTest {
    let (id, time) = (
        digest(format!("{peer}/{name}/{:?}", clock::now())),
        date::rfc3339(clock::now().as_secs()),
    );
    let problem = ReportedProblem {
        id: id.clone(),
        kind: "test".to_owned(),
        object: ProblemObject { kind: "webhooks".to_owned(), name: name.clone(), protocol: None },
        peers: [peer.to_owned()].into(),
        title: format!("The webhook {name} works"),
        since: time.clone(),
        ..ReportedProblem::default()
    };
    let message = Message::new(
        peer,
        vec![Event { id, transition: Transition::Test, time, problem, number: 0 }],
    );
    WebhookTest {
        name,
        error: receiver::send(&options, &message).await.err().map(|error| error.to_string()),
    }
}
