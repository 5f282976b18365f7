//! `PascalMinder/geoblock`: allows or rejects countries, which a header, the local database or a web service reports.

pub(crate) mod addresses;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, StatusCode};
use percent_encoding::percent_decode_str;
use pontoon_async_methods::async_methods;
use pontoon_base::lookups::{Lookups, Table};
use pontoon_config::secret::Mark;
use pontoon_http::geo::{self, Country};
use pontoon_http::networks::Networks;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::{
    BuildError, Middleware, Next, Shared, optional_header, rewrite, source, unavailable,
};
use pontoon_options::options;
use pontoon_upstream::FetchError;
use regex::Regex;
use schemars::JsonSchema;
use serde::Deserialize;

use self::addresses::{Addresses, Strategy};
use crate::client_header::ClientHeader;
use crate::endpoint::{Endpoint, Error};
use crate::special::OWN_LOG;
use crate::special::Special::{self, Cosmetic, Ignored, Protective, Replaced};
use crate::{Adapter, Context, real_ip, respond};

/// Files set `cacheSize` to a few dozen, which only costs calls.
const CACHED_MIN: usize = 100_000;
const CACHED_MAX: usize = 1_000_000;
static CACHED: Table<IpAddr, Result<Country, Arc<Error>>> = Table::empty();
const MONTH: Duration = Duration::from_hours(30 * 24);
/// Stands for an unknown country.
const UNKNOWN: &str = "AA";
const COUNTRY_HEADER: HeaderName = HeaderName::from_static("x-ipcountry");

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    #[schemars(transform = Mark::Url)]
    api: String,
    #[default(750)]
    api_timeout_ms: u32,
    countries: Vec<String>,
    black_list_mode: bool,
    cache_size: usize,
    cache_ttl_seconds: u32,
    force_monthly_update: bool,
    allow_local_requests: bool,
    allow_unknown_countries: bool,
    unknown_country_api_response: String,
    ignore_api_timeout: bool,
    ignore_api_failures: bool,
    add_country_header: bool,
    x_forwarded_for_reverse_proxy: bool,
    allowed_ip_addresses: Vec<String>,
    excluded_path_patterns: Vec<String>,
    ip_geolocation_http_header_field: String,
    redirect_url_if_denied: String,
    http_status_code_denied_request: u16,
}

const SPECIAL: &[Special] = &[
    Ignored(&["logFilePath"], "read rejections from the access log"),
    Ignored(&["blacklist"], "the original ignores it too; use `blackListMode`"),
    Protective(&["blackListMode"]),
    Cosmetic(&[
        "cacheSize",
        "cacheTtlSeconds",
        "forceMonthlyUpdate",
        "httpStatusCodeDeniedRequest",
    ]),
    Replaced(&["log*", "silentStartUp"], OWN_LOG),
    Replaced(&["ipDatabaseCachePath"], "countries are cached in memory"),
];

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(SPECIAL)?;
    if options.countries.is_empty() {
        return Err(BuildError::option("countries", "must list a country"));
    }
    if !options.api.is_empty() && !options.api.contains("{ip}") {
        return Err(BuildError::option("api", "must contain `{ip}`"));
    }
    let timeout = Duration::from_millis(if options.api_timeout_ms == 0 {
        750
    } else {
        options.api_timeout_ms.into()
    });
    let api = (!options.api.is_empty())
        .then(|| Endpoint::new("api", &options.api, timeout))
        .transpose()?;
    let patterns = options
        .excluded_path_patterns
        .iter()
        .map(|pattern| rewrite::compile("excludedPathPatterns", pattern.trim()));
    let strategy = if options.x_forwarded_for_reverse_proxy {
        Strategy::CheckFirst
    } else {
        Strategy::CheckAll
    };
    Ok(Arc::new(Geoblock {
        name: context.core.name.to_owned(),
        api: api.map(Endpoint::following_redirects),
        countries: listed_countries(context, "countries", &options.countries)?,
        allowed: source::networks("allowedIPAddresses", &options.allowed_ip_addresses)?,
        excluded: patterns.collect::<Result<_, _>>()?,
        header: optional_header(
            "ipGeolocationHttpHeaderField",
            &options.ip_geolocation_http_header_field,
        )?
        .map(|name| ClientHeader::new(context, name, false)),
        status: context
            .status("httpStatusCodeDeniedRequest", options.http_status_code_denied_request),
        known: Lookups::new(
            &CACHED,
            options.cache_size.saturating_mul(2).clamp(CACHED_MIN, CACHED_MAX),
        ),
        addresses: Addresses::new(context, &[], strategy, Networks::default())?,
        options,
    }))
}

/// The plugins accept any text, and never match it.
pub(crate) fn listed_countries(
    context: &Context<'_>,
    option: &'static str,
    codes: &[String],
) -> Result<Vec<Country>, BuildError> {
    let (valid, invalid): (Vec<_>, Vec<_>) =
        codes.iter().map(|code| Country::parse(code)).partition(Result::is_ok);
    match invalid.into_iter().find_map(Result::err) {
        Some(error) if valid.is_empty() => {
            return Err(BuildError::option(option, error.to_string()));
        }
        Some(error) => context.warn(&format!("option `{option}`: {error}")),
        None => {}
    }
    Ok(valid.into_iter().flatten().collect())
}

