//! nginx's `rewrite`: the replacement is the whole new target, and may have a query and request variables.
//!
//! The client's query follows that of the replacement, unless the replacement ends in `?`.

use std::borrow::Cow;
use std::sync::Arc;

use ::http::{StatusCode, Uri};
use ::regex::{Captures, Regex};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, Template, path};

use super::{ReplacePathRegex, RewriteHeader, replace, with_single_slashes};
use crate::redirect::{self, Status};
use crate::rewrite::compile;
use crate::{BuildError, Middleware, Next, Shared};

const NOT_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
/// These are text in a path, but would add a parameter to a query, or change its value.
const QUERY_SYNTAX: &AsciiSet = &CONTROLS.add(b'&').add(b';').add(b'=').add(b'+');

struct Rewriter {
    regex: Regex,
    path: Vec<Piece>,
    query: Vec<Piece>,
    keeps_query: bool,
    redirect: Option<Status>,
    header: RewriteHeader,
}

enum Piece {
    Text(Template),
    Group(usize),
}

pub(super) fn build(
    options: &ReplacePathRegex,
    flag: &str,
    header: RewriteHeader,
) -> Result<Shared, BuildError> {
    let redirect = match flag {
        "break" => None,
        "redirect" => Some(Status::Fixed(StatusCode::FOUND)),
        "permanent" => Some(Status::Fixed(StatusCode::MOVED_PERMANENTLY)),
        other => return Err(BuildError::option("nginxFlag", format!("`{other}` is unknown"))),
    };
    let without_mark = options.replacement.strip_suffix('?');
    let replacement = without_mark.unwrap_or(&options.replacement);
    let (path, query) = replacement.split_once('?').unwrap_or((replacement, ""));
    Ok(Arc::new(Rewriter {
        regex: compile("regex", &options.regex)?,
        path: pieces(path)?,
        query: pieces(query)?,
        keeps_query: without_mark.is_none(),
        redirect,
        header,
    }))
}

/// Groups are written as `${1}`.
fn pieces(text: &str) -> Result<Vec<Piece>, BuildError> {
    let template = |text: &str| match Template::strict(text) {
        Ok(template) => Ok(Piece::Text(template)),
        Err(error) => Err(BuildError::option("replacement", error.to_string())),
    };
    let mut pieces = Vec::new();
    let mut start = 0;
    for (index, _) in text.match_indices("${") {
        if let Some(&[digit @ b'0'..=b'9', b'}']) = text.as_bytes().get(index + 2..index + 4) {
            pieces.push(template(text.get(start..index).unwrap_or_default())?);
            pieces.push(Piece::Group(usize::from(digit - b'0')));
            start = index + 4;
        }
    }
    pieces.push(template(text.get(start..).unwrap_or_default())?);
    Ok(pieces)
}

fn expand(pieces: &[Piece], request: &Request, groups: &Captures<'_>, is_query: bool) -> String {
    let group = |number: usize| groups.get(number).map_or("", |group| group.as_str());
    let texts = pieces.iter().map(|piece| match piece {
        Piece::Text(template) => Cow::from(template.expand(request)),
        Piece::Group(number) if is_query => {
            utf8_percent_encode(group(*number), QUERY_SYNTAX).into()
        }
        Piece::Group(number) => group(*number).into(),
    });
    texts.collect()
}

impl Rewriter {
    /// The new path, and the new query with its `?`.
    fn target(&self, request: &Request) -> Result<(String, String), ProxyError> {
        // The router has matched the decoded path, so only an unusual encoding fails here.
        let groups = self.regex.captures(path::current(request));
        let groups = groups.ok_or(ProxyError::BadRequest("the path cannot be rewritten"))?;
        let own = expand(&self.query, request, &groups, true);
        let own = utf8_percent_encode(&own, NOT_IN_QUERY).to_string();
        let kept = request.uri().query().filter(|_| self.keeps_query).unwrap_or_default();
        let query = match (own.as_str(), kept) {
            ("", "") => String::new(),
            (only, "") | ("", only) => format!("?{only}"),
            (own, kept) => format!("?{own}&{kept}"),
        };
        Ok((expand(&self.path, request, &groups, false), query))
    }
}

#[async_methods]
impl Middleware for Rewriter {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let (new, query) = self.target(&request)?;
        if let Some(status) = self.redirect {
            // Browsers take `//name` for another host.
            let new =
                if new.starts_with("//") { with_single_slashes(&new) } else { Cow::from(&new) };
            let location =
                if new.is_empty() { format!("/{query}") } else { format!("{new}{query}") };
            return redirect::to(location, "", status, request, next).await;
        }
        replace(&mut request, new, &self.header)?;
        let target = path::target(format!("{}{query}", request.uri().path()).into());
        let target =
            target.map_err(|_error| ProxyError::BadRequest("the rewritten query is invalid"))?;
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = Some(target);
        *request.uri_mut() = Uri::from_parts(parts)
            .map_err(|error| ProxyError::Internal(format!("rewriting the query: {error}")))?;
        next.run(request).await
    }
}
