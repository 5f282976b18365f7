//! Keys for AWS: from the environment, the user's files, and what the container or the machine is told.
//!
//! The order and the names are those of AWS's client for Go, which Traefik uses. Differs: tokens of a person who has signed
//! in are not renewed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_base::{clock, date, hex};
use pontoon_config::encoding::{lines_of, read_text};
use pontoon_config::value::Secret;
use pontoon_upstream::outbound::{Client, Route};
use serde::Deserialize;
use sha1::{Digest as _, Sha1};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::profile::{Origin, Profiles, Role, Sso};
use super::{Error, Keys, Service, endpoint, patiently, variable};

/// Longest wait for the machine's own answer: where there is none, nobody answers.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a program that prints keys.
const PROCESS_TIMEOUT: Duration = Duration::from_mins(1);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Keys are asked for again so long before they end.
const EARLY: Duration = Duration::from_mins(5);
const CONTAINER: &str = "http://169.254.170.2";
const MACHINE: &str = "http://169.254.169.254";

/// The keys to show, which are looked for again before they end.
pub struct Credentials {
    /// Those that an option names.
    own: Option<Keys>,
    /// Taken with the keys that are found.
    role: Option<Role>,
    known: Mutex<Option<Known>>,
}

impl Credentials {
    /// `own`: keys that count before all others.
    pub fn new(own: Option<Keys>) -> Self {
        Self { own, role: None, known: Mutex::default() }
    }

    /// Takes a role with these keys.
    #[must_use]
    pub fn acting_as(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }

    /// Looks for keys where AWS's clients look, unless those that were found last can still be used. The error says what to
    /// set.
    pub async fn keys(&self, region: &str) -> Result<Keys, Error> {
        if let Some(own) = self.own.as_ref().filter(|_| self.role.is_none()) {
            return Ok(own.clone());
        }
        let mut known = self.known.lock().await;
        if let Some(known) = known.as_ref().filter(|known| known.lasts()) {
            return Ok(known.keys.clone());
        }
        let mut found = match &self.own {
            Some(own) => Known { keys: own.clone(), end: None },
            None => find(region).await?,
        };
        if let Some(role) = &self.role {
            found = assume(role, &found.keys, region).await?;
        }
        Ok(known.insert(found).keys.clone())
    }

    /// Has keys looked for again: these were refused.
    pub async fn forget(&self) {
        *self.known.lock().await = None;
    }
}

/// Keys, and when they end.
#[derive(Debug, Clone, PartialEq)]
struct Known {
    keys: Keys,
    /// Since the Unix epoch; `None`: they last.
    end: Option<Duration>,
}

impl Known {
    fn lasting(id: String, secret: String, token: Option<String>) -> Self {
        let (secret, token) = (Secret::from(secret), Secret::from(token.unwrap_or_default()));
        Self { keys: Keys { id, secret, token }, end: None }
    }

    /// Whether they can still be used for a while.
    fn lasts(&self) -> bool {
        self.end.is_none_or(|end| clock::now() + EARLY < end)
    }
}

/// Keys as AWS and programs give them out.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Lent {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "SessionToken")]
    token: Option<String>,
    /// Without it they last.
    expiration: Option<String>,
}

impl From<Lent> for Known {
    fn from(lent: Lent) -> Self {
        let known = Self::lasting(lent.access_key_id, lent.secret_access_key, lent.token);
        let end =
            lent.expiration.map(|end| Duration::from_secs(date::parse_rfc3339(&end).unwrap_or(0)));
        Self { end, ..known }
    }
}

fn find(region: &str) -> BoxFuture<'_, Result<Known, Error>> {
    Box::pin(async move {
        if let Some(known) = of_environment() {
            return Ok(known);
        }
        if let Some(arn) = variable("AWS_ROLE_ARN")
            && let Some(file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE")
        {
            let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_default();
            return of_web_identity(&Role { arn, session, ..Role::default() }, &file, region).await;
        }
        let way = profiles().way(&profile())?;
        let mut known = match way.origin {
        Origin::Keys(keys) => Known { keys, end: None },
        Origin::Environment => of_environment().ok_or_else(|| {
            Error::at(
                "AWS_ACCESS_KEY_ID",
                "it is not set, and the profile requires credentials from the environment",
            )
        })?,
        Origin::Container => of_container().await?.ok_or_else(|| {
            Error::at(
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                "it is not set, and the profile requires it",
            )
        })?,
        Origin::Machine => of_machine().await?,
        Origin::WebIdentity { role, file } => of_web_identity(&role, &file, region).await?,
        Origin::Sso(sso) => of_sso(&sso).await?,
        Origin::Process(command) => of_process(&command).await?,
        Origin::Surroundings => match of_container().await? {
            Some(known) => known,
            None => of_machine().await.map_err(|error| {
                let remedy = "set credentials in the options or AWS_ACCESS_KEY_ID, or give the machine a role";
                Error::at("no credentials", format!("{remedy} ({error})"))
            })?,
        },
    };
        for role in &way.roles {
            known = assume(role, &known.keys, region).await?;
        }
        Ok(known)
    })
}

