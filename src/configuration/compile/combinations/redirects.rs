//! Finds endless redirects by following them from the hosts and paths that a router's rule names.
//!
//! For example, one middleware redirects `/a` to `/b`, and another redirects `/b` to `/a`. To find such a loop, a few
//! sample URLs are passed through the middlewares, as a browser would request them.
//!
//! A [`MiddlewareEffects`] is a middleware on the router's route, with the *effects* that it declares. `RewritesPath`
//! holds a function from the old path to the new path, and `Redirects` a function from a URL to its redirect's target.
//! Each returns `None` if it does not apply. The [`Plan`] has the routing tables.

use std::net::Ipv4Addr;

use ::http::header::HOST;
use ::http::{HeaderMap, HeaderValue, Method, Uri};
use pontoon_middleware::effect::Effect;
use pontoon_plan::Plan;
use pontoon_router::Target;

use super::{MiddlewareEffects, URL_BYTES_MAX};
use crate::routers::compiled::CompiledRouter;

/// The number of redirects after which browsers give up.
const REDIRECTS_MAX: usize = 20;
/// At most this many hosts are tried, each with at most this many paths. That bounds the work for one router.
const STARTS_MAX: usize = 4;

/// Describes a redirect loop that two or more of `middlewares` make together. Only loops whose requests all match
/// `router` are found.
pub(super) fn find_loop(
    plan: &Plan,
    router: &CompiledRouter,
    middlewares: &[MiddlewareEffects<'_>],
) -> Option<String> {
    let edits_url =
        |effect: &Effect| matches!(effect, Effect::RewritesPath(_) | Effect::Redirects(_));
    let middlewares: Vec<_> =
        middlewares.iter().filter(|middleware| middleware.effects.iter().any(edits_url)).collect();
    if middlewares.len() < 2 {
        return None;
    }

    // Start from the rule's hosts and a generic one, each with `/` and the quoted paths in the rule.
    let scheme = if router.tls_options_name().is_some() { "https" } else { "http" };
    let mut hosts = router.rule.as_ref()?.hosts();
    hosts.push("example.com".to_owned());
    let rule_paths =
        router.report.options.rule.split(['`', '"']).filter(|part| part.starts_with('/'));
    let paths: Vec<_> = ["/"].into_iter().chain(rule_paths).take(STARTS_MAX).collect();
    let hosts = hosts.iter().take(STARTS_MAX);
    let mut starts =
        hosts.flat_map(|host| paths.iter().map(move |path| format!("{scheme}://{host}{path}")));

    // `next_url` returns the target to which a URL is redirected. It returns `None`, which ends the sequence, if there
    // is no redirect, or if the URL has another scheme, an explicit port, or matches another router.
    let next_url = |url: &String| {
        let url = url.parse::<Uri>().ok()?;
        if url.scheme_str() != Some(scheme) || url.port().is_some() {
            return None;
        }
        let target = redirect_target(&middlewares, &url)?;
        (router_of(plan, router, &url) == Some(&*router.name)).then_some(target)
    };
    // Find a start URL whose redirects still go on when a browser would give up.
    let start = starts.find(|start| {
        std::iter::successors(Some(start.clone()), next_url).nth(REDIRECTS_MAX).is_some()
    })?;

    let names: Vec<_> =
        middlewares.iter().map(|middleware| format!("`{}`", middleware.name)).collect();
    Some(format!(
        "{} redirect `{start}` without end: list redirects before rewrites, and have no redirect match a target",
        names.join(" and ")
    ))
}

/// Returns the name of the router that matches a GET of `url` on the first entry point of `router`.
fn router_of<'a>(plan: &'a Plan, router: &CompiledRouter, url: &Uri) -> Option<&'a str> {
    let entry_point = router
        .report
        .valid_entry_points()
        .iter()
        .find_map(|name| plan.entry_points.get(&**name))?;
    let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_str(url.host()?).ok()?)]);
    let method = Method::GET;
    let target = Target::new(&method, url, &headers, Ipv4Addr::UNSPECIFIED.into()).ok()?;
    entry_point.table(router.tls_options_name().is_some()).find(&target).map(|entry| &*entry.name)
}

/// Simulates the rewrites and redirects of `middlewares` for `url`, and returns the target of the first redirect.
fn redirect_target(middlewares: &[&MiddlewareEffects<'_>], url: &Uri) -> Option<String> {
    let origin = format!("{}://{}", url.scheme_str()?, url.host()?);
    let query = url.query().map_or_default(|query| format!("?{query}"));
    let mut path = url.path().to_owned();
    for effect in middlewares.iter().flat_map(|middleware| middleware.effects) {
        let old = format!("{origin}{path}{query}");
        if old.len() > URL_BYTES_MAX {
            return None;
        }
        if let Effect::RewritesPath(rewrite) = effect
            && let Some(new) = rewrite(&path)
        {
            path = format!("/{}", new.trim_start_matches('/'));
        }
        if let Effect::Redirects(redirect) = effect
            && let Some(new) = redirect(&old).filter(|new| *new != old)
        {
            let is_relative = new.starts_with('/') && !new.starts_with("//");
            return Some(if is_relative { format!("{origin}{new}") } else { new });
        }
    }
    None
}
