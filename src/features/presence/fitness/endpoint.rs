//! `/ready/fit`, for anycast and outside load balancers: whether clients should be sent to this peer.

use std::net::IpAddr;
use std::time::Duration;

use http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_feature::api::Query;
use pontoon_http::{Handler, ProxyError, Request, Response, plain_text};
use tokio::time::{Instant, sleep};

use super::status::name_of;
use crate::Presence;

/// Entry points accept a moment before the first heartbeat. An upgrade must not fail a health check in that moment.
const START_MAX: Duration = Duration::from_secs(1);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[async_methods]
impl Handler for Presence {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let deadline = Instant::now() + START_MAX;
        while self.0.state.lock().peers.own.sequence == 0 && Instant::now() < deadline {
            sleep(START_POLL_INTERVAL).await;
        }
        Ok(self.fitness_response(request.uri().query().unwrap_or_default()))
    }
}

impl Presence {
    /// Responds for the whole peer, or for the `address` in the query.
    fn fitness_response(&self, query: &str) -> Response {
        let address = Query::parse(query).get("address").map(str::parse::<IpAddr>);
        let Ok(address) = address.transpose() else {
            return plain_text(StatusCode::BAD_REQUEST, "`address` is not an IP address\n");
        };
        let address = address.as_ref().map(IpAddr::to_canonical);
        let peers = &self.0.state.lock().peers;
        if address.is_some_and(|address| !peers.own.fitness.addresses.contains_key(&address)) {
            let text = "`address` is neither a public nor a floating address of this peer\n";
            return plain_text(StatusCode::NOT_FOUND, text);
        }
        let is_in_traffic = peers.is_in_traffic(&peers.name, address, Instant::now());
        let status = if is_in_traffic { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        // The endpoint may be public, so the detail, which names services and peers, stays in the API.
        let verdict = peers.own.verdict(address);
        let reason = verdict.reason.map_or_default(|it| format!(" ({})", name_of(it)));
        plain_text(status, format!("{}{reason}\n", name_of(verdict.grade)))
    }
}
