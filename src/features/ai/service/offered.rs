//! The models that a provider lists, for targets whose `model` is a pattern.

use std::sync::Arc;
use std::time::Duration;

use ::http::{Method, StatusCode};
use bytes::Bytes;
use parking_lot::Mutex;
use pontoon_ai_formats::{Failure, Format, json};
use pontoon_base::wildcard;
use pontoon_service::ai::Provider;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::outgoing::default_version;
use super::target::Target;
use crate::body;
use crate::telemetry::Origin;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Also of a failure, so that a silent provider delays few requests.
const LIFETIME: Duration = Duration::from_mins(1);
const MODELS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Request(#[from] Failure),
    #[error("the request has failed with {0}")]
    Status(StatusCode),
    #[error("the response is not a list of models")]
    Format,
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
}

#[derive(Default)]
pub(super) struct Offered(Mutex<Listing>);

#[derive(Clone, Default)]
struct Listing {
    expires: Option<Instant>,
    names: Arc<[String]>,
}

impl Target {
    /// The provider's models that the pattern admits. After a failure, the last known ones.
    pub(super) async fn offered_models(&self, origin: &Origin<'_>) -> Arc<[String]> {
        let known = self.offered.0.lock().clone();
        let Some(path) = self.listing_path().filter(|_| known.expires < Some(Instant::now()))
        else {
            return known.names;
        };
        let fetched = timeout(TIMEOUT, Box::pin(self.fetch_models(origin, path))).await;
        let mut listing = self.offered.0.lock();
        listing.expires = Some(Instant::now() + LIFETIME);
        match fetched.unwrap_or(Err(Error::Timeout)) {
            Ok(names) => listing.names = names,
            Err(error) => {
                warn!(ai_target = %self.profile.id, %error, "cannot list the models of an AI target");
            }
        }
        listing.names.clone()
    }

    fn listing_path(&self) -> Option<&'static str> {
        let path = match self.options.provider {
            // What an account can call there is known only to their management APIs.
            Provider::Azure | Provider::Bedrock | Provider::Vertex => return None,
            Provider::Anthropic => "/models?limit=1000",
            Provider::Gemini => "/models?pageSize=1000",
            _ => "/models",
        };
        (self.serves_many() && self.options.weight != Some(0)).then_some(path)
    }

    async fn fetch_models(&self, origin: &Origin<'_>, path: &str) -> Result<Arc<[String]>, Error> {
        let mut request = self.endpoint.other(Method::GET, path, Bytes::new())?;
        if self.options.provider == Provider::Anthropic {
            default_version(request.headers_mut());
        }
        let mut response = self.fetch(origin, request, Format::Chat).await?;
        if !response.status().is_success() {
            return Err(Error::Status(response.status()));
        }
        let listing = json::parse(&body::of_response(&mut response).await?).unwrap_or_default();
        let (list, member, prefix) = if self.options.provider == Provider::Gemini {
            ("models", "name", "models/")
        } else {
            ("data", "id", "")
        };
        let models = listing.get(list).unwrap_or(&listing).as_array().ok_or(Error::Format)?;
        let names = models.iter().filter_map(|it| it.get(member)?.as_str()?.strip_prefix(prefix));
        let admitted = names.filter(|name| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && wildcard::matches(&self.profile.model, name)
        });
        Ok(admitted.take(MODELS_MAX).map(str::to_owned).collect())
    }
}
