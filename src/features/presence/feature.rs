//! Connects fitness, DNS, floating addresses and address records to the core.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_feature::api::{Access, Route, SchemaFn, Written, add_fields, schema_of};
use pontoon_feature::{Context, Diagnostic, Feature, Severity, StartError, Subject};
use pontoon_observe::family::Family;
use pontoon_settings::Settings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use crate::Presence;
use crate::fitness::drain::{self, PeerDrain};
use crate::fitness::status::{AddressFitness, table};
use crate::records::runner::Runner;
use crate::records::status::Status;
use crate::status::{Dns, Floating, Problem};

/// The feature. It is `None` without a cluster, where its endpoints exist only to say so.
pub struct Steering(pub Option<Presence>);

/// Where clients are sent, and why.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SteeringStatus {
    pub dns: Option<Dns>,
    #[serde(default)]
    pub floating_addresses: Vec<Floating>,
    pub address_records: Option<Status>,
    #[serde(default)]
    pub fitness: Vec<AddressFitness>,
}

#[async_methods]
impl Feature for Steering {
    async fn start(
        self: Arc<Self>,
        _settings: &Settings,
        context: &Context,
    ) -> Result<(), StartError> {
        if let (Some(Presence(shared)), Some(cluster)) = (&self.0, context.replica.cluster())
            && let Some(records) = shared.records.clone()
        {
            let runner = Runner { records, shared: shared.clone(), cluster: cluster.clone() };
            context.tasks.spawn_until_stopped(context.replica.until_released(runner.run()));
        }
        Ok(())
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        let routes = [
            Route::new("POST", "/api/cluster/drain", Access::Admin, &self, |it, call| {
                drain::handle(it.0.clone(), call, true)
            }),
            Route::new("POST", "/api/cluster/undrain", Access::Admin, &self, |it, call| {
                drain::handle(it.0.clone(), call, false)
            }),
        ];
        routes.map(|route| route.with_parameters(&["name"]).returns::<Written<PeerDrain>>()).into()
    }

    fn problems(&self) -> Vec<Diagnostic> {
        let convert = |Problem { kind, subject, title, detail, hint, is_severe, grace }| {
            let severity = if is_severe { Severity::Bad } else { Severity::Warn };
            Diagnostic {
                severity,
                kind,
                subject: Subject::Cluster(subject),
                title,
                detail,
                hint,
                grace,
            }
        };
        self.0.iter().flat_map(Presence::current_problems).map(convert).collect()
    }

    fn metrics(&self) -> Vec<Family> {
        self.0.iter().flat_map(Presence::families).collect()
    }

    fn extend_status(&self, status: &mut Value) {
        let Some(presence) = &self.0 else { return };
        let fitness = table(&presence.0.state.lock().peers, Instant::now());
        let (dns, floating_addresses) = (presence.dns(), presence.floating_addresses());
        let address_records = presence.0.records.as_ref().map(|records| records.status());
        add_fields(status, &SteeringStatus { dns, floating_addresses, address_records, fitness });
    }

    fn status_schema(&self) -> Option<SchemaFn> {
        Some(schema_of::<SteeringStatus>)
    }
}
