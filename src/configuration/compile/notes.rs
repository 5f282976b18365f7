//! The notes of `pontoon check`: behavior that can surprise but usually needs no action, so `--strict` ignores it.

use std::collections::BTreeSet;

use pontoon_middleware::Options;
use pontoon_middleware::effect::Effect;

use super::advice::{Advice, Severity};
use super::compilation::Compiled;

impl Compiled {
    /// They are not part of [`Self::advice`].
    pub fn notes(&self) -> BTreeSet<Advice> {
        let mut notes = BTreeSet::new();
        let mut add = |name: &str, text: String| {
            let (severity, kind) = (Severity::Warning, "http/middlewares");
            notes.insert(Advice { severity, kind, name: name.into(), reason: text.into() });
        };
        for (name, effects) in &self.memory.objects.effects {
            for effect in &**effects {
                if let Effect::Note(text) = effect {
                    add(name, text.clone());
                }
            }
        }
        let outermost =
            self.memory.routers.iter().filter(|it| it.report.options.parent_refs.is_empty());
        for path in outermost.flat_map(|router| self.paths_from(router)) {
            let (mut cache, mut retry) = (None, None);
            for name in &path {
                let Some(report) = self.report.middlewares.get(name.as_str()) else { continue };
                let options = &report.options;
                if let Some(cache) = cache.filter(|_| is_limit(options)) {
                    add(
                        name,
                        format!(
                            "it also counts the hits of `{cache}`: if it is meant to protect only the servers, raise its `average` or `amount`"
                        ),
                    );
                }
                if let Some(outer) = retry.filter(|_| options.retry.is_some()) {
                    add(
                        name,
                        format!(
                            "its retries count toward those of `{outer}`: for more, raise `attempts` there"
                        ),
                    );
                }
                cache = cache.or(is_plugin(options, &["httpCache", "cache"]).then_some(name));
                retry = retry.or(options.retry.is_some().then_some(name));
            }
        }
        notes
    }
}

fn is_limit(options: &Options) -> bool {
    options.rate_limit.is_some()
        || options.in_flight_req.is_some()
        || is_plugin(options, &["distributedRateLimit"])
}

fn is_plugin(options: &Options, names: &[&str]) -> bool {
    let mut used = options.plugin.iter().flat_map(|plugin| plugin.0.keys());
    used.any(|used| names.iter().any(|name| name.eq_ignore_ascii_case(used)))
}
