//! Makes `CrowdSec` a reason for a handover. The control plane does not import features.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use pontoon_control::leadership::handover::{Ability, Dependencies};
use pontoon_plugins::Loader;

pub(super) struct Streams(pub(super) Arc<Loader>);

#[async_trait]
impl Dependencies for Streams {
    fn kind(&self) -> &'static str {
        "crowdsec"
    }

    fn failing(&self) -> BTreeMap<String, bool> {
        self.0.loaded.adapters.failing_streams()
    }

    async fn probe(&self, name: &str) -> Ability {
        if self.0.loaded.adapters.probe_stream(name).await { Ability::Full } else { Ability::None }
    }
}
