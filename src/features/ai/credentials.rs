//! The token of a provider, from the options `token`, `tokenFile` and `tokenEnv`.

use pontoon_config::secret::is_reference;
use pontoon_middleware::plugin::config::SECRET_URN;

/// The token to use. The file provider has put that of `tokenFile` or `tokenEnv` in its place, and cleared those.
pub(crate) fn token<'a>(token: &'a str, file: &str, variable: &str) -> Result<&'a str, String> {
    let unread = |option: &str, name: &str| {
        let name = if is_reference(name) { name } else { "…" };
        format!(
            "`{option}`: `{name}` is missing or empty, or is referenced outside a configuration file"
        )
    };
    match token.trim() {
        _ if !file.is_empty() => Err(unread("tokenFile", file)),
        _ if !variable.is_empty() => Err(unread("tokenEnv", variable)),
        token if token.starts_with(SECRET_URN) => {
            Err("`token` refers to a secret that Kubernetes has not provided".to_owned())
        }
        token if !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err("the token contains whitespace or a non-ASCII character".to_owned())
        }
        token => Ok(token),
    }
}
