//! Bearer tokens from `api.tokenFile`, which is reloaded when it changes.
//!
//! An invalid line disables only its own token: it neither keeps a deleted token valid, nor locks everybody out.
//!
//! A line has the form `NAME ROLE sha256:HEX`, optionally followed by an expiry and limits. This module also
//! authenticates requests against any list of tokens, including those that the cluster replicates.
//!
//! The *limits* of a token restrict it to certain *sets* (named groups of objects, from `pontoon apply`) and hosts, or
//! to purging the cache. For example: `shop-ci write sha256:… expires=2040-12-31 set=shop host=shop.example`.

pub(crate) mod confinement;
mod limits;

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use pontoon_base::{clock, date};
use pontoon_config::value::text_of;
use pontoon_feature::api::AllowedHost;
use pontoon_feature::api::problem::Problem;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;
use tracing::{error, info};

pub(crate) use limits::Requirement;
pub use limits::{InvalidLimits, TokenLimits};

/// The largest token file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The longest token that is hashed. A longer one counts as absent.
const TOKEN_BYTES_MAX: usize = 1024;
/// The longest name of a token.
const NAME_BYTES_MAX: usize = 128;
/// The file is checked for changes at most this often.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// For how long before and after its expiry a token is listed in `GET /api/problems`. A *short-lived* token, whose
/// whole lifetime is no longer than this, is never listed.
pub const NOTICE_SECONDS: i64 = 7 * 24 * 3600;
/// Marks the line of a short-lived token. The mark is needed because a line does not say when its token was created, so
/// the lifetime cannot be computed. It has the form of a comment, so that earlier releases ignore it.
pub const SHORT_LIVED: &str = "# short-lived";

/// What a token allows. Each role includes the rights of the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Read,
    Write,
    Admin,
}

impl Role {
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "read" => Self::Read,
            "write" => Self::Write,
            "admin" => Self::Admin,
            _ => return None,
        })
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

/// An API token, from a line of the file or from the cluster. Only its digest is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) name: Arc<str>,
    pub(super) role: Role,
    digest: [u8; 32],
    /// In seconds since 1970.
    pub(super) expires: Option<i64>,
    /// Whether it was created to expire within [`NOTICE_SECONDS`].
    pub(super) is_short_lived: bool,
    pub(super) limits: Option<Arc<TokenLimits>>,
}

impl Token {
    /// A token without an expiry or limits. `None` if the role or the hex digest is invalid.
    pub(super) fn new(name: &str, role: &str, sha256: &str) -> Option<Self> {
        let role = Role::parse(role)?;
        let digest = unhex(sha256)?;
        Some(Self {
            name: name.into(),
            role,
            digest,
            expires: None,
            is_short_lived: false,
            limits: None,
        })
    }

    pub(super) fn sha256(&self) -> String {
        pontoon_base::hex::lower(&self.digest)
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires.is_some_and(|time| time <= clock::now().as_secs().cast_signed())
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "`{0}` is neither a duration, such as `12h` or `90d`, nor a future date, such as `2040-12-31`"
)]
pub struct InvalidExpiry(String);

/// Parses the expiry of a new token, which is a duration or a future date, into seconds since 1970.
pub fn expiry(text: &str) -> Result<i64, InvalidExpiry> {
    let now = clock::now().as_secs().cast_signed();
    let seconds = || {
        let duration = text.parse::<pontoon_config::value::Duration>().ok()?.positive()?;
        // The unit is required: a bare number would mean seconds, where users think of days.
        text.ends_with(char::is_alphabetic).then(|| duration.as_secs().cast_signed())
    };
    let time = parse_time(text).or_else(|| Some(now + seconds()?));
    time.filter(|time| *time > now).ok_or_else(|| InvalidExpiry(text.to_owned()))
}

/// Parses a time in RFC 3339, or a date, which means the beginning of that day in UTC.
fn parse_time(text: &str) -> Option<i64> {
    date::parse_rfc3339(text).or_else(|| date::parse_rfc3339(&format!("{text}T00:00:00Z")))
}

/// Generates a token, and returns it with its SHA-256 digest in hex. `None` if the system provides no random numbers.
pub fn generate() -> Option<(String, String)> {
    Some(token_from_secret(&pontoon_cluster::new_secret().ok()?))
}

/// Builds the token for a secret in hex, and returns it with its digest.
pub(super) fn token_from_secret(secret: &str) -> (String, String) {
    let token = format!("pontoon_{secret}");
    let digest = pontoon_base::hex::lower(&Sha256::digest(&token));
    (token, digest)
}

