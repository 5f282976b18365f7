//! `nscuro/traefik-plugin-geoblock` and its fork: countries from a database, which here is Pontoon's own.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_config::value::Secret;
use pontoon_http::geo::{self, Country, Missing};
use pontoon_http::networks::Networks;
use pontoon_middleware::{BuildError, Shared, reject_status, source, unavailable};
use schemars::JsonSchema;
use serde::Deserialize;
use subtle::ConstantTimeEq as _;

use crate::geoblock::{addresses, listed_countries};
use crate::{Adapter, Context, respond, wrap};

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    enabled: bool,
    allowed_countries: Vec<String>,
    blocked_countries: Vec<String>,
    allowed_ip_blocks: Vec<String>,
    blocked_ip_blocks: Vec<String>,
    default_allow: bool,
    allow_private: bool,
    disallowed_status_code: u16,
    ban_html_file_path: String,
    bypass_headers: BTreeMap<String, Secret>,
}

struct Lists {
    /// Allowed, and blocked.
    countries: [Vec<Country>; 2],
    networks: [Networks; 2],
    default_allow: bool,
    allow_private: bool,
}

impl Lists {
    /// The longest network decides, and only then the country.
    fn allow(&self, address: IpAddr) -> Result<bool, Missing> {
        let longest = |networks: &Networks| {
            networks
                .as_slice()
                .iter()
                .filter(|it| it.contains(&address))
                .map(ipnet::IpNet::prefix_len)
                .max()
        };
        if self.networks.iter().any(|networks| networks.contains(address)) {
            let [allowed, blocked] = self.networks.each_ref().map(longest);
            return Ok(allowed >= blocked);
        }
        if geo::is_private(address) {
            return Ok(self.allow_private);
        }
        let [allowed, blocked] = &self.countries;
        Ok(geo::COUNTRIES.find(address)?.map_or(self.default_allow, |it| {
            allowed.contains(&it) || self.default_allow && !blocked.contains(&it)
        }))
    }
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(&["log", "database", "baniferror"])?;
    if !options.enabled {
        context.warn_if_enabled_is_omitted();
        return Ok(wrap::nothing());
    }
    if let Err(missing) = geo::COUNTRIES.check() {
        context
            .warn(&format!("`databaseFilePath` is not read, and requests get 503 while {missing}"));
    }
    let lists = Lists {
        countries: [
            listed_countries(context, "allowedCountries", &options.allowed_countries)?,
            listed_countries(context, "blockedCountries", &options.blocked_countries)?,
        ],
        networks: [
            source::networks("allowedIPBlocks", &options.allowed_ip_blocks)?,
            source::networks("blockedIPBlocks", &options.blocked_ip_blocks)?,
        ],
        default_allow: options.default_allow,
        allow_private: options.allow_private,
    };
    let (status, page) = (
        reject_status(options.disallowed_status_code)?,
        context.text_or_file("banHtmlFilePath", "", &options.ban_html_file_path)?,
    );
    Ok(wrap::requests(move |request| {
        let is_given = |name: &str, secret: &str| {
            request
                .headers()
                .get(name)
                .is_some_and(|it| it.as_bytes().ct_eq(secret.as_bytes()).into())
        };
        if options
            .bypass_headers
            .iter()
            .any(|(name, secret)| !secret.is_empty() && is_given(name, secret.expose()))
        {
            return None;
        }
        let Some(addresses) = addresses(request) else {
            return Some(respond::reject(status, "a forwarded address is invalid"));
        };
        addresses.into_iter().find_map(|address| match lists.allow(address) {
            Ok(true) => None,
            Ok(false) if page.is_empty() => {
                Some(respond::reject(status, "the client's country or network is not allowed"))
            }
            Ok(false) => {
                let country = geo::COUNTRIES.get(address);
                let page = page
                    .replace("{{.IP}}", &address.to_string())
                    .replace("{{.Country}}", country.as_ref().map_or("", Country::as_str));
                Some(respond::page(status, respond::HTML, page))
            }
            Err(missing) => Some(unavailable(missing.to_string())),
        })
    }))
}
