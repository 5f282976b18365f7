//! Holds an authenticated API key to its models and budgets.

use std::borrow::Cow;
use std::sync::Arc;

use ::http::Method;
use pontoon_ai_formats::Failure;
use pontoon_base::wildcard;
use pontoon_http::{Request, Response};
use pontoon_middleware::Next;
use pontoon_replica::limits::OnNoQuorum;

use super::limit::Cashier;
use super::step::{Context, Halt, Place};
use crate::body;
use crate::budget::Limit;
use crate::keys::Key;
use crate::passed::{self, Restricted};

pub struct KeyPolicy(Cashier);

impl KeyPolicy {
    pub fn new(context: &Context<'_>, on_no_quorum: OnNoQuorum) -> Self {
        Self(Cashier::of_keys(Place::of(context), on_no_quorum))
    }

    /// A key that was created through the API.
    pub fn replicated_key(&self, sha256: &str) -> Option<Arc<Key>> {
        self.0.place.gateway.keys.load().get(sha256).cloned()
    }

    pub async fn enforce(
        &self,
        key: &Key,
        team_limits: Option<&[Arc<Limit>]>,
        mut request: Request,
        next: Next<'_>,
    ) -> Result<Response, Halt> {
        check_model(key, &mut request).await?;
        let limits = match team_limits {
            Some(team_limits) => Cow::Owned([&key.limits[..], team_limits].concat()),
            None => Cow::Borrowed(&key.limits[..]),
        };
        if limits.is_empty() {
            return Ok(next.run(request).await?);
        }
        Box::pin(self.0.charge(&limits, &key.name, request, next)).await
    }
}

/// A key that is limited to some models may otherwise only read.
async fn check_model(key: &Key, request: &mut Request) -> Result<(), Halt> {
    if key.models.is_empty()
        || request.method() == Method::GET && !request.headers().contains_key("upgrade")
    {
        return Ok(());
    }
    if !passed::calls_model(request.method(), &body::path(request)) {
        let message = format!("the key `{}` may only call its models and read", key.name);
        return Err(Failure::new(403, "model_not_allowed", message).into());
    }
    request.extensions_mut().insert(Restricted);
    let model = body::model(request).await?;
    if !model.is_empty() && key.models.iter().any(|pattern| wildcard::matches(pattern, &model)) {
        return Ok(());
    }
    let message = format!("the key `{}` may only request `{}`", key.name, key.models.join("`, `"));
    Err(Failure::new(403, "model_not_allowed", message).into())
}