/// Finds the request's bearer token among `tokens`. Fails with 401 if it is missing, unknown or expired.
pub(super) fn authenticate<'a>(
    tokens: &'a [Token],
    headers: &HeaderMap,
) -> Result<&'a Token, Problem> {
    let given =
        bearer_token(headers).ok_or_else(|| unauthorized("a valid bearer token is needed"))?;
    let token = find_by_digest(tokens, given)
        .ok_or_else(|| unauthorized("the bearer token is unknown or has been revoked"))?;
    match token.expires {
        Some(time) if token.is_expired() => Err(unauthorized(&format!(
            "token `{}` expired at {}: an admin can create a new one",
            token.name,
            date::rfc3339(time)
        ))),
        _ => Ok(token),
    }
}

/// Authenticates a request to an endpoint that is closed to tokens with limits. Fails with 403 if the token has limits,
/// or a role below `role`.
pub(super) fn authorize<'a>(
    tokens: &'a [Token],
    headers: &HeaderMap,
    role: Role,
) -> Result<&'a Token, Problem> {
    let token = authenticate(tokens, headers)?;
    if let Some(limits) = &token.limits {
        // This always fails, with a message that explains the limits.
        limits.require(&Requirement::UnlimitedToken, &token.name)?;
    }
    if token.role < role {
        let detail = format!(
            "token `{}` has the role {}, this endpoint requires {}",
            token.name,
            token.role.as_str(),
            role.as_str()
        );
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(token)
}

/// Why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("reading {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path}:{line}: {problem}")]
    Line { path: PathBuf, line: usize, problem: String },
}

/// Whether a token can have this name: in the file, it must be one word that does not begin a comment.
pub fn is_name(name: &str) -> bool {
    let is_forbidden = |character: char| character.is_whitespace() || character == '#';
    !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.contains(is_forbidden)
}

/// Reads a token file, and fails with its first error, even if that affects only one line.
pub(crate) fn check_file(path: &Path) -> Result<(), Error> {
    let (_, errors) = read_file(path)?;
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// The tokens of one file, which is read again when it changes.
pub struct TokenFile {
    path: PathBuf,
    loaded: Mutex<LoadedFile>,
}

struct LoadedFile {
    tokens: Arc<[Token]>,
    /// The modification time and the size of the file when it was last read. `None` if that failed.
    stamp: Option<(SystemTime, u64)>,
    last_check: Instant,
}

impl TokenFile {
    /// Reads the file. Invalid lines are logged and ignored, now and at each reload.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let stamp = file_stamp(path);
        let (tokens, errors) = read_file(path)?;
        log_errors(&errors);
        let loaded = LoadedFile { tokens, stamp, last_check: Instant::now() };
        Ok(Self { path: path.to_owned(), loaded: Mutex::new(loaded) })
    }

    /// A digest of all tokens, by which peers compare their files. It does not depend on the order of the lines. It may
    /// read the file, so call it only where blocking is allowed.
    pub(super) fn digest(&self) -> String {
        let mut tokens = self.current().to_vec();
        tokens.sort_by_key(|token| token.digest);
        let add = |hash: Sha256, token: &Token| {
            hash.chain_update(token.digest)
                .chain_update(token.role.as_str())
                .chain_update(token.expires.map_or_default(date::rfc3339))
                .chain_update(token.limits.as_ref().map_or_default(ToString::to_string))
        };
        pontoon_base::hex::lower(&tokens.iter().fold(Sha256::new(), add).finalize())
    }

    /// The current tokens. The file is read again if it has changed, so call this only where blocking is allowed.
    pub(super) fn current(&self) -> Arc<[Token]> {
        let mut loaded = self.loaded.lock();
        if loaded.last_check.elapsed() < RELOAD_INTERVAL {
            return loaded.tokens.clone();
        }
        loaded.last_check = Instant::now();
        let stamp = file_stamp(&self.path);
        if stamp.is_some() && stamp == loaded.stamp {
            return loaded.tokens.clone();
        }

        match read_file(&self.path) {
            Ok((tokens, errors)) => {
                info!(tokens = tokens.len(), "token file reloaded");
                log_errors(&errors);
                loaded.tokens = tokens;
                loaded.stamp = stamp;
            }
            Err(error) => {
                // The file is tried again at each check. `take` leaves `None` until a read succeeds, so only the first
                // failure is logged.
                if loaded.stamp.take().is_some() {
                    let cause = error.source().map(tracing::field::display);
                    error!(%error, cause, "no token is valid until the token file can be read");
                }
                loaded.tokens = Arc::default();
            }
        }
        loaded.tokens.clone()
    }
}

