//! `requestHeaderModifier` and `responseHeaderModifier`: filters of the Gateway API.
//!
//! Gateway API v1: `HTTPHeaderFilter`. Differs: Traefik has them for its Gateway provider only.

use std::collections::BTreeMap;

use ::http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_config::secret::Mark;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::claimed::{Names, claim, withhold};
use super::effect::Effect;
use super::guard::Access;
use super::headers::caching::CachingHeaders;
use super::inline::edit_response;
use super::{Build, BuildContext, BuildError, Inline, Origin, Shared, inline};

/// Sets, adds and removes request headers.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RequestHeaderModifier {
    /// Request headers to set, replacing existing values. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub set: BTreeMap<String, String>,
    /// Request headers to append. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub add: BTreeMap<String, String>,
    /// Headers to remove. Pontoon extension.
    pub remove: Vec<String>,
}

/// Sets, adds and removes response headers.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ResponseHeaderModifier {
    /// Response headers to set, replacing existing values. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub set: BTreeMap<String, String>,
    /// Response headers to append. Pontoon extension.
    #[schemars(transform = Mark::Headers)]
    pub add: BTreeMap<String, String>,
    /// Headers to remove. Pontoon extension.
    pub remove: Vec<String>,
}

impl Build for RequestHeaderModifier {
    const SPAN: Option<&'static str> = Some("RequestHeaderModifier");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.declare_headers(Effect::SetsHeader, self.set.keys().chain(self.add.keys()));
        context.declare_headers(Effect::RemovesHeader, &self.remove);
        let request = Changes::new(&self.set, &self.add, &self.remove)?;
        Ok(inline(Modifier { request, ..Modifier::default() }))
    }
}

impl Build for ResponseHeaderModifier {
    const SPAN: Option<&'static str> = Some("ResponseHeaderModifier");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.declare(Effect::EditsResponseHeaders);
        let response = Changes::new(&self.set, &self.add, &self.remove)?;
        let empty = String::new();
        let removed = self.remove.iter().map(|name| (name, &empty));
        let caching = CachingHeaders::new(self.set.iter().chain(removed), self.add.iter());
        Ok(inline(Modifier { request: Changes::default(), response, caching }))
    }
}

#[derive(Default)]
struct Changes {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
    /// The headers that are set or removed.
    claimed: Names,
    /// The headers that are removed.
    withheld: Names,
}

impl Changes {
    fn new(
        set: &BTreeMap<String, String>,
        add: &BTreeMap<String, String>,
        remove: &[String],
    ) -> Result<Self, BuildError> {
        let name = |option, name: &str| {
            HeaderName::try_from(name)
                .map_err(|error| BuildError::option(option, format!("`{name}`: {error}")))
        };
        let pairs = |option, headers: &BTreeMap<String, String>| {
            let pairs = headers.iter().map(|(key, value)| {
                let value = HeaderValue::try_from(value)
                    .map_err(|error| BuildError::option(option, format!("`{key}`: {error}")))?;
                Ok((name(option, key)?, value))
            });
            pairs.collect::<Result<Vec<_>, BuildError>>()
        };
        let set = pairs("set", set)?;
        let remove: Vec<HeaderName> =
            remove.iter().map(|header| name("remove", header)).collect::<Result<_, _>>()?;
        Ok(Self {
            claimed: set.iter().map(|(name, _)| name).chain(&remove).cloned().collect(),
            withheld: remove.iter().cloned().collect(),
            add: pairs("add", add)?,
            set,
            remove,
        })
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name.clone(), value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name.clone(), value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

#[derive(Default)]
struct Modifier {
    request: Changes,
    response: Changes,
    caching: CachingHeaders,
}

impl Inline for Modifier {
    fn request(&self, request: &mut Request, _: &Origin) -> Option<Response> {
        claim(request, &self.request.claimed, |headers| self.request.apply(headers));
        self.caching.announce(request);
        None
    }

    fn result(&self, result: &mut Result<Response, ProxyError>, _: &Origin) {
        edit_response(result, |response| {
            self.response.apply(response.headers_mut());
            withhold(response, &self.response.withheld);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{forwarded, refused};

    fn texts(list: &[(&str, &str)]) -> BTreeMap<String, String> {
        list.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[tokio::test]
    async fn headers_of_requests_are_set_added_and_taken_off() {
        let options = RequestHeaderModifier {
            set: texts(&[("X-A", "1"), ("X-C", "x")]),
            add: texts(&[("X-A", "2")]),
            remove: vec!["x-c".to_owned()],
        };
        let seen = forwarded(&options, "/").await;
        let values: Vec<_> = seen.headers().get_all("x-a").iter().collect();
        assert_eq!(values, ["1", "2"]);
        assert!(!seen.headers().contains_key("x-c"));
    }

    #[test]
    fn headers_of_responses_are_set_added_and_taken_off() {
        let changes =
            Changes::new(&texts(&[("server", "p")]), &texts(&[("vary", "b")]), &["x-d".into()]);
        let mut headers = HeaderMap::new();
        for (name, value) in [("server", "s"), ("vary", "a"), ("x-d", "1")] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        changes.unwrap().apply(&mut headers);
        assert_eq!(headers["server"], "p");
        assert_eq!(headers.get_all("vary").iter().count(), 2);
        assert!(!headers.contains_key("x-d"));
    }

    #[test]
    fn names_that_are_none_are_refused() {
        let options =
            ResponseHeaderModifier { remove: vec!["a b".to_owned()], ..Default::default() };
        assert!(refused(&options).starts_with("option `remove`: `a b`: "));
    }
}
