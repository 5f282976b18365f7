//! Google Vertex AI: its URLs and credentials, and the envelopes around the formats of its models.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::AUTHORIZATION;
use bytes::Bytes;
use parking_lot::Mutex;
use pontoon_ai_formats::Failure;
use pontoon_ai_formats::json::Members;
use pontoon_base::log_throttle;
use pontoon_google::Identity;
use pontoon_service::ai;
use serde_json::Value;
use tracing::error;

const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
const VERSION: &str = "vertex-2023-10-16";

/// The URL of the target's project and region. Only a file may send the peer's own access token elsewhere than to Google.
pub(super) fn base_url(
    options: &ai::Target,
    logs_in: bool,
    service: &str,
) -> Result<String, String> {
    let is_name = |text: &str, more: &[u8]| {
        text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || more.contains(&byte))
    };
    let region = if options.region.is_empty() { "global" } else { &options.region };
    if !is_name(&options.project, b"-.:") {
        return Err("`vertex` needs a `project`, such as `my-project-123`".to_owned());
    }
    if !is_name(region, b"-") {
        return Err("`region` must be a name such as `europe-west4` or `global`".to_owned());
    }
    let origin = match (options.base_url.trim().trim_end_matches('/'), region) {
        ("", "global") => "https://aiplatform.googleapis.com".to_owned(),
        ("", "us" | "eu") => format!("https://aiplatform.{region}.rep.googleapis.com"),
        ("", _) => format!("https://{region}-aiplatform.googleapis.com"),
        _ if logs_in && !service.ends_with("@file") => {
            return Err("outside a configuration file, `vertex` with a `baseUrl` needs a `token`"
                .to_owned());
        }
        (url, _) if url.contains("/projects/") => return Ok(url.to_owned()),
        (url, _) => url.strip_suffix("/v1").unwrap_or(url).to_owned(),
    };
    Ok(format!("{origin}/v1/projects/{}/locations/{region}", options.project))
}

/// Logs in with the credentials that Google's own clients would find on this machine.
#[derive(Default)]
pub(super) struct Login {
    source: Mutex<Option<Arc<Identity>>>,
}

impl Login {
    pub(super) async fn authorize(
        &self,
        request: &mut ::http::Request<Bytes>,
    ) -> Result<(), Failure> {
        let value = self.token().await.and_then(|token| {
            pontoon_identity::client::sensitive(&format!("Bearer {token}"))
                .ok_or_else(|| "the token is not valid in a header".to_owned())
        });
        let value = value.map_err(|error| {
            self.forget();
            if log_throttle::due("ai", "google").is_some() {
                error!(%error, "no Google credentials for Vertex AI; set GOOGLE_APPLICATION_CREDENTIALS");
            }
            Failure::new(502, "provider_credentials", "the gateway has no Google credentials")
        })?;
        request.headers_mut().insert(AUTHORIZATION, value);
        Ok(())
    }

    async fn token(&self) -> Result<String, String> {
        let known = self.source.lock().clone();
        let source = if let Some(source) = known {
            source
        } else {
            let find = || Identity::new(&pontoon_config::machine::variable, TOKEN_TIMEOUT);
            let found =
                tokio::task::spawn_blocking(find).await.map_err(|error| error.to_string())?;
            let source = Arc::new(found.map_err(|error| error.to_string())?);
            self.source.lock().get_or_insert(source).clone()
        };
        source.token().await.map_err(|error| error.to_string())
    }

    /// Has the credentials read again, after Google has rejected them.
    pub(super) fn forget(&self) {
        self.source.lock().take();
    }
}

/// A request of Anthropic's format as `rawPredict` takes it: the path has the model, and the body the version.
pub(super) fn envelope(bytes: &Bytes) -> Result<Bytes, Failure> {
    let changes = [("model", Value::Null), ("anthropic_version", VERSION.into())];
    Ok(Members::parse(bytes)?.with(&changes).into())
}

#[cfg(test)]
mod tests {
    use pontoon_service::ai;

    fn url(region: &str, project: &str, base: &str, service: &str) -> Result<String, String> {
        let [region, project, base_url] = [region, project, base].map(str::to_owned);
        super::base_url(
            &ai::Target { region, project, base_url, ..ai::Target::default() },
            true,
            service,
        )
    }

    #[test]
    fn the_region_chooses_the_host() {
        assert_eq!(
            url("", "p", "", "s@api").unwrap(),
            "https://aiplatform.googleapis.com/v1/projects/p/locations/global"
        );
        assert_eq!(
            url("us-east5", "p", "", "s@api").unwrap(),
            "https://us-east5-aiplatform.googleapis.com/v1/projects/p/locations/us-east5"
        );
        assert_eq!(
            url("", "p", "http://a.test/v1/", "s@file").unwrap(),
            "http://a.test/v1/projects/p/locations/global"
        );
    }

    #[test]
    fn only_a_file_sends_the_token_to_another_host() {
        assert!(url("", "p", "http://a.test", "s@docker").unwrap_err().contains("needs a `token`"));
        assert!(url("a.test/", "p", "", "s@api").unwrap_err().contains("`region`"));
        for project in ["", "..", "p/../q", "p?x"] {
            assert!(url("", project, "", "s@api").unwrap_err().contains("`project`"));
        }
    }
}
