//! One try at one target, up to the moment from which on its answer belongs to the client.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ::http::header::{CONTENT_TYPE, RETRY_AFTER};
use ::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use pontoon_ai_formats::json::Members;
use pontoon_ai_formats::{Answer, Call, Cause, Failure, Format, Progress, Stop, translate};
use pontoon_base::clock;
use pontoon_base::timer::Timer;
use pontoon_http::{Body, Response, fields, retry_after};
use pontoon_service::ai::Provider;
use pontoon_service::ai::{self, Native};
use pontoon_upstream::Transport;
use serde_json::Value;
use tracing::{debug, warn};

use crate::gateway::Gateway;
use crate::meter::{Meter, Relayed, Served};
use crate::price;
use crate::provider::{self, ANTHROPIC_VERSION, Endpoint, Operation};
use crate::targets::Profile;
use crate::telemetry::{Origin, Report};
use crate::{body, credentials};

pub(super) struct Target {
    pub(super) profile: Arc<Profile>,
    pub(super) options: ai::Target,
    name: HeaderValue,
    endpoint: Endpoint,
    gateway: Arc<Gateway>,
    cooldown: Duration,
    timeout: Option<Duration>,
    idle_timeout: Option<Duration>,
}

/// What the client gets if no other target does better.
pub(super) struct Setback {
    /// `None`: the request cannot be put into the target's format.
    pub(super) cause: Option<Cause>,
    pub(super) response: Response,
}

impl Setback {
    fn of(failure: Failure, call: &Call) -> Box<Self> {
        Box::new(Self {
            cause: Some(failure.cause()),
            response: body::refusal(call.format, failure),
        })
    }

    pub(super) fn wait(&self) -> Option<Duration> {
        let headers = self.response.headers();
        let exact =
            headers.get("retry-after-ms").and_then(|value| value.to_str().ok()?.parse().ok());
        exact.map(Duration::from_millis).or_else(|| retry_after(headers))
    }
}

type Outcome = Result<Response, Box<Setback>>;

/// Polls `work` until `timer` rings.
async fn before<T>(
    timer: &mut Timer,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut work = std::pin::pin!(work);
    let late = |()| Err(Failure::new(504, "timeout", "timed out waiting for the provider"));
    std::future::poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Pending => timer.poll(cx).map(late),
        done @ Poll::Ready(_) => done,
    })
    .await
}

impl Target {
    /// `options.name` is set.
    pub(super) fn new(
        options: ai::Target,
        all: &ai::Ai,
        service: &str,
        transport: Arc<Transport>,
        gateway: Arc<Gateway>,
    ) -> Result<Self, String> {
        let token =
            credentials::token(options.token.expose(), &options.token_file, &options.token_env)?;
        let endpoint = Endpoint::new(
            options.provider,
            &options.base_url,
            token,
            provider::headers(&options.headers)?,
            transport,
        )?;
        if options.price.is_some_and(|price| !price::is_valid(&price)) {
            return Err("a price must not be negative".to_owned());
        }
        let profile = gateway.targets.add(Profile {
            id: format!("{service}/{}", options.name).into(),
            model: if options.model.is_empty() { "*" } else { &options.model }.to_owned(),
            provider: provider::conventional_name(options.provider),
            url: endpoint.server.url().clone(),
            price: options.price,
        });
        Ok(Self {
            name: options
                .name
                .parse()
                .map_err(|_invalid| "the name is not a valid header value")?,
            profile,
            options,
            endpoint,
            gateway,
            cooldown: all.cooldown.into(),
            timeout: all.timeout.positive(),
            idle_timeout: all.idle_timeout.positive(),
        })
    }

    pub(super) async fn ask(self: &Arc<Self>, request: &Origin<'_>, call: &Call) -> Outcome {
        let mut outcome = match self.prepare(request.headers, call) {
            Ok((format, outgoing)) => self.exchange(request, call, format, outgoing).await,
            Err(failure) => Err(Box::new(Setback { cause: None, ..*Setback::of(failure, call) })),
        };
        let response = match &mut outcome {
            Ok(response) => response,
            Err(setback) => {
                self.judge(setback.cause, setback.wait());
                &mut setback.response
            }
        };
        response
            .headers_mut()
            .insert(const { ::http::HeaderName::from_static("x-ai-target") }, self.name.clone());
        response.extensions_mut().insert(Served::Target(self.profile.price));
        outcome
    }