/// Logs each invalid line, because an operator must know of tokens that do not work.
fn log_errors(errors: &[Error]) {
    for mistake in errors {
        error!(%mistake, "a line of the token file is ignored");
    }
}

fn unauthorized(detail: &str) -> Problem {
    let challenge = HeaderValue::from_static("Bearer realm=\"pontoon\"");
    Problem::new(StatusCode::UNAUTHORIZED, detail).header(header::WWW_AUTHENTICATE, challenge)
}

/// Carries the token if `Authorization` is needed by a middleware in front of the API, such as `basicAuth`.
const TOKEN_HEADER: &str = "pontoon-token";

/// Whether the request has credentials, valid or not.
pub(super) fn has_credentials(headers: &HeaderMap) -> bool {
    headers.contains_key(TOKEN_HEADER) || headers.contains_key(header::AUTHORIZATION)
}

/// The token in the header `Pontoon-Token: TOKEN`, or, if that header is absent, in `Authorization: Bearer TOKEN`.
/// Returns `None` if the header is repeated, or if the token is empty or too long.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let has_token_header = headers.contains_key(TOKEN_HEADER);
    let mut values = headers
        .get_all(if has_token_header { TOKEN_HEADER } else { header::AUTHORIZATION.as_str() })
        .iter();
    let value = values.next()?.to_str().ok()?;
    let token = if has_token_header {
        value
    } else {
        let (scheme, token) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then_some(token)?
    };
    let token = token.trim();
    let usable = values.next().is_none() && !token.is_empty() && token.len() <= TOKEN_BYTES_MAX;
    usable.then_some(token)
}

/// Finds the token with the digest of `given`. It compares with all tokens, each in constant time, so that the timing
/// reveals nothing.
fn find_by_digest<'a>(tokens: &'a [Token], given: &str) -> Option<&'a Token> {
    let digest: [u8; 32] = Sha256::digest(given).into();
    let mut found = None;
    for token in tokens {
        if bool::from(token.digest.ct_eq(&digest)) {
            found = Some(token);
        }
    }
    found
}

/// The modification time and the size of a file, by which a change is detected.
fn file_stamp(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = std::fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

/// Reads a token file. Returns its valid tokens, and an error for each invalid line.
fn read_file(path: &Path) -> Result<(Arc<[Token]>, Vec<Error>), Error> {
    let failed = |source| Error::Read { path: path.to_owned(), source };
    // This is `path` itself, unless `pontoon check` examines a Compose project and maps the container's paths to the
    // host's.
    let actual_path = pontoon_config::machine::path(path);
    let size = std::fs::metadata(&actual_path).map_err(failed)?.len();
    if size > FILE_BYTES_MAX {
        let problem = format!("larger than {FILE_BYTES_MAX} bytes");
        return Err(Error::Line { path: path.to_owned(), line: 1, problem });
    }
    let bytes = std::fs::read(actual_path).map_err(failed)?;
    let text = text_of(&bytes).unwrap_or_else(|_error| String::from_utf8_lossy(&bytes).into());
    let (tokens, errors) = parse(&text);
    let to_error = |(line, problem)| Error::Line { path: path.to_owned(), line, problem };
    Ok((tokens, errors.into_iter().map(to_error).collect()))
}

/// Parses a token file. Returns its valid tokens, and the number (from 1) and the error of each invalid line.
fn parse(text: &str) -> (Arc<[Token]>, Vec<(usize, String)>) {
    let mut tokens: Vec<Token> = Vec::new();
    let mut errors = Vec::new();
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let is_short_lived = line.contains(SHORT_LIVED);
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        match parse_line(line) {
            Ok(token) if tokens.iter().any(|known| known.name == token.name) => {
                errors.push((number, format!("duplicate name `{}`", token.name)));
            }
            Ok(token) => tokens.push(Token { is_short_lived, ..token }),
            Err(problem) => errors.push((number, problem)),
        }
    }
    (tokens.into(), errors)
}

