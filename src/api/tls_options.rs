//! `GET /api/tls/options`: the TLS options of all providers.

use pontoon_config::entry_key::entry_key;
use pontoon_control::plan::follow::ActivePlan;
use pontoon_provider::Providers;
use serde_json::{Value, json};

use super::mask::{Masker, shape_of};

const KIND: &str = "tls/options";

/// By provider and name, each with its place and what is wrong with it. Blocks.
pub(super) fn all(now: &ActivePlan, providers: &Providers) -> Vec<Value> {
    let mut all = Vec::new();
    for (provider, source) in now.sources.iter() {
        for (short, options) in &source.tls_options {
            let name = format!("{short}@{provider}");
            // Problems of the options `default` name no provider.
            let problems = now.compiled.tls_problems().iter();
            let own = problems
                .filter(|one| one.kind == KIND && (one.name == name || one.name == **short));
            let errors: Vec<&str> = own.map(|one| one.text.as_str()).collect();
            let place = providers.place(provider, &entry_key(KIND, short));
            all.push(json!({
                "name": name,
                "provider": provider,
                "options": Masker::default().redact(shape_of(KIND), json!(options)),
                "error": errors,
                "source": place.map_or_else(|| json!({}), |place| json!(place)),
            }));
        }
    }
    all
}
