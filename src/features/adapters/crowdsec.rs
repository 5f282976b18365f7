//! The `CrowdSec` bouncer: enforces the decisions of a Local API, and has its `AppSec` component inspect requests.

mod api;
mod appsec;
mod captcha;
mod challenge;
mod options;
mod page;
mod poller;
mod streams;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_bans::client::{Client, is_managed_header};
use pontoon_base::lookups::{Lookups, Table};
use pontoon_http::client_address::{self, FORWARDED_FOR};
use pontoon_http::networks::Networks;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::guard::AddressUse;
use pontoon_middleware::{BuildError, Middleware, Next, Shared, because, optional_header, source};

use self::api::{Api, Remedy};
use self::appsec::{AppSec, Verdict};
use self::captcha::Captcha;
use self::options::{Mode, Options, SPECIAL};
use self::page::Page;
use self::streams::Subscription;
use crate::client_header::ClientHeader;
use crate::{Adapter, Context, real_ip, respond, wrap};

pub(crate) use self::streams::Streams;

/// Clients whose decisions `live` mode remembers.
const CACHED_MAX: usize = 100_000;
static CACHED: Table<IpAddr, Decided> = Table::empty();

/// The error says why no decision can be had.
type Decided = Result<Option<Remedy>, Arc<str>>;

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(SPECIAL)?;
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
    if options.crowdsec_mode == Mode::Appsec && !options.captcha_provider.is_empty() {
        context
            .warn("`captchaProvider` has no effect in the mode `appsec`: use `live` or `stream`");
    }
    let header = |option, name: &str| context.cosmetic(optional_header(option, name)).flatten();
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
        ban_page: Page::read(context, "banFilePath", ban_path),
        status: context.status("remediationStatusCode", options.remediation_status_code),
        clients: source::networks("clientTrustedIPs", &options.client_trusted_ips)?,
        proxies: source::networks(
            "forwardedHeadersTrustedIPs",
            &options.forwarded_headers_trusted_ips,
        )?,
        client_header: client_header(context, &options)?,
        remedy_header: header(
            "remediationHeadersCustomName",
            &options.remediation_headers_custom_name,
        ),
        trace_header: header("traceHeadersCustomName", &options.trace_headers_custom_name),
        known: Lookups::new(&CACHED, CACHED_MAX),
        streams: context.adapters.streams.clone(),
        options,
    }))
}

fn client_header(context: &Context<'_>, options: &Options) -> Result<ClientHeader, BuildError> {
    let name =
        optional_header("forwardedHeadersCustomName", &options.forwarded_headers_custom_name)?
            .unwrap_or(FORWARDED_FOR.clone());
    let has_proxies = !options.forwarded_headers_trusted_ips.is_empty();
    let entry = format!("the last entry of `{name}` outside `forwardedHeadersTrustedIPs`");
    context.uses_address(if has_proxies && !is_managed_header(&name) {
        AddressUse::Fixed(format!(
            "{entry} from those and the entry point's proxies (the original: from anybody)"
        ))
    } else {
        AddressUse::Headers(entry)
    });
    Ok(ClientHeader::new(context, name, has_proxies))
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
    client_header: ClientHeader,
    remedy_header: Option<HeaderName>,
    trace_header: Option<HeaderName>,
    known: Lookups<IpAddr, Decided>,
    streams: Arc<Streams>,
}

impl Bouncer {
    /// `None` if the header's entry is no address.
    fn client(&self, request: &Request) -> Option<Client> {
        let (header, sender) = (&self.client_header, real_ip::sender(request));
        let reported = client_address::entries_of(request.headers(), &header.name)
            .filter(|entry| !entry.is_empty())
            .map(client_address::parse)
            .find(|entry| entry.is_none_or(|it| !self.proxies.contains(it)));
        Some(match reported {
            Some(reported) if self.proxies.contains(sender) => reported?.into(),
            Some(reported) => header.client(request, reported?),
            None => {
                let known = real_ip::withheld(request)
                    .unwrap_or_else(|| request.exchange().verified_client());
                Client { address: sender, claimed: (known != sender).then_some(known) }
            }
        })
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
        let client = client.map_or_default(|client| client.to_string());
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
        is_inspected: bool,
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
        let Some(appsec) = self.appsec.as_ref().filter(|_| is_inspected) else { return Ok(None) };
        Ok(match appsec.inspect(request, client).await? {
            Verdict::Pass => None,
            Verdict::Challenge(challenge) => {
                Some(self.mark("challenge", challenge.into_response()))
            }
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

#[async_methods]
impl Middleware for Bouncer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let Some(client) = self.client(&request) else {
            return Ok(because(
                "the forwarded address is invalid",
                self.ban(&request, None, "TECHNICAL_ISSUE"),
            ));
        };
        // AppSec's alerts lead to bans, so it gets the client of an apparent proxy, but not whom a stranger names.
        let mut suspects = client
            .behind_apparent_proxy()
            .into_iter()
            .chain([client.address])
            .chain(client.claimed);
        let inspected = suspects.find(|it| !self.clients.contains(*it));
        for address in client.addresses() {
            if !self.clients.contains(address)
                && let Some(response) =
                    self.check(&mut request, address, inspected == Some(address)).await?
            {
                return Ok(response);
            }
        }
        next.run(request).await
    }
}
