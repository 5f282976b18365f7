//! Go templates: of configuration files, which are rendered before they are decoded, of default rules, and of AI middlewares.
//!
//! Traefik v3: file provider, "Go Templating": the language of Go's `text/template`, the functions of sprig 3, `normalize`,
//! and in files Traefik's own `split`.
//!
//! Differs: there are no functions that give something else at each reading or that encrypt (`randAlphaNum`, `randAlpha`,
//! `randAscii`, `randNumeric`, `randBytes`, `randInt`, `shuffle`, `uuidv4`, `bcrypt`, `htpasswd`, `derivePassword`,
//! `encryptAES`, `decryptAES`, `buildCustomCert`, and those that begin with `gen`); `getHostByName` always gives the lowest
//! address, and is for files only; `set`, `unset` and `merge` change a map in the variable that they name, and not in
//! others that have the same one; of methods there are those of moments and versions that tell something of them; a
//! rendering that takes too many steps or too much memory is refused.

mod execute;
mod functions;
mod lex;
mod parse;
#[cfg(test)]
mod tests;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_base::clock;
use pontoon_config::decode;

use functions::{Context, Dialect};
use value::Value;

/// What `.` is in files: empty, as in Traefik.
const NOTHING: Value = Value::Bool(false);

/// A template that is rendered again and again, with fields.
#[derive(Debug, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Template(parse::Templates);

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, String> {
        parse::parse(text).map(Self)
    }

    /// Renders it with a body as `.`.
    pub fn render_text(&self, body: serde_json::Value) -> Result<String, String> {
        self.render_body(body, Dialect::Body { is_json: false })
    }

    /// Renders JSON with a body as `.`: no text of the body can end the string that it is put into.
    pub fn render_json(&self, body: serde_json::Value) -> Result<String, String> {
        self.render_body(body, Dialect::Body { is_json: true })
    }

    fn render_body(&self, body: serde_json::Value, dialect: Dialect) -> Result<String, String> {
        execute::execute(&self.0, &functions::from_json(body)?, Context::new(dialect, clock::now()))
            .map(|it| it.text)
    }

    /// Renders it with `texts` and one map of texts as the fields of `.`.
    pub fn render(
        &self,
        texts: &[(&str, &str)],
        name: &str,
        map: &BTreeMap<String, String>,
    ) -> Result<String, String> {
        let mut fields = BTreeMap::new();
        for (name, text) in texts {
            fields.insert((*name).to_owned(), Value::text(text)?);
        }
        let members = map.iter().map(|(key, text)| Ok((key.clone(), Value::text(text)?)));
        fields.insert(name.to_owned(), Value::map(members.collect::<Result<_, String>>()?)?);
        execute::execute(&self.0, &Value::map(fields)?, Context::new(Dialect::Rule, clock::now()))
            .map(|it| it.text)
    }
}

/// The output of a template.
pub struct Rendered {
    pub text: String,
    /// The environment variables that it has printed without a fallback, although they are not set.
    pub unset: BTreeSet<String>,
}

/// Renders `text` of `file`. A text without actions is returned as it is. Errors name the file and mostly the line. `now`
/// is what time it is for the template, since the epoch.
pub fn render(file: &str, text: String, now: Duration) -> Result<Rendered, decode::Error> {
    if !text.contains("{{") {
        return Ok(Rendered { text, unset: BTreeSet::new() });
    }
    let rendered = parse::parse(&text).and_then(|templates| {
        execute::execute(&templates, &NOTHING, Context::new(Dialect::File, now))
    });
    rendered.map_err(|error| decode::Error::of_file(file, format!("template: {error}")))
}
