//! `weighted`: spreads requests over services, by weight.

use std::any::Any;
use std::sync::Arc;

use ::http::{HeaderMap, header};
use pontoon_async_methods::async_methods;
use pontoon_http::{Handler, Needs, ProxyError, Request, Response};

use super::balancer::{Balancer, Member, Phases, Wrr};
use super::child_choice::Parent;
use super::health::{Checker, Group};
use super::sticky::{Binding, Sticky};
use super::{BuildError, HealthCheckDisabled, Lookup, Matches, Service, child, edge, options};

pub(crate) struct Weighted {
    children: Box<[Part]>,
    turns: Wrr,
    sticky: Option<Sticky>,
    checks: Arc<Group>,
    /// Parts that are down are left out; without it, they get their share.
    watched: bool,
}

/// The child for a request.
struct Pick<'a> {
    service: &'a dyn Service,
    /// The index of the child that the response's cookie has to name, if it needs one.
    cookie: Option<(usize, Binding)>,
}

/// A service, and whether its weight lets it take part.
struct Part {
    service: Arc<dyn Service>,
    used: bool,
}

impl Weighted {
    pub(super) fn new(
        options: &options::Weighted,
        name: &str,
        lookup: &dyn Lookup,
        previous: Option<&Self>,
    ) -> Result<Self, BuildError> {
        let watched = options.health_check.is_some();
        let (mut children, mut members) = (Vec::new(), Vec::new());
        for part in &options.services {
            let service = child(lookup, &part.name, name, watched)
                .map_err(|error| child_error(error, &part.name))?;
            let member = Member::new(part.name.as_str().into(), part.weight, Arc::default());
            children.push(Part { service, used: member.weight > 0 });
            members.push(member);
        }
        let phases = previous.map_or_else(Phases::new, |previous| previous.turns.phases());
        let cookie = options.sticky.as_ref().and_then(|sticky| sticky.cookie.as_ref());
        let names = options.services.iter().map(|part| part.name.as_str());
        let sticky = cookie.map(|cookie| Sticky::new(cookie, name, names)).transpose()?;
        let checks = Group::new(children.iter().flat_map(|part| part.service.all_checkers()));
        let turns = Wrr::new(&members, &phases);
        Ok(Self { children: children.into(), turns, sticky, checks, watched })
    }

    fn usable_child(&self, index: usize) -> Option<&dyn Service> {
        Some(&*self.children.get(index).filter(|_| self.usable(index))?.service)
    }

    fn usable(&self, index: usize) -> bool {
        let usable = |part: &Part| part.used && (!self.watched || part.service.up());
        self.children.get(index).is_some_and(usable)
    }

    /// All children with a weight, beginning with the one that the request would get if they were up.
    fn by_preference(&self, headers: &HeaderMap) -> Vec<&dyn Service> {
        let is_used = |index: usize| self.children.get(index).is_some_and(|part| part.used);
        let first =
            Sticky::choose(self.sticky.as_ref(), headers, &is_used, || self.turns.next(&is_used))
                .map(|(index, _)| index);
        let mut used: Vec<_> = self.children.iter().enumerate().filter(|(_, it)| it.used).collect();
        used.sort_by_key(|(index, _)| Some(*index) != first);
        used.into_iter().map(|(_, part)| &*part.service).collect()
    }

    fn pick(&self, request: &Request) -> Option<Pick<'_>> {
        let children = &|index| self.usable_child(index);
        let next = |among: &dyn Fn(usize) -> bool| self.turns.next(among);
        let count = self.children.len();
        let parent = Parent { children, count, strategy: &next, is_watched: self.watched };
        let keeps = |index| {
            let stays = children(index).is_some_and(|it| parent.keeps(it, request));
            if stays {
                request.exchange().note_affinity();
            }
            stays
        };
        let pick = || {
            parent
                .for_retry(request)
                .or_else(|| parent.for_pinned(request))
                .or_else(|| parent.any(request))
        };
        let (home, binding) =
            Sticky::choose(self.sticky.as_ref(), request.headers(), &keeps, pick)?;
        // Another service stands in for one that accepts no connection, but the cookie stays.
        let strategy =
            &|among: &dyn Fn(usize) -> bool| if among(home) { Some(home) } else { next(among) };
        let index = Parent { strategy, ..parent }.for_retry(request).unwrap_or(home);
        let cookie = binding.map(|binding| (home, binding));
        Some(Pick { service: &*self.children.get(index)?.service, cookie })
    }
}

/// Traefik's error for a child service that cannot be built. All services in a cycle get the same error.
fn child_error(error: BuildError, name: &str) -> BuildError {
    match error {
        BuildError::Other(reason) if !reason.is_circle() => {
            let text = format!("building HTTP service \"{name}\": {reason}");
            BuildError::Other(reason.reworded(text))
        }
        other => other,
    }
}

