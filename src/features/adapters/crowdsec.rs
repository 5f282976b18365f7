//! The `CrowdSec` bouncer: enforces the decisions of a Local API, and has its `AppSec` component inspect requests.

mod api;
mod appsec;
mod captcha;
mod options;
mod page;
mod poller;
mod streams;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use pontoon_bans::Bans;
use pontoon_base::lookups::Lookups;
use pontoon_http::client_address::{self, FORWARDED_FOR};
use pontoon_http::networks::Networks;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::{
    BuildError, Middleware, Next, Shared, because, optional_header, reject_status, source,
};

use self::api::{Api, Remedy};
use self::appsec::{AppSec, Verdict};
use self::captcha::Captcha;
use self::options::{Mode, Options};
use self::page::Page;
use self::streams::Subscription;
use crate::{Adapter, Context, real_ip, respond, wrap};

pub(crate) use self::streams::Streams;

/// Clients whose decisions `live` mode remembers.
const CACHED_MAX: usize = 100_000;

/// The error says why no decision can be had.
type Decided = Result<Option<Remedy>, Arc<str>>;

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(&["log", "rediscache"])?;
    if !options.enabled {
        context.warn_if_enabled_is_omitted();
        return Ok(wrap::nothing());
    }
    let subscription = (options.crowdsec_mode != Mode::Appsec)
        .then(|| Subscription::new(context, &options))
        .transpose()?;
    let ban_path = if options.ban_file_path.is_empty() {
        &options.ban_html_file_path
    } else {
        &options.ban_file_path
    };
    if options.crowdsec_mode == Mode::Appsec && !options.crowdsec_appsec_enabled {
        context.warn("all requests pass: the mode `appsec` needs `crowdsecAppsecEnabled: true`");
    }
    Ok(Arc::new(Bouncer {
        name: context.core.name.to_owned(),
        source: subscription
            .map(|it| Ok::<_, BuildError>((it, Api::new(context, &options)?)))
            .transpose()?,
        appsec: options
            .crowdsec_appsec_enabled
            .then(|| AppSec::new(context, &options))
            .transpose()?,
        captcha: (!options.captcha_provider.is_empty())
            .then(|| Captcha::new(context, &options))
            .transpose()?,
        ban_page: (!ban_path.is_empty())
            .then(|| Page::read(context, "banFilePath", ban_path))
            .transpose()?,
        status: reject_status(options.remediation_status_code)?,
        clients: source::networks("clientTrustedIPs", &options.client_trusted_ips)?,
        proxies: source::networks(
            "forwardedHeadersTrustedIPs",
            &options.forwarded_headers_trusted_ips,
        )?,
        client_header: optional_header(
            "forwardedHeadersCustomName",
            &options.forwarded_headers_custom_name,
        )?
        .unwrap_or(FORWARDED_FOR.clone()),
        remedy_header: optional_header(
            "remediationHeadersCustomName",
            &options.remediation_headers_custom_name,
        )?,
        trace_header: optional_header(
            "traceHeadersCustomName",
            &options.trace_headers_custom_name,
        )?,
        known: Lookups::new(CACHED_MAX),
        streams: context.adapters.streams.clone(),
        bans: context.adapters.bans.clone(),
        options,
    }))
}

struct Bouncer {
    name: String,
    options: Options,
    /// Absent in the mode `appsec`.
    source: Option<(Arc<Subscription>, Api)>,
    appsec: Option<AppSec>,
    captcha: Option<Captcha>,
    ban_page: Option<Page>,
    status: StatusCode,
    clients: Networks,
    proxies: Networks,
    client_header: HeaderName,
    remedy_header: Option<HeaderName>,
    trace_header: Option<HeaderName>,
    known: Lookups<IpAddr, Decided>,
    streams: Arc<Streams>,
    bans: Arc<Bans>,
}

impl Bouncer {
    /// `None` if the header's entry is no address.
    fn client(&self, request: &Request) -> Option<IpAddr> {
        let (exchange, sender) = (request.exchange(), real_ip::sender(request));
        // The entry point has removed `X-Forwarded-For` of untrusted senders, but no other header.
        let is_believed = self.client_header == FORWARDED_FOR
            || self.proxies.contains(sender)
            || real_ip::is_from_proxy(request, &self.bans);
        let entries = client_address::entries_of(request.headers(), &self.client_header)
            .filter(|entry| is_believed && !entry.is_empty());
        entries
            .map(client_address::parse)
            .find(|entry| entry.is_none_or(|it| !self.proxies.contains(it)))
            .unwrap_or(Some(exchange.client()))
    }

