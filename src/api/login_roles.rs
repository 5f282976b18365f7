//! `api.login`: the roles of users whom `plugin.oidc` has admitted to the API.
//!
//! A *login* is the [`Identity`] of a user whom that middleware, placed in front of the API, has authenticated.
//! `api.login` has a condition on the login's claims for each role. A *limited* token is an API token that may only
//! write certain named sets of objects, or purge the cache.

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use pontoon_base::clock;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Exchange;
use pontoon_http::identity::{Identity, Scheme};
use pontoon_identity::predicate::Predicate;

use super::parts::Callers;
use super::tokens::Role;

/// A write with a login must have this header, against cross-site request forgery. A browser sends cookies by itself,
/// but lets no other site add a header.
const CSRF_HEADER: &str = "x-requested-with";

/// Maps the claims of a login to a role.
pub struct LoginRoles {
    /// The qualified name of the OIDC middleware whose logins count.
    middleware: String,
    /// The condition on the claims for each role, highest role first.
    conditions: Vec<(Role, Predicate)>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("api.login.middleware must be a name with its provider, such as `sso@file`")]
    Middleware,
    #[error("api.login.{role}: {reason}")]
    Condition { role: &'static str, reason: String },
    #[error("api.login needs a condition in `admin`, `write` or `read`")]
    NoCondition,
}

impl LoginRoles {
    /// `conditions` are those of the roles admin, write and read, in this order. An empty one grants its role to no
    /// user.
    pub fn new(middleware: &str, conditions: [&str; 3]) -> Result<Self, Error> {
        if !middleware.contains('@') {
            return Err(Error::Middleware);
        }
        let given = [Role::Admin, Role::Write, Role::Read]
            .into_iter()
            .zip(conditions)
            .filter(|(_, text)| !text.trim().is_empty());
        let parse = |(role, text): (Role, &str)| {
            Ok((
                role,
                Predicate::try_from(text.to_owned())
                    .map_err(|reason| Error::Condition { role: role.as_str(), reason })?,
            ))
        };
        let conditions: Vec<_> = given.map(parse).collect::<Result<_, Error>>()?;
        if conditions.is_empty() {
            return Err(Error::NoCondition);
        }
        Ok(Self { middleware: middleware.to_owned(), conditions })
    }

    pub(super) fn is_for(&self, middleware: &str) -> bool {
        self.middleware == middleware
    }

    /// Returns the request's login, if the configured middleware has authenticated it. Logins from other OIDC
    /// middlewares do not count, because those may trust a different identity provider.
    pub(super) fn find(&self, exchange: &Exchange) -> Option<Arc<Identity>> {
        exchange.find_identity(|identity| {
            identity.scheme == Scheme::Oidc && self.is_for(&identity.middleware)
        })
    }

    /// The highest role whose condition the login's claims satisfy.
    pub(super) fn role(&self, login: &Identity) -> Option<Role> {
        self.conditions
            .iter()
            .find(|(_, condition)| condition.check(&login.claims).is_ok())
            .map(|(role, _)| *role)
    }

    /// Explains why `login` fails the condition of the lowest sufficient role. The text begins with `: `, to be
    /// appended to an error message. It is empty if no sufficient role has a condition.
    fn explain(&self, login: &Identity, needed: Role) -> String {
        let lowest = self.conditions.iter().rfind(|(role, _)| *role >= needed);
        let denial = lowest.and_then(|(_, condition)| condition.check(&login.claims).err());
        let age = login.age(clock::now_ms()).as_secs();
        denial.map_or_default(|denial| format!(": {denial}; the claims are {age} s old"))
    }

    /// Fails with 403 unless the login has the role that `callers` requires, and a write has the header
    /// [`CSRF_HEADER`].
    pub(super) fn check(
        &self,
        login: &Identity,
        callers: Callers,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        let role = self.role(login);
        let needed = callers.role().unwrap_or(Role::Read);
        let detail = match role {
            None => {
                format!("`api.login` gives `{}` no role{}", login.name, self.explain(login, needed))
            }
            Some(role) if role < needed => format!(
                "`{}` has the role {}, this endpoint requires {}{}",
                login.name,
                role.as_str(),
                needed.as_str(),
                self.explain(login, needed)
            ),
            Some(_) if callers.is_write() && !headers.contains_key(CSRF_HEADER) => {
                "a write with a login needs the header `X-Requested-With`".to_owned()
            }
            Some(_) => return Ok(()),
        };
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }
}

/// Rejects a request that has passed the login middleware with a limited token.
///
/// The middleware accepts any valid API token in place of a login. Some endpoints check no role, so the middleware is
/// their only protection. Without this check, a limited token could use those endpoints.
pub(super) fn reject_limited_token(exchange: &Exchange) -> Result<(), Problem> {
    let Some(token) =
        exchange.find_identity(|identity| identity.scheme == Scheme::ApiToken { is_limited: true })
    else {
        return Ok(());
    };
    let detail = format!(
        "token `{}` is limited; this endpoint requires a login, or a token without limits",
        token.name
    );
    Err(Problem::new(StatusCode::FORBIDDEN, detail))
}
