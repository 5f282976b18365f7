//! Custom headers whose values have variables.

use std::collections::BTreeMap;

use ::http::{HeaderName, HeaderValue};
use pontoon_http::{Request, Template};

use super::Headers;
use super::custom::header_name;
use crate::{BuildError, claimed, request_id, sanitize_header_value};

type Templates = Vec<(HeaderName, Template)>;
type Fields = Vec<(HeaderName, HeaderValue)>;

pub(super) struct Variables {
    request: Templates,
    response: Templates,
    needs_id: bool,
}

/// The headers for one request and its response.
pub(super) struct Values([Fields; 2]);

impl Variables {
    /// `None` if no value has any.
    pub(super) fn new(options: &Headers) -> Result<Option<Self>, BuildError> {
        let templates = |option: &'static str, headers: &BTreeMap<String, String>| {
            let parse = |(name, value): (&String, &String)| {
                let unknown = |error| BuildError::option(option, format!("`{name}`: {error}"));
                Ok((header_name(option, name)?, Template::strict(value).map_err(unknown)?))
            };
            headers
                .iter()
                .filter(|(_, value)| options.has_variables(value))
                .map(parse)
                .collect::<Result<Templates, BuildError>>()
        };
        let request = templates("customRequestHeaders", &options.custom_request_headers)?;
        let response = templates("customResponseHeaders", &options.custom_response_headers)?;
        let needs_id =
            request.iter().chain(&response).any(|(_, template)| template.has_request_id());
        Ok((request.len() + response.len() > 0).then_some(Self { request, response, needs_id }))
    }

    /// From the request as it is before this middleware edits it.
    pub(super) fn of(&self, request: &Request) -> Values {
        if self.needs_id {
            request_id::assign(request, None);
        }
        let fields = |templates: &Templates| {
            let field = |(name, template): &(HeaderName, Template)| {
                let value = HeaderValue::from_bytes(
                    sanitize_header_value(&template.expand(request)).trim().as_bytes(),
                )
                .ok();
                Some((name.clone(), value.filter(|value| !value.is_empty())?))
            };
            templates.iter().filter_map(field).collect()
        };
        Values([fields(&self.request), fields(&self.response)])
    }
}

impl Values {
    /// Sets the request's headers, and returns the response's.
    pub(super) fn set(self, request: &mut Request) -> Fields {
        let [of_request, of_response] = self.0;
        request.headers_mut().extend(of_request);
        claimed::note(request);
        of_response
    }
}
