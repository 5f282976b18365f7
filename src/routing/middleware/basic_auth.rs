//! `basicAuth`: requires a user name and a password (RFC 7617).
//!
//! Traefik v3: HTTP middlewares, `BasicAuth`.
//!
//! Differs: the client's own `headerField` is also removed under its aliases (`X_User`, `X.User`) and from trailers. Without
//! users, every request is rejected, whereas Traefik discards the whole document. A guard that admits no user has a warning in
//! the API.

pub mod hash;
mod known;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ::http::{HeaderMap, HeaderValue, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_async_methods::async_methods;
use pontoon_base::task::run_blocking;
use pontoon_config::encoding::with_latin_1;
use pontoon_config::secret::Mark;
use pontoon_config::value::{FileOrContent, Secret};
use pontoon_http::identity::{Identity, Scheme};
use pontoon_http::{Body, ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use self::hash::Hash;
use self::known::Known;
use super::claimed::{Names, claim};
use super::effect::{Credential, Fallback};
use super::guard::ADMITS_NOBODY;
use super::secret;
use super::user_field::UserField;
use super::{
    Build, BuildContext, BuildError, Middleware, Next, Shared, because, sanitize_header_value,
};

/// Requires HTTP basic authentication.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BasicAuth {
    /// Users as `name:hash`, with a bcrypt, Apache MD5 (`$apr1$`) or `{SHA}` hash. They override those in `usersFile`.
    #[schemars(transform = Mark::Private)]
    pub users: Vec<Secret>,
    /// File with one user per line, in the format of `users`; empty lines and lines starting with `#` are ignored.
    #[schemars(transform = Mark::PrivateFile)]
    pub users_file: FileOrContent,
    /// Realm of the authentication challenge. Default: `traefik`.
    pub realm: String,
    /// Removes `Authorization` from the upstream request. Default: false.
    pub(crate) remove_header: bool,
    /// Request header that is set to the user name. Default: none.
    pub header_field: String,
}

impl Build for BasicAuth {
    const SPAN: Option<&'static str> = Some("BasicAuth");

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let credential = Credential::authorization("Basic", Fallback::EarlierPass);
        context.declare_credential(credential, self.remove_header);
        let (mut users, mut is_escaped) = (HashMap::new(), false);
        for line in secret::lines(&self.users, &self.users_file) {
            let (name, hash) = line.split_once(':').ok_or_else(|| {
                secret::refused(&self.users_file, line, "an entry is not `name:hash`")
            })?;
            is_escaped |= hash.starts_with("$$");
            match User::new(name, hash) {
                Some(user) => drop(users.insert(name.to_owned(), user)),
                None => drop(users.remove(name)),
            }
        }
        if is_escaped {
            let who = if users.is_empty() { ADMITS_NOBODY } else { "a user cannot log in" };
            context.warn(format!(
                "{who}: write `$` for each `$$` in a hash; only Compose files double it"
            ));
        } else if users.is_empty() {
            context.warn(format!(
                "{ADMITS_NOBODY}: no password hash is bcrypt, `$apr1$` or `{{SHA}}`"
            ));
        }
        let header_field = UserField::parse(&self.header_field).unwrap_or_else(|problem| {
            users.clear();
            context.warn(format!("{ADMITS_NOBODY}: {problem}"));
            None
        });
        let realm = if self.realm.is_empty() { "traefik" } else { &self.realm };
        let quoted = sanitize_header_value(realm).replace('\\', "\\\\").replace('"', "\\\"");
        let challenge = HeaderValue::try_from(format!("Basic realm=\"{quoted}\""))
            .map_err(|error| BuildError::option("realm", error.to_string()))?;
        let kinds: BTreeMap<u32, &Hash> =
            users.values().map(|user| (user.hash.work(), &*user.hash)).collect();
        Ok(Arc::new(Guard {
            name: context.name.into(),
            stand_ins: kinds.into_values().map(Hash::stand_in).collect(),
            users,
            challenge,
            header_field,
            remove_header: self.remove_header,
            known: Known::new(),
            slots: Arc::new(Semaphore::new(COMPARISONS_MAX)),
        }))
    }
}

