//! `api.login`: the roles of users whom `plugin.oidc` has admitted to the API.

use http::{HeaderMap, StatusCode};
use pontoon_feature::api::problem::Problem;
use pontoon_identity::Login;
use pontoon_identity::predicate::{Facts, Predicate};

use super::parts::Callers;
use super::tokens::Role;

/// A browser sends cookies by itself, but lets no other site add a header.
const CSRF_HEADER: &str = "x-requested-with";

pub struct LoginRoles {
    middleware: String,
    /// Highest first.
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
    /// The conditions are those of the roles admin, write and read; an empty one holds for nobody.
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

    /// Another middleware may trust another provider, so its logins do not count.
    pub(super) fn accepts(&self, login: &Login) -> bool {
        *login.0.middleware == *self.middleware
    }

    pub(super) fn role(&self, login: &Login) -> Option<Role> {
        let holds = |(_, condition): &&(Role, Predicate)| {
            condition.holds(Facts::of(&login.0.claims), false)
        };
        self.conditions.iter().find(holds).map(|(role, _)| *role).filter(|_| self.accepts(login))
    }

    pub(super) fn check(
        &self,
        login: &Login,
        callers: Callers,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        let (role, needed) = (self.role(login), callers.role().unwrap_or(Role::Read));
        let detail = match role {
            None => format!("`api.login` gives `{}` no role", login.0.name),
            Some(role) if role < needed => format!(
                "`{}` has the role {}, this endpoint requires {}",
                login.0.name,
                role.as_str(),
                needed.as_str()
            ),
            Some(_) if callers.write() && !headers.contains_key(CSRF_HEADER) => {
                "a write with a login needs the header `X-Requested-With`".to_owned()
            }
            Some(_) => return Ok(()),
        };
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }
}
