//! `XciD/traefik-plugin-rewrite-headers`: replaces text in the values of response headers.

use http::{HeaderValue, header};
use pontoon_middleware::rewrite::Rewrite;
use pontoon_middleware::{BuildError, Shared, optional_header};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{Adapter, Context, respond, wrap};

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Options {
    rewrites: Vec<Entry>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Entry {
    header: String,
    regex: String,
    replacement: String,
}

pub(crate) fn replace(rewrite: &Rewrite, value: &mut HeaderValue) {
    if let Some(new) = str::from_utf8(value.as_bytes())
        .ok()
        .and_then(|text| respond::header_value(&rewrite.apply(text)?))
    {
        *value = new;
    }
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let parse = |entry: &Entry| {
        let name = optional_header("rewrites.header", &entry.header)?
            .ok_or_else(|| BuildError::option("rewrites.header", "is required"))?;
        Ok((name, Rewrite::new(&entry.regex, &entry.replacement)?))
    };
    let rewrites = context
        .options::<Options>(&[])?
        .rewrites
        .iter()
        .map(parse)
        .collect::<Result<Vec<_>, BuildError>>()?;
    Ok(wrap::responses(wrap::nothing(), move |headers| {
        for (name, rewrite) in &rewrites {
            if let header::Entry::Occupied(mut values) = headers.entry(name) {
                values.iter_mut().for_each(|value| replace(rewrite, value));
            }
        }
    }))
}
