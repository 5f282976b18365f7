//! Makes `CrowdSec` a reason for a handover. The control plane does not import features.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_adapters::Adapters;
use pontoon_async_methods::async_methods;
use pontoon_control::leadership::handover::{Ability, Dependencies};

pub(super) struct Streams(pub(super) Arc<Adapters>);

#[async_methods]
impl Dependencies for Streams {
    fn kind(&self) -> &'static str {
        "crowdsec"
    }

    fn failing(&self) -> BTreeMap<String, bool> {
        self.0.failing_streams()
    }

    async fn probe(&self, name: &str) -> Ability {
        if self.0.probe_stream(name).await { Ability::Full } else { Ability::None }
    }
}
