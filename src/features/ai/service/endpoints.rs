//! The endpoints of the service `ai` beside those that it translates: models, token counts, stored responses and what is passed through.

use ::http::Method;
use futures_util::future::join_all;
use pontoon_ai_formats::{Failure, Format};
use pontoon_http::{Request, Response};
use serde_json::{Value, json};

use super::{Ai, gemini};
use crate::caller::Caller;
use crate::model_list::ModelList;
use crate::telemetry::Origin;
use crate::{body, passed};

/// For the SDKs of both families at once.
fn model(id: &str) -> Value {
    json!({"id": id, "object": "model", "created": 0, "owned_by": "pontoon", "type": "model", "display_name": id, "created_at": "1970-01-01T00:00:00Z"})
}

fn ok(value: &Value) -> Response {
    body::answer(body::JSON, value.to_string())
}

/// Whether `path` is an endpoint for some method.
pub(super) fn exists(path: &str) -> bool {
    let is_account = |method| passed::account_endpoint(&method, path).is_some();
    passed::calls_model(&Method::POST, path)
        || [Method::GET, Method::POST].into_iter().any(is_account)
        || path.contains("/models")
}

impl Ai {
    pub(super) async fn other_endpoint(&self, request: &mut Request) -> Result<Response, Failure> {
        let path = body::path(request).trim_end_matches('/').to_owned();
        let method = request.method().clone();
        if method == Method::POST && path.ends_with(passed::COUNT_TOKENS) {
            return self.count_tokens(request).await;
        }
        if method == Method::POST && passed::counts_tokens(&path) {
            return self.count_gemini_tokens(request).await;
        }
        if method == Method::POST && passed::model_endpoint(&path).is_some() {
            let call = body::call(request, Format::Custom).await?;
            return self.ask(&Origin::of(request), &call).await;
        }
        if let Some(below) = passed::account_endpoint(&method, &path) {
            return self.object_endpoint(request, below).await;
        }
        if method == Method::GET && path.ends_with("/models") {
            let origin = Origin::of(request);
            let offered = join_all(self.targets.iter().map(|it| it.offered_models(&origin))).await;
            let mut models = self.models();
            models.extend(offered.iter().flat_map(|names| names.iter()).map(String::as_str));
            // The key's list may name models that no provider lists.
            if let Some(ModelList(key)) = ModelList::of(request) {
                let listed = key.models.iter().map(String::as_str);
                models.extend(
                    listed.filter(|id| !id.starts_with('@') && self.serving(id).next().is_some()),
                );
            }
            let named = models.into_iter().filter(|id| !id.contains('*'));
            return Ok(ok(&if gemini::is_client(request) {
                json!({"models": named.map(|id| self.gemini_model(id)).collect::<Value>()})
            } else {
                json!({"object": "list", "data": named.map(model).collect::<Value>(), "has_more": false})
            }));
        }
        let is_allowed = |id: &str| ModelList::of(request).is_none_or(|list| list.allows(id));
        match path.split_once("/models/").filter(|_| method == Method::GET) {
            Some((_, id)) if !is_allowed(id) => Err(Failure::new(
                404,
                "model_not_found",
                format!("the key may not use the model `{id:.256}`"),
            )),
            Some((_, id)) if self.serving(id).next().is_none() => Err(self.unknown(id)),
            Some((_, id)) if gemini::is_client(request) => Ok(ok(&self.gemini_model(id))),
            Some((_, id)) => Ok(ok(&model(id))),
            None => Err(Failure::new(
                404,
                "unknown_url",
                "supported endpoints are POST /v1/chat/completions, /v1/responses, /v1/messages, \
                 /v1/embeddings and /v1beta/models/MODEL:generateContent, GET /v1/models, and \
                 those for images, audio, rerank, moderations, files and batches",
            )),
        }
    }

    /// Anthropic's count where it would get the request, and an estimate otherwise.
    async fn count_tokens(&self, request: &mut Request) -> Result<Response, Failure> {
        let call = body::call(request, Format::Messages).await?;
        let origin = Origin::of(request);
        let mut targets = self.order(&call.model, Caller::of(origin.exchange).name().as_ref());
        let access = self.check_objects(&origin, &call, &mut targets)?;
        if let Some(target) = targets.first()
            && let Some(outgoing) =
                target.counting(&origin, &target.opened(&call, access.as_deref()))
            && let Ok(response) = target.fetch(&origin, outgoing, Format::Messages).await
            && response.status().is_success()
        {
            return Ok(response);
        }
        Ok(ok(&json!({"input_tokens": call.input_estimate})))
    }
}
