//! Connection failover: a request without a pooled connection goes to the first server that accepts a new one.
//!
//! Differs: a server that refuses the connection, or does not answer, costs no request: the next one is asked, whatever
//! the method, since nothing was sent. Traefik answers 502, or waits for `dialTimeout`.

use pontoon_http::{Failure, FailureKind, ProxyError, Response};
use pontoon_upstream::{ConnectionChoice, Outgoing, race};
use tracing::warn;

use super::balancer::InFlight;
use super::cooldown::RECONNECT_DELAY;
use super::load_balancer::{Choice, LoadBalancer, Server};

/// The last server that was tried, and the result.
type LastAttempt<'a> = (Choice<'a>, Option<InFlight>, Result<Response, ProxyError>);

impl LoadBalancer {
    /// Tries the chosen server and then the others, each at most once. `result` must show that nothing has been sent.
    pub(super) async fn fail_over<'a>(
        &'a self,
        outgoing: &mut Outgoing,
        chosen: Choice<'a>,
        result: Result<Response, ProxyError>,
    ) -> LastAttempt<'a> {
        if self.servers.len() == 1 {
            return self.reconnect(outgoing, chosen, result).await;
        }
        let (mut given, mut asked) = (Some(chosen.clone()), Vec::new());
        let mut failure = None;
        loop {
            // Held alone: a body that streams is not for two.
            let (whole, given, known) = (&mut *outgoing, &mut given, &mut asked);
            let next = move || {
                let choice = given.take().or_else(|| self.choose(whole.request(), known))?;
                let server = choice.0;
                known.push(choice);
                Some((server, server.upstream.connect(whole)))
            };
            let lost = |server: &'a Server, error: Option<ProxyError>| {
                self.start_cooldown(server, error.as_ref());
                failure = failure.take().or(error);
            };
            let Some((server, made)) = race(next, lost).await else { break };
            server.rest.end();
            let in_flight = self.enter(server);
            match server.upstream.send(outgoing, ConnectionChoice::Established(made)).await {
                Err(error) if error.nothing_sent() => {
                    self.start_cooldown(server, Some(&error));
                    failure.get_or_insert(error);
                }
                result => {
                    self.record_outcome(server, &result);
                    let choice = asked.into_iter().find(|(known, _)| std::ptr::eq(*known, server));
                    return (choice.unwrap_or((server, None)), in_flight, result);
                }
            }
        }
        let mut result = failure.map_or(result, Err);
        outgoing.record_result(&mut result);
        (chosen, None, result)
    }

    /// Retries the only server after it has refused a connection.
    async fn reconnect<'a>(
        &'a self,
        outgoing: &mut Outgoing,
        chosen: Choice<'a>,
        result: Result<Response, ProxyError>,
    ) -> LastAttempt<'a> {
        let in_flight = self.enter(chosen.0);
        let result = match result {
            Err(ProxyError::Connect { .. }) => {
                tokio::time::sleep(RECONNECT_DELAY).await;
                chosen.0.upstream.send(outgoing, ConnectionChoice::Any).await
            }
            other => other,
        };
        self.record_outcome(chosen.0, &result);
        (chosen, in_flight, result)
    }

    /// Records that `server` failed to connect or, without an `error`, was slower than another.
    fn start_cooldown(&self, server: &Server, error: Option<&ProxyError>) {
        let slow =
            || Failure::new(FailureKind::ConnectTimeout, "other servers accept connections sooner");
        self.report(server, &error.map_or_else(slow, Failure::from));
        if error.is_some() {
            self.count_failure(server);
        }
        if server.rest.begin() {
            let error = error.map_or("no response so far".to_owned(), ToString::to_string);
            warn!(service = %self.name, url = %server.upstream.url(), error, "server is unreachable: its requests go to other servers");
        }
    }
}
