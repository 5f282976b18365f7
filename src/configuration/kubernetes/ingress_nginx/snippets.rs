//! `configuration-snippet`, `server-snippet` and `auth-snippet`.
//!
//! A directive works, or is known to be harmless and reported, or closes the requests that it could affect, because it might
//! restrict access. Those are the requests of its `if`, its `location` or its expression, and otherwise all.
//!
//! Differs: `add_header` also applies to errors, as with `always`.

mod conditions;
mod rewrites;
pub(crate) mod syntax;

use std::collections::{BTreeMap, BTreeSet};

use http::HeaderName;

pub(super) use self::rewrites::{Flag, Rewrite};
use self::syntax::Directive;
use super::catalog::is_network;
use super::external_auth;
use super::locations::{Action, all_of};
use super::place::{Place, about, substitute};

/// Directives that only tune nginx or decorate responses, by the beginning of their names.
const HARMLESS: &str = "absolute_redirect access_log add_header auth_request_set brotli charset \
    chunked_transfer_encoding client_body_ client_header_ client_max_body_size error_log error_page \
    etag expires grpc_buffer_size grpc_connect_timeout grpc_next_upstream grpc_read_timeout \
    grpc_send_timeout grpc_socket_keepalive gzip http2_ ignore_invalid_headers keepalive_ \
    large_client_header_buffers log_not_found more_clear_headers more_set_headers opentelemetry \
    opentracing port_in_redirect proxy_buffer proxy_busy_buffers_size proxy_cache \
    proxy_connect_timeout proxy_cookie_ proxy_headers_hash_ proxy_http_version proxy_ignore_ \
    proxy_intercept_errors proxy_max_temp_file_size proxy_next_upstream proxy_no_cache \
    proxy_pass_header proxy_read_timeout proxy_redirect proxy_request_buffering proxy_send_timeout \
    proxy_socket_keepalive rewrite_log satisfy send_timeout sendfile server_tokens sub_filter tcp_no \
    underscores_in_headers";

/// Variables by which ingress-nginx routes a request, by the beginning of their names.
const RESERVED: [&str; 6] = ["$args", "$best_http_host", "$http_", "$pass_", "$proxy_", "$target"];

/// Bounds what variables that refer to each other can grow to.
const VARIABLE_BYTES_MAX: usize = 4096;
/// Variables and blocks of one snippet, each of which can multiply its size.
const PARTS_MAX: usize = 512;

/// Values may have request variables; an empty one removes the header.
pub(super) type Headers = BTreeMap<String, String>;

/// What a snippet does.
#[derive(Default)]
pub(super) struct Snippet {
    pub(super) request: Headers,
    pub(super) response: Headers,
    /// Response headers that are appended.
    pub(super) added: Headers,
    /// Headers of the authentication response that `request` refers to.
    pub(super) auth_headers: Vec<String>,
    pub(super) access: Access,
    /// The first that matches applies.
    pub(super) steps: Vec<Step>,
    pub(super) blocks: Vec<Block>,
    content_type: Option<String>,
}

/// What `return`, `rewrite` or an unsupported directive does with some requests, before any guard.
#[derive(Clone)]
pub(super) struct Step {
    /// A matcher; empty for all requests.
    pub(super) condition: String,
    pub(super) action: Action,
    /// Its condition is about the path before any `rewrite`.
    pub(super) reads_request_uri: bool,
    /// An expression that all its paths match, if one is known.
    regex: Option<String>,
}

/// `allow` and `deny`.
#[derive(Default, PartialEq)]
pub(super) struct Access {
    pub(super) denied: Vec<String>,
    pub(super) allowed: Vec<String>,
    /// Set by `allow all` or `deny all`.
    pub(super) admits_others: Option<bool>,
}

/// A response that needs no upstream.
#[derive(Clone, Default)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) body: String,
    pub(super) headers: Headers,
    /// Makes the `Location` of a redirect.
    pub(super) rewrite: Option<Rewrite>,
}

/// A `location` of a `server-snippet`.
pub(super) struct Block {
    pub(super) modifier: Modifier,
    pub(super) path: String,
    /// The last one takes all remaining requests.
    pub(super) steps: Vec<Step>,
}

