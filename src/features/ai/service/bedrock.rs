//! What Amazon Bedrock needs beyond a format: signatures, its envelope for Claude, and its binary event stream.

use ::http::header::{CONTENT_TYPE, HOST};
use ::http::{HeaderMap, HeaderValue, Uri};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use pontoon_ai_formats::json::Members;
use pontoon_ai_formats::{AmazonEvents, Failure, Format, sse};
use pontoon_aws::{self as aws, Credentials};
use pontoon_base::log_throttle;
use pontoon_http::{Body, Response};
use pontoon_service::ai;
use serde_json::{Value, json};
use tracing::error;

use super::betas;
use crate::body;

const VERSION: &str = "bedrock-2023-05-31";

/// The target's base URL. A signed request shows the peer's session token, so only a file may send it elsewhere than to AWS.
pub(super) fn base_url(options: &ai::Target, signs: bool, service: &str) -> Result<String, String> {
    let is_region = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if options.region.is_empty() || !options.region.bytes().all(is_region) {
        return Err("`bedrock` needs a `region`, such as `us-east-1`".to_owned());
    }
    match options.base_url.trim() {
        "" => Ok(aws::usual_endpoint("bedrock-runtime", &options.region)),
        _ if signs && !service.ends_with("@file") => {
            Err("outside a configuration file, `bedrock` with a `baseUrl` needs a `token`"
                .to_owned())
        }
        url => Ok(url.to_owned()),
    }
}

/// For a target whose ARN hides its model.
pub(super) fn warning(options: &ai::Target) -> Option<String> {
    let kinds = [":application-inference-profile/", ":provisioned-model/"];
    let is_opaque = kinds.iter().any(|kind| options.provider_model.contains(kind));
    (is_opaque && options.provider == ai::Provider::Bedrock && options.base_model.is_empty()).then(|| {
        format!("target `{}` may lose reasoning and prompt caching, because its ARN does not name the model; set `baseModel`", options.name)
    })
}

/// Signs with the credentials that AWS's own clients would find on this machine.
pub(super) struct Signer {
    credentials: Credentials,
    region: String,
    host: HeaderValue,
}

impl Signer {
    pub(super) fn new(region: &str, url: &str) -> Option<Self> {
        let host = url.parse::<Uri>().ok()?.authority()?.as_str().parse().ok()?;
        Some(Self { credentials: Credentials::new(None), region: region.to_owned(), host })
    }

    pub(super) async fn sign(&self, request: &mut ::http::Request<Bytes>) -> Result<(), Failure> {
        // AWS signs the path encoded once more.
        let target = request.uri().path().replace('%', "%25");
        let headers = HeaderMap::from_iter([(HOST, self.host.clone())]);
        let mut call = aws::Call {
            method: request.method().clone(),
            target: &target,
            headers,
            body: request.body().clone(),
        };
        let keys = self.credentials.keys(&self.region).await;
        keys.and_then(|keys| aws::sign(&mut call, &keys, "bedrock", &self.region)).map_err(
            |error| {
                if log_throttle::due("ai", "aws").is_some() {
                    error!(%error, "no AWS credentials for Bedrock");
                }
                Failure::new(502, "provider_credentials", "the gateway has no AWS credentials")
            },
        )?;
        request.headers_mut().extend(call.headers);
        Ok(())
    }

    /// Has credentials looked up again, after AWS has rejected them.
    pub(super) async fn forget(&self) {
        self.credentials.forget().await;
    }
}

/// A request of Anthropic's format as `InvokeModel` takes it: the path has the model, and the body the versions.
pub(super) fn envelope(bytes: &Bytes, headers: &mut HeaderMap) -> Result<Bytes, Failure> {
    let flags: Vec<_> = betas::of(headers).collect();
    let flags = (!flags.is_empty()).then(|| json!(flags)).into();
    headers.remove(betas::HEADER);
    let changes = [
        ("model", Value::Null),
        ("stream", Value::Null),
        ("anthropic_version", VERSION.into()),
        (betas::PARAMETER, flags),
    ];
    Ok(Members::parse(bytes)?.with(&changes).into())
}

/// Turns a binary event stream into server-sent events.
pub(super) fn decode(response: &mut Response) {
    if !body::media_type(response).starts_with("application/vnd.amazon.eventstream") {
        return;
    }
    response.headers_mut().insert(CONTENT_TYPE, body::EVENTS);
    let mut events = AmazonEvents::default();
    let convert = move |bytes: Bytes| {
        let converted = events.convert(&bytes).unwrap_or_else(|failure| {
            let mut out = Vec::new();
            sse::write(&mut out, &failure.body(Format::Messages));
            out
        });
        Frame::data(Bytes::from(converted))
    };
    body::replace(response, |source| {
        Body::stream(StreamBody::new(source.into_data_stream().map_ok(convert)))
    });
}
