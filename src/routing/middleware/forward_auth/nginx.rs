//! The headers by which ingress-nginx describes a request to the server of `auth-url`.

use std::collections::BTreeMap;

use ::http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_http::{Request, Template};

use crate::claimed::{Names, take_off};
use crate::headers::custom::header_name;
use crate::{BuildError, request_id, sanitize_header_value};

const OPTION: &str = "nginxHeaders";

/// ingress-nginx sets `X-Original-URI` and `X-Scheme` only with `auth-method`, and otherwise passes the client's.
const STANDARD: [(&str, &str); 9] = [
    ("x-auth-request-redirect", "$request_uri"),
    ("x-forwarded-for", "$remote_addr"),
    ("x-forwarded-proto", "$scheme"),
    ("x-original-method", "$request_method"),
    ("x-original-uri", "$request_uri"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-real-ip", "$remote_addr"),
    ("x-scheme", "$scheme"),
    ("x-sent-from", "nginx-ingress-controller"),
];

pub(super) struct NginxHeaders {
    /// If two have the same name, the later applies.
    templates: Vec<(HeaderName, Template)>,
    names: Names,
}

impl NginxHeaders {
    pub(super) fn new(custom: &BTreeMap<String, String>) -> Result<Self, BuildError> {
        let custom = custom.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let mut templates = Vec::new();
        for (name, value) in STANDARD.into_iter().chain(custom) {
            let template = Template::strict(value)
                .map_err(|error| BuildError::option(OPTION, format!("`{name}`: {error}")))?;
            templates.push((header_name(OPTION, name)?, template));
        }
        Ok(Self { names: templates.iter().map(|(name, _)| name.clone()).collect(), templates })
    }

    /// Replaces what the client has sent in these headers, also under their aliases.
    pub(super) fn apply(&self, headers: &mut HeaderMap, request: &Request) {
        if let Ok(id) = HeaderValue::from_str(&request_id::assign(request, None)) {
            headers.entry("x-request-id").or_insert(id);
        }
        take_off(headers, &self.names);
        for (name, template) in &self.templates {
            match HeaderValue::from_bytes(
                sanitize_header_value(&template.expand(request)).as_bytes(),
            ) {
                Ok(value) if !value.is_empty() => headers.insert(name, value),
                _ => headers.remove(name),
            };
        }
    }
}