#[derive(PartialEq)]
pub(super) enum Modifier {
    Exact,
    Prefix,
    /// `^~`
    Preferred,
    /// With its flags.
    Regex(&'static str),
}

impl Step {
    pub(super) fn reply(condition: String, reply: Reply) -> Self {
        Self { condition, ..Self::always(Action::Reply(reply)) }
    }

    fn always(action: Action) -> Self {
        Self { condition: String::new(), action, reads_request_uri: false, regex: None }
    }

    /// Tells where a rejection comes from, and which requests it concerns.
    fn explain(&mut self, annotation: &str, location: Option<&str>) {
        let Action::Reject(problem) = &mut self.action else { return };
        let location = location.map_or_default(|path| format!("location `{path}`: "));
        let requests = match self.condition.as_str() {
            "" => String::new(),
            condition => format!("only for {condition}: "),
        };
        *problem = about(annotation)(format!("{location}{requests}{problem}"));
    }
}

impl Reply {
    pub(super) fn new(status: u16) -> Self {
        Self { status, ..Self::default() }
    }

    pub(super) fn redirect(status: u16, target: String) -> Self {
        Self { headers: [("Location".to_owned(), target)].into(), ..Self::new(status) }
    }
}

impl Snippet {
    /// The snippet in this annotation; an empty one if there is none.
    pub(super) fn read(place: &Place<'_>, annotation: &'static str) -> Result<Self, String> {
        if place.options.allow_snippet_annotations {
            return Self::parse(place, annotation).map_err(about(annotation));
        }
        Self::skip(place, annotation, "set `allowSnippetAnnotations` to allow it")?;
        Ok(Self::default())
    }

    /// Reports why a snippet is not applied. Fails unless the paths can be served without it.
    pub(super) fn skip(
        place: &Place<'_>,
        annotation: &'static str,
        reason: &str,
    ) -> Result<(), String> {
        let snippet = Self::parse(place, annotation).ok();
        let harmless = snippet.filter(|it| it.only_sets_headers() && it.request.is_empty());
        let snippet = harmless.ok_or_else(|| about(annotation)(reason.to_owned()))?;
        if !(snippet.response.is_empty() && snippet.added.is_empty()) {
            place.warn(annotation, format!("it is ignored: {reason}"));
        }
        Ok(())
    }

    fn parse(place: &Place<'_>, annotation: &'static str) -> Result<Self, String> {
        let Some(text) = place.annotations.text(annotation) else { return Ok(Self::default()) };
        if text.matches(['$', '{']).count() > PARTS_MAX {
            return Err(format!("it has more than {PARTS_MAX} variables and blocks"));
        }
        let directives = syntax::parse(text)?;
        let mut varying = BTreeSet::new();
        for block in directives.iter().filter_map(|it| it.block.as_ref()) {
            add_variables(block, &mut varying);
        }
        let (variables, auth_variables) = Default::default();
        let mut reader = Reader { place, annotation, variables, varying, auth_variables };
        // nginx evaluates headers last, so they may precede the variables that they use.
        let rest: Vec<&Directive> = directives.iter().filter(|it| !reader.define(it)).collect();
        let mut snippet = reader.read(rest)?;
        snippet.steps.iter_mut().for_each(|step| step.explain(annotation, None));
        snippet.auth_headers =
            reader.auth_variables.values().map(|it| it.replace('_', "-")).collect();
        Ok(snippet)
    }

    pub(super) fn only_sets_headers(&self) -> bool {
        self.access == Access::default() && self.steps.is_empty() && self.blocks.is_empty()
    }

    /// The steps of a block, which can neither change request headers nor admit only some clients.
    fn into_steps(mut self, directive: &str) -> Result<Vec<Step>, String> {
        if !self.blocks.is_empty() {
            return Err(unsupported(directive));
        }
        if takes_all(&self.steps) {
            return Ok(self.steps);
        }
        // Without `proxy_pass`, a location has nothing for allowed clients either.
        if self.access.admits_others == Some(false) {
            self.steps.push(Step::always(Action::Reply(Reply::new(403))));
        } else if self.access != Access::default() || !self.request.is_empty() {
            self.steps.push(Step::always(Action::Reject(unsupported(directive))));
        }
        Ok(self.steps)
    }
}

struct Reader<'a> {
    place: &'a Place<'a>,
    annotation: &'static str,
    variables: BTreeMap<String, String>,
    /// Variables that are set within a block. Their values are unknown, so nothing can use them.
    varying: BTreeSet<&'a str>,
    /// Variables of `auth_request_set`, and the headers that they stand for.
    auth_variables: BTreeMap<String, String>,
}

