//! Connects the API to features: their problems, their additions to explanations, and their endpoints. The API knows
//! them only through the trait [`Feature`].
//!
//! A *feature* is an optional component, such as the cache or the firewall. An *explanation* is the response of `GET
//! /api/explain`, which shows how a sample request would be routed.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_cluster::Revision;
use pontoon_feature::api::{Call, Outcome, Progress, Query, WriteProgress};
use pontoon_feature::{Context, Feature, Subject};
use pontoon_peers::MissingPeers;
use serde_json::Value;

use super::parts::{ApiRequest, ApiState, interrupted};

/// The features of this process, and the context that they run in.
#[derive(Clone)]
pub struct RunningFeatures {
    pub all: Vec<Arc<dyn Feature>>,
    pub context: Arc<Context>,
    /// The whole startup configuration, of which the context has only a part.
    pub startup: pontoon_startup::Current,
}

impl RunningFeatures {
    /// The titles of the problems that features report about middlewares on this peer, by the middleware's name.
    ///
    /// Some problems count only after they have lasted for a grace period. They are left out, because this function
    /// does not know when they began.
    pub(super) fn middleware_problems(&self) -> BTreeMap<String, Vec<String>> {
        let mut titles = BTreeMap::<_, Vec<_>>::new();
        for problem in self.all.iter().flat_map(|feature| feature.problems()) {
            if let Subject::Middleware(name) = problem.subject
                && problem.grace.is_zero()
            {
                titles.entry(name).or_default().push(problem.title);
            }
        }
        titles
    }

    /// Lets each feature add to the middlewares in an explanation. Returns the peers that did not respond to a feature.
    pub(super) async fn explain(
        &self,
        explanation: &mut Value,
        request: &http::request::Parts,
    ) -> MissingPeers {
        let mut missing = MissingPeers::new();
        for entry_point in items(explanation, "entryPoints") {
            for middleware in items(entry_point, "middlewares") {
                for feature in &self.all {
                    missing.extend(feature.explain(&self.context, request, middleware).await);
                }
            }
        }
        missing
    }
}

/// The items of the array `name` in `object`, or none if it has no such array.
fn items<'a>(object: &'a mut Value, name: &str) -> &'a mut [Value] {
    object.get_mut(name).and_then(Value::as_array_mut).map_or_default(Vec::as_mut_slice)
}

impl ApiState {
    /// Calls a feature's endpoint. `handler` is its index in `Routes::handlers`.
    pub(super) async fn call_feature(
        self: Arc<Self>,
        handler: usize,
        request: ApiRequest,
    ) -> Outcome {
        // Hold the permit until the response is ready, so that the request still counts as in progress.
        let ApiRequest { head, body, path_values, permit: _permit, .. } = request;
        let call = Call {
            context: self.parts.features.context.clone(),
            progress: self.clone(),
            values: path_values.0.iter().map(|value| super::decoded(value).into_owned()).collect(),
            query: head.query,
            author: head.author,
            key: head.idempotency_key,
            client: head.client,
            // The hosts that the caller's token is limited to. The list is empty if it is not limited to hosts.
            hosts: head.limits.map_or_default(|limits| limits.hosts.clone()),
            body,
        };
        self.routes.handlers.get(handler).ok_or_else(interrupted)?(call).await
    }
}

#[async_methods]
impl Progress for ApiState {
    async fn applied(&self, query: &Query, revision: Revision) -> WriteProgress {
        self.write_progress(query, revision).await
    }
}
