//! The models that a key may run, wherever a request selects them.

use std::sync::Arc;

use http::header::ETAG;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::{Failure, Selection, Selections, json};
use pontoon_base::wildcard;
use pontoon_http::{Request, Response};
use serde_json::Value;

use crate::body;
use crate::form::{self, Form};
use crate::keys::Key;
use crate::middleware::step::Halt;

/// Among the extensions of a request whose key has such a list.
#[derive(Clone)]
pub(crate) struct ModelList(pub(crate) Arc<Key>);

impl ModelList {
    pub(crate) fn of(request: &Request) -> Option<&Self> {
        request.extensions().get()
    }

    pub(crate) fn allows(&self, model: &str) -> bool {
        // In a URL, `small/../large` is another model than the pattern `small*` means.
        !model.is_empty()
            && !model.contains("/../")
            && self.0.models.iter().any(|pattern| wildcard::matches(pattern, model))
    }

    /// Google writes `models/NAME` in bodies. That prefix must not satisfy a pattern such as `m*`.
    fn allows_resource(&self, name: &str) -> bool {
        let Some(model) = name.strip_prefix("models/") else { return self.allows(name) };
        let matches_whole = |it: &String| it.contains('/') && wildcard::matches(it, name);
        self.allows(model) || (self.allows(name) && self.0.models.iter().any(matches_whole))
    }

    /// A pattern for models, such as `*-mini`, says nothing about what a preset of such a name runs.
    fn allows_indirect(&self, name: &str) -> bool {
        let mut patterns = self.0.models.iter().filter(|it| *it == "*" || it.starts_with('@'));
        patterns.any(|pattern| wildcard::matches(pattern, name))
    }

    pub(crate) async fn check_request(&self, request: &mut Request) -> Result<(), Halt> {
        self.check_model(&body::model(request).await?)?;
        let bytes = body::of_request(request, &body::AI_BYTES_MAX).await?;
        let mut all = Selections::default();
        if form::is_upload(request) {
            for (name, value) in Form::parse(request.headers(), bytes)?.texts() {
                all.add_field(name, value)?;
            }
        } else {
            all = Selections::of_body(&bytes)?;
        }
        add_url(&mut all, request)?;
        Ok(self.check(&all)?)
    }

    /// Checks one request of a batch.
    pub(crate) fn check_body(&self, body: &[u8]) -> Result<(), Failure> {
        self.check_model(&json::Members::parse(body)?.get::<String>("model").unwrap_or_default())?;
        self.check(&Selections::of_body(body)?)
    }

    fn check_model(&self, model: &str) -> Result<(), Failure> {
        if self.allows(model) { Ok(()) } else { Err(self.rejection("")) }
    }

    fn check(&self, all: &Selections) -> Result<(), Failure> {
        all.0.iter().try_for_each(|selection| match selection {
            Selection::Model(name) if !self.allows_resource(name) => {
                Err(self.rejection(&format!(", but the request also names `{name:.256}`")))
            }
            Selection::Indirect(name) if !self.allows_indirect(name) => {
                Err(self.rejection(&format!(
                    ", but the request lets the provider choose a model: name the model, or add \
                     `{name:.256}` to the key's models"
                )))
            }
            Selection::Model(_) | Selection::Indirect(_) => Ok(()),
        })
    }

    fn rejection(&self, detail: &str) -> Failure {
        let (name, models) = (&self.0.name, self.0.models.join("`, `"));
        let message = format!("the key `{name}` may only request `{models}`{detail}");
        Failure::new(403, "model_not_allowed", message)
    }

    /// Removes other models from a response to `GET /models`, in any format.
    pub(crate) async fn filter_listing(&self, response: &mut Response) -> Result<(), Failure> {
        let Ok(mut listing) = json::parse(&body::of_response(response).await?) else {
            return Ok(());
        };
        for (list, member) in [("", "id"), ("/data", "id"), ("/models", "name")] {
            if let Some(Value::Array(models)) = listing.pointer_mut(list) {
                models.retain(|model| self.allows_resource(json::text(json::get(model, member))));
            }
        }
        response.headers_mut().remove(ETAG);
        body::replace(response, |_| listing.to_string().into());
        Ok(())
    }
}

/// A `loadBalancer` passes the URL on, and servers such as Azure's prefer its model to the body's.
fn add_url(all: &mut Selections, request: &Request) -> Result<(), Failure> {
    let path = body::path(request);
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    for (kind, name) in segments.clone().zip(segments.skip(1)) {
        if kind.eq_ignore_ascii_case("deployments") || kind.eq_ignore_ascii_case("engines") {
            all.add_field("model", name)?;
        }
    }
    let pairs = request.uri().query().unwrap_or_default().split('&');
    for (name, value) in pairs.filter_map(|pair| pair.split_once('=')) {
        let [name, value] = [name, value].map(|it| percent_decode_str(it).decode_utf8_lossy());
        all.add_field(&name, &value)?;
    }
    Ok(())
}