impl Reader<'_> {
    /// False unless the directive defines a variable.
    fn define(&mut self, directive: &Directive) -> bool {
        let [kind, variable, value] = directive.words.as_slice() else { return false };
        let Some(name) = own_variable(variable) else { return false };
        if self.varying.contains(name) {
            return kind == "set" || kind == "auth_request_set";
        }
        if kind == "set" {
            let value = substitute(value, |name| self.variables.get(name).cloned());
            if value.len() > VARIABLE_BYTES_MAX {
                return false;
            }
            self.variables.insert(name.to_owned(), value);
            return true;
        }
        // Without authentication, the header would be the client's.
        if kind == "auth_request_set"
            && self.annotation == "configuration-snippet"
            && external_auth::url(self.place).is_some()
            && let Some(header) = value.strip_prefix("$upstream_http_")
        {
            self.auth_variables.insert(name.to_owned(), header.to_owned());
            return true;
        }
        false
    }

    fn read(&self, directives: Vec<&Directive>) -> Result<Snippet, String> {
        let mut snippet = Snippet::default();
        for Directive { words, block } in directives {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match (words.as_slice(), block) {
                (words, None) => self.directive(words, &mut snippet)?,
                (["if", condition @ ..], Some(block)) => {
                    snippet.steps.extend(self.conditional(condition, block));
                }
                (["location", words @ ..], Some(block)) if self.annotation == "server-snippet" => {
                    snippet.blocks.extend(self.location(words, block)?);
                }
                (words, Some(_)) => return Err(unsupported(words.first().unwrap_or(&"{"))),
            }
        }
        rewrites::reject_chains(&mut snippet.steps);
        if let Some(last) = snippet.steps.iter().position(|step| step.condition.is_empty()) {
            snippet.steps.truncate(last + 1);
        }
        let content_type = snippet.content_type.take().map(|it| ("Content-Type".to_owned(), it));
        for step in &mut snippet.steps {
            let Action::Reply(reply) = &mut step.action else { continue };
            let mut headers: Headers = content_type.clone().into_iter().collect();
            headers.extend(snippet.added.clone().into_iter().chain(snippet.response.clone()));
            headers.append(&mut reply.headers);
            reply.headers = headers;
        }
        Ok(snippet)
    }

    /// The steps of the block of `directive`. If it cannot be followed, one step rejects all its requests.
    fn steps(&self, directive: &str, block: &[Directive]) -> Vec<Step> {
        let rest = block.iter().filter(|it| set_variable(it).is_none()).collect();
        let steps = self.read(rest).and_then(|inner| inner.into_steps(directive));
        steps.unwrap_or_else(|problem| vec![Step::always(Action::Reject(problem))])
    }

    fn conditional(&self, words: &[&str], block: &[Directive]) -> Vec<Step> {
        let mut steps = self.steps("if", block);
        if steps.is_empty() {
            self.place.warn(self.annotation, "`if` without `return` or `rewrite` is ignored");
        }
        let exact = conditions::translate(words);
        let condition = exact.clone().unwrap_or_else(|| conditions::reach(words));
        for step in &mut steps {
            if exact.is_none() {
                step.action = Action::Reject(unsupported("if"));
            }
            step.condition = all_of([condition.as_str(), step.condition.as_str()]);
            step.reads_request_uri |= words.iter().any(|word| word.ends_with("$request_uri"));
        }
        steps
    }

    fn location(&self, words: &[&str], block: &[Directive]) -> Result<Option<Block>, String> {
        let text = words.concat();
        let modifiers = [
            ("=", Modifier::Exact),
            ("^~", Modifier::Preferred),
            ("~*", Modifier::Regex("(?i)")),
            ("~", Modifier::Regex("")),
        ];
        let found =
            modifiers.into_iter().find_map(|(sign, it)| Some((it, text.strip_prefix(sign)?)));
        let (modifier, path) = found.unwrap_or((Modifier::Prefix, text.as_str()));
        if path.starts_with('@') && modifier == Modifier::Prefix {
            self.place.warn(self.annotation, "a named `location` is ignored");
            return Ok(None);
        }
        if path.is_empty() || !(path.starts_with('/') || matches!(modifier, Modifier::Regex(_))) {
            return Err(unsupported("location"));
        }
        const NO_UPSTREAM: &str = "it needs `return`, `deny all`, or a `rewrite` without `break`";
        let mut steps = self.steps("location", block);
        if !takes_all(&steps) {
            steps.push(Step::always(Action::Reject(NO_UPSTREAM.to_owned())));
        }
        for step in &mut steps {
            if matches!(&step.action, Action::Rewrite(rewrite) if rewrite.flag == Flag::Break) {
                step.action = Action::Reject(NO_UPSTREAM.to_owned());
            }
            step.explain(self.annotation, Some(path));
        }
        Ok(Some(Block { modifier, path: path.to_owned(), steps }))
    }

    fn directive(&self, words: &[&str], snippet: &mut Snippet) -> Result<(), String> {
        let are_names = |names: &[&str]| names.iter().all(|name| is_header(name));
        let are_lines = |lines: &[&str]| lines.iter().all(|line| is_header(split_line(line).0));
        match *words {
            [] => {}
            ["proxy_pass_request_body", "off"] if self.annotation == "auth-snippet" => {}
            ["proxy_set_header" | "grpc_set_header", name, value] if is_header(name) => {
                self.set_request_header(name, value, snippet)?;
            }
            ["more_set_input_headers" | "more_clear_input_headers", ref lines @ ..]
                if are_lines(lines) =>
            {
                for (name, value) in lines.iter().copied().map(split_line) {
                    self.set_request_header(name, value, snippet)?;
                }
            }
            ["add_header", name, value] | ["add_header", name, value, "always"]
                if is_header(name) =>
            {
                if let Some(value) = self.response_value(name, value).filter(|it| !it.is_empty()) {
                    let known = snippet.added.entry(name.to_owned());
                    known.and_modify(|old| old.extend([", ", value.as_str()])).or_insert(value);
                }
            }
            ["more_set_headers", ref lines @ ..] if are_lines(lines) => {
                for (name, value) in lines.iter().copied().map(split_line) {
                    let value = self.response_value(name, value);
                    snippet.response.extend(value.map(|value| (name.to_owned(), value)));
                }
            }
            ["proxy_hide_header" | "more_clear_headers", ref names @ ..] if are_names(names) => {
                for name in names {
                    snippet.response.entry((*name).to_owned()).or_default();
                }
            }
            ["default_type", value] => {
                snippet.content_type = self.response_value("Content-Type", value);
            }
            [kind @ ("allow" | "deny"), clients] => snippet.access.add(kind, clients)?,
            ["internal"] => snippet.steps.insert(0, Step::always(Action::Reply(Reply::new(404)))),
            ["return", ref arguments @ ..] => {
                let action = self.reply(arguments).map_or_else(Action::Reject, Action::Reply);
                snippet.steps.push(Step::always(action));
            }
            ["rewrite", regex, ref arguments @ ..] => {
                snippet.steps.push(self.rewrite(regex, arguments));
            }
            [name, ..] if HARMLESS.split(' ').any(|start| name.starts_with(start)) => {
                self.place.warn(self.annotation, format!("`{}` is ignored", name.escape_debug()));
            }
            [name, ..] => return Err(unsupported(name)),
        }
        Ok(())
    }

    fn template(&self, text: &str) -> Result<String, String> {
        self.place.template(&substitute(text, |name| self.variables.get(name).cloned()))
    }

    fn response_value(&self, name: &str, value: &str) -> Option<String> {
        let warn = |error: &String| {
            self.place.warn(self.annotation, format!("the header `{name}` is not set: {error}"));
        };
        self.template(value).inspect_err(warn).ok()
    }

    fn set_request_header(
        &self,
        name: &str,
        value: &str,
        snippet: &mut Snippet,
    ) -> Result<(), String> {
        let is_auth = self.annotation == "auth-snippet";
        let is_automatic = match (name.to_ascii_lowercase().as_str(), value) {
            ("upgrade", "$http_upgrade")
            | ("connection" | "content-length" | "transfer-encoding", _)
            | ("x-forwarded-for", "$proxy_add_x_forwarded_for") => true,
            ("x-forwarded-host", "$http_host")
            | ("x-forwarded-method" | "x-original-method", "$request_method")
            | ("x-forwarded-proto", "$scheme")
            | ("x-forwarded-uri" | "x-original-uri", "$request_uri")
            | ("x-original-url", "$scheme://$http_host$request_uri") => is_auth,
            _ => false,
        };
        if is_automatic {
            return Ok(());
        }
        let copied = |name: &str| Some(format!("${{http_{}}}", self.auth_variables.get(name)?));
        let value = match self.template(&substitute(value, copied)) {
            Ok(value) => value,
            Err(error) if is_auth || name.eq_ignore_ascii_case("host") => return Err(error),
            // The upstream may trust this header, so the client's must not arrive.
            Err(error) => {
                self.place
                    .warn(self.annotation, format!("the header `{name}` is removed: {error}"));
                String::new()
            }
        };
        snippet.request.insert(name.to_owned(), value);
        Ok(())
    }

    fn reply(&self, arguments: &[&str]) -> Result<Reply, String> {
        let (status, text) = match *arguments {
            [url] if url.contains("://") => ("302", url),
            [status] => (status, ""),
            [status, text] => (status, text),
            _ => return Err(unsupported("return")),
        };
        match status.parse::<u16>() {
            Ok(status @ (301..=303 | 307 | 308)) => {
                Ok(Reply::redirect(status, self.template(text)?))
            }
            Ok(status @ (204 | 205 | 304)) => Ok(Reply::new(status)),
            // nginx closes the connection.
            Ok(444) => Ok(Reply::new(403)),
            Ok(status @ 200..600) => {
                let body = self.place.filled(text);
                if body.contains('$') {
                    self.place.warn(self.annotation, "variables in a body are not replaced");
                }
                Ok(Reply { body, ..Reply::new(status) })
            }
            _ => Err(unsupported("return")),
        }
    }
}