    /// Has all peers ask others first, where the fault is the target's.
    fn judge(&self, cause: Option<Cause>, wait: Option<Duration>) {
        let Some(cause @ (Cause::Credentials | Cause::Timeout | Cause::Unavailable)) = cause else {
            return;
        };
        let (targets, time) = (&self.gateway.targets, wait.unwrap_or(self.cooldown));
        if !time.is_zero() {
            if targets.rest(self.profile.id.clone(), time) {
                warn!(ai_target = %self.profile.id, ?cause, ?time, "AI target failed; it is tried last during its cooldown");
            }
            targets.news.notify_one();
        }
    }

    /// Of the client's headers only those go on that choose a version of the format: neither its key nor its address.
    fn prepare(
        &self,
        headers: &HeaderMap,
        call: &Call,
    ) -> Result<(Format, ::http::Request<Bytes>), Failure> {
        let ai::Target { provider, provider_model, native_formats, .. } = &self.options;
        let format = match call.format {
            Format::Responses if native_formats.contains(&Native::Responses) => call.format,
            Format::Messages if native_formats.contains(&Native::Messages) => call.format,
            _ => provider::server_format(*provider, call.format),
        };
        let model = if provider_model.is_empty() { &call.model } else { provider_model };
        let model =
            model.strip_prefix("models/").filter(|_| format == Format::Gemini).unwrap_or(model);
        let operation =
            Operation { client: call.format, server: format, model, streams: call.streams };
        let mut outgoing = self.endpoint.request(&operation, self.body(call, format, model)?)?;
        let own = outgoing.headers_mut();
        for (name, value) in headers.iter().filter(|_| format == call.format) {
            if matches!(name.as_str(), "anthropic-version" | "anthropic-beta" | "openai-beta") {
                own.entry(name).or_insert(value.clone());
            }
        }
        if format == Format::Messages {
            own.entry("anthropic-version").or_insert(HeaderValue::from_static(ANTHROPIC_VERSION));
        }
        Ok((format, outgoing))
    }

    fn body(&self, call: &Call, format: Format, model: &str) -> Result<Bytes, Failure> {
        let is_native = format == call.format && self.options.provider == Provider::Anthropic;
        let messages = is_native.then(|| call.without_unsigned_thoughts()).flatten();
        let bytes = if format != call.format {
            translate(call, format, model)?
        } else if model != call.model || call.lacks_usage || messages.is_some() {
            call.edited(|members| {
                let mut changes = vec![("model", model.into())];
                changes.extend(call.asking_usage(members));
                changes.extend(messages.map(|messages| ("messages", messages)));
                if let Some(tokens) = call
                    .output_max
                    .filter(|_| format.output_limit(model) != format.output_limit(&call.model))
                {
                    changes.extend(call.limiting(members, model, tokens));
                }
                changes
            })
        } else {
            call.bytes.clone()
        };
        if !call.streams
            || self.options.stream_usage.unwrap_or(self.options.provider != Provider::Mistral)
        {
            return Ok(bytes);
        }
        Ok(Members::parse(&bytes)?.with(&[("stream_options", Value::Null)]).into())
    }

    async fn exchange(
        self: &Arc<Self>,
        request: &Origin<'_>,
        call: &Call,
        format: Format,
        outgoing: ::http::Request<Bytes>,
    ) -> Outcome {
        let (mut report, mut timer) =
            (Report::new(self.gateway.clone(), request, call, &self.profile), Timer::default());
        timer.set_after(self.timeout);
        let answered = before(&mut timer, async {
            let mut response = self.send(request, outgoing, &report).await?;
            let streams =
                call.streams && response.status().is_success() && body::is_stream(&response);
            let whole = if streams { None } else { Some(body::of_response(&mut response).await?) };
            Ok((response, whole))
        });
        let failure = match answered.await {
            Ok((response, None)) => {
                let attempt = Attempt { report, target: self.clone() };
                return Box::pin(attempt.open(response, format, call, timer)).await;
            }
            Ok((response, Some(whole))) if !response.status().is_success() => {
                return Err(self.refused(response, &whole, call, &mut report));
            }
            Ok((mut response, Some(whole))) => {
                match Answer::convert(format, whole, call, clock::coarse_seconds()) {
                    Ok((bytes, progress)) => {
                        body::replace(&mut response, |_| bytes.into());
                        response.headers_mut().insert(
                            CONTENT_TYPE,
                            if call.streams { body::EVENTS } else { body::JSON },
                        );
                        report.finish(&progress, None);
                        return unless_refused(is_refusal(&progress), response);
                    }
                    Err(failure) => self.discreet(failure),
                }
            }
            Err(failure) => failure,
        };
        report.fail(&failure);
        Err(Setback::of(failure, call))
    }

