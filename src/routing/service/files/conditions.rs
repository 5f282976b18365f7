//! The response for a file, with its validators.

use ::http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_TYPE, ETAG, LAST_MODIFIED};
use ::http::{HeaderMap, HeaderValue, Method};
use pontoon_http::conditions::Validators;
use pontoon_http::{Body, Response, content, ranges};

use super::store::File;

pub(super) fn respond(
    file: &File,
    media_type: &HeaderValue,
    method: &Method,
    asked: &HeaderMap,
) -> Response {
    let mut response = Response::new(Body::Empty);
    let headers = response.headers_mut();
    headers.insert(ETAG, file.tag.clone());
    headers.insert(LAST_MODIFIED, file.modified_text.clone());
    let validators = Validators { tag: Some(&file.tag), modified: Some(file.modified) };
    if let Some(status) = validators.failure(asked) {
        *response.status_mut() = status;
        return response;
    }
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(CONTENT_TYPE, media_type.clone());
    if method == Method::GET
        && let Some(ranges) = ranges::requested(asked, headers, file.size())
    {
        return ranges::partial(response, &file.content, file.size(), &ranges);
    }
    headers.insert(CONTENT_LENGTH, file.size().into());
    if method == Method::GET {
        *response.body_mut() = content::body(&file.content, 0..file.size());
    }
    response
}
