//! Reads certificates, CAs and credentials from secrets. Errors name the secret, never its contents.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pontoon_config::encoding::lines_of;
use sha1::{Digest as _, Sha1};

use super::core::{ConfigMap, Secret};
use super::objects::{Object, Objects};

fn secret<'a>(
    objects: &'a Objects,
    namespace: &str,
    name: &str,
) -> Result<&'a Object<Secret>, String> {
    let found = objects.get::<Secret>(namespace, name);
    found.ok_or_else(|| format!("secret `{namespace}/{name}` not found"))
}

/// An entry whose bytes count exactly, such as a password.
fn text(secret: &Object<Secret>, entry: &str) -> Result<String, String> {
    decoded(secret, entry, |bytes| String::from_utf8(bytes.to_vec()).ok())
}

/// An entry that holds a file: PEM, or a list of users.
fn file(secret: &Object<Secret>, entry: &str) -> Result<String, String> {
    decoded(secret, entry, |bytes| lines_of(bytes).ok())
}

fn decoded(
    secret: &Object<Secret>,
    entry: &str,
    decode: fn(&[u8]) -> Option<String>,
) -> Result<String, String> {
    let about = |problem: &str| {
        format!("secret `{}/{}`: {problem} `{entry}`", secret.meta.namespace, secret.meta.name)
    };
    let bytes = secret.data.get(entry).ok_or_else(|| about("has no entry"))?;
    match decode(bytes) {
        Some(text) if text.is_empty() => Err(about("has an empty entry")),
        Some(text) => Ok(text),
        None => Err(about("has no text in its entry")),
    }
}

/// False for a secret that has neither certificate nor key.
pub(crate) fn has_pair(objects: &Objects, namespace: &str, name: &str) -> Result<bool, String> {
    let secret = secret(objects, namespace, name)?;
    Ok(["tls.crt", "tls.key"].into_iter().any(|entry| secret.data.contains_key(entry)))
}

/// Certificate and key.
pub(crate) fn pair(
    objects: &Objects,
    namespace: &str,
    name: &str,
) -> Result<(String, String), String> {
    let secret = secret(objects, namespace, name)?;
    Ok((file(secret, "tls.crt")?, file(secret, "tls.key")?))
}

/// Authorities: the entry `tls.ca`, `ca.crt`, or the only one.
pub(crate) fn authorities(
    objects: &Objects,
    namespace: &str,
    name: &str,
) -> Result<String, String> {
    let secret = secret(objects, namespace, name)?;
    let known = ["tls.ca", "ca.crt"].into_iter().find(|key| secret.data.contains_key(*key));
    let only = secret.data.keys().next().filter(|_| secret.data.len() == 1);
    match known.or(only.map(String::as_str)) {
        Some(entry) => file(secret, entry),
        None => Err(format!("secret `{namespace}/{name}`: has neither `tls.ca` nor `ca.crt`")),
    }
}

/// The entry `ca.crl`, if there is one.
pub(crate) fn revocation_list(
    objects: &Objects,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, String> {
    let secret = secret(objects, namespace, name)?;
    secret.data.contains_key("ca.crl").then(|| file(secret, "ca.crl")).transpose()
}

/// Authorities from a config map.
pub(crate) fn authorities_of_map(
    objects: &Objects,
    namespace: &str,
    name: &str,
) -> Result<String, String> {
    let map = objects.get::<ConfigMap>(namespace, name);
    let map = map.ok_or_else(|| format!("config map `{namespace}/{name}` not found"))?;
    let found = map.data.get("tls.ca").or_else(|| map.data.get("ca.crt"));
    found.cloned().ok_or_else(|| {
        format!("config map `{namespace}/{name}`: has neither `tls.ca` nor `ca.crt`")
    })
}

/// One entry.
pub(crate) fn entry(
    objects: &Objects,
    namespace: &str,
    name: &str,
    entry: &str,
) -> Result<String, String> {
    text(secret(objects, namespace, name)?, entry)
}

/// The lines of an entry that holds a file of users, without comments.
pub(crate) fn users_in(
    objects: &Objects,
    namespace: &str,
    name: &str,
    entry: &str,
) -> Result<Vec<String>, String> {
    let text = file(secret(objects, namespace, name)?, entry)?;
    let users =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(users.map(str::to_owned).collect())
}

/// Name and password.
pub(crate) fn login(
    objects: &Objects,
    namespace: &str,
    name: &str,
) -> Result<(String, String), String> {
    let secret = secret(objects, namespace, name)?;
    Ok((text(secret, "username")?, text(secret, "password")?))
}

/// Users of an authentication: lines `name:hash` in the only entry, or one user of the type
/// `kubernetes.io/basic-auth`.
pub(crate) fn users(objects: &Objects, namespace: &str, name: &str) -> Result<Vec<String>, String> {
    let found = secret(objects, namespace, name)?;
    if found.kind == "kubernetes.io/basic-auth" {
        let (user, password) = login(objects, namespace, name)?;
        let hash = STANDARD.encode(Sha1::digest(password.as_bytes()));
        return Ok(vec![format!("{user}:{{SHA}}{hash}")]);
    }
    let [entry] = found.data.keys().collect::<Vec<_>>()[..] else {
        let count = found.data.len();
        return Err(format!(
            "secret `{namespace}/{name}`: has {count} entries, and must have one with a line `name:hash` for each user"
        ));
    };
    let users = users_in(objects, namespace, name, entry)?;
    if users.is_empty() {
        return Err(format!("secret `{namespace}/{name}`: has no users"));
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{Watched, of_yaml};

    fn objects() -> Objects {
        let yaml = r"
apiVersion: v1
kind: Secret
metadata: {name: pair}
data: {tls.crt: Qwo=, tls.key: Swo=, ca.crt: QQo=}
---
apiVersion: v1
kind: Secret
metadata: {name: users}
data: {users: YTp4CgpiOnkK}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/basic-auth
metadata: {name: user}
data: {username: YQ==, password: Yg==}
---
apiVersion: v1
kind: Secret
metadata: {name: half}
data: {tls.crt: Qwo=, tls.key: ''}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: authorities}
data: {ca.crt: X}
";
        of_yaml(&[Watched::all::<Secret>(), Watched::all::<ConfigMap>()], yaml)
    }

    #[test]
    fn secrets_give_certificates_and_users() {
        let objects = objects();
        assert_eq!(pair(&objects, "default", "pair").unwrap(), ("C\n".into(), "K\n".into()));
        assert_eq!(authorities(&objects, "default", "pair").unwrap(), "A\n");
        assert_eq!(authorities_of_map(&objects, "default", "authorities").unwrap(), "X");
        assert_eq!(users(&objects, "default", "users").unwrap(), ["a:x", "b:y"]);
        let user = users(&objects, "default", "user").unwrap();
        assert_eq!(user, ["a:{SHA}6dcfXufJLW3J6S/9rRe4vUlBj5g="]);
    }

    #[test]
    fn errors_name_the_secret_and_the_entry() {
        let objects = objects();
        for (result, expected) in [
            (pair(&objects, "default", "no"), "secret `default/no` not found"),
            (
                pair(&objects, "default", "half"),
                "secret `default/half`: has an empty entry `tls.key`",
            ),
            (login(&objects, "default", "half"), "secret `default/half`: has no entry `username`"),
        ] {
            assert_eq!(result.unwrap_err(), expected);
        }
        let error = users(&objects, "default", "half").unwrap_err();
        assert!(error.contains("has 2 entries"), "{error}");
    }
}