#[async_methods]
impl Handler for Weighted {
    fn needs(&self) -> Needs {
        self.children.iter().map(|child| child.service.needs()).collect()
    }

    fn has_guard(&self) -> bool {
        self.children.iter().any(|child| child.service.has_guard())
    }

    async fn handle(&self, mut request: Request) -> Result<Response, ProxyError> {
        if let Some(sticky) = &self.sticky {
            sticky.declare_to_cache(&mut request);
        }
        let Some(Pick { service, cookie }) = self.pick(&request) else {
            let children = self.by_preference(request.headers());
            return Box::pin(edge::stored(request, children)).await.ok_or(ProxyError::NoServer);
        };
        let mut response = service.handle(request).await?;
        if let Some((index, binding)) = cookie
            && let Some(cookie) =
                self.sticky.as_ref().and_then(|it| it.issue(index, binding, &response))
        {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
        Ok(response)
    }
}

impl Service for Weighted {
    fn up(&self) -> bool {
        (0..self.children.len()).any(|index| self.usable(index))
    }

    fn is_failing(&self, request: &Request) -> bool {
        self.watched
            && (0..self.children.len())
                .filter_map(|index| self.usable_child(index))
                .all(|child| child.is_failing(request))
    }

    fn has_endpoint(&self, request: &Request, matches: Matches<'_>) -> bool {
        (0..self.children.len())
            .filter_map(|index| self.usable_child(index))
            .any(|child| child.has_endpoint(request, matches))
    }

    fn has_session(&self, request: &Request) -> bool {
        self.sticky.as_ref().is_some_and(|sticky| sticky.find(request.headers()).is_some())
            || self.children.iter().any(|part| part.service.has_session(request))
    }

    fn all_checkers(&self) -> Vec<Arc<Checker>> {
        self.checks.checkers().to_vec()
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        if self.watched {
            return Ok(());
        }
        Err(HealthCheckDisabled { kind: "weighted" })
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::testing::{Services, answers, request};
    use super::*;

    fn built(services: &Services, options: Value) -> Weighted {
        let options = serde_json::from_value(options).unwrap();
        Weighted::new(&options, "x@p", services, None).unwrap()
    }

    #[tokio::test]
    async fn requests_are_spread_by_weight() {
        let services = Services::of(&[("stable", false), ("canary", false), ("dark", false)]);
        let weighted = built(
            &services,
            json!({"services": [{"name": "stable", "weight": 9}, {"name": "canary"}, {"name": "dark", "weight": 0}]}),
        );
        answers(&weighted, 20).await;
        assert_eq!(services.hits(), [("canary", 2), ("dark", 0), ("stable", 18)]);
    }

    #[tokio::test]
    async fn only_a_health_check_leaves_out_what_is_down() {
        let services = Services::of(&[("a", true), ("b", true)]);
        let parts = json!([{"name": "a"}, {"name": "b"}]);
        let plain = built(&services, json!({"services": parts}));
        let watched = built(&services, json!({"services": parts, "healthCheck": {}}));
        services.set_up("a", false);
        answers(&plain, 2).await;
        assert_eq!(services.hits(), [("a", 1), ("b", 1)]);
        answers(&watched, 4).await;
        assert_eq!(services.hits(), [("a", 1), ("b", 5)]);
        services.set_up("b", false);
        assert!(!watched.up() && plain.up());
        assert!(watched.reports_health().is_ok() && plain.reports_health().is_err());
        assert_eq!(answers(&watched, 1).await, [503]);
    }

    #[tokio::test]
    async fn the_cookie_names_the_service_as_written() {
        let services = Services::of(&[("stable", false), ("canary", false)]);
        let weighted = built(
            &services,
            json!({"services": [{"name": "stable"}, {"name": "canary"}],
                "sticky": {"cookie": {"name": "release", "httpOnly": true, "secure": true, "sameSite": "lax",
                    "maxAge": 60, "path": "/shop", "domain": "shop.test"}}}),
        );
        let response = weighted.handle(request("/").0).await.unwrap();
        assert_eq!(
            response.headers()[header::SET_COOKIE],
            "release=f379ccb92b911644; Path=/shop; Domain=shop.test; Max-Age=60; HttpOnly; Secure; SameSite=Lax"
        );
        let (mut request, _) = request("/");
        request.headers_mut().insert(header::COOKIE, "release=e100fbce008c04ec".parse().unwrap());
        assert!((0..4).all(|_| weighted.pick(&request).unwrap().cookie.is_none()));
    }
}
