//! The notes of `pontoon check`: behavior that can surprise but usually needs no action, so `--strict` ignores it.

use std::collections::BTreeSet;

use pontoon_middleware::Options;
use pontoon_middleware::effect::Effect;

use super::advice::{Advice, Severity};
use super::compilation::Compiled;
use super::limited::has_tls_router;
use super::source::split;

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
        notes.extend(self.stalled_tcp_routers());
        notes
    }

    /// Those without TLS on an entry point that a router with TLS has joined only by default.
    fn stalled_tcp_routers(&self) -> Vec<Advice> {
        let memory = &self.memory;
        let is_everywhere = |kind: &str, name: &str| {
            let (name, provider) = split(name);
            memory.sources.get(provider).is_some_and(|source| match kind {
                "tcp/routers" => {
                    source.tcp_routers.get(name).is_some_and(|it| it.entry_points.is_empty())
                }
                _ => source.routers.get(name).is_some_and(|it| it.entry_points.is_empty()),
            })
        };
        let plain =
            memory.streams.tcp.routers.iter().filter(|(_, it)| it.report.options.tls.is_none());
        let notes = plain.filter_map(|(name, router)| {
let mut places = router.report.using.iter();
let place = places.find(|it| has_tls_router(&memory.routers, &memory.streams, it, &is_everywhere))?;
            let text = format!(
                "routers with TLS make the entry point `{place}` wait for the client: if the server speaks first, set their `entryPoints`"
            );
let (severity, kind) = (Severity::Warning, "tcp/routers");
Some(Advice { severity, kind, name: name.clone(), reason: text.into() })
});
        notes.collect()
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
