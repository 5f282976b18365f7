//! What the upstream is told about a user.

use http::{HeaderName, HeaderValue};
use pontoon_identity::claims;
use pontoon_json::member;
use pontoon_middleware::claimed::Names;
use pontoon_middleware::in_a_header;
use pontoon_template::Template;
use serde_json::{Value, json};

use super::grant::Grant;
use super::options::Options;

pub(super) struct Identity {
    forwarded: Vec<(HeaderName, String)>,
    templates: Vec<(HeaderName, Template)>,
    /// Headers that are removed from the client's request.
    pub(super) names: Names,
    /// The claims that options name.
    needed: Vec<String>,
}

impl Identity {
    pub(super) fn new(options: &Options) -> Result<Self, String> {
        let forwarded = claims::forwarded(&options.forward_headers)?;
        let template = |(name, text): (&String, &String)| {
            let header = name.parse().map_err(|_invalid| {
                format!("`headerTemplates`: `{name}` is not a valid header name")
            })?;
            Ok((
                header,
                Template::parse(text)
                    .map_err(|error| format!("`headerTemplates.{name}`: {error}"))?,
            ))
        };
        let templates: Vec<(HeaderName, _)> =
            options.header_templates.iter().map(template).collect::<Result<_, String>>()?;
        let names = forwarded
            .iter()
            .map(|(name, _)| name)
            .chain(templates.iter().map(|(name, _)| name))
            .cloned()
            .collect();
        let tested = options
            .claims
            .iter()
            .flat_map(|condition| condition.paths())
            .map(|path| path.trim_start_matches(['$', '.']));
        let tested = tested.filter_map(|path| path.split('[').next()).map(str::to_owned);
        let needed = tested
            .chain(options.forward_headers.values().chain(&options.username_claim).cloned())
            .collect();
        Ok(Self { forwarded, templates, names, needed })
    }

    pub(super) fn lacks_claims(&self, claims: &Value) -> bool {
        self.needed
            .iter()
            .any(|path| !path.starts_with("access_token.") && member(claims, path).is_none())
    }

    pub(super) fn headers(&self, grant: &Grant, claims: &Value) -> Vec<(HeaderName, HeaderValue)> {
        let mut all = Vec::new();
        for (name, path) in &self.forwarded {
            let source =
                if member(claims, path).is_some() { claims } else { &claims["access_token"] };
            let mut values = claims::header_values(source, path);
            values.resize(values.len().max(1), HeaderValue::from_static(""));
            all.extend(values.into_iter().map(|value| (name.clone(), value)));
        }
        for (name, template) in &self.templates {
            let facts = json!({"claims": claims, "accessToken": grant.access_token, "idToken": grant.id_token, "refreshToken": grant.refresh_token});
            // An error's text must not pass for a claim.
            let text = template.render_text(facts).unwrap_or_default().replace("<no value>", "");
            all.extend(in_a_header(&text).trim().parse().ok().map(|value| (name.clone(), value)));
        }
        all
    }
}
