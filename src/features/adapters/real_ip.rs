//! The plugins that take the client's address from a header of a proxy in front.
//!
//! Where the sender is verified, the address also becomes the client's for logs, the firewall, bans and allow lists.

use std::net::IpAddr;
use std::sync::LazyLock;

use http::{HeaderName, HeaderValue, StatusCode};
use pontoon_bans::Bans;
use pontoon_config::secret::Mark;
use pontoon_http::client_address::{self, FORWARDED_FOR};
use pontoon_http::networks::{self, Networks};
use pontoon_http::{Request, geo};
use pontoon_middleware::claimed::{Names, claim};
use pontoon_middleware::{BuildError, Shared, optional_header, source};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use subtle::ConstantTimeEq as _;

use crate::{Adapter, Context, respond, wrap};

pub(crate) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const CONNECTING_IP: HeaderName = HeaderName::from_static("cf-connecting-ip");
const VISITOR: HeaderName = HeaderName::from_static("cf-visitor");
const IS_TRUSTED: HeaderName = HeaderName::from_static("x-is-trusted");

/// As published at <https://www.cloudflare.com/ips/>.
pub(crate) static CLOUDFLARE: LazyLock<Networks> = LazyLock::new(|| {
    let ranges = "103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14 108.162.192.0/18 131.0.72.0/22 \
        141.101.64.0/18 162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20 197.234.240.0/22 \
        198.41.128.0/17 2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 2a06:98c0::/29 2c0f:f248::/32";
    ranges
        .split(' ')
        .map(|range| networks::network(range).expect("the list is a constant"))
        .collect()
});

/// The networks of an option, and those of Cloudflare if wanted.
pub(crate) fn trusted(
    option: &'static str,
    listed: &[String],
    with_cloudflare: bool,
) -> Result<Networks, BuildError> {
    let listed = source::networks(option, listed)?;
    Ok(listed
        .as_slice()
        .iter()
        .chain(CLOUDFLARE.as_slice().iter().filter(|_| with_cloudflare))
        .copied()
        .collect())
}

pub(crate) fn sender(request: &Request) -> IpAddr {
    request.exchange().connection.remote.ip().to_canonical()
}

/// Whether the sender is a proxy that an entry point trusts, or that a real-IP plugin has verified.
pub(crate) fn is_from_proxy(request: &Request, bans: &Bans) -> bool {
    bans.is_trusted_proxy(sender(request)) || request.exchange().forwarded_client().is_some()
}

/// The first entry of a header, if that is an address.
pub(crate) fn address_in(request: &Request, name: &HeaderName) -> Option<IpAddr> {
    client_address::parse(client_address::entries_of(request.headers(), name).last()?)
}

/// Sets a header, or removes it, with the aliases under which a client could send it.
pub(crate) fn set(request: &mut Request, name: &HeaderName, value: Option<HeaderValue>) {
    claim(request, &Names::from(name.clone()), |headers| {
        headers.extend(value.map(|value| (name.clone(), value)));
    });
}

pub(crate) fn set_address(request: &mut Request, name: &HeaderName, address: IpAddr) {
    set(request, name, HeaderValue::try_from(address.to_string()).ok());
}

/// Makes `client` the request's, as a verified proxy has reported it.
pub(crate) fn adopt(request: &mut Request, client: IpAddr) {
    request.exchange().name_client(client);
    set_address(request, &REAL_IP, client);
    set_address(request, &FORWARDED_FOR, client);
}

/// Takes the scheme from `CF-Visitor`. False if that header is malformed.
pub(crate) fn adopt_scheme(request: &mut Request) -> bool {
    let Some(visitor) = request.headers().get(VISITOR) else { return true };
    let Ok(visitor) = serde_json::from_slice::<serde_json::Value>(visitor.as_bytes()) else {
        return false;
    };
    if let Some(scheme) = ["http", "https", "ws", "wss"]
        .into_iter()
        .find(|scheme| visitor.get("scheme").is_some_and(|it| it == scheme))
    {
        set(
            request,
            &HeaderName::from_static("x-forwarded-proto"),
            Some(HeaderValue::from_static(scheme)),
        );
    }
    true
}