/// The host and the decoded path, which the plugins' patterns match.
pub(crate) fn host_and_path(request: &Request) -> String {
    let path = percent_decode_str(request.uri().path()).decode_utf8_lossy();
    [request.host().unwrap_or_default(), &path].concat()
}

struct Geoblock {
    name: String,
    options: Options,
    api: Option<Endpoint>,
    countries: Vec<Country>,
    allowed: Networks,
    excluded: Vec<Regex>,
    header: Option<ClientHeader>,
    status: StatusCode,
    known: Lookups<IpAddr, Result<Country, Arc<Error>>>,
    addresses: Addresses,
}

impl Geoblock {
    fn is_excluded(&self, request: &Request) -> bool {
        if self.excluded.is_empty() {
            return false;
        }
        let place = host_and_path(request);
        self.excluded.iter().any(|pattern| pattern.is_match(&place))
    }

    /// Only a proxy can report it: a client would name any country.
    fn reported(&self, request: &Request) -> Option<Country> {
        let header = self.header.as_ref().filter(|it| !it.is_distrusted(request))?;
        Country::parse(request.headers().get(&header.name)?.to_str().ok()?).ok()
    }

    async fn fetch(&self, api: &Endpoint, address: IpAddr) -> Result<Country, Error> {
        let answer =
            api.get(&api.base.replacen("{ip}", &address.to_string(), 1), HeaderMap::new()).await?;
        if answer.status() != StatusCode::OK {
            return Err(api.failed(&answer));
        }
        let text = String::from_utf8_lossy(answer.body());
        let code =
            if text.trim() == self.options.unknown_country_api_response { UNKNOWN } else { &text };
        Country::parse(code).map_err(|_error| {
            api.invalid("the response is not a country code; see `unknownCountryApiResponse`")
        })
    }

    /// `Ok(None)` if the lookup has failed, and the options let the request pass then.
    async fn locate(&self, address: IpAddr) -> Result<Option<Country>, Box<Response>> {
        let api = match (geo::COUNTRIES.find(address), &self.api) {
            (Ok(found), _) => return Ok(found.or(Country::parse(UNKNOWN).ok())),
            (Err(missing), None) => return Err(unavailable(missing.to_string()).into()),
            (Err(_), Some(api)) => api,
        };
        let lifetime = match self.options.cache_ttl_seconds {
            0 if self.options.force_monthly_update => MONTH,
            0 => 12 * MONTH,
            seconds => Duration::from_secs(seconds.into()),
        };
        let fetch = async {
            self.fetch(api, address).await.map_or_else(
                |error| (Err(Arc::new(error)), Duration::ZERO),
                |country| (Ok(country), lifetime),
            )
        };
        self.known.get(address, fetch).await.map(Some).or_else(|error| {
            let is_timeout = matches!(*error, Error::Fetch { source: FetchError::Timeout(_), .. });
            if self.options.ignore_api_failures || is_timeout && self.options.ignore_api_timeout {
                respond::log_outage(&self.name, &error);
                return Ok(None);
            }
            Err(respond::outage(&self.name, &error, self.rejection("the country is unknown"))
                .into())
        })
    }

    fn rejection(&self, reason: &'static str) -> Response {
        match self.options.redirect_url_if_denied.as_str() {
            "" => respond::reject(self.status, reason),
            url => respond::redirect(StatusCode::FOUND, url).map(|_| pontoon_http::Body::Empty),
        }
    }

    /// The country of an address that passes, if it is known.
    async fn check(
        &self,
        address: IpAddr,
        reported: Option<Country>,
    ) -> Result<Option<Country>, Box<Response>> {
        let locate =
            async { if reported.is_some() { Ok(reported) } else { self.locate(address).await } };
        if self.allowed.contains(address) {
            return Ok(if self.options.add_country_header && !geo::is_private(address) {
                locate.await.ok().flatten()
            } else {
                None
            });
        }
        if geo::is_private(address) {
            return if self.options.allow_local_requests {
                Ok(None)
            } else {
                Err(self.rejection("local addresses are not allowed").into())
            };
        }
        let is_allowed = |country: Country| {
            self.countries.contains(&country) != self.options.black_list_mode
                || country.as_str() == UNKNOWN && self.options.allow_unknown_countries
        };
        match locate.await? {
            Some(country) if !is_allowed(country) => {
                Err(self.rejection("the client's country is not allowed").into())
            }
            country => Ok(country),
        }
    }
}

#[async_methods]
impl Middleware for Geoblock {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let mut country = None;
        if !self.is_excluded(&request) {
            let Some(addresses) = self.addresses.of(&request) else {
                return Ok(respond::reject(
                    StatusCode::FORBIDDEN,
                    "a forwarded address is invalid, or there are too many",
                ));
            };
            let reported = self.reported(&request);
            for address in addresses.claimed.iter().chain(&addresses.trusted).copied() {
                match self.check(address, reported).await {
                    Ok(found) if addresses.trusted.contains(&address) => {
                        country = found.or(country);
                    }
                    Ok(_) => {}
                    Err(response) => return Ok(*response),
                }
            }
        }
        if self.options.add_country_header {
            real_ip::set(
                &mut request,
                &COUNTRY_HEADER,
                country.and_then(|country| respond::header_value(country.as_str())),
            );
        }
        next.run(request).await
    }
}