/// The region that requests go to: `own`, if it is set, or that of the environment, of the files, or of the machine.
pub async fn region(own: &str) -> Result<String, Error> {
    let known = Some(own.to_owned()).filter(|region| !region.is_empty());
    let known = known.or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
    if let Some(region) = known.or_else(|| profiles().value(&profile(), "region")) {
        return Ok(region);
    }
    let asked = async { Machine::find().await?.ask("/latest/meta-data/placement/region").await };
    asked.await.map_err(|error| {
        Error::at(
            "region",
            format!("set it, because the instance metadata does not provide it: {error}"),
        )
    })
}

fn profile() -> String {
    let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
    named.unwrap_or_else(|| "default".to_owned())
}

/// The folder of the user's settings for AWS.
fn folder() -> Option<PathBuf> {
    Some(PathBuf::from(variable("HOME")?).join(".aws"))
}

fn profiles() -> Profiles {
    let text = |named_by: &str, name: &str| {
        let file = variable(named_by).map(PathBuf::from).or_else(|| Some(folder()?.join(name)));
        file.as_deref().and_then(read_settings).unwrap_or_default()
    };
    let credentials = text("AWS_SHARED_CREDENTIALS_FILE", "credentials");
    Profiles::read(&text("AWS_CONFIG_FILE", "config"), &credentials)
}

fn read_settings(file: &Path) -> Option<String> {
    lines_of(&std::fs::read(file).ok()?).ok()
}

fn of_environment() -> Option<Known> {
    let id = variable("AWS_ACCESS_KEY_ID").or_else(|| variable("AWS_ACCESS_KEY"))?;
    let secret = variable("AWS_SECRET_ACCESS_KEY").or_else(|| variable("AWS_SECRET_KEY"))?;
    Some(Known::lasting(id, secret, variable("AWS_SESSION_TOKEN")))
}