/// Parses `NAME ROLE sha256:HEX`, and the restrictions that may follow it.
fn parse_line(line: &str) -> Result<Token, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (words, restrictions) = words.split_at(words.len().min(3));
    // Words after the third are accepted only if the third looks like a digest. Users sometimes paste the line together
    // with the label that `pontoon token` prints before it. They should get the error that explains the format, and not
    // one about an unknown role.
    let has_expected_form =
        restrictions.is_empty() || words.last().is_some_and(|word| word.starts_with("sha256:"));
    let (&[name, role, digest], true) = (words, has_expected_form) else {
        return Err("expected `name role sha256:HEX`, which `pontoon token` prints after `line for api.tokenFile:`".to_owned());
    };
    if !is_name(name) {
        return Err(format!("the name is longer than {NAME_BYTES_MAX} bytes"));
    }
    let role = Role::parse(role)
        .ok_or_else(|| format!("unknown role `{role}`: use read, write or admin"))?;
    let digest = digest
        .strip_prefix("sha256:")
        .and_then(unhex)
        .ok_or("the digest is not `sha256:` and 64 hex digits")?;
    let (expires, limits) = parse_restrictions(restrictions)?;
    let limits = (limits != TokenLimits::default()).then(|| Arc::new(limits));
    limits
        .iter()
        .try_for_each(|limits| limits.validate(role))
        .map_err(|error| error.to_string())?;
    Ok(Token { name: name.into(), role, digest, expires, is_short_lived: false, limits })
}

/// Parses the words after the digest into the expiry and the limits.
fn parse_restrictions(words: &[&str]) -> Result<(Option<i64>, TokenLimits), String> {
    let mut expires = None;
    let mut limits = TokenLimits::default();
    for word in words {
        match word.split_once('=') {
            Some(("expires", time)) => {
                expires =
                    Some(parse_time(time).ok_or("write `expires` as in `expires=2040-12-31`")?);
            }
            Some(("host", host)) => {
                let host = AllowedHost::try_from(host.to_owned());
                limits.hosts.push(host.map_err(|error| error.to_string())?);
            }
            Some(("set", name)) => limits.sets.push(name.to_owned()),
            Some(("middleware", name)) => limits.middlewares.push(name.to_owned()),
            None if *word == "purge" => limits.purge = true,
            _ => {
                let known = "`expires=`, `set=`, `host=`, `middleware=` and `purge`";
                return Err(format!("only {known} can follow the digest"));
            }
        }
    }
    Ok((expires, limits))
}

