//! The ways that a request can take through one location: past its guards to the upstream or a canary, or to a reply.

use serde_json::{Value, json};

use super::guards::Guards;
use super::locations::Location;
use super::middlewares::{self, Named};
use super::place::Place;
use super::snippets::{Reply, Snippet};
use super::translate::Context;
use super::{bodies, transports};
use crate::core::Secret;
use crate::draft::{Draft, SERVICES, TLS_OPTIONS};
use crate::names::Bearer;

/// Becomes a router without TLS and one with it.
#[derive(Default)]
pub(super) struct Route {
    /// Distinguishes it from the location's other routes.
    pub(super) suffix: String,
    /// Matchers in addition to the location's. Empty ones are skipped.
    pub(super) conditions: Vec<String>,
    pub(super) middlewares: Vec<Named>,
    pub(super) service: String,
    pub(super) redirects_to_tls: bool,
}

/// A location, with the names of its router and service.
pub(super) struct Target<'a> {
    pub(super) location: Location<'a>,
    pub(super) router: String,
    pub(super) service: String,
}

impl Route {
    pub(super) fn reply(reply: &Reply, target: &Target<'_>, draft: &mut Draft) -> Self {
        let Reply { status, body, headers } = reply;
        let respond = json!({"respond": {"status": status, "body": body}});
        let service = draft.share(SERVICES, format!("{}-{status}", target.router), respond);
        let headers = middlewares::with_variables("headers", "customResponseHeaders", headers);
        Self { service, middlewares: headers.into_iter().collect(), ..Self::default() }
    }

    /// Returns 503, so that no broader location takes the requests.
    pub(super) fn unavailable(target: &Target<'_>, draft: &mut Draft) -> Self {
        let empty = json!({"loadBalancer": {"servers": []}});
        Self { service: draft.share(SERVICES, target.service.clone(), empty), ..Self::default() }
    }
}

impl Context<'_> {
    /// A later route takes precedence. `server` is the host's `server-snippet`.
    pub(super) fn routes(
        &self,
        place: &Place<'_>,
        target: &Target<'_>,
        server: &Snippet,
        draft: &mut Draft,
    ) -> Result<Vec<Route>, String> {
        place.annotations.check()?;
        check_host_annotations(place)?;
        let own = Snippet::read(place, "configuration-snippet")?;
        let guards = Guards::new(place, server, &own)?;
        let mut before: Vec<Named> =
            self.error_pages(place, &target.router, draft).into_iter().collect();
        before.extend(middlewares::before_guards(place, server, &own));
        before.extend(self.client_tls(place, draft)?.1);
        let after = middlewares::after_guards(place, server, &own)?;
        let upstreams = if let Some(backend) = target.location.backend {
            let main = self.service(place, backend, target.service.clone(), draft)?;
            self.add_passthrough(place, draft);
            self.upstreams(place, &target.location, main, draft)
        } else {
            vec![Route::reply(&Reply::new(404), target, draft)]
        };
        let exempt = guards.exempt.map(|(clients, guards)| ("-allowed", clients, guards));
        let mut routes = Vec::new();
        for (suffix, clients, guards) in
            [("", String::new(), guards.middlewares)].into_iter().chain(exempt)
        {
            routes.extend(upstreams.iter().map(|upstream| Route {
                suffix: format!("{}{suffix}", upstream.suffix),
                conditions: upstream.conditions.iter().chain([&clients]).cloned().collect(),
                middlewares: before.iter().chain(&guards).chain(&after).cloned().collect(),
                service: upstream.service.clone(),
                redirects_to_tls: redirects_to_tls(place),
            }));
        }
        let too_large = bodies::too_large(place).map(|condition| (condition, Reply::new(413)));
        for (number, (condition, reply)) in
            own.replies.into_iter().rev().chain(too_large).enumerate()
        {
            let (suffix, conditions) = (format!("-return-{number}"), vec![condition]);
            routes.push(Route { suffix, conditions, ..Route::reply(&reply, target, draft) });
        }
        Ok(routes)
    }

    /// The `tls` of the routers, and the middleware that reports the client's certificate. An Ingress without
    /// `auth-tls-secret` has that of its host.
    pub(super) fn client_tls(
        &self,
        place: &Place<'_>,
        draft: &mut Draft,
    ) -> Result<(Value, Vec<Named>), String> {
        let has_own = place.annotations.text("auth-tls-secret").is_some();
        let source = place.site.server.source("auth-tls-secret").filter(|_| !has_own);
        let place = &source.map_or(*place, |source| place.with(source));
        let Some(((namespace, name), kind, options)) = transports::client_auth(place)? else {
            return Ok((json!({}), middlewares::certificate(place, "")));
        };
        // The name depends only on the content, because the routers of a host must name the same options.
        let secret = Bearer::find::<Secret>(self.objects, namespace, name);
        let safe = format!("{namespace}_{name}");
        let authorities = self.names.of(TLS_OPTIONS, secret, format!("{namespace}-{name}"), &safe);
        let name = format!("{authorities}-{kind}");
        draft.put(TLS_OPTIONS, name.clone(), options);
        Ok((json!({"options": name}), middlewares::certificate(place, &authorities)))
    }
}

/// Reports the host-wide annotations that have no effect.
fn check_host_annotations(place: &Place<'_>) -> Result<(), String> {
    const REASON: &str = "a host has only that of its oldest Ingress with rules";
    let is_overridden = |name| {
        let own = place.annotations.written(name);
        let source = place.site.server.source(name);
        own.is_some() && own != source.and_then(|it| place.with(it).annotations.written(name))
    };
    for name in ["app-root", "server-alias"] {
        if is_overridden(name) {
            place.warn(name, format!("it is ignored: {REASON}"));
        }
    }
    if !place.options.allow_snippet_annotations {
        Snippet::read(place, "server-snippet")?;
    } else if is_overridden("server-snippet") {
        Snippet::skip(place, "server-snippet", REASON)?;
    }
    Ok(())
}

fn redirects_to_tls(place: &Place<'_>) -> bool {
    let has_tls = place.site.server.has_tls || !place.ingress.spec.tls.is_empty();
    let by_default = has_tls && place.annotations.flag("ssl-redirect") != Some(false);
    (by_default || place.annotations.is_true("force-ssl-redirect")) && !place.is_acme_challenge()
}
