//! `mcp`: the Model Context Protocol over streamable HTTP, with policies.
//!
//! The id of a session gets the mark of its server in front, so any peer finds that server without asking another.

pub(crate) mod message;
mod policy;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use ::http::header::UPGRADE;
use ::http::{HeaderName, HeaderValue, StatusCode};
use pontoon_ai_formats::json::{self, text};
use pontoon_ai_formats::sse;
use pontoon_http::{Pinned, Request, Response};
use pontoon_middleware::{Next, Shared, because};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use self::policy::{Action, Policies, Policy};
use super::resource::{self, AudienceChecked, Resource, unauthorized};
use super::step::{Context, Halt, Place, Step};
use crate::body;
use crate::caller::Caller;
use crate::statistics::{Kind, Labels, Sample};
use crate::stream_filter::{Filter, Flow, filter};
use pontoon_identity::predicate::Facts;

const SESSION: HeaderName = HeaderName::from_static("mcp-session-id");
const VERSION: HeaderName = HeaderName::from_static("mcp-protocol-version");
/// SDKs for earlier revisions of the protocol close the whole session when one call gets an HTTP error.
const TOLERANT_VERSION: &[u8] = b"2026-07-28";
/// Codes of JSON-RPC.
const INVALID: i32 = -32_600;
const FORBIDDEN: i32 = -32_003;

/// Authorizes Model Context Protocol calls, and keeps a session on one server.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// Served at `/.well-known/oauth-protected-resource`. Default: none.
    resource_metadata: Option<resource::Options>,
    /// Rules for calls; the first match decides. Default: none.
    policies: Vec<Policy>,
    /// Action if no policy matches. `initialize`, `server/discover`, `ping`, notifications and listening for changed lists pass
    /// unless a policy denies them. Default: `deny` if there are policies.
    default_action: Option<Action>,
    /// Rules that `show` or `hide` list entries, by `mcp.params.name` or `mcp.params.uri`. Default: list what can be called.
    list_policies: Vec<Policy>,
    /// `show` or `hide`, if no list policy matches.
    list_default_action: Option<Action>,
    /// Rejects with a JSON-RPC error and 200, instead of 403. Default: only for a `MCP-Protocol-Version` before 2026-07-28.
    graceful_errors: Option<bool>,
}

pub(super) fn build(options: Options, context: &Context<'_>) -> Result<Shared, String> {
    let default = options.default_action.unwrap_or(if options.policies.is_empty() {
        Action::Allow
    } else {
        Action::Deny
    });
    for policy in options.policies.iter().chain(&options.list_policies) {
        if let Some(warning) = policy.matches.warning() {
            context.core.warn(warning);
        }
    }
    let policies = Policies::new(
        options.policies,
        default,
        options.list_policies,
        options.list_default_action,
    );
    let mcp = Mcp {
        place: Place::of(context),
        resource: options.resource_metadata.as_ref().map(Resource::new).transpose()?,
        policies: Arc::new(policies),
        graceful_errors: options.graceful_errors,
    };
    Ok(mcp.shared())
}

struct Mcp {
    place: Place,
    resource: Option<Resource>,
    policies: Arc<Policies>,
    graceful_errors: Option<bool>,
}

fn error(status: StatusCode, id: &Value, code: i32, message: &str) -> Response {
    let mut response = body::answer(
        body::JSON,
        json!({"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": message}})
            .to_string(),
    );
    *response.status_mut() = status;
    because(message.to_owned(), response)
}

/// Gives the server its own id back, and has the balancer choose that server.
fn pin(request: &mut Request) -> Option<()> {
    let (mark, own) = request.headers().get(SESSION)?.to_str().ok()?.split_once('~')?;
    let (server, own) =
        (u64::from_str_radix(mark, 16).ok().filter(|_| mark.len() == 16)?, own.parse().ok()?);
    request.extensions_mut().insert(Pinned(server));
    request.headers_mut().insert(SESSION, own);
    Some(())
}

impl Mcp {
    /// The response to a request for the metadata, or with a token that was issued for something else.
    fn intercept(&self, request: &Request) -> Option<Response> {
        let resource = self.resource.as_ref()?;
        resource.serve(request).or_else(|| {
            let claims = Caller::of(request.exchange()).claims?;
            let is_checked =
                request.exchange().record().notes.get() == Some(&AudienceChecked(true));
            let message = "the token is for another audience";
            (!is_checked && !resource.is_audience_of(&claims))
                .then(|| unauthorized(request, Some(resource), "invalid_token", message))
        })
    }

