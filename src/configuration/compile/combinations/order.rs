//! Finds middlewares that cannot work because of one that comes earlier on the same route, such as a guard after a
//! cache. Each message names the remedy, which is usually another order.
//!
//! A *guard* is anything that can reject a request, such as a login, an address list, a limit or TLS options. An
//! [`Effect`] is a fact that a middleware declares about itself when it is built, such as "removes this header" or
//! "responds from a cache". Slices of middlewares are in the order in which they run.

use std::mem::discriminant;

use ::http::HeaderName;
use pontoon_middleware::effect::{Credential, Effect, Fallback};

use super::{MiddlewareEffects, URL_BYTES_MAX};
use crate::object_report::ServiceReport;

/// Explains why `later` cannot work after the `earlier` middlewares, if that is so.
pub(super) fn find_conflict(
    earlier: &[MiddlewareEffects<'_>],
    later: &MiddlewareEffects<'_>,
) -> Option<String> {
    later.effects.iter().find_map(|effect| {
        let name = &later.name;
        let find = |wanted: &dyn Fn(&Effect) -> bool| first_with(earlier, wanted);
        match effect {
            Effect::Requires(credential) => missing_credential(earlier, name, credential),
            Effect::Guards => {
                let cache = find(&|other| matches!(other, Effect::ServesStored))?;
                Some(format!("`{cache}` caches nothing, since a hit would skip `{name}`: list `{name}` first"))
            }
            Effect::EditsResponseHeaders => {
                let cache = find(&|other| matches!(other, Effect::ServesStored))?;
                Some(format!("hits of `{cache}` lack the response headers of `{name}`: list `{name}` first"))
            }
            Effect::AnswersPreflights => {
                let guard = first_obstructing(earlier, |other| matches!(other, Effect::Requires(_)), effect)?;
                Some(format!("`{guard}` rejects CORS preflights, which have no credentials: list `{name}` first"))
            }
            Effect::LogsIn => {
                let filter = first_obstructing(earlier, |other| matches!(other, Effect::AcceptsOnlyModelCalls), effect)?;
                Some(format!("`{name}` cannot log users in, since `{filter}` admits only POST: list `{name}` first"))
            }
            Effect::Compresses => {
                let reader = first_obstructing(earlier, |other| matches!(other, Effect::NeedsPlainBody), effect)?;
                Some(format!("`{name}` cannot compress the responses that `{reader}` reads: list `{name}` first"))
            }
            // A middleware sees only the rejections of a guard that runs after it. There is no conflict if the same
            // middleware is also listed before that guard.
            Effect::CountsRejectionsOf(guard) => {
                let first = earlier.iter().find(|middleware| middleware.name == *guard || middleware.name == *name)?;
                (first.name == *guard).then(|| format!("`{name}` cannot count what `{guard}` rejects: list `{name}` first"))
            }
            Effect::EnforcesScheme(scheme) => {
                let other = find(&|earlier| matches!(earlier, Effect::EnforcesScheme(other) if other != scheme))?;
                Some(format!("`{other}` and `{name}` redirect to different schemes or ports, so no request passes both: remove one"))
            }
            // No earlier middleware can defeat these effects.
            Effect::SetsHeader(_)
            | Effect::RemovesHeader(_)
            | Effect::UsesAddress(_)
            | Effect::NamesClient(_)
            | Effect::DistrustsHeader(_)
            | Effect::NeedsPlainBody
            | Effect::Note(_)
            | Effect::ServesStored
            | Effect::AcceptsOnlyModelCalls
            | Effect::RewritesPath(_)
            | Effect::Redirects(_) => None,
        }
    })
}

/// Explains why the service `name` can serve none of the requests that `middlewares` pass on, if that is so.
pub(super) fn service_conflict(
    middlewares: &[MiddlewareEffects<'_>],
    name: &str,
    service: &ServiceReport,
) -> Option<String> {
    if let Some((rewriter, path)) = constant_path(middlewares)
        && !service.built.as_ref()?.serves_path(&path)
    {
        return Some(format!(
            "`{rewriter}` sends every request to `{path}`, which `{name}` does not serve: name one of its endpoints"
        ));
    }
    // A filter for calls to AI models admits only POST, which a service of static files never serves.
    let filter =
        first_with(middlewares, &|effect| matches!(effect, Effect::AcceptsOnlyModelCalls))?;
    service.object.options.files.is_some().then(|| {
        format!("`{filter}` admits only POST, which the files of `{name}` reject: give them separate routers")
    })
}

/// Finds a middleware that rewrites all requests to one path. Returns its name, and the path that the service gets
/// after the later rewrites.
fn constant_path<'a>(middlewares: &'a [MiddlewareEffects<'_>]) -> Option<(&'a str, String)> {
    let mut found: Option<(&str, String)> = None;
    for middleware in middlewares {
        for effect in middleware.effects {
            let Effect::RewritesPath(rewrite) = effect else { continue };
            found = match found {
                // The path is already constant, so later rewrites are applied to it. `None` leaves it as it is.
                Some((name, path)) => Some((name, rewrite(&path).unwrap_or(path))),
                // A rewrite counts as constant if it gives two different paths the same result.
                None => rewrite("/a")
                    .filter(|path| rewrite("/b/c").as_ref() == Some(path))
                    .map(|path| (middleware.name.as_str(), path)),
            };
            found = found.filter(|(_, path)| path.len() <= URL_BYTES_MAX);
        }
    }
    found
}

/// Returns the name of the first middleware that has a `wanted` effect.
fn first_with<'a>(
    middlewares: &'a [MiddlewareEffects<'_>],
    wanted: &dyn Fn(&Effect) -> bool,
) -> Option<&'a str> {
    middlewares
        .iter()
        .find(|middleware| middleware.effects.iter().any(wanted))
        .map(|middleware| middleware.name.as_str())
}

