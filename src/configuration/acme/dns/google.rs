//! Who asks Google: a service account, a user, a workload of somebody else, or the machine that we run on.
//!
//! The order and the names are those of lego and of Google's own clients (application default credentials).

use std::time::Duration;

use dns_update::jwt::{ServiceAccount, create_jwt};
use http::Method;
use pontoon_config::encoding::{read_text, text_of};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Api, FORM, Lent, escaped, form, granted, text_at};
use super::variables::Variables;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const TOKENS: &str = "https://oauth2.googleapis.com/token";
const MACHINE: &str = "169.254.169.254";
/// Where there is no such machine, nobody answers.
const MACHINE_MAX: Duration = Duration::from_secs(3);
/// What the files of Google's own clients are below.
const FILE: &str = ".config/gcloud/application_default_credentials.json";
/// Tokens for another account last so long.
const BORROWED: Duration = Duration::from_hours(1);

/// What a file of credentials holds; its `type` tells which.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Origin {
    ServiceAccount(ServiceAccount),
    AuthorizedUser {
        client_id: String,
        client_secret: String,
        refresh_token: String,
    },
    /// Workload identity federation: a token of somebody else is exchanged.
    ExternalAccount {
        audience: String,
        subject_token_type: String,
        token_url: String,
        credential_source: Source,
        #[serde(default)]
        service_account_impersonation_url: String,
    },
    #[serde(skip)]
    Machine,
}

#[derive(Deserialize)]
struct Source {
    #[serde(default)]
    file: String,
    #[serde(default)]
    url: String,
    #[serde(default)]
    headers: std::collections::BTreeMap<String, String>,
    #[serde(default)]
    format: Value,
}

/// Gives tokens for Google's APIs.
pub struct Identity {
    origin: Origin,
    /// As named by variables or by the file.
    project: Option<String>,
    /// The account to act for.
    instead: Option<String>,
    machine: Api,
    limit: Duration,
    token: Lent,
}

impl Identity {
    /// With the credentials of this process. `limit` is the timeout of each request for a token.
    pub fn of_process(limit: Duration) -> Result<Self, String> {
        let variables = Variables::of_process();
        let identity = Self::new(&variables, limit)?;
        variables.complete("gcloud").map_err(|error| error.to_string())?;
        Ok(identity)
    }

    pub(super) fn new(v: &Variables, limit: Duration) -> Result<Self, String> {
        let file = || v.content("GOOGLE_APPLICATION_CREDENTIALS");
        let usual = || read_text(format!("{}/{FILE}", v.public("HOME")?)).ok();
        let text = v.optional("GCE_SERVICE_ACCOUNT").or_else(file).or_else(usual);
        let wrong = |error: serde_json::Error| {
            format!(
                "GCE_SERVICE_ACCOUNT, or the file of GOOGLE_APPLICATION_CREDENTIALS, cannot be parsed: {error}"
            )
        };
        let origin = text.as_deref().map(serde_json::from_str).transpose().map_err(wrong)?;
        let of_file = || {
            let text: Value = serde_json::from_str(text.as_deref()?).ok()?;
            Some(text.get("project_id")?.as_str()?.to_owned())
        };
        let machine = v.public("GCE_METADATA_HOST").unwrap_or_else(|| MACHINE.to_owned());
        let machine = format!("http://{machine}/computeMetadata/v1");
        Ok(Self {
            origin: origin.unwrap_or(Origin::Machine),
            project: v.public("GCE_PROJECT").or_else(of_file),
            instead: v.public("GCE_IMPERSONATE_SERVICE_ACCOUNT"),
            machine: Api::new(&machine, MACHINE_MAX, &[("metadata-flavor", "Google")]),
            limit,
            token: Lent::default(),
        })
    }

    /// What the machine says of itself.
    async fn machine(&self, path: &str) -> Result<String, String> {
        let said = self.machine.text(Method::GET, path, "", String::new()).await;
        said.map_err(|refused| {
            let why = String::from(refused);
            format!("no credentials: set GCE_SERVICE_ACCOUNT and GCE_PROJECT, or give the machine a service account ({why})")
        })
    }

    pub(super) async fn project(&self) -> Result<String, String> {
        match &self.project {
            Some(project) => Ok(project.clone()),
            None => Ok(self.machine("/project/project-id").await?.trim().to_owned()),
        }
    }

    /// An access token, which is reused until shortly before it expires.
    pub async fn token(&self) -> Result<String, String> {
        self.token.token(self.ask()).await
    }

    async fn ask(&self) -> Result<(String, Duration), String> {
        let own = self.own().await?;
        let Some(account) = &self.instead else { return Ok(own) };
        let url = format!(
            "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/{}:generateAccessToken",
            escaped(account)
        );
        self.borrowed(&url, &own.0).await
    }

