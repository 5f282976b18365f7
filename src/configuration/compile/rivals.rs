//! Routers that do not get their requests, because another one takes them first.

use std::collections::BTreeMap;

use pontoon_config::text::Text;

use super::advice::{Advice, Severity};
use super::compilation::Compiled;
use super::routers::compiled::Kept;
use super::source::INTERNAL;
use super::validation::PROBE;

/// Rules that take every request.
const CATCH_ALLS: [&str; 5] =
    ["PathPrefix(`/`)", "Host(`*`)", "HostRegexp(`.*`)", "HostRegexp(`.+`)", "HostRegexp(`^.+$`)"];

type Selector<'a> = &'a dyn Fn(&Kept) -> bool;

impl Compiled {
    /// The cases in which a selected router wins or loses.
    pub(super) fn rivals(&self, is_selected: Selector<'_>) -> Vec<Advice> {
        let mut places: BTreeMap<(&Text, bool), Vec<&Kept>> = BTreeMap::new();
        for router in self.memory.routers.iter() {
            if router.entry.is_some() && !matches!(router.provider(), INTERNAL | PROBE) {
                for entry_point in &router.report.using {
                    let place = (entry_point, router.tls().is_some());
                    places.entry(place).or_default().push(router);
                }
            }
        }
        let mut found = Vec::new();
        for ((entry_point, _), mut routers) in places {
            routers.sort_by(|a, b| match (&a.entry, &b.entry) {
                (Some(a), Some(b)) => a.order(b),
                _ => a.name.cmp(&b.name),
            });
            found.extend(duplicates(&routers, is_selected));
            found.extend(catch_all(entry_point, &routers, is_selected));
        }
        found
    }
}

/// Routers with the rule, or a whole host, of an earlier one.
fn duplicates(routers: &[&Kept], is_selected: Selector<'_>) -> Vec<Advice> {
    let mut rules: BTreeMap<(&str, i64), &Kept> = BTreeMap::new();
    let mut hosts: BTreeMap<String, &Kept> = BTreeMap::new();
    let mut found = Vec::new();
    for &router in routers {
        let is_rival =
            |first: &Kept| first.name != router.name && (is_selected(first) || is_selected(router));
        let options = &router.report.options;
        let first = *rules.entry((&*options.rule, router.report.priority)).or_insert(router);
        if is_rival(first) {
            let first = first.origin();
            let text =
                format!("has the same rule and priority as {first}, which receives its requests");
            found.push(warning(router, text));
            continue;
        }
        // An explicit priority means that the order is intended.
        let rule = router.rule.iter().filter(|rule| options.priority == 0 && rule.has_only_hosts());
        for host in rule.flat_map(|rule| rule.hosts()) {
            let first = *hosts.entry(host.clone()).or_insert(router);
            if is_rival(first) {
                let first = first.origin();
                let text = format!(
                    "loses all requests for `{host}` to {first}: remove that host from one rule"
                );
                found.push(warning(router, text));
            }
        }
    }
    found
}

fn catch_all(entry_point: &Text, routers: &[&Kept], is_selected: Selector<'_>) -> Option<Advice> {
    let all = routers.iter().find(|router| CATCH_ALLS.contains(&&*router.report.options.rule))?;
    let mut behind = routers.iter().filter(|one| {
        one.report.priority < all.report.priority && (is_selected(all) || is_selected(one))
    });
    let (first, more) = (behind.next()?.origin(), behind.count());
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let text = format!(
        "receives all requests on {entry_point}, and {first}{more} none: its priority is higher"
    );
    Some(warning(all, text))
}

fn warning(router: &Kept, text: String) -> Advice {
    let name = router.origin().clone();
    Advice { severity: Severity::Warning, kind: "http/routers", name, reason: text.into() }
}
