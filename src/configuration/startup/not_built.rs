//! Options that decode but have no effect yet. They are reported once at startup, never ignored silently.

use super::{Experimental, Startup};

/// A key, and whether it is set.
type Entry = (&'static str, fn(&Startup) -> bool);

/// Keys that are not built yet. A part that is built takes its line out of here.
const NOT_BUILT: &[Entry] = &[
    ("global.sendAnonymousUsage", |s| s.global.send_anonymous_usage),
    ("certificatesResolvers.NAME.tailscale", |s| {
        s.certificates_resolvers.values().any(|resolver| resolver.tailscale.is_some())
    }),
    #[cfg(not(feature = "kubernetes"))]
    ("providers.kubernetesIngress", |s| s.providers.kubernetes_ingress.is_some()),
    #[cfg(not(feature = "kubernetes"))]
    ("providers.kubernetesCRD", |s| s.providers.kubernetes_crd.is_some()),
    #[cfg(not(feature = "kubernetes"))]
    ("providers.kubernetesIngressNGINX", |s| s.providers.kubernetes_ingress_nginx.is_some()),
    #[cfg(not(feature = "kubernetes"))]
    ("providers.kubernetesGateway", |s| s.providers.kubernetes_gateway.is_some()),
    #[cfg(not(feature = "kubernetes"))]
    ("providers.knative", |s| s.providers.knative.is_some()),
    ("providers.plugin", |s| !s.providers.plugin.is_empty()),
];

/// Keys that will not be implemented, each with its reason.
const WITHOUT_EFFECT: &[Entry] = &[
    ("api.debug", |s| s.api.as_ref().is_some_and(|api| api.debug)),
    ("experimental.fastProxy", |s| experimental(s, |e| e.fast_proxy.is_some())),
    ("providers.kubernetesIngressNGINX.proxySendTimeout", |s| {
        s.providers.kubernetes_ingress_nginx.as_ref().is_some_and(|it| it.proxy_send_timeout != 60)
    }),
];

/// The keys that may be implemented later, with `NAME` for names.
#[cfg(test)]
pub fn all() -> Vec<String> {
    NOT_BUILT.iter().map(|(key, _)| (*key).to_owned()).collect()
}

/// The keys that are set and not built.
pub fn not_built(startup: &Startup) -> Vec<String> {
    let set = NOT_BUILT.iter().chain(WITHOUT_EFFECT).filter(|(_, is_set)| is_set(startup));
    set.map(|(key, _)| (*key).to_owned()).collect()
}

fn experimental(startup: &Startup, test: fn(&Experimental) -> bool) -> bool {
    startup.experimental.as_ref().is_some_and(test)
}
