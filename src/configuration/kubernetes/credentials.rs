//! Credentials that change: token files and credential plugins. `kube` sends the others.
//!
//! Plugins run here because `kube` starts them several times, blocks without a timeout, keeps a rejected credential, and
//! quotes their output in errors.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>.

use std::collections::HashMap;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use ::http::header::{AUTHORIZATION, InvalidHeaderValue};
use ::http::{HeaderValue, Request};
use jiff::Timestamp;
use kube::config::{AuthInfo, ExecConfig, ExecInteractiveMode};
use pontoon_base::clock;
use pontoon_config::value::FileOrContent;
use pontoon_upstream::Certificate;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::timeout;

use super::token::TokenFile;

/// A credential is renewed this long before it expires, so that it does not expire in flight.
const EXPIRY_MARGIN: Duration = Duration::from_mins(1);
/// Long enough for a person to sign in with a browser.
const PLUGIN_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("invalid bearer token: {0}")]
    Token(#[from] InvalidHeaderValue),
    #[error("{0}")]
    TokenFile(String),
    #[error("unable to run auth exec: {0}")]
    Start(#[from] std::io::Error),
    #[error("auth exec command '{command}' failed with status {status}: {stderr}")]
    Failed { command: String, status: ExitStatus, stderr: String },
    #[error("auth exec command did not finish within {PLUGIN_TIMEOUT:?}")]
    Timeout,
    /// Without the parser's message, which would quote the credential.
    #[error("failed to parse auth exec output")]
    Output,
    #[error("exec-plugin response did not contain a status")]
    NoStatus,
    #[error("malformed token expiration date: {0}")]
    Expiry(#[from] jiff::Error),
    #[error("auth-provider: `{0}` is missing")]
    Missing(String),
}

pub(super) enum Credentials {
    Fixed,
    File(TokenFile),
    /// A plugin, and the credentials that it issued last.
    Plugin(Plugin, Option<Issued>),
}

/// A program that prints a credential.
pub(super) enum Plugin {
    Exec(Box<ExecConfig>),
    /// The `config` of the legacy `auth-provider` named `gcp`.
    Gcp(HashMap<String, String>),
}

#[derive(Clone, PartialEq)]
pub(super) struct Issued {
    header: Option<HeaderValue>,
    certificate: Option<Certificate>,
    expiry: Option<Timestamp>,
}

impl Credentials {
    /// Takes the credentials that change out of `user`. Checks the remaining tokens, because `kube` panics on an invalid one.
    pub(super) fn take_from(user: &mut AuthInfo) -> Result<Self, Error> {
        let (exec, file) = (user.exec.take(), user.token_file.take());
        if let Some(provider) = &user.auth_provider {
            let id_token =
                provider.config.get("id-token").map(|token| bearer(token)).transpose()?;
            if provider.name != "gcp" || id_token.is_some() {
                return Ok(Self::Fixed);
            }
            let config = provider.config.clone();
            (user.auth_provider, user.token) = (None, None);
            let cached = config.get("access-token").zip(config.get("expiry"));
            let cached = cached.map(|(token, expiry)| Issued::token(token, Some(expiry)));
            return Ok(Self::Plugin(Plugin::Gcp(config), cached.transpose()?));
        }
        if user.username.is_some() && user.password.is_some() {
            return Ok(Self::Fixed);
        }
        let token = user.token.as_ref().map(|token| bearer(token.expose_secret())).transpose()?;
        // As in client-go, the file has precedence: the token beside it may be outdated.
        if let Some(file) = file {
            return TokenFile::new(file.into(), token).map(Self::File).map_err(Error::TokenFile);
        }
        let exec = exec.filter(|_| token.is_none());
        Ok(exec.map_or(Self::Fixed, |exec| Self::Plugin(Plugin::Exec(Box::new(exec)), None)))
    }

    /// Runs the plugin if that is due. Returns the client certificate that a plugin has issued.
    pub(super) async fn refresh(&mut self) -> Result<Option<Certificate>, Error> {
        let Self::Plugin(plugin, issued) = self else { return Ok(None) };
        if issued.as_ref().is_none_or(|issued| issued.is_expiring(clock::now())) {
            *issued = Some(match &*plugin {
                Plugin::Exec(exec) => Issued::parse(&run(command(exec)).await?)?,
                Plugin::Gcp(config) => run_gcp(config).await?,
            });
        }
        Ok(issued.as_ref().and_then(|issued| issued.certificate.clone()))
    }

    /// What a plugin has issued last.
    pub(super) fn issued(&self) -> Option<Issued> {
        let Self::Plugin(_, issued) = self else { return None };
        issued.clone()
    }

    /// Makes the plugin due, unless `rejected` has been replaced already.
    pub(super) fn forget(&mut self, rejected: &Issued) {
        if let Self::Plugin(_, issued) = self
            && issued.as_ref() == Some(rejected)
        {
            *issued = None;
        }
    }

    pub(super) fn authorize<B>(&self, mut request: Request<B>) -> Request<B> {
        let header = match self {
            Self::Fixed => None,
            Self::File(file) => return file.show(request),
            Self::Plugin(_, issued) => issued.as_ref().and_then(|issued| issued.header.as_ref()),
        };
        if let Some(header) = header {
            request.headers_mut().insert(AUTHORIZATION, header.clone());
        }
        request
    }
}

impl Issued {
    fn token(token: &str, expiry: Option<&str>) -> Result<Self, Error> {
        let expiry = expiry.map(str::parse).transpose()?;
        Ok(Self { header: Some(bearer(token)?), certificate: None, expiry })
    }

    /// Reads an `ExecCredential`, in JSON or YAML.
    fn parse(output: &[u8]) -> Result<Self, Error> {
        let output: Value = serde_saphyr::from_slice(output).map_err(|_secret| Error::Output)?;
        let status = output["status"].as_object().ok_or(Error::NoStatus)?;
        let text = |name: &str| status.get(name).and_then(Value::as_str);
        let pem = |name| text(name).map(|pem| FileOrContent(pem.to_owned()));
        let pair = pem("clientCertificateData").zip(pem("clientKeyData"));
        let token = text("token").filter(|_| pair.is_none());
        Ok(Self {
            header: token.map(bearer).transpose()?,
            certificate: pair.map(|(cert_file, key_file)| Certificate { cert_file, key_file }),
            expiry: text("expirationTimestamp").map(str::parse).transpose()?,
        })
    }

    /// `now` counts from the Unix epoch.
    fn is_expiring(&self, now: Duration) -> bool {
        let limit = i64::try_from((now + EXPIRY_MARGIN).as_secs()).unwrap_or(i64::MAX);
        self.expiry.is_some_and(|expiry| expiry.as_second() <= limit)
    }
}

fn command(exec: &ExecConfig) -> Command {
    let mut command = Command::new(exec.command.as_deref().unwrap_or_default());
    command.args(exec.args.iter().flatten());
    command.envs(exec.env.iter().flatten().filter_map(|one| one.get("name").zip(one.get("value"))));
    let interactive = exec.interactive_mode != Some(ExecInteractiveMode::Never);
    if !interactive {
        command.stdin(Stdio::null()).stderr(Stdio::piped());
    }
    let mut spec = json!({"interactive": interactive});
    if let Some(cluster) = &exec.cluster {
        spec["cluster"] = json!(cluster);
    }
    let info = json!({"kind": "ExecCredential", "apiVersion": exec.api_version, "spec": spec});
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    command
}

async fn run_gcp(config: &HashMap<String, String>) -> Result<Issued, Error> {
    let words = |name: &str| config.get(name).map_or("", String::as_str).split_whitespace();
    let program = config.get("cmd-path").ok_or_else(|| Error::Missing("cmd-path".to_owned()))?;
    let mut command = Command::new(program);
    command.args(words("cmd-args")).stdin(Stdio::null()).stderr(Stdio::piped());
    for name in words("cmd-drop-env") {
        command.env_remove(name);
    }
    let output = run(command).await?;
    let Some(token_path) = config.get("token-key") else {
        return Issued::token(String::from_utf8_lossy(&output).trim(), None);
    };
    let output: Value = serde_json::from_slice(&output).map_err(|_secret| Error::Output)?;
    let expiry = config.get("expiry-key").map(|path| field(&output, path)).transpose()?;
    Issued::token(field(&output, token_path)?, expiry)
}

/// The string at a path such as `{.credential.access_token}`.
fn field<'a>(value: &'a Value, path: &str) -> Result<&'a str, Error> {
    let steps = path.trim_matches(['"', '{', '}', '$']).split(['.', '[', ']', '\'']);
    let steps: Vec<_> = steps.filter(|step| !step.is_empty()).collect();
    let found = value.pointer(&format!("/{}", steps.join("/")));
    found.and_then(Value::as_str).ok_or_else(|| Error::Missing(path.to_owned()))
}