/// Limits concurrent slow comparisons, so that password guessing cannot occupy all cores. Others wait.
pub const COMPARISONS_MAX: usize = 4;

/// Longer passwords are rejected: comparing costs in proportion, and a head may hold megabytes.
pub const PASSWORD_BYTES_MAX: usize = 4096;

struct User {
    /// The value for `headerField`.
    name: HeaderValue,
    hash: Arc<Hash>,
}

impl User {
    /// `None` if the user could never log in. Only the name is logged.
    fn new(name: &str, hash: &str) -> Option<Self> {
        let Some(hash) = Hash::parse(hash).map(Arc::new) else {
            tracing::warn!(user = name, "unknown password hash type: this user cannot log in");
            return None;
        };
        let Ok(value) = HeaderValue::try_from(name) else {
            tracing::warn!(
                user = name,
                "the user name is not a valid header value: this user cannot log in"
            );
            return None;
        };
        Some(Self { name: value, hash })
    }
}

struct Guard {
    name: Arc<str>,
    users: HashMap<String, User>,
    /// One dummy hash for each algorithm and cost that the users have.
    stand_ins: Arc<[Hash]>,
    challenge: HeaderValue,
    header_field: Option<UserField>,
    remove_header: bool,
    known: Known,
    slots: Arc<Semaphore>,
}

#[async_methods]
impl Middleware for Guard {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let (name, fits) = if let Some((name, password)) = credentials(request.headers()) {
            let fits = self.fits(self.users.get(&name), &name, password).await;
            (name, fits)
        } else {
            // On both an entry point and a router, its first pass may have removed the header.
            let earlier = request
                .exchange()
                .find_identity(|it| it.scheme == Scheme::Basic && it.middleware == self.name);
            earlier.map_or_default(|identity| (identity.name.clone(), true))
        };
        let Some(user) = self.users.get(&name).filter(|_| fits) else {
            request.exchange().set_rejected_username(name);
            return Ok(self.refusal());
        };
        request.exchange().add_identity(Arc::new(Identity::new(Scheme::Basic, &self.name, name)));
        if let Some(field) = &self.header_field {
            field.put(&mut request, user.name.clone());
        }
        if self.remove_header {
            claim(&mut request, &Names::from(header::AUTHORIZATION), |_| ());
        }
        next.run(request).await
    }
}

impl Guard {
    /// Compares off the runtime, since a slow hash would hold up a whole core.
    async fn fits(&self, user: Option<&User>, name: &str, password: Zeroizing<Vec<u8>>) -> bool {
        if password.len() > PASSWORD_BYTES_MAX {
            return false;
        }
        let key = self.known.key(name, &password);
        if user.is_some() && self.known.contains(&key) {
            return true;
        }
        let (hash, stand_ins) = (user.map(|user| user.hash.clone()), self.stand_ins.clone());
        let compare = move || fits_one(hash.as_deref(), &stand_ins, |hash| hash.fits(&password));
        let fits = run_blocking(&Handle::current(), &self.slots, compare).await.unwrap_or(false);
        if fits {
            self.known.insert(key);
        }
        fits
    }

    fn refusal(&self) -> Response {
        let mut response = Response::new(Body::from("401 Unauthorized\n"));
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        headers.insert(header::WWW_AUTHENTICATE, self.challenge.clone());
        because("Authentication failed", response)
    }
}

/// Whether `compare` accepts `own`. On a mismatch or for an unknown user, one hash of each kind is compared, so that the timing
/// reveals neither which users exist nor their hash algorithm.
fn fits_one(
    own: Option<&Hash>,
    stand_ins: &[Hash],
    mut compare: impl FnMut(&Hash) -> bool,
) -> bool {
    if own.is_some_and(&mut compare) {
        return true;
    }
    let others = stand_ins.iter().filter(|hash| own.is_none_or(|own| own.work() != hash.work()));
    for hash in others {
        std::hint::black_box(compare(hash));
    }
    false
}

