//! The user whom a login middleware has admitted.

use std::sync::Arc;

use serde_json::Value;

/// Among the extensions of a request that `plugin.oidc` has admitted.
#[derive(Clone)]
pub struct Login(pub Arc<User>);

pub struct User {
    /// The qualified name of the middleware.
    pub middleware: Arc<str>,
    pub name: String,
    /// What the option `claims` looks at.
    pub claims: Value,
    /// The key of the session's record.
    pub session: Arc<str>,
    /// `logoutUrl`
    pub logout: Option<String>,
}
