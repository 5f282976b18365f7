//! Tells fitness which services this peer serves, directly or through another peer. Keys have the form `http/web@file`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rand::seq::SliceRandom as _;
use tokio::time::timeout;

use crate::Relay;
use crate::fallback::{connect, first_success};
use crate::index::Service;

const TIMEOUT: Duration = Duration::from_secs(1);
const SERVERS_MAX: usize = 32;

impl Relay {
    /// The services that are known to fail.
    pub fn impaired(&self) -> BTreeSet<String> {
        let plan = self.plan();
        let down = plan.watched().iter().filter(|service| service.paths.is_down());
        down.map(Service::key).chain(self.0.cases.unreachable()).collect()
    }

    /// The services that can be measured, and whether their servers have owners.
    pub fn services(&self) -> Arc<BTreeMap<String, bool>> {
        self.plan().measurable()
    }

    /// Measures a service by its health check, or else by connecting.
    pub fn reaches(&self, key: &str) -> BoxFuture<'static, bool> {
        let plan = self.plan();
        let Some(service) = plan.get(key) else {
            return Box::pin(std::future::ready(plan.serverless.contains(key)));
        };
        let mut probes = service.paths.probes();
        if !service.paths.is_probed() {
            for path in service.paths.servers().into_iter().filter_map(|server| server.path) {
                probes.push(async move { connect(&path, path.via()).await.is_ok() }.boxed());
            }
        }
        probes.shuffle(&mut rand::rng());
        probes.truncate(SERVERS_MAX);
        Box::pin(
            async move { matches!(timeout(TIMEOUT, first_success(probes)).await, Ok(Some(_))) },
        )
    }
}