/// For a sender that is not trusted.
pub(crate) fn distrust(request: &mut Request) {
    let client = request.exchange().client();
    set_address(request, &REAL_IP, client);
    set(request, &CONNECTING_IP, None);
    set(request, &VISITOR, None);
}

fn mark(request: &mut Request, verdict: &'static str) {
    set(request, &IS_TRUSTED, Some(HeaderValue::from_static(verdict)));
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Warp {
    trustip: Vec<String>,
    disable_default: bool,
    disable_default_cf_ips: bool,
}

pub(crate) const CLOUDFLARE_WARP: Adapter = Adapter::new::<Warp>(cloudflare_warp);

/// `cloudflarewarp`
fn cloudflare_warp(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Warp = context.options(&[])?;
    let trusted = trusted(
        "trustip",
        &options.trustip,
        !options.disable_default && !options.disable_default_cf_ips,
    )?;
    Ok(wrap::requests(move |request| {
        if !trusted.contains(sender(request)) {
            distrust(request);
            mark(request, "no");
        } else if adopt_scheme(request) {
            if let Some(client) = address_in(request, &CONNECTING_IP) {
                adopt(request, client);
            }
            mark(request, "yes");
        } else {
            mark(request, "danger");
        }
        None
    }))
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct CloudflareOnly {
    trusted_cidrs: Vec<String>,
    allowed_cidrs: Vec<String>,
    #[default(true)]
    overwrite_request_header: bool,
    append_x_forwarded_for: bool,
}

/// The sender, and the entries of `X-Forwarded-For` that trusted proxies vouch for.
fn hops(request: &Request) -> Vec<IpAddr> {
    let (mut hops, client) = (vec![sender(request)], request.exchange().client());
    for hop in client_address::entries(request.headers()).map_while(client_address::parse) {
        if hops.last() == Some(&client) {
            break;
        }
        hops.push(hop);
    }
    hops
}

pub(crate) const CLOUDFLARE_ONLY: Adapter = Adapter::new::<CloudflareOnly>(cloudflare_only);

/// `agence-gaya/traefik-plugin-cloudflare`
fn cloudflare_only(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: CloudflareOnly = context.options(&["debug", "refreshinterval"])?;
    let trusted =
        trusted("trustedCIDRs", &options.trusted_cidrs, options.trusted_cidrs.is_empty())?;
    let allowed = source::networks("allowedCIDRs", &options.allowed_cidrs)?;
    Ok(wrap::requests(move |request| {
        let hops = hops(request);
        if !hops.iter().any(|hop| trusted.contains(*hop)) {
            let is_allowed = hops.iter().any(|hop| allowed.contains(*hop));
            return (!is_allowed).then(|| {
                respond::reject(StatusCode::FORBIDDEN, "the request does not come from Cloudflare")
            });
        }
        if options.overwrite_request_header {
            let Some(client) = address_in(request, &CONNECTING_IP) else {
                return Some(respond::reject(
                    StatusCode::BAD_REQUEST,
                    "CF-Connecting-IP holds no address",
                ));
            };
            let before = request
                .headers()
                .get(&FORWARDED_FOR)
                .filter(|_| options.append_x_forwarded_for)
                .cloned();
            adopt_scheme(request);
            adopt(request, client);
            if let Some(before) = before {
                set(
                    request,
                    &FORWARDED_FOR,
                    HeaderValue::from_bytes(
                        &[format!("{client}, ").as_bytes(), before.as_bytes()].concat(),
                    )
                    .ok(),
                );
            }
        }
        None
    }))
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct FirstHeader {
    #[default(true)]
    thrust_local: bool,
    #[default(true)]
    thrust_cloud_flare: bool,
    thrust_edge_one: bool,
    trusted_ips: Vec<String>,
    deny_untrusted: bool,
}

pub(crate) const FIRST_HEADER: Adapter = Adapter::new::<FirstHeader>(first_header);

/// `zekihan/traefik-real-ip`
fn first_header(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: FirstHeader = context.options(&["log"])?;
    if options.thrust_edge_one {
        context.warn("`thrustEdgeOne` has no effect: list those networks in `trustedIPs`");
    }
    let listed = trusted("trustedIPs", &options.trusted_ips, options.thrust_cloud_flare)?;
    let names = [
        CONNECTING_IP,
        HeaderName::from_static("eo-connecting-ip"),
        REAL_IP,
        FORWARDED_FOR.clone(),
    ];
    Ok(wrap::requests(move |request| {
        let sender = sender(request);
        if !(listed.contains(sender) || options.thrust_local && geo::is_private(sender)) {
            distrust(request);
            mark(request, "no");
            return options.deny_untrusted.then(|| {
                respond::reject(StatusCode::FORBIDDEN, "the sender is not a trusted proxy")
            });
        }
        // The entry point sets `X-Real-Ip` to the sender where that has sent none.
        let client = names
            .iter()
            .filter_map(|name| address_in(request, name))
            .find(|it| *it != sender)
            .unwrap_or(sender);
        // Behind address translation every client has a private address, so that alone verifies nothing.
        if listed.contains(sender) {
            request.exchange().name_client(client);
        }
        set_address(request, &REAL_IP, client);
        set_address(request, &FORWARDED_FOR, client);
        mark(request, "yes");
        None
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OutsideNetworks {
    excludednets: Vec<String>,
}

pub(crate) const OUTSIDE_NETWORKS: Adapter = Adapter::new::<OutsideNetworks>(outside_networks);

/// `soulbalz/traefik-real-ip`
fn outside_networks(context: &Context<'_>) -> Result<Shared, BuildError> {
    let excluded =
        source::networks("excludednets", &context.options::<OutsideNetworks>(&[])?.excludednets)?;
    Ok(wrap::requests(move |request| {
        let is_verified =
            excluded.contains(sender(request)) || CLOUDFLARE.contains(sender(request));
        let outside = client_address::entries(request.headers())
            .map_while(client_address::parse)
            .find(|hop| !excluded.contains(*hop));
        if let Some(client) = outside {
            if is_verified {
                request.exchange().name_client(client);
            }
            set_address(request, &REAL_IP, client);
        } else if let Some(client) = address_in(request, &CONNECTING_IP).filter(|_| is_verified) {
            adopt(request, client);
        }
        None
    }))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ByMarker {
    proxy: Vec<Marker>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Marker {
    proxy_headername: String,
    #[schemars(transform = Mark::Private)]
    proxy_headervalue: String,
    real_ip: String,
    overwrite_xff: bool,
}

pub(crate) const BY_MARKER: Adapter = Adapter::new::<ByMarker>(by_marker);

/// `Paxxs/traefik-get-real-ip`
fn by_marker(context: &Context<'_>) -> Result<Shared, BuildError> {
    let parse = |marker: Marker| {
        if marker.proxy_headervalue.is_empty() {
            context.warn("an entry without `proxyHeadervalue` matches no request");
        }
        let name = optional_header("proxyHeadername", marker.proxy_headername.trim_matches('*'))?;
        let source =
            optional_header("realIP", &marker.real_ip)?.filter(|_| marker.real_ip != "RemoteAddr");
        Ok((name, source, marker))
    };
    let markers = context
        .options::<ByMarker>(&["enablelog"])?
        .proxy
        .into_iter()
        .map(parse)
        .collect::<Result<Vec<_>, BuildError>>()?;
    Ok(wrap::requests(move |request| {
        let (client, marker) = markers.iter().find_map(|(name, source, marker)| {
            let given = name.as_ref().and_then(|name| request.headers().get(name));
            let is_marked = given.is_some_and(|value| {
                !value.is_empty()
                    && bool::from(value.as_bytes().ct_eq(marker.proxy_headervalue.as_bytes()))
            });
            let client =
                source.as_ref().map_or(Some(sender(request)), |name| address_in(request, name))?;
            (is_marked || marker.proxy_headervalue == "*").then_some((client, marker))
        })?;
        if marker.proxy_headervalue != "*" {
            request.exchange().name_client(client);
        }
        set_address(request, &REAL_IP, client);
        if marker.overwrite_xff {
            set_address(request, &FORWARDED_FOR, client);
        }
        None
    }))
}
