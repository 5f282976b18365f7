//! Sends a request once, over HTTP/1 or HTTP/2, and reports how far it got.

use std::io;

use ::http::Method;
use ::http::header::HOST;
use ::http::request::Parts;
use pontoon_http::attempts::Attempts;
use pontoon_http::passes::{self, Passes};
use pontoon_http::{Body, ProxyError};
use tokio::time::Instant;

use super::{RawResponse, SendOptions, Server, set_length};
use crate::hedged_connect::Dial;
use crate::outgoing::{Cause, Established, Interruption};
use crate::pinned::{self, Owner};
use crate::pool::{Lease, Requirement};
use crate::{h1, h2};

/// How many connections may turn out to be closed before anything is written to them.
const CONNECTIONS_MAX: usize = 3;

/// Why a connection gave no response. The texts are reasons.
enum Failure {
    NotSent(Body, String),
    Interrupted(Body, Cause, String),
    Final(ProxyError),
}

pub(super) struct SendError {
    pub(super) error: ProxyError,
    pub(super) interruption: Option<Interruption>,
}

impl From<ProxyError> for SendError {
    fn from(error: ProxyError) -> Self {
        Self { error, interruption: None }
    }
}

impl Server {
    /// Sends a request of the proxy itself. It has its own list of attempts, and no other server.
    pub(crate) async fn round_trip(
        &self,
        parts: &mut Parts,
        body: &mut Body,
        mut way: SendOptions<'_>,
        mut lease: Option<Box<Lease>>,
    ) -> Result<RawResponse, ProxyError> {
        way.allows_repeat = is_repeatable(parts, body);
        let mut attempts = Attempts::default();
        loop {
            let (error, interruption) = match self.send_once(parts, body, &way, lease).await {
                Err(SendError { error, interruption: Some(interruption) }) => (error, interruption),
                result => return result.map_err(|failed| failed.error),
            };
            attempts.push(self.attempt(interruption.outcome()));
            if !interruption.allows_same_server() || !attempts.allows(interruption.repeat()) {
                return Err(error);
            }
            attempts.begin_repeat(interruption.repeat());
            let (want, _) =
                self.requirement(&parts.headers, way.leaves_http, way.allows_repeat, way.client);
            lease = Some(self.dial_for_repeat(want, interruption, way.started).await?.0);
        }
    }