impl Access {
    fn add(&mut self, kind: &str, clients: &str) -> Result<(), String> {
        match (kind, clients) {
            // The first rule that matches decides.
            _ if self.admits_others.is_some() => {}
            (_, "all") => self.admits_others = Some(kind == "allow"),
            _ if !is_network(clients) => return Err(unsupported(kind)),
            ("allow", _) => self.allowed.push(clients.to_owned()),
            _ if self.allowed.is_empty() => self.denied.push(clients.to_owned()),
            _ => return Err("after `allow`, only `deny all` is supported".to_owned()),
        }
        Ok(())
    }
}

/// False also for the options and wildcards of the `more_` directives.
pub(super) fn is_header(name: &str) -> bool {
    !name.starts_with('-') && !name.contains('*') && HeaderName::try_from(name).is_ok()
}

fn takes_all(steps: &[Step]) -> bool {
    steps.last().is_some_and(|step| step.condition.is_empty())
}

/// The name of a variable that a snippet may define.
fn own_variable(variable: &str) -> Option<&str> {
    variable.strip_prefix('$').filter(|_| !RESERVED.iter().any(|it| variable.starts_with(it)))
}

/// The variable that a `set` defines.
fn set_variable(directive: &Directive) -> Option<&str> {
    let [kind, variable, _] = directive.words.as_slice() else { return None };
    own_variable(variable).filter(|_| kind == "set")
}

fn add_variables<'a>(block: &'a [Directive], names: &mut BTreeSet<&'a str>) {
    for directive in block {
        names.extend(set_variable(directive));
        add_variables(directive.block.as_deref().unwrap_or_default(), names);
    }
}

fn split_line(line: &str) -> (&str, &str) {
    line.split_once(':').map_or((line, ""), |(name, value)| (name.trim(), value.trim()))
}

fn unsupported(directive: &str) -> String {
    format!(
        "`{}` is not supported, or not in this form: use an IngressRoute with middlewares",
        directive.escape_debug()
    )
}
