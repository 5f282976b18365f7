//! Query parameters and pagination.

use std::num::IntErrorKind;

use http::{HeaderValue, StatusCode};
use percent_encoding::percent_decode_str;
use pontoon_http::Response;
use serde::Serialize;

use super::{json_response, traefik_error};

/// The decoded parameters of a request.
#[derive(Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(query: &str) -> Self {
        let decode = |text: &str| {
            percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
        };
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name), decode(value))
        });
        Self(pairs.collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(key, value)| key == name && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }

    /// All values of a parameter that may be given several times.
    pub fn all(&self, name: &str) -> Vec<&str> {
        let found = self.0.iter().filter(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str()).collect()
    }

    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    fn number(&self, name: &str, default: usize) -> Result<usize, String> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let number = text.parse::<i64>();
        if let Some(number) = number.as_ref().ok().and_then(|number| usize::try_from(*number).ok())
            && number > 0
        {
            return Ok(number);
        }
        // What is no number counts as 0, as in Go, and one that is too large as the largest.
        let shown = number.unwrap_or_else(|error| match error.kind() {
            IntErrorKind::PosOverflow => i64::MAX,
            IntErrorKind::NegOverflow => i64::MIN,
            _ => 0,
        });
        Err(format!("invalid request: {name}: {shown}"))
    }

    /// Everything but `asc` is downwards.
    pub fn is_descending(&self) -> bool {
        self.get("direction").is_some_and(|direction| direction != "asc")
    }
}

fn bad_request(message: &str) -> Response {
    traefik_error(StatusCode::BAD_REQUEST, message)
}

/// One page of `all`, of which only that is made into JSON. `X-Next-Page` is 1 on the last one.
pub fn page_of<T, S: Serialize>(all: Vec<T>, query: &Query, show: impl Fn(T) -> S) -> Response {
    let numbers = query
        .number("per_page", 100)
        .and_then(|size| query.number("page", 1).map(|page| (page, size)));
    let (page, size) = match numbers {
        Ok(numbers) => numbers,
        Err(message) => return bad_request(&message),
    };
    let start = (page - 1).saturating_mul(size);
    if start > 0 && start >= all.len() {
        return bad_request(&format!("invalid request: page: {page}, per_page: {size}"));
    }
    let total = all.len();
    let more = start.saturating_add(size) < total;
    let shown: Vec<S> = all.into_iter().skip(start).take(size).map(show).collect();
    let mut response = json_response(StatusCode::OK, &shown);
    let next = if more { page + 1 } else { 1 };
    response.headers_mut().insert("x-next-page", HeaderValue::from(next));
    response.headers_mut().insert("x-total-count", HeaderValue::from(total));
    response
}
