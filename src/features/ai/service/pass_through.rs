//! Requests that providers get untranslated: images, audio, rerank, files and batches.

use ::http::header::CONTENT_TYPE;
use ::http::{HeaderValue, Method};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::{Call, Failure, Format, Model, ids};
use pontoon_http::{Request, Response};
use pontoon_service::ai::Provider;

use super::Ai;
use super::outgoing::{default_version, pass_versions};
use super::target::Target;
use crate::body;
use crate::form::{self, Form};
use crate::passed::{self, Restricted};
use crate::telemetry::Origin;

impl Target {
    /// The provider's request for an endpoint that runs a model.
    pub(super) fn passed_call(
        &self,
        origin: &Origin<'_>,
        call: &Call,
        model: &Model,
    ) -> Result<::http::Request<Bytes>, Failure> {
        let path = percent_decode_str(origin.path).decode_utf8_lossy();
        let below = passed::model_endpoint(&path)
            .filter(|_| self.dialect() == Some(Format::Custom))
            .ok_or_else(|| {
                Failure::invalid(format!(
                    "the target `{}` does not offer this endpoint",
                    self.options.name
                ))
            })?;
        if !form::is_form(origin.headers) {
            let renamed = (model.name != call.model).then(|| ("model", model.name.as_str().into()));
            let mut bytes = call.edited(|_| renamed.into_iter().collect());
            if below == passed::COMPACT {
                bytes = ids::unmark(&bytes).into_owned().into();
            }
            return self.endpoint.other(Method::POST, below, bytes);
        }
        let (media_type, form) =
            Form::parse(origin.headers, call.bytes.clone())?.write(&model.name);
        let mut request = self.endpoint.other(Method::POST, below, form)?;
        if let Ok(value) = HeaderValue::try_from(media_type) {
            request.headers_mut().insert(CONTENT_TYPE, value);
        }
        Ok(request)
    }

    /// Whose endpoints the provider has, in the terms of [`body::dialect`].
    fn dialect(&self) -> Option<Format> {
        match self.options.provider {
            Provider::Gemini | Provider::Vertex | Provider::Bedrock => None,
            Provider::Anthropic => Some(Format::Messages),
            _ => Some(Format::Custom),
        }
    }
}

impl Ai {
    /// Asks the targets in their order, until one knows the endpoint and the object.
    pub(super) async fn pass_to_account(
        &self,
        request: &mut Request,
        below: &str,
    ) -> Result<Response, Failure> {
        self.check_account_access(request, below)?;
        let bytes = body::of_request(request, &body::AI_BYTES_MAX).await?;
        let dialect =
            if below.starts_with("/messages") { Format::Messages } else { body::dialect(request) };
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut result = Err(Failure::new(
            404,
            "not_found",
            "files and batches need a target without `model`, at a provider that has them",
        ));
        // A batch may name any model, so a target must not get one if it offers only some.
        let accounts = self.targets.iter().filter(|target| {
            target.profile.model == "*"
                && target.options.provider_model.is_empty()
                && target.dialect() == Some(dialect)
        });
        let origin = Origin::of(request);
        for target in accounts {
            let mut outgoing = target.endpoint.other(
                request.method().clone(),
                &[below, &query].concat(),
                bytes.clone(),
            )?;
            let headers = outgoing.headers_mut();
            if let Some(media_type) = origin.headers.get(CONTENT_TYPE) {
                headers.insert(CONTENT_TYPE, media_type.clone());
            }
            pass_versions(origin.headers, headers);
            if dialect == Format::Messages {
                default_version(headers);
            }
            let response = target.fetch(&origin, outgoing, dialect).await?;
            if response.status() != 404 {
                return Ok(response);
            }
            result = Ok(response);
        }
        result
    }

    fn check_account_access(&self, request: &Request, below: &str) -> Result<(), Failure> {
        if !passed::is_collection(below) {
            return Ok(());
        }
        if request.method() == Method::GET && !self.allows_listing {
            let message =
                "the list has the objects of all keys; the service's `allowListing` permits it";
            return Err(Failure::new(403, "listing_not_allowed", message));
        }
        if request.method() == Method::POST
            && below != "/files"
            && request.extensions().get::<Restricted>().is_some()
        {
            let message = "a budget or a list of models applies, and neither can be enforced for a batch; use a key without them";
            return Err(Failure::new(403, "batch_not_allowed", message));
        }
        Ok(())
    }
}
