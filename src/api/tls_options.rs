//! `GET /api/tls/options`: the TLS options of all providers.

use pontoon_config::entry_key::entry_key;
use pontoon_control::plan::follow::ActivePlan;
use pontoon_feature::problems::SourceLocation;
use pontoon_provider::Providers;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::elements::location;
use super::mask::{Masker, shape_of};

const KIND: &str = "tls/options";

#[derive(Serialize, JsonSchema)]
pub(super) struct TlsOptionsInfo {
    name: String,
    provider: String,
    #[schemars(with = "pontoon_tls::options::Options")]
    options: Value,
    error: Vec<String>,
    source: SourceLocation,
}

/// By provider and name, each with its place and what is wrong with it. Blocks.
pub(super) fn all(now: &ActivePlan, providers: &Providers) -> Vec<TlsOptionsInfo> {
    let mut all = Vec::new();
    for (provider, source) in now.sources.iter() {
        for (short, options) in &source.tls_options {
            let name = format!("{short}@{provider}");
            // Problems of the options `default` name no provider.
            let problems = now.compiled.tls_problems().iter();
            let own = problems
                .filter(|one| one.kind == KIND && (one.name == name || one.name == **short));
            let error = own.map(|one| one.text.clone()).collect();
            let place = providers.place(provider, &entry_key(KIND, short));
            all.push(TlsOptionsInfo {
                name,
                provider: provider.to_string(),
                options: Masker::default().redact(shape_of(KIND), json!(options)),
                error,
                source: location(place),
            });
        }
    }
    all
}
