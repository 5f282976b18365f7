//! The plugins that the startup configuration declares, and the instances that middlewares have of them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::cores::is_sweep_due;
use pontoon_middleware::effect::Effect;
use pontoon_middleware::guard::AddressUse;
use pontoon_middleware::plugin::{Absent, Builder, OnFailure, config};
use pontoon_middleware::{BuildContext, BuildError, Middleware, Shared};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A plugin, compiled.
pub(crate) trait Guest: Send + Sync {
    fn instantiate(&self, middleware: &str, config: &[u8]) -> Arc<dyn Instances>;
}

/// The instances of one middleware.
pub(crate) trait Instances: Middleware {
    fn usage(&self) -> Usage;

    /// Drops those that were not used since the last time.
    fn trim(&self);
}

/// What a middleware's instances have done, and what they hold.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "PluginUsage")]
pub(crate) struct Usage {
    pub(crate) middleware: String,
    pub(crate) calls: u64,
    pub(crate) traps: u64,
    /// Requests that got no instance.
    pub(crate) refused: u64,
    pub(crate) seconds: f64,
    pub(crate) instances: usize,
    pub(crate) memory_bytes: usize,
}

/// How far a plugin has come.
#[derive(Clone)]
pub(crate) enum Stage {
    /// Nobody has tried to load it, as in `pontoon check`.
    Declared,
    /// With the reason.
    Missing(String),
    Loaded(Arc<dyn Guest>),
}

/// What instances are kept by.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    plugin: String,
    middleware: String,
    config: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Guests(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    plugins: HashMap<String, (Stage, OnFailure)>,
    /// Plans hold them.
    running: HashMap<Key, Weak<dyn Instances>>,
}

impl Guests {
    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.0.lock()
    }

    pub(crate) fn set(&self, name: &str, stage: Stage, on_failure: OnFailure) {
        self.lock().plugins.insert(name.to_owned(), (stage, on_failure));
    }

    /// The instances of all middlewares.
    pub(crate) fn running(&self) -> Vec<Arc<dyn Instances>> {
        self.lock().running.values().filter_map(Weak::upgrade).collect()
    }
}

impl Builder for Guests {
    fn names(&self) -> Vec<String> {
        self.lock().plugins.keys().cloned().collect()
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        let mut tables = self.lock();
        let (stage, on_failure) = tables.plugins.get(name).cloned()?;
        context.declare(Effect::UsesAddress(AddressUse::connection()));
        let guest = match stage {
            Stage::Loaded(guest) => guest,
            Stage::Declared => return Some(Ok(Absent::shared(on_failure))),
            Stage::Missing(reason) => {
                let outcome =
                    if on_failure == OnFailure::Open { "pass without it" } else { "get 503" };
                context.warn(format!(
                    "plugin `{name}` is not loaded, and requests {outcome}: {reason}"
                ));
                return Some(Ok(Absent::shared(on_failure)));
            }
        };
        let config = config::for_guest(options.clone(), context.name);
        let key = Key { plugin: name.to_owned(), middleware: context.name.to_owned(), config };
        if let Some(kept) = tables.running.get(&key).and_then(Weak::upgrade) {
            return Some(Ok(kept));
        }
        if is_sweep_due(tables.running.len()) {
            tables.running.retain(|_, instances| instances.strong_count() > 0);
        }
        let instances = guest.instantiate(context.name, &key.config);
        tables.running.insert(key, Arc::downgrade(&instances));
        Some(Ok(instances))
    }
}

#[cfg(test)]
#[cfg(feature = "wasm")]
mod tests {
    use std::cell::RefCell;

    use pontoon_http::SharedHandler;
    use pontoon_middleware::{Lookup, Options};
    use pontoon_replica::limits::Limits;
    use pontoon_settings::PluginSettings;

    use super::*;
    use crate::wasm::compile;

    const MODULE: &str = r#"(module (memory (export "memory") 1)
        (func (export "handle_request") (result i64) (i64.const 1))
        (func (export "handle_response") (param i32 i32)))"#;

    struct NoObjects;

    impl Lookup for NoObjects {
        fn middleware_options(&self, name: &str) -> Result<Arc<Options>, BuildError> {
            Err(BuildError::Other(name.to_owned()))
        }

        fn middleware(&self, name: &str) -> Result<Shared, BuildError> {
            Err(BuildError::Other(name.to_owned()))
        }

        fn service(&self, name: &str) -> Result<SharedHandler, BuildError> {
            Err(BuildError::Other(name.to_owned()))
        }
    }

    /// A middleware of the plugin `demo`, with one option.
    fn demo(guests: &Guests, version: u8) -> Result<Shared, BuildError> {
        let context = BuildContext {
            name: "test@file",
            user: "router@file",
            lookup: &NoObjects,
            limits: &Limits::alone(),
            plugins: &Default::default(),
            warnings: &RefCell::default(),
            effects: &RefCell::default(),
        };
        guests.build("demo", &serde_json::json!({"version": version}), &context).unwrap()
    }

    #[test]
    fn options_that_no_plan_holds_are_forgotten() {
        let guest = compile(&wat::parse_str(MODULE).unwrap(), &PluginSettings::default()).unwrap();
        let guests = Guests::default();
        guests.set("demo", Stage::Loaded(guest), OnFailure::Closed);
        let held = demo(&guests, 0).unwrap();
        for version in 1..100 {
            drop(demo(&guests, version).unwrap());
        }
        assert!(guests.lock().running.len() <= 4);
        assert!(Arc::ptr_eq(&held, &demo(&guests, 0).unwrap()));
    }
}
