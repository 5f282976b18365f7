//! The response for a file: conditional requests (RFC 9110, section 13) and ranges (section 14).

use std::ops::Range;

use ::http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_MATCH, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, LAST_MODIFIED, RANGE,
};
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use pontoon_http::{Body, Response};

use super::body::{self, Part};
use super::store::File;

/// A request for more gets the whole file.
const RANGES_MAX: usize = 16;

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
    if let Some(status) = failed_condition(file, asked) {
        *response.status_mut() = status;
        return response;
    }
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(CONTENT_TYPE, media_type.clone());
    let is_current =
        || asked.get(IF_RANGE).is_none_or(|it| *it == file.tag || *it == file.modified_text);
    let wanted = asked.get(RANGE).filter(|_| method == Method::GET && is_current());
    if let Some(ranges) = wanted.and_then(|value| ranges(value.to_str().ok()?, file.size())) {
        return partial(response, file, &ranges);
    }
    headers.insert(CONTENT_LENGTH, file.size().into());
    if method == Method::GET {
        *response.body_mut() = body::of(&file.content, 0..file.size());
    }
    response
}

fn failed_condition(file: &File, asked: &HeaderMap) -> Option<StatusCode> {
    let lists_tag = |name: HeaderName, allows_weak: bool| {
        let lines = asked.get_all(name);
        let mut tags = lines
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii)
            .peekable();
        tags.peek()?;
        Some(tags.any(|tag| {
            tag == b"*"
                || tag.strip_prefix(b"W/").filter(|_| allows_weak).unwrap_or(tag)
                    == file.tag.as_bytes()
        }))
    };
    let is_unchanged_since = |name: HeaderName| {
        Some(file.modified <= httpdate::parse_http_date(asked.get(name)?.to_str().ok()?).ok()?)
    };
    if lists_tag(IF_MATCH, false).or_else(|| is_unchanged_since(IF_UNMODIFIED_SINCE)) == Some(false)
    {
        return Some(StatusCode::PRECONDITION_FAILED);
    }
    lists_tag(IF_NONE_MATCH, true)
        .or_else(|| is_unchanged_since(IF_MODIFIED_SINCE))?
        .then_some(StatusCode::NOT_MODIFIED)
}

/// The ranges that can be satisfied. `None` if the header is to be ignored: it is invalid, or asks for more than the file.
fn ranges(header: &str, size: u64) -> Option<Vec<Range<u64>>> {
    let (_, list) =
        header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let number = |text: &str| {
        (!text.is_empty() && text.bytes().all(|it| it.is_ascii_digit()))
            .then(|| text.parse().unwrap_or(u64::MAX))
    };
    let mut ranges = Vec::new();
    for item in list.split(',').take(RANGES_MAX + 1) {
        ranges.push(match item.trim().split_once('-')? {
            ("", length) => size.saturating_sub(number(length)?)..size,
            (first, "") => number(first)?..size,
            (first, last) => {
                let (first, last) =
                    number(first).zip(number(last)).filter(|(first, last)| first <= last)?;
                first..last.saturating_add(1).min(size)
            }
        });
    }
    let is_few = ranges.len() <= RANGES_MAX;
    ranges.retain(|range| !range.is_empty());
    (is_few && size > 0 && ranges.iter().map(|range| range.end - range.start).sum::<u64>() <= size)
        .then_some(ranges)
}

fn partial(mut response: Response, file: &File, ranges: &[Range<u64>]) -> Response {
    let size = file.size();
    let described = |range: &Range<u64>| format!("bytes {}-{}/{size}", range.start, range.end - 1);
    let (status, name, text, body) = match ranges {
        [] => (
            StatusCode::RANGE_NOT_SATISFIABLE,
            CONTENT_RANGE,
            format!("bytes */{size}"),
            Body::Empty,
        ),
        [range] => (
            StatusCode::PARTIAL_CONTENT,
            CONTENT_RANGE,
            described(range),
            body::of(&file.content, range.clone()),
        ),
        _ => {
            let boundary = format!("{:032x}", rand::random::<u128>());
            let media_type = response
                .headers()
                .get(CONTENT_TYPE)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default();
            let head = |range| {
                format!(
                    "\r\n--{boundary}\r\nContent-Type: {media_type}\r\nContent-Range: {}\r\n\r\n",
                    described(range)
                )
            };
            let parts = ranges
                .iter()
                .flat_map(|range| [Part::Text(head(range).into()), Part::Range(range.clone())]);
            let parts =
                parts.chain([Part::Text(format!("\r\n--{boundary}--\r\n").into())]).collect();
            (
                StatusCode::PARTIAL_CONTENT,
                CONTENT_TYPE,
                format!("multipart/byteranges; boundary={boundary}"),
                body::of_parts(&file.content, parts),
            )
        }
    };
    if let Ok(value) = HeaderValue::try_from(text) {
        response.headers_mut().insert(name, value);
    }
    response.headers_mut().insert(CONTENT_LENGTH, http_body::Body::size_hint(&body).lower().into());
    (*response.status_mut(), *response.body_mut()) = (status, body);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_to_the_file_and_odd_headers_are_ignored() {
        let of = |header| {
            ranges(header, 100)
                .map(|all| all.iter().map(|it| (it.start, it.end)).collect::<Vec<_>>())
        };
        assert_eq!(of("bytes=0-9, 90-, -5"), Some(vec![(0, 10), (90, 100), (95, 100)]));
        assert_eq!(of("bytes=50-99999999999999999999999"), Some(vec![(50, 100)]));
        assert_eq!(of("bytes=-500"), Some(vec![(0, 100)]));
        assert_eq!(of("bytes=100-,-0"), Some(vec![]));
        for ignored in [
            "bytes=5-1",
            "bytes=a-b",
            "bytes=",
            "bytes=-",
            "bytes=+1-2",
            "lines=1-2",
            "bytes=0-,0-",
        ] {
            assert_eq!(of(ignored), None, "{ignored}");
        }
    }
}
