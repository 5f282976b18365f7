//! `plugin.coraza`: the web application firewall. The engine is `pontoon-waf`.
//!
//! Traefik Hub: Coraza. Differs: the Core Rule Set is no part of the program; `waf.rules` or `pontoon waf install` brings it.

mod guard;
pub mod incidents;
mod options;
pub(crate) mod rule_set;
mod sample;

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pontoon_base::cores::is_sweep_due;
use pontoon_middleware::plugin::config::typed;
use pontoon_middleware::plugin::{Absent, Builder, OnFailure};
use pontoon_middleware::{BuildContext, BuildError, Shared};
use pontoon_waf::{Library, Mode, Rules};
use serde_json::{Value, json};
use tracing::info;

use self::guard::Guard;
use self::incidents::Incidents;
use self::options::Coraza;

/// As in Traefik Hub.
pub const NAME: &str = "coraza";

/// A rule set that is known to load.
pub struct RuleSet {
    library: Library,
    /// As it comes. They keep its expressions compiled for the first middleware.
    stock: Rules,
    /// Its folder, or the SHA-256 of its archive.
    pub origin: String,
}

impl RuleSet {
    /// Compiles the rules of level 1: it blocks.
    pub fn new(library: Library, origin: String) -> Result<Self, pontoon_waf::Error> {
        let stock = library.compile(&Coraza::default().into())?;
        Ok(Self { library, stock, origin })
    }

    pub fn describe(&self) -> Value {
        json!({"version": self.library.version(), "origin": self.origin, "rules": self.stock.count()})
    }
}

/// What all firewalls of a peer share.
pub struct Firewalls {
    /// Or why there is none.
    pub rule_set: ArcSwap<Result<RuleSet, String>>,
    pub incidents: Arc<Incidents>,
    /// Plans hold them.
    guards: Mutex<Vec<Weak<Guard>>>,
}

impl Default for Firewalls {
    fn default() -> Self {
        let none = "set `waf.rules` to its directory, or run `pontoon waf install`";
        Self {
            rule_set: ArcSwap::from_pointee(Err(none.to_owned())),
            incidents: Arc::default(),
            guards: Mutex::default(),
        }
    }
}

impl Builder for Firewalls {
    fn names(&self) -> Vec<String> {
        vec![NAME.to_owned()]
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        (name == NAME).then(|| self.build_guard(options, context))
    }
}

impl Firewalls {
    fn build_guard(
        &self,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Result<Shared, BuildError> {
        let mistake = |problem: String| BuildError::option("plugin.coraza", problem);
        let options: Coraza = typed(options).map_err(mistake)?;
        let options = pontoon_waf::Options::from(options);
        if options.mode == Some(Mode::Off) {
            return Ok(Absent::shared(OnFailure::Open));
        }
        let rules = match &*self.rule_set.load_full() {
            Ok(set) => set.library.compile(&options),
            Err(reason) if options.crs_enabled => {
                return Ok(without_rules(options.mode, reason, context));
            }
            Err(_) => Library::empty().compile(&options),
        };
        let rules = rules.map_err(|error| mistake(error.to_string()))?;
        for warning in rules.warnings() {
            context.warn(warning);
        }
        info!(
            middleware = context.name,
            rules = rules.count(),
            mode = word(rules.mode()),
            "firewall rules compiled"
        );
        let guard = Arc::new(Guard {
            name: context.name.to_owned(),
            rules,
            incidents: self.incidents.clone(),
        });
        let mut guards = self.guards.lock();
        if is_sweep_due(guards.len()) {
            guards.retain(|guard| guard.strong_count() > 0);
        }
        guards.push(Arc::downgrade(&guard));
        Ok(guard)
    }

    /// Mode and number of rules, by middleware. Of two with one name, the older only ends its requests.
    pub fn describe(&self) -> Value {
        let guards = self.guards.lock();
        let row = |guard: Arc<Guard>| {
            (
                guard.name.clone(),
                json!({"mode": word(guard.rules.mode()), "rules": guard.rules.count()}),
            )
        };
        guards.iter().filter_map(Weak::upgrade).map(row).collect()
    }
}

/// A firewall that is to block lets nothing pass that it has not looked at.
fn without_rules(mode: Option<Mode>, reason: &str, context: &BuildContext<'_>) -> Shared {
    let (on_failure, outcome) = match mode {
        Some(Mode::Detect) => (OnFailure::Open, "pass uninspected"),
        _ => (OnFailure::Closed, "get 503"),
    };
    context.warn(format!("the firewall has no rule set, and requests {outcome}: {reason}"));
    Absent::shared(on_failure)
}

fn word(mode: Mode) -> &'static str {
    match mode {
        Mode::Off => "off",
        Mode::Detect => "detect",
        Mode::Block => "block",
    }
}
