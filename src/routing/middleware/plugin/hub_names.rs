//! The names of Traefik Hub's plugins. Their options hold credentials, which the file provider reads and the API hides.

/// The middlewares of the gateway, under their names in `plugin`.
pub const ALL: [&str; 18] = [
    "ai-quota",
    "ai-rate-limit",
    "api-key",
    "apiKey",
    "chat-completion",
    "chat-completion-content-guard",
    "chat-completion-llm-guard",
    "chat-completion-llm-guard-custom",
    "chat-completion-semantic-cache",
    "content-guard",
    "jwt",
    "llm-guard",
    "llm-guard-custom",
    "mcp",
    "messages-api",
    "parallel-llm-guard",
    "responses-api",
    "semantic-cache",
];

/// The middlewares that log users in.
pub const LOGINS: [&str; 3] = ["ldap", "oAuthIntrospection", "oidc"];

pub fn find_login(name: &str) -> Option<&'static str> {
    LOGINS.into_iter().find(|known| known.eq_ignore_ascii_case(name))
}

/// Labels may have lost the case of a name.
pub fn find(name: &str) -> Option<&'static str> {
    ALL.into_iter().find(|known| known.eq_ignore_ascii_case(name))
}

/// Whether the options of this plugin may hold credentials.
pub fn has_credentials(name: &str) -> bool {
    find(name).or_else(|| find_login(name)).is_some()
        || name.eq_ignore_ascii_case(super::distributed_rate_limit::NAME)
}