    /// A connection for the only repeat of a request that began at `started`. An older one may be about to fail like the
    /// first: connections go stale together, and reach their servers' request limits together.
    pub(super) fn dial_for_repeat(
        &self,
        want: Requirement,
        interruption: Interruption,
        started: Instant,
    ) -> Dial<'_, Established, ProxyError> {
        Box::pin(async move {
            loop {
                let connection = self.dial(fresh(want)).await?;
                if let Lease::Http2(lease) = &*connection.0 {
                    if interruption.may_be_stale() && lease.retire_if_older(started) {
                        continue;
                    }
                    lease.wait_for_settings().await;
                }
                return Ok(connection);
            }
        })
    }

    /// Sends a request over `leased`, or a connection of the pool, and waits for the head of its response. If nothing was sent,
    /// or after an interruption, the request is complete again.
    ///
    /// What is rare or large waits in a box of its own: this future is part of every request's.
    pub(super) async fn send_once(
        &self,
        parts: &mut Parts,
        body: &mut Body,
        way: &SendOptions<'_>,
        mut leased: Option<Box<Lease>>,
    ) -> Result<RawResponse, SendError> {
        if pontoon_http::fields::host(&parts.headers).is_none() {
            parts.headers.insert(HOST, self.host.clone());
        }
        let mut reason = String::new();
        let (mut want, owner) =
            self.requirement(&parts.headers, way.leaves_http, way.allows_repeat, way.client);
        for _ in 0..CONNECTIONS_MAX {
            let lease = match leased
                .take()
                .map(|lease| *lease)
                .or_else(|| self.existing_connection(want, owner, way.started))
            {
                Some(lease) => lease,
                None if !way.dials => break,
                None => *self.dial(want).await?.0,
            };
            if self.pool.leads_back() || way.passes.is_indirect() {
                self.write_passes(parts, way.passes);
            }
            let was_reused;
            let failure = match lease {
                Lease::Http2(lease) => {
                    was_reused = lease.is_reused;
                    match Box::pin(self.send_http2(lease, parts, body, way)).await {
                        Ok(response) => return Ok(response),
                        Err(failure) => failure,
                    }
                }
                Lease::Http1(connection, cell) => {
                    was_reused = connection.is_reused();
                    let home = match owner {
                        Some(client) => Owner::Client(client.clone(), self.pool.clone()),
                        None => Owner::Pool(cell),
                    };
                    let extras = h1::Extras {
                        body: std::mem::take(body),
                        informational: way.informational,
                        head_timeout: self.transport.response_header_timeout(),
                        exchange: way.exchange,
                        forwarded: way.client.filter(|_| way.defers_forwarded).map(AsRef::as_ref),
                    };
                    match connection.send(parts, extras, move |it| home.put_back(it)).await {
                        Ok(outcome) => return Ok(http1_response(outcome, way)),
                        Err(failure) => self.http1_failure(failure),
                    }
                }
            };
            // The next attempt may go to another server.
            if self.pool.leads_back() {
                parts.headers.remove(&passes::HEADER);
            }
            match failure {
                Failure::NotSent(whole, why) => (*body, reason, want) = (whole, why, fresh(want)),
                Failure::Interrupted(whole, cause, why) => {
                    *body = whole;
                    let is_idempotent = is_idempotent(parts);
                    let interruption = Some(Interruption { cause, was_reused, is_idempotent });
                    return Err(SendError { error: self.upstream_error(why), interruption });
                }
                Failure::Final(error) => return Err(error.into()),
            }
        }
        Err(self.connect_error(reason).into())
    }

    #[cold]
    pub(crate) fn write_passes(&self, parts: &mut Parts, mut passes: Passes) {
        passes.is_limited |= self.target().reach.is_limited();
        passes.write(&mut parts.headers, self.pool.leads_back() && self.target().proxy.is_none());
    }

    async fn send_http2(
        &self,
        lease: h2::Lease,
        parts: &mut Parts,
        body: &mut Body,
        way: &SendOptions<'_>,
    ) -> Result<RawResponse, Failure> {
        let host = self.make_absolute(parts).map_err(Failure::Final)?;
        set_length(parts, body);
        let head_timeout = self.transport.response_header_timeout();
        match lease.send(parts, std::mem::take(body), head_timeout, way.exchange).await {
            Ok(response) => Ok(RawResponse { response, upgraded: None }),
            Err(failure) => {
                parts.headers.insert(HOST, host);
                Err(self.http2_failure(failure))
            }
        }
    }

    fn http2_failure(&self, failure: h2::Failure) -> Failure {
        let (cause, reason) = match failure.error {
            h2::Error::NotSent(reason) => (None, reason),
            h2::Error::GoAway(reason) => (Some(Cause::GoAway), reason),
            h2::Error::Refused(reason) => (Some(Cause::Refused), reason),
            h2::Error::Closed(reason) => (Some(Cause::Closed), reason),
            h2::Error::Stream(reason) => return Failure::Final(self.upstream_error(reason)),
            h2::Error::Protocol(reason) => {
                return Failure::Final(self.invalid_response_error(reason));
            }
            h2::Error::RequestBody(error) => {
                return Failure::Final(ProxyError::client_body(&error));
            }
            h2::Error::Timeout => return Failure::Final(self.timeout_error()),
        };
        self.connection_failure(failure.body, cause, reason)
    }

    fn http1_failure(&self, failure: h1::Failure) -> Failure {
        Failure::Final(match failure.error {
            h1::Error::HeadTimeout => self.timeout_error(),
            h1::Error::Read(error) | h1::Error::Write(error)
                if error.kind() == io::ErrorKind::TimedOut =>
            {
                self.timeout_error()
            }
            h1::Error::RequestBody(error) => ProxyError::client_body(&error),
            error @ h1::Error::Head(_) => self.invalid_response_error(error.to_string()),
            error => {
                let cause = failure.was_sent.then_some(Cause::Closed);
                return self.connection_failure(failure.body, cause, error.to_string());
            }
        })
    }

    /// Without a `cause`, nothing was sent.
    fn connection_failure(
        &self,
        body: Option<Body>,
        cause: Option<Cause>,
        reason: String,
    ) -> Failure {
        match (body, cause) {
            (Some(body), None) => Failure::NotSent(body, reason),
            (Some(body), Some(cause)) => Failure::Interrupted(body, cause, reason),
            (None, _) => Failure::Final(self.upstream_error(reason)),
        }
    }
}

#[inline]
fn http1_response(outcome: h1::Outcome, way: &SendOptions<'_>) -> RawResponse {
    match outcome {
        h1::Outcome::Response(response) => {
            if let Some(client) = way.client
                && pinned::has_connection_challenge(response.status(), response.headers())
            {
                client.own.begin();
            }
            RawResponse { response, upgraded: None }
        }
        h1::Outcome::Upgraded(response, upgraded) => {
            RawResponse { response, upgraded: Some(upgraded) }
        }
    }
}

fn fresh(want: Requirement) -> Requirement {
    if want == Requirement::Http1 { want } else { Requirement::Fresh }
}

/// Whether the request can be sent again if its connection is closed.
pub(super) fn is_repeatable(parts: &Parts, body: &Body) -> bool {
    matches!(body, Body::Empty | Body::Full(_)) && is_idempotent(parts)
}

/// Go's rule. RFC 9110 also lists PUT and DELETE, but many applications do not implement them that way.
pub fn is_idempotent(parts: &Parts) -> bool {
    matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE)
        || parts.headers.contains_key("idempotency-key")
        || parts.headers.contains_key("x-idempotency-key")
}