/// Name and password of `Authorization: Basic`.
pub(crate) fn credentials(headers: &HeaderMap) -> Option<(String, Zeroizing<Vec<u8>>)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = Zeroizing::new(STANDARD.decode(encoded.trim()).ok()?);
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let name = with_latin_1(decoded.get(..colon)?);
    Some((name, Zeroizing::new(decoded.get(colon + 1..)?.to_vec())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{
        fine, header, passed, refused, request, response, run_with, text, warnings,
    };

    fn staff() -> BasicAuth {
        serde_json::from_str(
            r##"{"realm": "Staff only", "removeHeader": true, "headerField": "X-Remote-User",
                "usersFile": "# staff\n\nfil:$apr1$Zx9Kp0aB$CFdSdmYaKbUymtOjMwb3n.\nsam:{SHA}AAAA\n",
                "users": ["sam:{SHA}xO2etOilyqtV8o1RvvnmkeBx7QI=",
                    "bee:$2b$05$abcdefghijklmnopqrstuu5pFdyc0GgWksgmud1u7jr9HzIOmqgum"]}"##,
        )
        .unwrap()
    }

    fn login(name: &str, password: &str) -> Request {
        let value = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        request("GET", "/", &[("authorization", &value), ("x-remote-user", "root")])
    }

    #[tokio::test]
    async fn good_passwords_pass_and_the_header_has_the_name() {
        for (name, password) in [("sam", "sha-pass"), ("bee", "bee-crypt"), ("fil", "file-pass")] {
            let seen = passed(&staff(), login(name, password)).await;
            assert_eq!(header(seen.headers(), "x-remote-user"), name);
            assert_eq!(header(seen.headers(), "authorization"), "");
            assert_eq!(seen.exchange().record().username(), Some(name));
        }
    }

    /// CGI-like servers treat both spellings as one, so any user could impersonate another.
    #[tokio::test]
    async fn no_spelling_of_the_header_is_the_clients() {
        let mut incoming = login("sam", "sha-pass");
        incoming.headers_mut().insert("x_remote-user", HeaderValue::from_static("root"));
        let seen = passed(&staff(), incoming).await;
        assert_eq!(header(seen.headers(), "x-remote-user"), "sam");
        assert_eq!(header(seen.headers(), "x_remote-user"), "");
    }

    #[tokio::test]
    async fn everything_else_is_refused_with_the_realm() {
        for incoming in [
            login("sam", "wrong"),
            login("eve", "sha-pass"),
            login("sam", &"x".repeat(PASSWORD_BYTES_MAX + 1)),
            request("GET", "/", &[]),
            request("GET", "/", &[("authorization", "Bearer x")]),
            request("GET", "/", &[("authorization", "Basic %%%")]),
            request("GET", "/", &[("authorization", "Basic")]),
        ] {
            let reply = response(&staff(), incoming).await;
            assert_eq!(reply.status(), 401);
            assert_eq!(header(reply.headers(), "www-authenticate"), "Basic realm=\"Staff only\"");
            assert_eq!(text(reply.into_body()).await, "401 Unauthorized\n");
        }
    }

    /// With several kinds of hashes, a fast rejection would reveal that the user exists and has a weak one.
    #[test]
    fn each_refusal_is_the_same_work() {
        let hash = |text: &str| Hash::parse(text).unwrap();
        let users = [hash("{SHA}AAAA"), hash("$apr1$a$b"), hash("$2y$05$x"), hash("$2y$12$x")];
        let stand_ins: Vec<Hash> = users.iter().map(Hash::stand_in).collect();
        for own in users.iter().map(Some).chain([None]) {
            let mut done = Vec::new();
            let fits = fits_one(own, &stand_ins, |hash| {
                done.push(hash.work());
                false
            });
            done.sort_unstable();
            assert_eq!((fits, done), (false, vec![0, 1, 7, 14]));
        }
        assert!(fits_one(Some(&users[0]), &stand_ins, |hash| hash.work() == 0));
    }

    /// Comparing costs in proportion to the length, which only the size of a head would bound.
    #[tokio::test]
    async fn a_password_of_more_than_4096_bytes_is_refused_even_where_it_is_right() {
        for (length, digest, status) in [
            (PASSWORD_BYTES_MAX, "BJTcWS2gShdTIjkY6nO8uGh2Nyw=", 200),
            (PASSWORD_BYTES_MAX + 1, "tfSmCYtzQfjNlbG1MgscUNHv5v4=", 401),
        ] {
            let users = vec![Secret::from(format!("ann:{{SHA}}{digest}"))];
            let options = BasicAuth { users, ..BasicAuth::default() };
            let incoming = login("ann", &"x".repeat(length));
            assert_eq!(response(&options, incoming).await.status(), status, "{length}");
        }
    }

    /// `ClientUsername` is then empty, whereas it is `-` on routes without authentication.
    #[tokio::test]
    async fn who_gives_no_name_has_an_empty_one_in_the_access_log() {
        let incoming = request("GET", "/", &[]);
        let exchange = incoming.exchange().clone();
        response(&staff(), incoming).await;
        assert_eq!(exchange.record().username(), Some(""));
    }

    #[tokio::test]
    async fn inline_users_win_over_the_file() {
        let mut options = staff();
        options.users = vec![Secret::from("fil:{SHA}xO2etOilyqtV8o1RvvnmkeBx7QI=".to_owned())];
        let ok = run_with(&options, login("fil", "sha-pass"), fine).await.unwrap();
        assert_eq!(ok.status(), 200);
        assert_eq!(response(&options, login("fil", "file-pass")).await.status(), 401);
    }

    /// The API showed `traefik`, which Traefik's does not.
    #[test]
    fn a_realm_that_is_not_given_is_not_shown() {
        let options: BasicAuth = serde_json::from_str(r#"{"headerField": "X"}"#).unwrap();
        assert_eq!(serde_json::to_string(&options).unwrap(), r#"{"headerField":"X"}"#);
    }

    #[tokio::test]
    async fn an_empty_realm_is_the_default_and_quotes_are_escaped() {
        for (realm, shown) in [("", "traefik"), ("a \"b\"", "a \\\"b\\\"")] {
            let options = BasicAuth { realm: realm.to_owned(), ..staff() };
            let reply = response(&options, request("GET", "/", &[])).await;
            let challenge = format!("Basic realm=\"{shown}\"");
            assert_eq!(header(reply.headers(), "www-authenticate"), challenge);
        }
    }

    /// If the router were skipped, its requests could reach one that requires no password.
    #[tokio::test]
    async fn without_valid_users_all_requests_are_rejected() {
        let of = |user: &str| BasicAuth { users: vec![Secret::from(user.to_owned())], ..staff() };
        let mut all: Vec<BasicAuth> = ["$$apr1$$abcdefgh$$x", "$6$salt$digest", "sha-pass", ""]
            .map(|hash| BasicAuth {
                users_file: FileOrContent::default(),
                ..of(&format!("sam:{hash}"))
            })
            .into();
        all.push(BasicAuth::default());
        all.push(BasicAuth { header_field: "a b".to_owned(), ..staff() });
        for options in all {
            assert_eq!(response(&options, login("sam", "sha-pass")).await.status(), 401);
            let warnings = warnings(&options);
            assert!(warnings[0].starts_with("no user can log in: "), "{warnings:?}");
        }
        assert_eq!(warnings(&staff()), [""; 0]);
    }

    #[tokio::test]
    async fn blanks_around_a_user_and_line_breaks_in_the_realm_do_not_matter() {
        let users = vec![Secret::from(" ann:{SHA}xO2etOilyqtV8o1RvvnmkeBx7QI= ".to_owned())];
        let options = BasicAuth { users, realm: "a\nb".to_owned(), ..staff() };
        passed(&options, login("ann", "sha-pass")).await;
        let reply = response(&options, request("GET", "/", &[])).await;
        assert_eq!(header(reply.headers(), "www-authenticate"), "Basic realm=\"a b\"");
    }

    #[test]
    fn refuses_what_is_no_user() {
        let odd = BasicAuth { users: vec![Secret::from("a".to_owned())], ..Default::default() };
        assert_eq!(refused(&odd), "option `users`: an entry is not `name:hash`");
    }
}
