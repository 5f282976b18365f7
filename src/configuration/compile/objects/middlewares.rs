//! Expands chains and builds middlewares. As in Traefik, some stateful types get one instance per router or service.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_middleware::effect::Effect;
use pontoon_middleware::guard::Access;
use pontoon_middleware::{self as middleware, BuildContext, Link, Shared};

use super::super::change::{Key, Kind};
use super::super::source::{abridged, qualify, split};
use super::built::{Own, Record, circle};
use super::{Objects, Recorder};

/// The maximum number of middlewares that one name may expand to.
const PARTS_MAX: usize = 1024;

/// The middlewares of a chain.
#[derive(Default)]
struct Parts {
    /// The name or error of each member after expansion, in order.
    found: Vec<Result<String, Reason>>,
    /// The chains that are being expanded, outermost first.
    open: Vec<String>,
    /// The number of names visited so far.
    visited: usize,
}

impl<'a> Objects<'a> {
    pub(super) fn middleware_options(
        &self,
        name: &str,
    ) -> Result<&'a Arc<middleware::Options>, Reason> {
        let (short, provider) = split(name);
        let found = self.source(provider).and_then(|source| source.middlewares.get(short));
        found.ok_or_else(|| self.missing(Kind::Middleware, name))
    }

    /// The middlewares that a qualified name stands for, chains expanded, for `user` (a router or a service).
    pub(crate) fn chain(&self, name: &str, user: &Arc<str>) -> Result<Vec<Link>, Reason> {
        let mut parts = Parts::default();
        self.expand(name, &mut parts);
        // All are built even after an error, so that the set of built objects does not depend on earlier errors.
        let found = parts.found.into_iter();
        let link =
            |name: String| self.link(&name, user).map_err(|reason| reason.of_middleware(&name));
        let all: Vec<_> = found.map(|name| link(name?)).collect();
        all.into_iter().collect()
    }

    fn expand(&self, name: &str, parts: &mut Parts) {
        if let Some(start) = parts.open.iter().position(|open| open == name) {
            let names = parts.open.iter().skip(start).map(String::as_str);
            parts.found.push(Err(circle("middleware", names)));
            return;
        }
        parts.visited += 1;
        if parts.visited > PARTS_MAX {
            let problem = "too many chains and middlewares in one";
            let text = format!("could not instantiate middleware {name}: {problem}");
            parts.found.push(Err(text.into()));
            return;
        }
        let (_, provider) = split(name);
        let options = match self.middleware_options(name) {
            Ok(options) => options,
            Err(error) => {
                self.keep_middleware(name, Vec::new(), Err(error.clone()));
                parts.found.push(Err(error));
                return;
            }
        };
        let Some(chain) = options.chain.as_ref().filter(|_| options.kinds().len() == 1) else {
            parts.found.push(Ok(name.to_owned()));
            return;
        };
        let inner: Vec<String> =
            chain.middlewares.iter().map(|inner| qualify(inner, provider)).collect();
        if !self.built.borrow().middlewares.contains_key(name) {
            let needs = inner.iter().map(|name| Key::middleware(name.as_str()));
            self.keep_middleware(name, needs.collect(), Ok(None));
        }
        parts.open.push(name.to_owned());
        for inner in inner {
            if parts.visited > PARTS_MAX {
                break;
            }
            self.expand(&inner, parts);
        }
        parts.open.pop();
    }

    fn keep_middleware(&self, name: &str, needs: Vec<Key>, result: Result<Option<Shared>, Reason>) {
        let record = Record { needs: needs.into(), result };
        self.made.borrow_mut().push(Key::middleware(name));
        self.built.borrow_mut().middlewares.insert(name.into(), record);
    }

    /// Builds a middleware other than a chain, with its span.
    fn link(&self, name: &str, user: &Arc<str>) -> Result<Link, Reason> {
        let middleware = self.one(name, user)?;
        let span = if self.settings.traced {
            self.middleware_options(name)?.span_name().map(|kind| Box::new((name.into(), kind)))
        } else {
            None
        };
        Ok(Link { middleware, span })
    }

    /// Builds or reuses a middleware other than a chain.
    pub(super) fn one(&self, name: &str, user: &Arc<str>) -> Result<Shared, Reason> {
        let options = self.middleware_options(name)?;
        if options.is_per_user() {
            return self.own(name, user, options);
        }
        if let Some(known) = self.built.borrow().middlewares.get(name)
            && let Some(result) = known.result.clone().transpose()
        {
            return result;
        }
        let (result, needs) = self.make_middleware(name, "", options);
        self.keep_middleware(name, needs, result.clone().map(Some));
        result
    }

    /// Builds or reuses the instance that belongs to `user`.
    fn own(
        &self,
        name: &str,
        user: &Arc<str>,
        options: &middleware::Options,
    ) -> Result<Shared, Reason> {
        let own = |all: &HashMap<Arc<str>, Own>| all.get(user)?.get(name).cloned();
        if let Some(known) = own(&self.own.borrow()) {
            return known;
        }
        let clean = !self.dirty.contains(&Key::middleware(name));
        let kept = self.previous.own.get(&**user).and_then(|own| own.get(name));
        let result = if let Some(kept) = kept.filter(|_| clean) {
            kept.clone()
        } else {
            let (result, needs) = self.make_middleware(name, user, options);
            let known = self.built.borrow().middlewares.contains_key(name);
            if !known {
                self.keep_middleware(name, needs, result.clone().map(|_| None));
            }
            result
        };
        let mut all = self.own.borrow_mut();
        all.entry(user.clone()).or_default().insert(name.into(), result.clone());
        result
    }

    fn make_middleware(
        &self,
        name: &str,
        user: &str,
        options: &middleware::Options,
    ) -> (Result<Shared, Reason>, Vec<Key>) {
        let lookup = Recorder::new(self, Kind::Middleware, name);
        let (limits, warnings) = (&self.settings.limits, &RefCell::default());
        let context = BuildContext {
            name,
            user,
            lookup: &lookup,
            limits,
            plugins: &self.settings.plugins,
            warnings,
            effects: &RefCell::default(),
        };
        let access = options.access(context.plugins);
        let result = options.build(&context).map(|built| middleware::named(name, access, built));
        let mut effects = context.effects.take();
        effects.extend((access >= Access::Restricted).then_some(Effect::Guards));
        if !effects.is_empty() {
            self.built.borrow_mut().effects.insert(name.into(), effects.into());
        }
        let warnings = warnings.take();
        if !warnings.is_empty() {
            // An operator must know that a guard is weak, whatever the level of the log; but not once for each router.
            let known = self.built.borrow().middleware_warnings(name).to_vec();
            for problem in warnings.iter().filter(|problem| !known.contains(problem)) {
                tracing::error!(
                    middleware = name,
                    problem,
                    "a middleware is running with warnings"
                );
            }
            self.built.borrow_mut().warnings.insert(name.into(), warnings.into());
        }
        (result.map_err(|error| abridged(error.into())), lookup.seen.into_inner())
    }
}
