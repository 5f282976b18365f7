//! Requests that providers get untranslated: images, audio and rerank.

use ::http::header::CONTENT_TYPE;
use ::http::{HeaderValue, Method};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::{Call, Failure, Format, Model, ids};
use pontoon_service::ai::Provider;

use super::target::Target;
use crate::form::{self, Form};
use crate::passed;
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

    /// Whose endpoints the provider has, in the terms of [`crate::body::dialect`].
    pub(super) fn dialect(&self) -> Option<Format> {
        match self.options.provider {
            Provider::Gemini | Provider::Vertex | Provider::Bedrock => None,
            Provider::Anthropic => Some(Format::Messages),
            _ => Some(Format::Custom),
        }
    }
}
