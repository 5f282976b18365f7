//! The endpoints of files, batches and stored responses.

use std::sync::Arc;

use ::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use ::http::{HeaderValue, Method};
use bytes::Bytes;
use pontoon_ai_formats::json::{self, Members};
use pontoon_ai_formats::references::{self, Kind};
use pontoon_ai_formats::{Failure, Format, ids};
use pontoon_http::{Request, Response};
use serde_json::Value;

use super::outgoing::{default_version, pass_versions};
use super::target::Target;
use super::{Ai, batches, items};
use crate::form::{self, Form};
use crate::model_list::ModelList;
use crate::objects::id::{self, Object};
use crate::objects::{Access, Sealer, not_found};
use crate::passed::RESPONSES;
use crate::telemetry::Origin;
use crate::{body, passed};

const FILES: &str = "/files";

/// A client's request to one of these endpoints.
pub(super) struct Operation<'a> {
    pub origin: Origin<'a>,
    method: Method,
    pub collection: &'a str,
    /// Empty for the collection itself.
    id: &'a str,
    /// Such as `/cancel`, or empty.
    action: &'a str,
    pub query: Vec<(String, String)>,
    pub dialect: Format,
    pub models: Option<&'a ModelList>,
    /// The collection's URL as the client knows it.
    url: String,
}

impl<'a> Operation<'a> {
    fn new(request: &'a Request, below: &'a str) -> Self {
        let known = passed::COLLECTIONS.into_iter().find(|it| below.starts_with(it));
        let (collection, rest) = below.split_at(known.unwrap_or_default().len());
        let rest = rest.trim_start_matches('/');
        let (id, action) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let client = request.original();
        let base = client.uri.path().rsplit_once(collection).unwrap_or_default().0;
        let query = request.uri().query().unwrap_or_default();
        Self {
            origin: Origin::of(request),
            method: request.method().clone(),
            collection,
            id,
            action,
            query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            dialect: match collection {
                RESPONSES => Format::Responses,
                "/messages/batches" => Format::Messages,
                _ => body::dialect(request),
            },
            models: ModelList::of(request),
            url: format!(
                "{}://{}{}{base}{collection}",
                client.scheme(),
                client.public_host(),
                client.prefix()
            ),
        }
    }

    /// The provider's request for `path` below its base URL.
    pub(super) fn outgoing(
        &self,
        target: &Target,
        method: Method,
        path: &str,
        query: &[(String, String)],
    ) -> Result<::http::Request<Bytes>, Failure> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        let below = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        let mut outgoing = target.endpoint.other(method, &below, Bytes::new())?;
        pass_versions(self.origin.headers, outgoing.headers_mut());
        if self.dialect == Format::Messages {
            default_version(outgoing.headers_mut());
        }
        Ok(outgoing)
    }

    /// Anthropic's SDK follows `results_url`, with the gateway's key. Returns whether `object` has one.
    pub(super) fn redirect_results(&self, object: &mut Value) -> bool {
        let has_url = json::get(object, "results_url").is_string();
        if has_url {
            let url = format!("{}/{}/results", self.url, json::text(json::get(object, "id")));
            json::set(object, "results_url", url);
        }
        has_url
    }
}

pub(super) fn no_account() -> Failure {
    Failure::new(
        404,
        "not_found",
        "files and batches need a target without `model`, at a provider that has them",
    )
}

impl Ai {
    /// `below` is the path from the collection on.
    pub(super) async fn object_endpoint(
        &self,
        request: &mut Request,
        below: &str,
    ) -> Result<Response, Failure> {
        let bytes = body::of_request(request, &body::AI_BYTES_MAX).await?;
        let has_budget = request.extensions().get::<passed::Restricted>().is_some();
        let access = Access::new(&self.objects, request.exchange());
        let operation = Operation::new(request, below);
        let mut response = if !operation.id.is_empty() {
            self.use_object(operation, access).await?
        } else if operation.method == Method::GET {
            self.list(&operation, access).await?
        } else if has_budget && operation.collection != FILES {
            let message =
                "a budget applies, and cannot be enforced for a batch; use a key without one";
            return Err(Failure::new(403, "batch_not_allowed", message));
        } else {
            self.create(&operation, access, bytes).await?
        };
        // The key is removed from the request, so an HTTP cache cannot tell callers apart.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
        Ok(response)
    }

    /// One target for each account that may get the request.
    pub(super) fn accounts(&self, operation: &Operation<'_>, access: &Access) -> Vec<&Arc<Target>> {
        let is_known_object = !operation.id.is_empty() && access.required.is_some();
        let mut targets: Vec<&Arc<Target>> = Vec::new();
        for target in &self.targets {
            let serves = if operation.collection == RESPONSES {
                target.stores_responses()
                    && ids::account_of(operation.id)
                        .is_none_or(|it| it == target.profile.catalog.account())
            } else {
                // A batch may name any model, so a target must not get one if it offers only some.
                let offers_all =
                    target.profile.model == "*" && target.options.provider_model.is_empty();
                (offers_all || is_known_object) && target.dialect() == Some(operation.dialect)
            };
            if serves
                && access.required.is_none_or(|it| it == target.account.id)
                && targets.iter().all(|it| it.account.id != target.account.id)
            {
                targets.push(target);
            }
        }
        targets
    }

