//! Bills the calls that a middleware makes for itself: to a guard model, an embedder or a verifier.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pontoon_ai_formats::{Answer, Call, Failure, Format};
use pontoon_http::Exchange;
use pontoon_service::ai;
use serde_json::Value;

use crate::gateway::Gateway;
use crate::meter::Meter as _;
use crate::models::Catalog;
use crate::provider;
use crate::targets::Profile;
use crate::telemetry::Report;

/// A model that one middleware calls.
pub(crate) struct Auxiliary {
    gateway: Arc<Gateway>,
    profile: Profile,
}

impl Auxiliary {
    /// Uses the target's provider, URL and price. Without a price, the provider's list price applies.
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        middleware: &str,
        model: &str,
        target: &ai::Target,
    ) -> Self {
        let profile = Profile {
            id: middleware.into(),
            model: model.to_owned(),
            provider: provider::conventional_name(target.provider),
            url: target.base_url.as_str().into(),
            catalog: Arc::new(Catalog::new(middleware, target, &BTreeMap::new())),
            ..Profile::default()
        };
        Self { gateway, profile }
    }

    /// Bills the call that `request` makes, also if it is cancelled.
    pub(crate) async fn billed<E>(
        &self,
        exchange: &Arc<Exchange>,
        format: Format,
        prompt_bytes: usize,
        request: impl Future<Output = Result<Value, E>>,
    ) -> Result<Value, E> {
        let call = Call {
            format,
            model: self.profile.model.clone(),
            input_estimate: prompt_bytes.div_ceil(4) as u64,
            ..Call::opaque(Bytes::new())
        };
        let mut report = Report::auxiliary(self.gateway.clone(), exchange, &call, &self.profile);
        let failure = || Failure::broken("no usable response");
        let response = request.await.inspect_err(|_| report.fail(&failure()))?;
        report.finish(&Answer::progress(&response.to_string().into(), &call), None);
        Ok(response)
    }
}
