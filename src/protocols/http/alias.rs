//! Header name aliases: CGI, WSGI and PHP map `X-User`, `X_User` and `X.User` to the same variable (RFC 3875, section
//! 4.1.18).

/// True for one name in two spellings: every byte but letters and digits counts as `-`, and capitals do not count.
pub fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one.bytes().zip(other.bytes()).all(|(a, b)| normalize_byte(a) == normalize_byte(b))
}

/// True for a name that some servers take for another one.
pub fn is_alias(name: &str) -> bool {
    name.bytes().any(|byte| !byte.is_ascii_alphanumeric() && byte != b'-')
}

/// The form of `name` that all its aliases share: lower-case letters, digits and `-`.
pub fn normalize(name: &str) -> String {
    name.bytes().map(|byte| char::from(normalize_byte(byte))).collect()
}

fn normalize_byte(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_but_letters_and_digits_is_one_character() {
        for alias in ["X-Auth-User", "x_auth-user", "x.auth.user", "x~auth~user", "x!auth|user"] {
            assert!(is_same("x-auth-user", alias), "{alias}");
            assert_eq!(normalize(alias), "x-auth-user");
            assert_eq!(is_alias(alias), alias != "X-Auth-User");
        }
        for other in ["xauthuser", "x-auth-users", "x-auth-use", "x--auth-user", "xxauth-user"] {
            assert!(!is_same("x-auth-user", other), "{other}");
        }
    }
}