    /// Tries the accounts in their order, until one has the endpoint.
    async fn create(
        &self,
        operation: &Operation<'_>,
        mut access: Access,
        mut bytes: Bytes,
    ) -> Result<Response, Failure> {
        let (headers, is_file) = (operation.origin.headers, operation.collection == FILES);
        let (mut upload, mut kind) = (None, Kind::Object);
        if !is_file {
            batches::check_inline(&Members::parse(&bytes)?, operation.models)?;
            access.check(references::find(&bytes)?, true)?;
        } else if form::is_form(headers) || self.objects.is_strict {
            let form = Form::parse(headers, bytes)?;
            bytes = form.file()?;
            if form.is_for_batch() {
                batches::check_upload(
                    &bytes,
                    operation.models,
                    &mut access,
                    self.objects.is_strict,
                )?;
                kind = Kind::BatchFile;
            }
            upload = Some(form);
        }
        let mut result = Err(no_account());
        for target in self.accounts(operation, &access) {
            let mut content = access.body_for(&target.account, &bytes);
            let mut media_type = headers.get(CONTENT_TYPE).cloned();
            if let Some(form) = &upload {
                let (written_type, written) = form.with_file(&content).write(&form.model());
                (media_type, content) = (written_type.try_into().ok(), written);
            } else if !is_file {
                batches::check_input_file(operation, &access, target, &content).await?;
            }
            let mut outgoing =
                operation.outgoing(target, Method::POST, operation.collection, &operation.query)?;
            if let Some(media_type) = media_type {
                outgoing.headers_mut().insert(CONTENT_TYPE, media_type);
            }
            *outgoing.body_mut() = content;
            let mut response = target.fetch(&operation.origin, outgoing, operation.dialect).await?;
            if access.seals() {
                Sealer::new(&access, &target.account, None, Some(kind))
                    .response(&mut response)
                    .await?;
            }
            if response.status() != 404 {
                return self.record(operation, &access, response).await;
            }
            result = Ok(response);
        }
        result
    }

    /// The object in the path, and the provider's path for it. Sealed ids in the query are opened too.
    fn locate(
        &self,
        operation: &mut Operation<'_>,
        access: &mut Access,
    ) -> Result<(Option<Object>, String), Failure> {
        if ids::response_of(operation.id).is_some() {
            return Err(Failure::new(404, "not_found", "a translated response is not stored"));
        }
        let object = access.require(operation.id)?;
        let only_reads = self.objects.is_strict || operation.models.is_some();
        if object.is_none() && only_reads && operation.method != Method::GET {
            return Err(Failure::new(
                403,
                "id_not_allowed",
                "this key may only read an object that it does not own",
            ));
        }
        let raw =
            object.as_ref().map_or_else(|| ids::without_account(operation.id), |it| it.raw.clone());
        if !passed::is_id(&raw) {
            return Err(not_found(operation.id));
        }
        for (_, value) in operation.query.iter_mut().filter(|(_, value)| id::is_sealed(value)) {
            *value = access.require(value)?.map_or_default(|it| it.raw);
        }
        Ok((object, format!("{}/{raw}{}", operation.collection, operation.action)))
    }

    /// A sealed id has one account. A provider's own id is tried at each, and stays without an owner.
    async fn use_object(
        &self,
        mut operation: Operation<'_>,
        mut access: Access,
    ) -> Result<Response, Failure> {
        let (object, path) = self.locate(&mut operation, &mut access)?;
        let is_response = operation.collection == RESPONSES;
        let mut result = Err(if is_response { not_found(operation.id) } else { no_account() });
        for target in self.accounts(&operation, &access) {
            let outgoing =
                operation.outgoing(target, operation.method.clone(), &path, &operation.query)?;
            let mut fetched = target.fetch(&operation.origin, outgoing, operation.dialect).await;
            if let (Ok(response), Some(object)) = (&mut fetched, &object) {
                let sealer =
                    Sealer::new(&access, &target.account, Some(object), Some(Kind::Object));
                match (response.status().is_success(), operation.action) {
                    (true, "/content") if !object.is_batch_file => {}
                    (true, "/content" | "/results") => sealer.lines(response),
                    _ => sealer.response(response).await?,
                }
            }
            // An account's failure says more than another's 404.
            let is_success = fetched.as_ref().is_ok_and(|it| it.status().is_success());
            if is_success
                || result.as_ref().map_or_else(|it| it.status, |it: &Response| it.status().as_u16())
                    == 404
            {
                result = fetched;
            }
            if is_success {
                break;
            }
        }
        let mut response = result?;
        if !response.status().is_success() || matches!(operation.action, "/content" | "/results") {
            return Ok(response);
        }
        if is_response {
            if let Some(mark) = ids::account_of(operation.id) {
                items::mark_raw(&mut response, mark).await?;
            }
        } else if operation.method != Method::DELETE {
            return self.record(&operation, &access, response).await;
        } else if let Some(object) = &object {
            self.gateway.objects.remove(object).await;
        }
        Ok(response)
    }

    /// Records the file or batch that a sealed `response` describes, for its owner's lists.
    async fn record(
        &self,
        operation: &Operation<'_>,
        access: &Access,
        mut response: Response,
    ) -> Result<Response, Failure> {
        if response.status().is_success()
            && let Ok(mut object) = json::parse(&body::of_response(&mut response).await?)
        {
            if operation.redirect_results(&mut object) {
                body::replace(&mut response, |_| object.to_string().into());
            }
            self.record_all(operation, access, &[object]).await;
        }
        Ok(response)
    }

    pub(super) async fn record_all(
        &self,
        operation: &Operation<'_>,
        access: &Access,
        objects: &[Value],
    ) {
        let mut opened = Vec::new();
        for object in objects {
            for name in ["id", "output_file_id", "error_file_id"] {
                let id = json::text(&object[name]);
                opened.extend(access.open(id).map(|object| (id, object)));
            }
        }
        let expires =
            operation.collection != FILES || objects.iter().all(|it| !it["expires_at"].is_null());
        self.gateway.objects.add(&opened, expires).await;
    }
}