    async fn send(
        &self,
        request: &Origin<'_>,
        mut outgoing: ::http::Request<Bytes>,
        report: &Report,
    ) -> Result<Response, Failure> {
        if let Some(span) = &report.span {
            span.context().write(outgoing.headers_mut());
        }
        let result = self.endpoint.server.call(outgoing, request.exchange).await;
        let mut response = result.map_err(|error| {
            error.log(&self.profile.id);
            let what = if error.nothing_sent() { "cannot be reached" } else { "did not respond" };
            let status = if error.status() == 504 { 504 } else { 502 };
            Failure::new(
                status,
                "provider_error",
                format!("the target `{}` {what}", self.options.name),
            )
        })?;
        // Cookies, `Alt-Svc` and the names of our account are not for clients.
        fields::remove(response.headers_mut(), |name| {
            let name = name.as_str();
            !(name.starts_with("content-")
                || name.ends_with("request-id")
                || name.contains("retry")
                || name.contains("ratelimit")
                || name == "cache-control")
        });
        Ok(response)
    }

    /// Providers quote the key that they refuse.
    fn without_token(&self, text: &str) -> String {
        let token = self.options.token.expose().trim();
        if token.len() < 8 { text.to_owned() } else { text.replace(token, "…") }
    }

    fn discreet(&self, failure: Failure) -> Failure {
        Failure { message: self.without_token(&failure.message), ..failure }
    }

    fn refused(
        &self,
        mut response: Response,
        whole: &[u8],
        call: &Call,
        report: &mut Report,
    ) -> Box<Setback> {
        let status = response.status().as_u16();
        let told = Failure::read(if status < 400 { 502 } else { status }, whole);
        let (cause, failure) = (told.cause(), self.discreet(told.clone()));
        report.fail(&failure);
        debug!(ai_target = %self.profile.id, status, ?cause, "AI target rejected the credentials");
        if cause == Cause::Credentials {
            // With 401 the client would doubt its own key.
            let message = format!(
                "the target `{}` rejects the gateway's key or account with {status}",
                self.options.name
            );
            response =
                body::refusal(call.format, Failure::new(502, "provider_credentials", message));
            body::advise(&mut response, self.cooldown, false);
            response.headers_mut().remove(RETRY_AFTER);
        } else if failure != told || status < 400 || !Failure::is_written_in(call.format, whole) {
            let (own, body) = body::refusal(call.format, failure).into_parts();
            *response.status_mut() = own.status;
            response.headers_mut().extend(own.headers);
            body::replace(&mut response, |_| body);
        }
        Box::new(Setback { cause: Some(cause), response })
    }
}

fn is_refusal(progress: &Progress) -> bool {
    progress.stop == Some(Stop::Refusal)
}

fn unless_refused(is_refusal: bool, response: Response) -> Outcome {
    if is_refusal {
        Err(Box::new(Setback { cause: Some(Cause::ContentFilter), response }))
    } else {
        Ok(response)
    }
}

/// Follows a stream for its target.
struct Attempt {
    report: Report,
    target: Arc<Target>,
}

impl Attempt {
    /// Holds a stream back until its first output: providers say 200 first, and that they are overloaded afterwards.
    async fn open(
        self,
        mut response: Response,
        format: Format,
        call: &Call,
        mut timer: Timer,
    ) -> Outcome {
        let target = self.target.clone();
        let mut stream = Relayed::new(std::mem::take(response.body_mut()), format, call, self);
        let opened = before(&mut timer, async {
            stream.open().await;
            Ok(())
        });
        if let Err(late) = opened.await {
            stream.fail(late);
        }
        if let Some(failure) = &stream.progress().failure {
            return Err(Setback::of(target.discreet(failure.clone()), call));
        }
        let is_refusal = is_refusal(stream.progress());
        stream.idle = stream.idle.or(target.idle_timeout);
        body::replace(&mut response, |_| Body::stream(stream));
        unless_refused(is_refusal, response)
    }
}

impl Meter for Attempt {
    fn redact(&self, events: Bytes) -> Bytes {
        self.target.without_token(&String::from_utf8_lossy(&events)).into()
    }

    fn begin(&mut self) {
        self.report.begin();
    }

    fn finish(self, progress: &Progress, whole: Option<&[u8]>) {
        self.target.judge(progress.failure.as_ref().map(Failure::cause), None);
        self.report.finish(progress, whole);
    }
}
