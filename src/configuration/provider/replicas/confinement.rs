//! With `localFirst`, keeps the routers whose rule names no host on their own host.
//!
//! A host removes them from the inventory that it publishes, so this also holds for peers without the option, and for those of
//! 0.4.0. A peer with the option removes them from the inventories of hosts without it.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;

use super::names::digest;
use super::own::WITHHELD_PRIORITY;
use super::replica::{Object, kind, lookup, protocol, service_key};
use super::route::{Route, priority};
use super::versions::set;
use super::{Replica, Replicas};

/// The containers of a host as its own peer serves them.
pub fn at_home(replicas: &Replicas, provider: &str) -> Replicas {
    let mut replicas = replicas.clone();
    for replica in replicas.values_mut().filter(|it| !it.is_shared && !it.is_local) {
        let (named, hostless): (Vec<_>, Vec<_>) =
            routers(replica).partition(|(_, it)| Route::of(&it.shape).names_host());
        if hostless.is_empty() {
            continue;
        }
        let services = |routers: &[(&String, &Object)]| -> BTreeSet<String> {
            routers.iter().filter_map(|(key, it)| service_key(key, &it.shape, provider)).collect()
        };
        let mut confined = &services(&hostless) - &services(&named);
        confined.extend(hostless.iter().map(|(key, _)| (*key).clone()));
        let mut added = Vec::new();
        for (key, router) in &hostless {
            for (site_key, site) in named.iter().filter(|(it, _)| protocol(it) == protocol(key)) {
                let site_name = site_key.rsplit('/').next().unwrap_or_default();
                let part = part_of_site(protocol(key), router, site);
                added.extend(part.map(|it| (format!("{key}-of-{site_name}"), it)));
            }
        }
        for service in added.iter().filter_map(|(key, it)| service_key(key, &it.shape, provider)) {
            confined.remove(&service);
        }
        let objects = &mut Arc::make_mut(replica).objects;
        for (key, object) in &mut *objects {
            object.is_confined |= confined.contains(key);
        }
        for (key, router) in added {
            objects.entry(key).or_insert(router);
        }
    }
    replicas
}

/// The result of [`at_home`] as other peers serve it. The services stay, because files and middlewares may name them.
pub fn elsewhere(replicas: &Replicas) -> Replicas {
    let all = replicas.values().flat_map(|it| &it.objects);
    let shared: BTreeSet<&String> =
        all.filter(|(_, object)| !object.is_confined).map(|(key, _)| key).collect();
    let mut result = replicas.clone();
    for replica in result.values_mut().filter(|it| it.objects.values().any(|it| it.is_confined)) {
        let confined = routers(replica).filter(|(_, it)| it.is_confined);
        let orders: Vec<_> =
            confined.filter_map(|(_, it)| certificate_order(it, replica)).collect();
        let objects = &mut Arc::make_mut(replica).objects;
        // Without its routers, a service would be taken for a replica of another one with its name.
        objects.retain(|key, object| {
            !object.is_confined || (kind(key) == "services" && !shared.contains(key))
        });
        objects.extend(orders);
    }
    result
}

fn routers(replica: &Replica) -> impl Iterator<Item = (&String, &Object)> {
    replica.objects.iter().filter(|(key, _)| kind(key) == "routers")
}

/// The leader orders certificates by its own plan, so it gets the `tls.domains` of a router in one that matches no request.
fn certificate_order(router: &Object, replica: &Replica) -> Option<(String, Object)> {
    let resolver = lookup(&router.shape, "/tls/certResolver")?;
    let tls = json!({"certResolver": resolver, "domains": lookup(&router.shape, "/tls/domains")?});
    let name = format!("certificate-{}", digest(&format!("{} {tls}", replica.application)));
    let shape = json!({
        "service": "noop@internal",
        "rule": format!("ClientIP(`0.0.0.0`) && Path(`/{name}`)"),
        "priority": WITHHELD_PRIORITY,
        "tls": tls,
    });
    Some((format!("http/routers/{name}"), Object { shape, ..Object::default() }))
}

/// A router for the requests that `hostless` takes from `site`, a router of the same container. Without it, other peers would
/// send them through `site`, past the guards of `hostless`.
fn part_of_site(protocol: &str, hostless: &Object, site: &Object) -> Option<Object> {
    let (route, site_route) = (Route::of(&hostless.shape), Route::of(&site.shape));
    let has_tls = hostless.shape.get("tls").is_some();
    let competes = priority(&hostless.shape) >= priority(&site.shape)
        && route.shares_entry_point(&site_route)
        && route.is_readable()
        && (protocol == "http" || has_tls);
    if !competes {
        return None;
    }
    let has_equal_syntax = hostless.shape.get("ruleSyntax") == site.shape.get("ruleSyntax");
    let site_rule = site_route.host_rule(protocol).filter(|_| !has_equal_syntax);
    let rule = format!("({}) && ({})", route.rule, site_rule.as_deref().unwrap_or(site_route.rule));
    let mut part = hostless.clone();
    set(&mut part.shape, "rule", rule.into());
    set(&mut part.shape, "priority", priority(&hostless.shape).into());
    if has_tls && protocol == "http" {
        // The handshake and the certificate of a host name are the site's business.
        set(&mut part.shape, "tls", site.shape.get("tls").cloned().unwrap_or_else(|| json!({})));
    }
    Some(part)
}