    fn denial_status(&self, request: &Request, id: &Value) -> StatusCode {
        let version = request.headers().get(VERSION);
        // Without an id, only the status can tell the client.
        let is_fragile =
            !id.is_null() && version.is_some_and(|version| version.as_bytes() < TOLERANT_VERSION);
        if self.graceful_errors.unwrap_or(is_fragile) {
            StatusCode::OK
        } else {
            StatusCode::FORBIDDEN
        }
    }

    async fn forward(
        &self,
        mut request: Request,
        next: Next<'_>,
        caller: Value,
    ) -> Result<Response, Halt> {
        if pin(&mut request).is_none() {
            // It matches no server, but makes the load balancer report the address that it has chosen.
            request.extensions_mut().insert(Pinned(0));
        }
        // Messages in a WebSocket would pass unseen.
        request.headers_mut().remove(UPGRADE);
        let exchange = request.exchange().clone();
        let mut response = next.run(request).await?;
        let address = response.extensions().get::<Pinned>().copied();
        let server = address.or_else(|| exchange.record().server_url.as_deref().map(Pinned::to));
        if let (Some(server), Some(id)) = (server, response.headers_mut().get_mut(SESSION))
            && let Ok(marked) = HeaderValue::try_from(
                [format!("{:016x}~", server.0).as_bytes(), id.as_bytes()].concat(),
            )
        {
            *id = marked;
        }
        if self.policies.allow_all() || response.status() != StatusCode::OK {
            return Ok(response);
        }
        let mut lists = Lists { policies: self.policies.clone(), caller };
        if body::is_stream(&response) {
            filter(&mut response, lists);
        } else if let Some(shown) = lists.shown(&body::of_response(&mut response).await?) {
            body::replace(&mut response, |_| shown.to_string().into());
        }
        Ok(response)
    }
}

impl Step for Mcp {
    async fn run(&self, mut request: Request, next: Next<'_>) -> Result<Response, Halt> {
        if let Some(response) = self.intercept(&request) {
            return Ok(response);
        }
        let bytes = body::of_request(&mut request, &body::MCP_BYTES_MAX).await?;
        let messages = match self.policies.messages(if bytes.is_empty() { b"[]" } else { &bytes }) {
            Ok(messages) => messages,
            Err(problem) => {
                return Ok(error(
                    StatusCode::BAD_REQUEST,
                    &Value::Null,
                    INVALID,
                    &problem.to_string(),
                ));
            }
        };
        body::forward(&mut request, bytes);
        let (Caller { key, claims, .. }, started) =
            (Caller::of(request.exchange()), request.exchange().started);
        let mut caller = json!({"jwt": claims, "key": key});
        let labels = messages.first().map(|message| Labels {
            kind: Kind::Mcp,
            model: text(&message["method"]).to_owned(),
            response_model: message.pointer("/params/name").map_or_default(text).to_owned(),
            ..Labels::default()
        });
        let refusal = messages.into_iter().find_map(|message| {
            let id = message.get("id").cloned().unwrap_or_default();
            json::set(&mut caller, "mcp", message);
            self.policies
                .refusal(Facts::of(&caller))
                .map(|reason| error(self.denial_status(&request, &id), &id, FORBIDDEN, reason))
        });
        json::set(&mut caller, "mcp", Value::Null);
        let (result, outcome) = match refusal {
            Some(refusal) => (Ok(refusal), "forbidden"),
            None => match self.forward(request, next, caller).await {
                Ok(response) if response.status().is_success() => (Ok(response), ""),
                failed => (failed, "failed"),
            },
        };
        if let Some(labels) = labels {
            let sample = Sample { duration: started.elapsed(), ..Sample::default() };
            self.place
                .gateway
                .statistics
                .count(Labels { outcome: outcome.to_owned(), ..labels }, &sample);
        }
        result
    }

    fn resource(&self) -> Option<&Resource> {
        self.resource.as_ref()
    }
}

/// Filters the lists that one client gets.
struct Lists {
    policies: Arc<Policies>,
    caller: Value,
}

impl Lists {
    /// `None` where the message stays as it is.
    fn shown(&mut self, message: &[u8]) -> Option<Value> {
        let mut message = json::parse(message).ok()?;
        self.policies.filter(&mut message, &mut self.caller).then_some(message)
    }
}

impl Filter for Lists {
    fn event(&mut self, event: &[u8], out: &mut Vec<u8>) -> Flow {
        let shown = self.shown(&sse::data(event)).map(|message| sse::with_data(event, &message));
        out.extend_from_slice(shown.as_deref().unwrap_or(event));
        Flow::Continue(())
    }
}
