//! Translates all custom resources into one document.

use super::KubernetesCrd;
use super::resources::{
    AiService, IngressRoute, IngressRouteTcp, IngressRouteUdp, Middleware, MiddlewareTcp,
    RouteSpec, ServersTransport, ServersTransportTcp, TlsOption, TlsStore, TraefikService,
};
use crate::backends::{Backends, Rules};
use crate::core::{ConfigMap, EndpointSlice, Node, Secret, Service};
use crate::draft::Draft;
use crate::follow::{Source, Translate, Translation};
use crate::names::Names;
use crate::objects::{Meta, Objects, Watched};
use crate::references::References;
use crate::{CLASS, NOT_OF_HELM};

/// The context for translating one object.
pub(super) struct Context<'a> {
    pub(super) objects: &'a Objects,
    pub(super) names: &'a Names,
    /// Option `defaultTLSResourcesNamespace`.
    pub(super) default_namespace: &'a str,
    pub(super) backends: Backends<'a>,
    pub(super) references: References,
}

impl Translate for KubernetesCrd {
    fn name(&self) -> &'static str {
        "kubernetescrd"
    }

    fn source(&self) -> Source {
        Source::new(self.common(), self.namespaces.clone())
    }

    fn watched(&self) -> Vec<Watched> {
        let ours = [
            Watched::all::<IngressRoute>(),
            Watched::all::<IngressRouteTcp>(),
            Watched::all::<IngressRouteUdp>(),
            Watched::all::<Middleware>(),
            Watched::all::<MiddlewareTcp>(),
            Watched::all::<TraefikService>(),
            Watched::all::<TlsOption>(),
            Watched::all::<TlsStore>(),
            Watched::all::<ServersTransport>(),
            Watched::all::<ServersTransportTcp>(),
            // Traefik's definitions and roles do not have it.
            Watched::all::<AiService>().optional(),
        ];
        let mut watched: Vec<_> =
            ours.into_iter().map(|one| one.selected(&self.label_selector)).collect();
        watched.extend([
            Watched::all::<Service>(),
            Watched::all::<EndpointSlice>(),
            Watched::all::<Secret>().selected(NOT_OF_HELM),
            Watched::all::<ConfigMap>().optional(),
        ]);
        if !self.disable_cluster_scope_resources {
            watched.push(Watched::all::<Node>().optional());
        }
        watched
    }

    fn translate(&self, objects: &Objects) -> Translation {
        let names = Names::safe(self.safe_naming);
        let (mut draft, collisions) = names.settled(|names| draft(self, objects, names));
        draft.problems.extend(collisions);
        Translation::of(draft)
    }
}

fn draft(options: &KubernetesCrd, objects: &Objects, names: &Names) -> Draft {
    let mut context = Context {
        objects,
        names,
        default_namespace: &options.default_tls_resources_namespace,
        backends: Backends::new(
            objects,
            Rules {
                external_names: options.allow_external_name_services,
                native: options.native_lb_by_default,
                empty: options.allow_empty_services,
                no_nodes: options.disable_cluster_scope_resources,
            },
        ),
        references: References {
            cross_namespace: options.allow_cross_namespace,
            cross_provider: options.cross_provider_namespaces.clone(),
        },
    };
    let mut draft = Draft::pruned();
    context.all_tls_stores(&mut draft);
    context.all_tls_options(&mut draft);
    let ours = |meta: &Meta, spec: &RouteSpec| is_ours(&options.ingress_class, meta, spec);
    for route in objects.all::<IngressRoute>().filter(|one| ours(&one.meta, &one.spec)) {
        context.http(route, &mut draft);
    }
    for route in objects.all::<IngressRouteTcp>().filter(|one| ours(&one.meta, &one.spec)) {
        context.tcp(route, &mut draft);
    }
    for route in objects.all::<IngressRouteUdp>().filter(|one| ours(&one.meta, &one.spec)) {
        context.udp(route, &mut draft);
    }
    // `nativeLBByDefault` is about the services that routes name themselves.
    context.backends.rules.native = false;
    objects.all::<Middleware>().for_each(|one| context.middleware(one, &mut draft));
    objects.all::<MiddlewareTcp>().for_each(|one| context.tcp_middleware(one, &mut draft));
    objects.all::<TraefikService>().for_each(|one| context.traefik_service(one, &mut draft));
    objects.all::<AiService>().for_each(|one| context.ai_service(one, &mut draft));
    objects.all::<ServersTransport>().for_each(|one| context.transport(one, &mut draft));
    objects.all::<ServersTransportTcp>().for_each(|one| context.tcp_transport(one, &mut draft));
    draft
}

/// Whether a route is for us, by its class: that of the options, and without one in the options `traefik` or none.
fn is_ours(class: &str, meta: &Meta, spec: &RouteSpec) -> bool {
    let own = spec.ingress_class_name.as_ref().or_else(|| meta.annotations.get(CLASS));
    let own = own.map_or("", String::as_str);
    own == class || (class.is_empty() && own == "traefik")
}