fn unhex(text: &str) -> Option<[u8; 32]> {
    pontoon_base::hex::decode(text)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl TokenFile {
        fn check(&self, headers: &HeaderMap, role: Role) -> Result<Arc<str>, Problem> {
            authorize(&self.current(), headers, role).map(|token| token.name.clone())
        }
    }

    fn line(name: &str, role: &str, token: &str) -> String {
        let hex = pontoon_base::hex::lower(&Sha256::digest(token));
        format!("{name} {role} sha256:{hex}")
    }

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, value.parse().unwrap());
        headers
    }

    /// Behind `basicAuth` nobody could change anything from a browser: it has one `Authorization` for both.
    #[test]
    fn a_token_stands_beside_what_a_middleware_asks_for() {
        let mut both = headers("Basic YTpi");
        assert_eq!(bearer_token(&both), None);
        both.insert(TOKEN_HEADER, "a".parse().unwrap());
        assert_eq!(bearer_token(&both), Some("a"));
        both.append(TOKEN_HEADER, "b".parse().unwrap());
        assert_eq!(bearer_token(&both), None, "two are none");
    }

    #[test]
    fn lines_and_comments_are_read() {
        let text = format!(
            "# all\n\n{} # ann's\n{}\n",
            line("ann", "write", "a"),
            line("bob", "read", "b")
        );
        let (tokens, errors) = parse(&text);
        assert_eq!((tokens.len(), errors), (2, Vec::new()));
        assert_eq!(&*find_by_digest(&tokens, "a").unwrap().name, "ann");
        assert_eq!(find_by_digest(&tokens, "b").unwrap().role, Role::Read);
        assert_eq!(find_by_digest(&tokens, "c"), None);
    }

    const EXPECTED: &str = "expected `name role sha256:HEX`, which `pontoon token` prints after `line for api.tokenFile:`";

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (text, problem) in [
            ("\nann write", EXPECTED),
            ("\nann owner sha256:00", "unknown role `owner`: use read, write or admin"),
            ("\nann write sha256:00", "the digest is not `sha256:` and 64 hex digits"),
        ] {
            assert_eq!(parse(text).1, [(2, problem.to_owned())]);
        }
        let twice = format!("{}\n{}", line("ann", "write", "a"), line("ann", "read", "b"));
        assert_eq!(parse(&twice).1[0].0, 2);
    }

    /// A token whose line had been taken out went on working when another line had a mistake, or the file was gone.
    #[test]
    fn a_token_without_its_line_is_not_valid() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tokens");
        let (ann, bob) = (line("ann", "write", "a"), line("bob", "write", "b"));
        std::fs::write(&path, format!("{ann}\n{bob}\n")).unwrap();
        let tokens = TokenFile::open(&path).unwrap();
        let valid = || {
            tokens.loaded.lock().last_check -= RELOAD_INTERVAL;
            ["Bearer a", "Bearer b"].map(|given| tokens.check(&headers(given), Role::Write).is_ok())
        };
        assert_eq!(valid(), [true, true]);
        std::fs::write(&path, format!("{ann}\nops#1 write\n")).unwrap();
        assert_eq!(valid(), [true, false]);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(valid(), [false, false]);
        std::fs::write(&path, &bob).unwrap();
        assert_eq!(valid(), [false, true]);
        // What a running peer gets along with stops none that starts.
        std::fs::write(&path, format!("{ann}\nops#1 write\n")).unwrap();
        assert!(TokenFile::open(&path).is_ok());
        assert_eq!(
            check_file(&path).unwrap_err().to_string(),
            format!("{}:2: {EXPECTED}", path.display())
        );
    }

    #[test]
    fn a_restriction_applies_or_disables_its_token() {
        for (words, status) in [
            ("expires=2999-01-01", None),
            ("expires=2001-01-01T10:00:00+02:00", Some(401)),
            ("set=shop host=shop.test middleware=sso@file", Some(403)),
            ("purge", Some(403)),
            ("expires=soon", Some(401)),
            ("hosts=shop.test", Some(401)),
            ("set=shop", Some(401)),
        ] {
            let (tokens, _) = parse(&format!("{} {words}", line("ann", "write", "a")));
            let problem = authorize(&tokens, &headers("Bearer a"), Role::Read).err();
            assert_eq!(problem.map(|it| it.status().as_u16()), status, "{words}");
        }
        assert!(["90d", "12h", "2999-01-01"].into_iter().all(|it| expiry(it).is_ok()));
        assert!(["90", "0d", "-1h", "2001-01-01", ""].into_iter().all(|it| expiry(it).is_err()));
    }

    #[test]
    fn a_revoked_token_is_not_reported_as_missing() {
        let problem = |given: &HeaderMap| format!("{:?}", authenticate(&[], given).unwrap_err());
        assert!(problem(&headers("Bearer a")).contains("unknown or has been revoked"));
        assert!(problem(&HeaderMap::new()).contains("is needed"));
    }

    #[test]
    fn names_are_what_the_file_can_hold() {
        assert!(is_name("ops-1"));
        for name in ["", "a b", "ops#1", &"a".repeat(129)] {
            assert!(!is_name(name), "{name}");
        }
    }

    #[test]
    fn a_role_allows_what_lies_below_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), line("ann", "write", "secret")).unwrap();
        let tokens = TokenFile::open(file.path()).unwrap();
        let given = headers("Bearer secret");
        assert_eq!(&*tokens.check(&given, Role::Read).unwrap(), "ann");
        assert_eq!(&*tokens.check(&given, Role::Write).unwrap(), "ann");
        assert_eq!(tokens.check(&given, Role::Admin).unwrap_err().status(), 403);
        let wrong = headers("Bearer other");
        assert_eq!(tokens.check(&wrong, Role::Read).unwrap_err().status(), 401);
        let basic = headers("Basic secret");
        assert_eq!(tokens.check(&basic, Role::Read).unwrap_err().status(), 401);
        assert_eq!(tokens.check(&HeaderMap::new(), Role::Read).unwrap_err().status(), 401);
    }

    #[test]
    fn every_kind_of_line_ending_separates_tokens() {
        let line = |name: &str| format!("{name} read sha256:{}", name.repeat(64));
        for ending in ["\n", "\r\n", "\r"] {
            let (tokens, mistakes) =
                parse(&["# tokens", &line("a"), &line("b"), "wrong"].join(ending));
            assert_eq!((tokens.len(), mistakes.len(), mistakes[0].0), (2, 1, 4), "{ending:?}");
        }
    }
}
