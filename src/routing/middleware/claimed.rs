//! Request fields that a middleware controls.
//!
//! Servers trust these fields, so no value from the client may reach them: neither under an alias, which CGI-like servers treat
//! as the same name, nor in a trailer, which many merge into the headers.

use std::sync::Arc;

use ::http::{HeaderMap, HeaderName};
use pontoon_http::{EditedHeaders, Request, Response, alias, fields};

/// Which fields are meant.
pub trait Fields: Clone + Send + Unpin + 'static {
    /// True for a name of theirs and for its aliases.
    fn cover(&self, name: &HeaderName) -> bool;
}

/// Fields by their names.
#[derive(Clone, Default)]
pub struct Names {
    names: Arc<[HeaderName]>,
    /// One bit per name length, modulo 64, which rules out most names quickly.
    lengths: u64,
}

impl Names {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// True for a name as it is written, not for its aliases.
    pub(super) fn has(&self, name: &HeaderName) -> bool {
        self.names.contains(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = &HeaderName> {
        self.names.iter()
    }
}

impl FromIterator<HeaderName> for Names {
    fn from_iter<I: IntoIterator<Item = HeaderName>>(names: I) -> Self {
        let names: Arc<[HeaderName]> = names.into_iter().collect();
        let lengths = names.iter().fold(0, |bits, name| bits | bit(name));
        Self { names, lengths }
    }
}

impl From<HeaderName> for Names {
    fn from(name: HeaderName) -> Self {
        [name].into_iter().collect()
    }
}

impl Fields for Names {
    #[inline]
    fn cover(&self, name: &HeaderName) -> bool {
        self.lengths & bit(name) != 0
            && self.names.iter().any(|ours| alias::is_same(ours.as_str(), name.as_str()))
    }
}

fn bit(name: &HeaderName) -> u64 {
    1 << (name.as_str().len() % 64)
}

/// Removes the client's values of `fields` from `request`, including future trailers. Then `put` may set new ones.
pub fn claim<T>(
    request: &mut Request,
    fields: &impl Fields,
    put: impl FnOnce(&mut HeaderMap) -> T,
) -> T {
    take_off(request.headers_mut(), fields);
    let (_, body, _) = request.parts_mut();
    if body.may_have_trailers() {
        let ours = fields.clone();
        *body = std::mem::take(body).without_trailers(move |name| ours.cover(name));
    }
    let done = put(request.headers_mut());
    note(request);
    done
}

/// Keeps `fields` out of the trailers of a response.
pub(super) fn withhold(response: &mut Response, fields: &Names) {
    if fields.is_empty() || !response.body().may_have_trailers() {
        return;
    }
    let body = std::mem::take(response.body_mut());
    let ours = fields.clone();
    *response.body_mut() = body.without_trailers(move |name| ours.has(name));
}

/// Removes the fields in `ours`.
pub(super) fn take_off(headers: &mut HeaderMap, ours: &impl Fields) {
    fields::remove(headers, |name| ours.cover(name));
}

/// Notifies any observer that a middleware has edited the headers.
pub fn note(request: &Request) {
    if let Some(edited) = request.extensions().get::<EditedHeaders>() {
        edited.note(request.headers());
    }
}

#[cfg(test)]
mod tests {
    use ::http::HeaderValue;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::testing::{ending_in, header, request};

    #[tokio::test]
    async fn neither_aliases_nor_trailers_of_the_client_get_through() {
        let sent = [("x-user", "root"), ("x_user", "root"), ("x.user", "root"), ("x-users", "1")];
        let mut request = request("POST", "/", &sent);
        request.replace_body(ending_in(&["x-user", "x~user", "x-sum"]));
        let names = Names::from(HeaderName::from_static("x-user"));
        claim(&mut request, &names, |headers| {
            assert_eq!(headers.len(), 1);
            headers.insert("x-user", HeaderValue::from_static("ann"));
        });
        assert_eq!(header(request.headers(), "x-user"), "ann");
        assert_eq!(header(request.headers(), "x-users"), "1");
        let body = request.take_body().collect().await.unwrap();
        let left: Vec<_> = body.trailers().unwrap().keys().collect();
        assert_eq!(left, ["x-sum"]);
        assert_eq!(body.to_bytes(), "ab");
    }

    #[tokio::test]
    async fn trailers_of_which_none_is_left_are_none() {
        let mut response = Response::new(ending_in(&["x-secret"]));
        withhold(&mut response, &HeaderName::from_static("x-secret").into());
        assert!(response.into_body().collect().await.unwrap().trailers().is_none());
    }
}