/// Returns the standard output.
async fn run(mut command: Command) -> Result<Vec<u8>, Error> {
    let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = timeout(PLUGIN_TIMEOUT, child.wait_with_output()).await;
    let output = output.map_err(|_elapsed| Error::Timeout)??;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(Error::Failed {
        command: command.as_std().get_program().display().to_string(),
        status: output.status,
        stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let mut header = HeaderValue::try_from(format!("Bearer {token}"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_a_minute_before_it_expires() {
        let output =
            br#"{"status": {"token": "t", "expirationTimestamp": "1970-01-01T01:00:00Z"}}"#;
        let issued = Issued::parse(output).unwrap();
        assert!(!issued.is_expiring(Duration::from_mins(58)));
        assert!(issued.is_expiring(Duration::from_mins(59)));
        assert!(!Issued::token("t", None).unwrap().is_expiring(Duration::from_mins(59)));
    }

    #[test]
    fn a_plugin_may_issue_a_certificate() {
        let issued =
            Issued::parse(b"status: {clientCertificateData: c, clientKeyData: k}").unwrap();
        assert_eq!(issued.certificate.unwrap().key_file.as_str(), "k");
        assert!(matches!(Issued::parse(b"{}"), Err(Error::NoStatus)));
    }

    #[tokio::test]
    async fn a_plugin_gets_its_arguments_and_variables() {
        let exec = json!({
            "command": "sh",
            "args": ["-c", "echo \"status: {token: $TOKEN}\""],
            "env": [{"name": "TOKEN", "value": "abc"}],
            "interactiveMode": "Never",
        });
        let plugin = Plugin::Exec(serde_json::from_value(exec).unwrap());
        let mut credentials = Credentials::Plugin(plugin, None);
        assert!(credentials.refresh().await.unwrap().is_none());
        assert_eq!(credentials.authorize(Request::new(())).headers()[AUTHORIZATION], "Bearer abc");
    }

    #[test]
    fn the_output_of_gcloud_is_read_by_path() {
        let output = json!({"credential": {"access_token": "t"}});
        assert_eq!(field(&output, "{.credential.access_token}").unwrap(), "t");
        assert!(field(&output, "{.credential.token_expiry}").is_err());
    }

    #[tokio::test]
    async fn a_rejected_credential_is_renewed_once() {
        let exec = json!({"command": "echo", "args": ["status: {token: new}"]});
        let plugin = Plugin::Exec(serde_json::from_value(exec).unwrap());
        let old = Issued::token("old", None).unwrap();
        let mut credentials = Credentials::Plugin(plugin, Some(old.clone()));
        credentials.forget(&old);
        credentials.refresh().await.unwrap();
        credentials.forget(&old);
        assert_eq!(credentials.authorize(Request::new(())).headers()[AUTHORIZATION], "Bearer new");
    }
}