    async fn ask(&self, api: &Api, client: IpAddr) -> Decided {
        let longest = Duration::from_secs(self.options.default_decision_seconds.into());
        let fetch = async {
            match api.decision(client).await {
                Ok(Some((remedy, left))) => (Ok(Some(remedy)), left.min(longest)),
                Ok(None) => (Ok(None), longest),
                Err(error) => (Err(error.to_string().into()), Duration::ZERO),
            }
        };
        if self.options.crowdsec_mode == Mode::None {
            fetch.await.0
        } else {
            self.known.get(client, fetch).await
        }
    }

    async fn decide(&self, client: IpAddr) -> Decided {
        let Some((subscription, api)) = &self.source else { return Ok(None) };
        // During a rolling upgrade the cluster cannot store decisions yet.
        match self.options.crowdsec_mode {
            Mode::Alone => self.streams.decide(subscription, client).await,
            Mode::Stream if self.streams.can_store() => {
                match self.streams.decide(subscription, client).await {
                    // The peer that has polled may be the only one that cannot reach the server.
                    Err(_) if self.streams.is_clustered() => self.ask(api, client).await,
                    decided => decided,
                }
            }
            Mode::Stream | Mode::Live | Mode::None | Mode::Appsec => self.ask(api, client).await,
        }
    }

    fn mark(&self, remedy: &'static str, mut response: Response) -> Response {
        if let Some((subscription, _)) = self.source.as_ref().filter(|_| remedy != captcha::SOLVED)
        {
            subscription.dropped.fetch_add(1, Relaxed);
        }
        response.headers_mut().extend(
            self.remedy_header.clone().map(|name| (name, HeaderValue::from_static(remedy))),
        );
        response
    }

    /// `cause` is for the page: `LAPI`, `APPSEC` or `TECHNICAL_ISSUE`.
    fn ban(&self, request: &Request, client: Option<IpAddr>, cause: &str) -> Response {
        let trace =
            self.trace_header.as_ref().and_then(|name| request.headers().get(name)?.to_str().ok());
        let client = client.map(|client| client.to_string()).unwrap_or_default();
        let fields = [
            ("ClientIP", &*client),
            ("TraceID", trace.unwrap_or_default()),
            ("RemediationReason", cause),
        ];
        self.mark(
            "ban",
            self.ban_page.as_ref().map_or_else(
                || respond::empty(self.status),
                |page| page.respond(self.status, &fields),
            ),
        )
    }

    /// The response, unless the request passes.
    async fn check(
        &self,
        request: &mut Request,
        client: IpAddr,
    ) -> Result<Option<Response>, ProxyError> {
        let decided = self.decide(client).await;
        match (decided, self.captcha.as_ref().zip(self.source.as_ref())) {
            (Ok(None), _) => {}
            (Ok(Some(Remedy::Captcha)), Some((captcha, (subscription, _))))
                if request.method() != Method::HEAD =>
            {
                if !self.streams.has_solved(subscription, client) {
                    let (remedy, response) = captcha.challenge(request, &self.name).await?;
                    if remedy == captcha::SOLVED {
                        self.streams.store_solved(subscription, client, captcha.grace).await;
                    }
                    return Ok(Some(self.mark(remedy, response)));
                }
            }
            (Ok(Some(_)), _) => {
                return Ok(Some(because(
                    "CrowdSec has a decision against the client",
                    self.ban(request, Some(client), "LAPI"),
                )));
            }
            (Err(error), _) => {
                return Ok(Some(respond::outage(
                    &self.name,
                    &error,
                    self.ban(request, Some(client), "TECHNICAL_ISSUE"),
                )));
            }
        }
        let Some(appsec) = &self.appsec else { return Ok(None) };
        Ok(match appsec.inspect(request, client).await? {
            Verdict::Pass => None,
            Verdict::Reject(reason) => {
                Some(because(reason, self.ban(request, Some(client), "APPSEC")))
            }
            Verdict::Outage { error, blocks: true } => {
                Some(respond::outage(&self.name, &error, self.ban(request, Some(client), "APPSEC")))
            }
            Verdict::Outage { error, blocks: false } => {
                respond::log_outage(&self.name, &error);
                None
            }
        })
    }
}

#[async_trait]
impl Middleware for Bouncer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let Some(client) = self.client(&request) else {
            return Ok(because(
                "the forwarded address is invalid",
                self.ban(&request, None, "TECHNICAL_ISSUE"),
            ));
        };
        if !self.clients.contains(client)
            && let Some(response) = self.check(&mut request, client).await?
        {
            return Ok(response);
        }
        next.run(request).await
    }
}