    /// A token for a service account that lets others act for it.
    async fn borrowed(&self, url: &str, token: &str) -> Result<(String, Duration), String> {
        let bearer = format!("Bearer {token}");
        let api = Api::new(url, self.limit, &[("authorization", &bearer)]);
        let answer = api.post("", &json!({"scope": [SCOPE]})).await?;
        let token = Some(text_at(&answer, "/accessToken")).filter(|token| !token.is_empty());
        let token = token.ok_or("no token was given")?;
        Ok((token.to_owned(), BORROWED))
    }

    async fn exchanged(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<(String, Duration), String> {
        let answer =
            Api::new(url, self.limit, &[]).text(Method::POST, "", FORM, form(fields)).await?;
        granted(&serde_json::from_str(&answer).unwrap_or_default())
    }

    async fn own(&self) -> Result<(String, Duration), String> {
        match &self.origin {
            Origin::Machine => {
                let answer = self.machine("/instance/service-accounts/default/token").await?;
                granted(&serde_json::from_str(&answer).unwrap_or_default())
            }
            Origin::ServiceAccount(account) => {
                let signed = create_jwt(account, SCOPE).map_err(|error| error.to_string())?;
                let kind = "urn:ietf:params:oauth:grant-type:jwt-bearer";
                let fields = [("grant_type", kind), ("assertion", &signed)];
                self.exchanged(&account.token_uri, &fields).await
            }
            Origin::AuthorizedUser { client_id, client_secret, refresh_token } => {
                let fields = [
                    ("grant_type", "refresh_token"),
                    ("client_id", client_id),
                    ("client_secret", client_secret),
                    ("refresh_token", refresh_token),
                ];
                self.exchanged(TOKENS, &fields).await
            }
            Origin::ExternalAccount {
                audience,
                subject_token_type,
                token_url,
                credential_source,
                service_account_impersonation_url: instead,
            } => {
                let subject = credential_source.token(self.limit).await?;
                let fields = [
                    ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
                    ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
                    ("audience", audience),
                    ("scope", SCOPE),
                    ("subject_token_type", subject_token_type),
                    ("subject_token", &subject),
                ];
                let own = self.exchanged(token_url, &fields).await?;
                if instead.is_empty() { Ok(own) } else { self.borrowed(instead, &own.0).await }
            }
        }
    }
}

impl Source {
    /// The token of somebody else, as it is now.
    async fn token(&self, limit: Duration) -> Result<String, String> {
        let text = if !self.file.is_empty() {
            let read = tokio::fs::read(&self.file).await.and_then(|bytes| text_of(&bytes));
            read.map_err(|error| format!("credential_source: reading `{}`: {error}", self.file))?
        } else if !self.url.is_empty() {
            // Names of headers are the crate's to keep: it wants them to live on.
            let request =
                dns_update::http::HttpClientBuilder::new().with_timeout(Some(limit)).build();
            let request = request.get(&self.url);
            let request = self.headers.iter().fold(request, |request, (name, value)| {
                match name.to_ascii_lowercase().as_str() {
                    "authorization" => request.with_header("authorization", value),
                    "metadata" => request.with_header("metadata", value),
                    _ => request,
                }
            });
            request.send_raw().await.map_err(|error| format!("credential_source: {error}"))?
        } else {
            return Err("credential_source: only `file` and `url` are supported".to_owned());
        };
        if text_at(&self.format, "/type") != "json" {
            return Ok(text.trim().to_owned());
        }
        let field = match text_at(&self.format, "/subject_token_field_name") {
            "" => "access_token",
            field => field,
        };
        let text: Value = serde_json::from_str(&text).unwrap_or_default();
        let token = text
            .get(field)
            .and_then(Value::as_str)
            .ok_or_else(|| format!("credential_source: no `{field}`"))?;
        Ok(token.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::super::variables::testing::environment;
    use super::*;

    #[tokio::test]
    async fn credential_files_may_have_a_byte_order_mark() {
        let home = tempfile::tempdir().unwrap();
        let (path, token) = (home.path().join(FILE), home.path().join("token"));
        let account = json!({
            "type": "external_account",
            "audience": "a",
            "subject_token_type": "t",
            "token_url": "unused",
            "credential_source": {"file": token.to_str()},
        });
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("\u{feff}{account}")).unwrap();
        std::fs::write(token, "\u{feff}abc\r\n").unwrap();
        let variables = environment(&[("HOME", home.path().to_str().unwrap())]);
        let identity = Identity::new(&variables, Duration::ZERO).unwrap();
        let Origin::ExternalAccount { credential_source, .. } = identity.origin else {
            panic!("the file was not read")
        };
        assert_eq!(credential_source.token(Duration::ZERO).await.unwrap(), "abc");
    }
}