/// Returns the name of the first middleware with an effect for which `obstructs` is true.
///
/// Only the middlewares before the first one with an effect of the same variant as `wanted` are searched. For example,
/// a login obstructs a later CORS middleware, unless another one already responds to preflights before the login.
fn first_obstructing<'a>(
    middlewares: &'a [MiddlewareEffects<'_>],
    obstructs: fn(&Effect) -> bool,
    wanted: &Effect,
) -> Option<&'a str> {
    let is_wanted = |effect: &Effect| discriminant(effect) == discriminant(wanted);
    let mut before =
        middlewares.iter().take_while(|middleware| !middleware.effects.iter().any(is_wanted));
    before
        .find(|middleware| middleware.effects.iter().any(obstructs))
        .map(|middleware| middleware.name.as_str())
}

/// Explains why none of the headers of `credential` can reach the guard `name`, if that is so.
///
/// A [`Credential`] lists the headers of which a guard requires one, each with its scheme, such as `Authorization` with
/// `Basic`. An empty scheme stands for any scheme. An empty list means that the credential may also be in a cookie or
/// the query.
fn missing_credential(
    earlier: &[MiddlewareEffects<'_>],
    name: &str,
    credential: &Credential,
) -> Option<String> {
    // With `EarlierPass`, a guard that is listed twice admits a request that it has already admitted, even if the
    // header has been removed since.
    if credential.fallback == Fallback::EarlierPass
        && earlier.iter().any(|middleware| middleware.name == name)
    {
        return None;
    }
    // Any one header suffices, so there is a conflict only if each has an obstacle.
    let obstacles = credential.headers.iter();
    let obstacles: Option<Vec<_>> = obstacles
        .map(|(header, scheme)| header_obstacle(earlier, header, scheme, credential.fallback))
        .collect();
    Some(format!("`{name}` admits nobody, since {}", obstacles?.first()?))
}

/// Explains why `header` cannot reach a guard with credentials of `scheme`: an earlier middleware removes the header,
/// or an earlier guard needs other credentials in it. Returns `None` if it can. `fallback` is what the later guard
/// accepts if its header has been removed, such as the header as the client sent it (`Original`).
fn header_obstacle(
    earlier: &[MiddlewareEffects<'_>],
    header: &HeaderName,
    scheme: &str,
    fallback: Fallback,
) -> Option<String> {
    // The name of the earliest middleware that removes the header.
    let mut remover = None;
    // Whether the guard can fall back on the original credentials, which an earlier guard has accepted.
    let mut is_recovered = false;

    // Search backward. A middleware that sets the header ends the search, since it undoes whatever happened before it.
    for MiddlewareEffects { name, effects } in earlier.iter().rev() {
        if effects.iter().any(|effect| matches!(effect, Effect::SetsHeader(set) if set == header)) {
            break;
        }
        for effect in *effects {
            if matches!(effect, Effect::RemovesHeader(removed) if removed == header) {
                remover = Some(name);
            }
            let Effect::Requires(Credential { headers, .. }) = effect else { continue };
            let is_compatible = |other: &str| {
                other.is_empty() || scheme.is_empty() || other.eq_ignore_ascii_case(scheme)
            };
            // The earlier guard accepts only this header, and the client can send only one value in it. That is a
            // conflict if the schemes differ. Two Digest guards conflict too, because Digest credentials are computed
            // from one guard's challenge, and are invalid for the other.
            if let [(only_header, its_scheme)] = headers.as_slice()
                && only_header == header
                && (!is_compatible(its_scheme) || its_scheme == "Digest")
            {
                return Some(format!(
                    "`{name}` needs its own `{its_scheme}` credentials in the same header `{header}`: remove one, or give them separate routers"
                ));
            }
            // If the earlier guard may have accepted the same credentials, `Original` lets the later guard use them
            // even after the header has been removed. A guard that lists no header, such as a login, may have accepted a
            // token, but never a Basic password.
            let accepts_same = (headers.is_empty() && scheme != "Basic")
                || headers
                    .iter()
                    .any(|(accepted, other)| accepted == header && is_compatible(other));
            is_recovered |= fallback == Fallback::Original && accepts_same;
        }
    }

    if is_recovered {
        return None;
    }
    let remover = remover?;
    Some(format!(
        "`{remover}` removes the header `{header}` before it: keep the header there, or change the order"
    ))
}
