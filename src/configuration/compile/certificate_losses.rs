//! Finds the hosts that a change would leave without a valid certificate.
//!
//! For example, deleting a certificate while a router still serves its host would give visitors the default certificate
//! and a browser warning. Deleting the router as well is not a loss.
//!
//! A *selector* chooses among the certificates of one compilation. Its `is_valid(host)` is true if the host would get a
//! certificate that clients accept. A [`Handshake`] also takes the host's TLS options into account, which can reject
//! the connection even if there is such a certificate.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::compilation::Compiled;
use super::hosts::Handshake;
use super::object_report::Status;
use super::routers::compiled::CompiledRouter;

/// Returns the hosts that get a valid certificate from `before`, and still have a router but no valid certificate in
/// `after`.
pub fn between(before: &Compiled, after: &Compiled) -> BTreeSet<String> {
    let [old, new] = [before, after].map(|compiled| compiled.handshake_certificates().selector());
    let has_same_tls = Arc::ptr_eq(&before.state.tls, &after.state.tls);

    // While the TLS configuration is unchanged, only a changed router can lose its certificate.
    let routers: Vec<&Arc<CompiledRouter>> = if has_same_tls {
        let changes =
            before.state.routers.names().differences(after.state.routers.names(), Arc::ptr_eq);
        changes.into_iter().filter_map(|change| change.new).collect()
    } else {
        after.state.routers.iter().collect()
    };

    // Find the hosts whose handshake is not valid after the change, although there was a valid certificate for them.
    // TCP routers (`streams` holds the TCP and UDP objects) are examined only if they were recompiled.
    let mut suspects = http_handshakes(after, routers);
    if !Arc::ptr_eq(&before.state.streams, &after.state.streams) {
        suspects.extend(tcp_handshakes(after));
    }
    suspects.retain(|(host, handshake)| !is_valid(after, host, handshake) && old.is_valid(host));

    // A suspect is lost only if a router named it before the change, and its handshake was valid then.
    let mut lost = BTreeSet::new();
    if !suspects.is_empty() {
        let failing: BTreeSet<String> = suspects.into_iter().map(|(host, _)| host).collect();
        let mut earlier = http_handshakes(before, before.state.routers.iter().collect());
        earlier.extend(tcp_handshakes(before));
        earlier.retain(|(host, handshake)| {
            failing.contains(host) && is_valid(before, host, handshake)
        });
        lost.extend(earlier.into_iter().map(|(host, _)| host));
    }

    if !has_same_tls {
        // A pattern such as `HostRegexp` lists no hosts, so the search above misses them. Take the candidates from the
        // names in the old certificates instead. `any_filter_matches` tests whether a router in `after` has such a
        // pattern that matches the name.
        let names = before.listed_certificates.iter().flat_map(|pair| &pair.names);
        let is_lost = |name: &&String| {
            old.is_valid(name) && !new.is_valid(name) && after.tls_hosts().any_filter_matches(name)
        };
        lost.extend(names.filter(is_lost).cloned());
    }
    lost
}

/// Returns the hosts that these routers name, with the outcome of a handshake on each of their entry points. Disabled
/// routers are omitted.
fn http_handshakes(
    compiled: &Compiled,
    routers: Vec<&Arc<CompiledRouter>>,
) -> Vec<(String, Handshake)> {
    let mut found = Vec::new();
    for router in routers.into_iter().filter(|router| router.report.status != Status::Disabled) {
        // `root` is the router that terminates TLS: this router or an ancestor. Without one, there is no handshake.
        let Some(root) = compiled.tls_terminating_router(router) else { continue };
        for host in router.rule.iter().flat_map(|rule| rule.hosts()) {
            for entry_point in root.report.valid_entry_points() {
                found.push((host.clone(), compiled.handshake(entry_point, &host)));
            }
        }
    }
    found
}

/// Returns the hosts of the TCP routers that terminate TLS, each with the outcome of its handshake.
fn tcp_handshakes(compiled: &Compiled) -> Vec<(String, Handshake)> {
    let mut found = Vec::new();
    for (name, router) in &compiled.state.streams.tcp.routers {
        let Some(tls) = router.terminating_tls() else { continue };
        for host in router.server_names() {
            let handshake = compiled.tcp_handshake(name, &tls.options, &host);
            found.push((host, handshake));
        }
    }
    found
}

/// Whether the handshake succeeds with a certificate that is valid for `host`.
fn is_valid(compiled: &Compiled, host: &str, handshake: &Handshake) -> bool {
    matches!(handshake, Handshake::Serves(_))
        && compiled.handshake_certificates().selector().is_valid(host)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::compile;
    use crate::testing::{compiled, settings, sources};

    fn pair(name: &str) -> Value {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        json!({"certFile": made.cert.pem(), "keyFile": made.signing_key.serialize_pem()})
    }

    fn lost(edit: impl FnOnce(&mut Value)) -> Vec<String> {
        let router =
            |rule: &str| json!({"rule": rule, "service": "s", "entryPoints": ["websecure"]});
        let names = ["a.test", "tcp.test", "passed.test", "x.shop.test", "unused.test"];
        let mut configuration = json!({
            "http": {
                "services": {"s": {"loadBalancer": {"servers": [{"url": "http://127.0.0.1"}]}}},
                "routers": {
                    "a": router("Host(`a.test`) || Host(`never.test`)"),
                    "default": router("Host(`a.default.test`)"),
                    "shops": router(r"HostRegexp(`^[a-z]+\.shop\.test$`)"),
                },
            },
            "tcp": {
                "services": {"s": {"loadBalancer": {"servers": [{"address": "127.0.0.1:1"}]}}},
                "routers": {
                    "t": {"rule": "HostSNI(`tcp.test`)", "service": "s", "tls": {}},
                    "p": {"rule": "HostSNI(`passed.test`)", "service": "s", "tls": {"passthrough": true}},
                },
            },
            "tls": {
                "certificates": names.map(pair),
                "options": {"strict": {"sniStrict": true}},
                "stores": {"default": {"defaultCertificate": pair("*.default.test")}},
            },
        });
        let before = compiled(&configuration);
        edit(&mut configuration);
        let after = compile(&sources(&configuration), &settings(), &before);
        between(&before, &after).into_iter().collect()
    }

    #[test]
    fn only_hosts_that_keep_a_router_lose_a_certificate() {
        assert_eq!(
            lost(|it| it["tls"]["certificates"] = json!([])),
            ["a.test", "tcp.test", "x.shop.test"]
        );
        assert_eq!(lost(|it| *it = json!({})), [""; 0]);
        assert_eq!(lost(|it| it["tls"]["certificates"][0] = pair("*.test")), [""; 0]);
    }

    #[test]
    fn a_host_can_lose_the_default_certificate() {
        assert_eq!(lost(|it| it["tls"]["stores"] = json!({})), ["a.default.test"]);
        let strict = json!({"options": "strict"});
        assert_eq!(lost(|it| it["http"]["routers"]["default"]["tls"] = strict), ["a.default.test"]);
    }
}
