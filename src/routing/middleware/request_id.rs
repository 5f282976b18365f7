//! `requestId`: gives each request an id, which the server, the client and the access log all get.

use std::sync::Arc;

use ::http::{HeaderName, HeaderValue};
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, RequestId, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::claimed::{Names, claim};
use super::effect::Effect;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, optional_header};

const KEPT_BYTES_MAX: usize = 128;

/// Gives each request a random UUID: in a header of the request and of the response, and as `RequestId` in the access log. Pontoon extension.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "RequestId")]
pub struct RequestIdOptions {
    /// Name of the header. Default: `X-Request-Id`. Pontoon extension.
    pub header: String,
    /// Keeps an id that the request already has, if that is at most 128 letters, digits or `-_.:=/+`. Clients can then choose
    /// theirs. Default: false. Pontoon extension.
    pub keep: bool,
}

impl Build for RequestIdOptions {
    const SPAN: Option<&'static str> = Some("RequestId");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.declare(Effect::EditsResponseHeaders);
        let header = optional_header("header", &self.header)?
            .unwrap_or(HeaderName::from_static("x-request-id"));
        Ok(Arc::new(Tagger { claimed: header.clone().into(), header, keeps: self.keep }))
    }
}

/// The request's id; if it has none yet, `given` or else a new one.
pub(super) fn assign(request: &Request, given: Option<&str>) -> Arc<str> {
    let make = || RequestId(given.map_or_else(|| uuid(rand::random()).into(), Arc::from));
    request.exchange().record().notes.get_or_insert_with(make).0.clone()
}

/// Version 4 (RFC 9562).
fn uuid(random: u128) -> String {
    let mut text =
        format!("{:032x}", (random & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62));
    for place in [20, 16, 12, 8] {
        text.insert(place, '-');
    }
    text
}

fn is_id(text: &str) -> bool {
    (1..=KEPT_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:=/+".contains(&byte))
}

struct Tagger {
    header: HeaderName,
    claimed: Names,
    keeps: bool,
}

#[async_methods]
impl Middleware for Tagger {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let given = request.headers().get(&self.header).and_then(|value| value.to_str().ok());
        let id = assign(&request, given.filter(|text| self.keeps && is_id(text)));
        let value =
            HeaderValue::try_from(&*id).map_err(|error| ProxyError::Internal(error.to_string()))?;
        claim(&mut request, &self.claimed, |headers| headers.insert(&self.header, value.clone()));
        let mut response = next.run(request).await.unwrap_or_else(ProxyError::into_response);
        response.headers_mut().insert(&self.header, value);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_the_version_and_variant_of_a_random_uuid() {
        assert_eq!(uuid(0), "00000000-0000-4000-8000-000000000000");
        assert_eq!(uuid(u128::MAX), "ffffffff-ffff-4fff-bfff-ffffffffffff");
    }
}
