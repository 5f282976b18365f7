//! `content-guard`: blocks or masks personal data and secrets, in prompts and in answers.

use std::sync::Arc;

use bytes::Bytes;
use pontoon_ai_formats::guard::{Blocked, Entity, Mask, Rule, Rules, Window};
use pontoon_ai_formats::json::{Query, option};
use pontoon_ai_formats::{Failure, Format, Relay, Stop};
use pontoon_base::clock;
use pontoon_http::pattern::Pattern;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::{Next, Shared};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::deny::{ClientFormat, Deny};
use super::step::{Context, Counter, Halt, Place, Step};
use crate::body;
use crate::statistics::Kind;
use crate::stream_filter::{Filter, Flow, filter};

/// Larger bodies are searched off the core, which has other requests.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Masks or blocks personal data and secrets in prompts and responses.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// Ignored: detection is built in.
    engine: Value,
    /// Format of requests. Default: detected from the path.
    client_request_format: ClientFormat,
    /// Rules for requests.
    request: SideOptions,
    /// Rules for responses.
    response: SideOptions,
    /// Bytes of a stream that are held back, 32 to 4096; an expression must match within them. Default: 64. Pontoon extension.
    window: Option<usize>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct SideOptions {
    /// What to detect, and whether to mask or block it.
    rules: Vec<RuleOptions>,
    /// Response to a blocked request. Default: 403.
    on_deny_response: Deny,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct RuleOptions {
    /// Fields to inspect, such as `.messages[].content`. In streams and other formats, all text is inspected. Default: all text.
    #[schemars(with = "Vec<String>")]
    json_queries: Vec<Query>,
    /// Regular expressions, or names of built-in entities: `CREDIT_CARD`, `IBAN_CODE`,
    /// `EMAIL_ADDRESS`, `PHONE_NUMBER`, `IP_ADDRESS`, `STREET_ADDRESS` (English, German), `US_SSN`,
    /// `UK_NINO`, `ES_NIF`, `IT_FISCAL_CODE`, `DE_TAX_ID`, `FR_NIR` and `SECRET` (API keys, JWTs,
    /// private keys, passwords in URLs and settings). Default: all built-in entities.
    entities: Vec<String>,
    /// Blocks instead of masking, also for matches in signed reasoning, schemas and media URLs, which masks skip. Default: false.
    block: bool,
    /// How matches are masked. A masked JSON number, as in tool arguments, becomes a string.
    mask: Mask,
    /// Reason reported for a block.
    reason: Option<String>,
}

pub(super) fn build(options: Options, context: &Context<'_>) -> Result<Shared, String> {
    if option(&options.engine, "presidio").is_some() {
        context.core.warn("`engine.presidio` is not called: its entities are detected locally");
    }
    let window = options.window.unwrap_or(64);
    if !(32..=4096).contains(&window) {
        return Err("`window` must be from 32 to 4096 bytes".to_owned());
    }
    if options.request.rules.is_empty() && options.response.rules.is_empty() {
        return Err(
            "set a rule, such as `request: {rules: [{entities: [CREDIT_CARD], block: true}]}`"
                .to_owned(),
        );
    }
    let is_regex = option(&options.engine, "regex").is_some();
    let (request, response) =
        (Side::new(options.request, is_regex)?, Side::new(options.response, is_regex)?);
    Ok(Guard {
        place: Place::of(context),
        format: options.client_request_format,
        request,
        response,
        window,
    }
    .shared())
}

fn entity(name: &str, is_regex: bool) -> Result<Entity, String> {
    // Beside the names as they are listed, `secret` is a word to look for, and `credit_card` is not.
    let is_name =
        Entity::names().contains(&name) || !(is_regex || name.eq_ignore_ascii_case("secret"));
    match Entity::named(name).filter(|_| is_name) {
        Some(known) => Ok(known),
        // Taken for an expression, a misspelt name would find nothing, and say nothing.
        None if !is_regex
            && name.bytes().all(|byte| byte.is_ascii_uppercase() || b"_, ".contains(&byte)) =>
        {
            Err(format!(
                "unknown entity `{name}`; supported are {}, and `({name})` matches the word itself",
                Entity::names().join(", ")
            ))
        }
        None => Ok(Pattern::new(name).map_err(|error| error.to_string())?.into_regex().into()),
    }
}

struct Side {
    rules: Arc<Rules>,
    deny: Deny,
}

impl Side {
    fn new(options: SideOptions, is_regex: bool) -> Result<Self, String> {
        let rule = |mut rule: RuleOptions| {
            // An expression may itself be what is kept secret.
            let names: Vec<_> = rule
                .entities
                .iter()
                .map(String::as_str)
                .filter(|name| Entity::names().contains(name))
                .collect();
            let reason = rule.reason.unwrap_or_else(|| {
                if names.len() == rule.entities.len().max(1) {
                    names.join(" or ")
                } else {
                    "guarded content".to_owned()
                }
            });
            if rule.entities.is_empty() {
                rule.entities = Entity::names().map(str::to_owned).into();
            }
            let entities = rule
                .entities
                .iter()
                .map(|name| entity(name, is_regex))
                .collect::<Result<_, _>>()?;
            Ok(Rule {
                entities,
                queries: rule.json_queries,
                mask: (!rule.block).then_some(rule.mask),
                reason,
            })
        };
        let rules = options.rules.into_iter().map(rule).collect::<Result<_, String>>()?;
        Ok(Self { rules: Arc::new(Rules(rules)), deny: options.on_deny_response.checked()? })
    }

    /// The body as it may go on.
    async fn check(
        &self,
        body: Bytes,
        format: Format,
        counter: &Counter,
    ) -> Result<Result<Bytes, Failure>, ProxyError> {
        let (rules, copy) = (self.rules.clone(), body.clone());
        let verdict = match body.len() {
            _ if rules.0.is_empty() => Ok(None),
            ..=INLINE_BYTES_MAX => rules.check(&body, format),
            _ => tokio::task::spawn_blocking(move || rules.check(&copy, format))
                .await
                .map_err(|error| ProxyError::Internal(error.to_string()))?,
        };
        Ok(verdict
            .map(|masked| masked.inspect(|_| counter.count("masked", "")).unwrap_or(body))
            .map_err(|blocked| refusal(&blocked, counter)))
    }
}

fn refusal(Blocked(reason): &Blocked, counter: &Counter) -> Failure {
    counter.count("refused", reason);
    Failure::new(403, "content_blocked", format!("blocked by the content guard: {reason}"))
}

struct Guard {
    place: Place,
    format: ClientFormat,
    request: Side,
    response: Side,
    window: usize,
}

impl Step for Guard {
    async fn run(&self, mut request: Request, next: Next<'_>) -> Result<Response, Halt> {
        let format = self.format.of(&request);
        let call = body::any_call(&mut request, format).await?;
        let counter = self.place.counter(Kind::Guard, request.exchange(), &call.model);
        match self.request.check(call.bytes.clone(), call.format, &counter).await? {
            Ok(bytes) => body::forward(&mut request, bytes),
            Err(failure) => return Ok(self.request.deny.answer(failure, &call)),
        }
        let mut response = next.run(request).await?;
        let Side { rules, deny } = &self.response;
        if rules.0.is_empty() || call.format == Format::Embeddings {
            return Ok(response);
        }
        if body::is_stream(&response) {
            let (window, sent) = (
                Window::new(rules.clone(), call.format, self.window),
                Relay::new(call.format, &call, clock::coarse_seconds()),
            );
            filter(&mut response, Guarded { window, sent, deny: deny.clone(), counter });
            return Ok(response);
        }
        let whole = body::of_response(&mut response).await?;
        match self.response.check(whole.clone(), call.format, &counter).await? {
            Ok(bytes) if bytes == whole => {}
            Ok(bytes) => body::replace(&mut response, |_| bytes.into()),
            Err(failure) => return Ok(deny.withhold(failure, &call, &response, &whole)),
        }
        Ok(response)
    }
}

struct Guarded {
    window: Window,
    /// What the client has got, so that its stream can be ended where it is.
    sent: Relay,
    deny: Deny,
    counter: Counter,
}

impl Guarded {
    fn send(
        &mut self,
        out: &mut Vec<u8>,
        release: impl FnOnce(&mut Window, &mut Vec<u8>) -> Result<(), Blocked>,
    ) -> Flow {
        let mut events = Vec::new();
        let verdict = release(&mut self.window, &mut events)
            .map_err(|blocked| self.deny.reword(refusal(&blocked, &self.counter)));
        out.extend_from_slice(&events);
        let verdict = self.sent.feed(events.into()).and(verdict);
        while self.sent.pull(u64::MAX).is_some() {}
        let Err(failure) = verdict else { return Flow::Continue(()) };
        out.extend_from_slice(&if failure.status == 200 {
            self.sent.cut(Stop::Refusal)
        } else {
            self.sent.fail(failure)
        });
        Flow::Break(())
    }
}

impl Filter for Guarded {
    fn event(&mut self, event: &[u8], out: &mut Vec<u8>) -> Flow {
        self.send(out, |window, events| window.push(event, events))
    }

    fn end(&mut self, failure: Option<Failure>, out: &mut Vec<u8>) {
        if self.send(out, Window::flush).is_continue() {
            out.extend_from_slice(&self.sent.end(failure));
        }
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        if self.window.has_masked() {
            self.counter.count("masked", "");
        }
    }
}