/// Keys that a program of the user prints.
async fn of_process(command: &str) -> Result<Known, Error> {
    let failed = |problem: String| Error::at(format!("credential_process `{command}`"), problem);
    let run = async {
        let mut child = Command::new("/bin/sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let mut printed = Vec::new();
        if let Some(output) = child.stdout.take() {
            output.take(ANSWER_BYTES_MAX as u64).read_to_end(&mut printed).await?;
        }
        Ok::<_, std::io::Error>((child.wait().await?, printed))
    };
    let ended = tokio::time::timeout(PROCESS_TIMEOUT, run).await;
    let ended =
        ended.map_err(|_elapsed| failed(format!("it timed out after {PROCESS_TIMEOUT:?}")))?;
    let (status, printed) = ended.map_err(|error| failed(error.to_string()))?;
    if !status.success() {
        return Err(failed(format!("it exited with {status}")));
    }
    let lent: Lent = serde_json::from_slice(&printed)
        .map_err(|error| failed(format!("its output cannot be parsed: {error}")))?;
    Ok(lent.into())
}

/// Keys for a role of somebody who has signed in with `aws sso login`, which keeps a token in a file.
async fn of_sso(sso: &Sso) -> Result<Known, Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Token {
        access_token: String,
        expires_at: String,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Answer {
        role_credentials: Given,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Given {
        access_key_id: String,
        secret_access_key: String,
        session_token: String,
        /// In milliseconds.
        expiration: u64,
    }
    let name = format!("{}.json", hex::lower(&Sha1::digest(sso.token_of.as_bytes())));
    let file = folder().unwrap_or_default().join("sso/cache").join(name);
    let sign_in = || Error::at(file.display().to_string(), "no valid token: run `aws sso login`");
    let token = std::fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let token: Token = token.ok_or_else(sign_in)?;
    let end: u64 = date::parse_rfc3339(&token.expires_at).unwrap_or(0);
    if clock::now().as_secs() >= end {
        return Err(sign_in());
    }
    let base = endpoint("sso", &sso.region);
    let (account, role) = (part(&sso.account), part(&sso.role));
    let url = format!("{base}/federation/credentials?account_id={account}&role_name={role}");
    let text =
        ask(&url, Route::Environment, &[("x-amz-sso_bearer_token", &token.access_token)]).await?;
    let Answer { role_credentials: lent } =
        serde_json::from_str(&text).map_err(|error| Error::at(base, error))?;
    let known =
        Known::lasting(lent.access_key_id, lent.secret_access_key, Some(lent.session_token));
    Ok(Known { end: Some(Duration::from_millis(lent.expiration)), ..known })
}

/// Keys for the task that we are, as ECS and EKS give them.
async fn of_container() -> Result<Option<Known>, Error> {
    let url = match variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Some(path) => format!("{CONTAINER}{path}"),
        None => match variable("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
            Some(url) => url,
            None => return Ok(None),
        },
    };
    let of_file = || {
        let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
        Some(read_text(file).ok()?.trim().to_owned())
    };
    let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").or_else(of_file);
    let headers = token.as_deref().map(|token| ("authorization", token));
    let text = ask(&url, Route::Direct, headers.as_slice()).await?;
    let lent: Lent = serde_json::from_str(&text).map_err(|error| Error::at(url, error))?;
    Ok(Some(lent.into()))
}

/// What a machine of EC2 is told of itself, in the second version of that interface.
struct Machine {
    base: String,
    token: String,
}

impl Machine {
    async fn find() -> Result<Self, Error> {
        if variable("AWS_EC2_METADATA_DISABLED")
            .is_some_and(|said| said.eq_ignore_ascii_case("true"))
        {
            return Err(Error::at("AWS_EC2_METADATA_DISABLED", "it is set"));
        }
        let base = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let base = base.unwrap_or_else(|| MACHINE.to_owned()).trim_end_matches('/').to_owned();
        let lasting = "x-aws-ec2-metadata-token-ttl-seconds";
        let token =
            Self::fetch(Method::PUT, &format!("{base}/latest/api/token"), lasting, "300").await?;
        Ok(Self { base, token })
    }

    async fn ask(&self, path: &str) -> Result<String, Error> {
        let url = format!("{}{path}", self.base);
        Self::fetch(Method::GET, &url, "x-aws-ec2-metadata-token", &self.token).await
    }

    /// Once, and not for long.
    async fn fetch(
        method: Method,
        url: &str,
        header: &'static str,
        value: &str,
    ) -> Result<String, Error> {
        let (client, request) = prepared(method, url, Route::Direct, &[(header, value)])?;
        let answer = client.fetch(request, MACHINE_TIMEOUT, ANSWER_BYTES_MAX).await;
        text(url, &answer.map_err(|error| Error::at(url, error))?)
    }
}

/// Keys for the role of the machine that we run on.
async fn of_machine() -> Result<Known, Error> {
    const PATH: &str = "/latest/meta-data/iam/security-credentials/";
    let machine = Machine::find().await?;
    let roles = machine.ask(PATH).await?;
    let role = roles.lines().next().ok_or_else(|| Error::at(PATH, "the machine has no role"))?;
    let lent = machine.ask(&format!("{PATH}{}", role.trim())).await?;
    let lent: Lent = serde_json::from_str(&lent).map_err(|error| Error::at(PATH, error))?;
    Ok(lent.into())
}

/// Keys for a role that a service account of Kubernetes may take.
async fn of_web_identity(role: &Role, file: &str, region: &str) -> Result<Known, Error> {
    let token = read_text(file).map_err(|error| Error::at(file, error))?;
    let query =
        format!("{}&WebIdentityToken={}", asked("WithWebIdentity", role), part(token.trim()));
    let base = endpoint("sts", region);
    lent(&base, &ask(&format!("{base}/?{query}"), Route::Environment, &[]).await?)
}

/// Keys for a role that `keys` may take.
async fn assume(role: &Role, keys: &Keys, region: &str) -> Result<Known, Error> {
    let service = Service::new("sts", region)?;
    let form = "application/x-www-form-urlencoded; charset=utf-8";
    let body = asked("", role).into();
    let answer = service.call(keys, form, HeaderMap::new(), body).await;
    let place = format!("role `{}`", role.arn);
    let answer = answer.map_err(|error| Error::at(&place, error))?;
    lent(&place, &text(&place, &answer)?)
}

/// The parameters of `AssumeRole` and its like.
fn asked(how: &str, role: &Role) -> String {
    let session = Some(&*role.session).filter(|name| !name.is_empty()).unwrap_or("pontoon");
    let mut query = format!(
        "Action=AssumeRole{how}&Version=2011-06-15&RoleSessionName={}&RoleArn={}",
        part(session),
        part(&role.arn)
    );
    for (name, value) in [("ExternalId", &role.external_id), ("DurationSeconds", &role.seconds)] {
        if !value.is_empty() {
            query.extend(["&", name, "=", &part(value)]);
        }
    }
    query
}

/// Keys in an answer of STS.
fn lent(place: &str, xml: &str) -> Result<Known, Error> {
    #[derive(Deserialize)]
    struct Answer {
        #[serde(alias = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
        result: Outcome,
    }
    #[derive(Deserialize)]
    struct Outcome {
        #[serde(rename = "Credentials")]
        credentials: Lent,
    }
    let answer: Answer = quick_xml::de::from_str(xml).map_err(|error| Error::at(place, error))?;
    Ok(answer.result.credentials.into())
}

fn part(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Asks a server that is named by its URL.
async fn ask(url: &str, route: Route, headers: &[(&'static str, &str)]) -> Result<String, Error> {
    let (client, request) = prepared(Method::GET, url, route, headers)?;
    let answer = patiently(&client, request).await;
    text(url, &answer.map_err(|error| Error::at(shown(url), error))?)
}

/// A URL without its query, which may hold a secret.
fn shown(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

fn prepared(
    method: Method,
    url: &str,
    route: Route,
    headers: &[(&'static str, &str)],
) -> Result<(Client, Request<Bytes>), Error> {
    let failed = |problem: String| Error::at(shown(url), problem);
    let client = Client::new(url, route).map_err(|error| failed(error.to_string()))?;
    let mut request = client.request(method, HeaderMap::new(), Bytes::new());
    for (name, value) in headers {
        let mut value = HeaderValue::from_str(value)
            .map_err(|_error| failed(format!("the value for `{name}` cannot be sent")))?;
        value.set_sensitive(true);
        request.headers_mut().insert(HeaderName::from_static(name), value);
    }
    Ok((client, request))
}

fn text(url: &str, answer: &Response<Bytes>) -> Result<String, Error> {
    match answer.status() {
        StatusCode::OK => Ok(String::from_utf8_lossy(answer.body()).into_owned()),
        status => Err(Error::at(shown(url), format!("it returned {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_end_soon_are_asked_for_again() {
        let lent = |more: &str| -> Known {
            let text = format!(r#"{{"AccessKeyId": "a", "SecretAccessKey": "b"{more}}}"#);
            serde_json::from_str::<Lent>(&text).unwrap().into()
        };
        let until = |end: &str| lent(&format!(r#", "Token": "c", "Expiration": "{end}""#));
        assert!(until("2999-01-01T00:00:00Z").lasts());
        assert!(!until("2020-01-01T00:00:00Z").lasts());
        assert!(!until("soon").lasts());
        assert!(lent("").lasts());
        assert_eq!(until("soon").keys.token.expose(), "c");
    }

    /// As the reference of STS shows its answers.
    #[test]
    fn keys_for_a_role_are_read_from_xml() {
        for call in ["AssumeRole", "AssumeRoleWithWebIdentity"] {
            let xml = format!(
                "<{call}Response xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><{call}Result>\
                 <AssumedRoleUser><Arn>arn:x</Arn></AssumedRoleUser><Credentials><AccessKeyId>ID</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></{call}Result></{call}Response>"
            );
            let known = lent("sts", &xml).unwrap();
            assert_eq!((&*known.keys.id, known.keys.token.expose()), ("ID", "t"));
            assert!(known.end.is_some());
        }
        let role = Role { arn: "a b".into(), external_id: "4&2".into(), ..Role::default() };
        assert!(
            asked("", &role).ends_with("RoleSessionName=pontoon&RoleArn=a%20b&ExternalId=4%262")
        );
    }

    #[test]
    fn a_profile_may_have_a_byte_order_mark_and_a_latin_1_comment() {
        let file = std::env::temp_dir().join(format!("pontoon-aws-{}", std::process::id()));
        std::fs::write(&file, b"\xef\xbb\xbf[default]\r\n; B\xfcro\r\nregion = r\r\n").unwrap();
        let config = read_settings(&file);
        std::fs::remove_file(file).unwrap();
        let all = Profiles::read(&config.unwrap(), "");
        assert_eq!(all.value("default", "region").as_deref(), Some("r"));
    }
}
