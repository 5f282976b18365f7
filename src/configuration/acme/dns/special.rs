//! Providers that need more than a key: maps their variables to the client's settings.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dns_update::providers::bluecatv2::BluecatV2Config;
use dns_update::providers::edgedns::EdgeDnsConfig;
use dns_update::providers::infoblox::InfobloxConfig;
use dns_update::providers::joker::JokerAuth;
use dns_update::providers::oraclecloud::OracleCloudConfig;
use dns_update::providers::volcengine::VolcengineConfig;
use dns_update::providers::yandexcloud::YandexCloudConfig;
use dns_update::{DnsUpdater, Error, Result};
use http::Method;

use super::api::Api;
use super::library::{ClientPerChange, Updates};
use super::rest;
use super::variables::{Terms, Variables};
use super::{Records, described};

type Limit = Option<Duration>;
type Built = std::result::Result<Box<dyn Records>, String>;

pub(super) fn alidns(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let (key, secret) = (v.need("ALICLOUD_ACCESS_KEY"), v.need("ALICLOUD_SECRET_KEY"));
    let (region, token) = (v.optional("ALICLOUD_REGION_ID"), v.optional("ALICLOUD_SECURITY_TOKEN"));
    DnsUpdater::new_alidns(key, secret, region, token, v.optional("ALICLOUD_LINE"), limit)
}

pub(super) fn bluecatv2(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    DnsUpdater::new_bluecatv2(BluecatV2Config {
        server_url: v.need("BLUECATV2_SERVER_URL"),
        username: v.need("BLUECATV2_USERNAME"),
        password: v.need("BLUECATV2_PASSWORD"),
        config_name: v.need("BLUECATV2_CONFIG_NAME"),
        view_name: v.need("BLUECATV2_VIEW_NAME"),
        skip_deploy: v.is_true("BLUECATV2_SKIP_DEPLOY"),
        request_timeout: limit,
    })
}

pub(super) fn cloudns(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let sub = v.optional("CLOUDNS_SUB_AUTH_ID");
    let id = if sub.is_some() { None } else { Some(v.need("CLOUDNS_AUTH_ID")) };
    DnsUpdater::new_cloudns(id, sub, v.need("CLOUDNS_AUTH_PASSWORD"), limit)
}

/// From variables, or from the file that Akamai's own programs read.
pub(super) fn edgedns(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let section = v.public("AKAMAI_EDGERC_SECTION").unwrap_or_else(|| "default".to_owned());
    let file = v.content("AKAMAI_EDGERC").unwrap_or_default();
    let of_file = |key: &str| {
        let mut lines = file.lines().map(str::trim).skip_while(|line| {
            line.trim_matches(['[', ']']).trim() != section || !line.starts_with('[')
        });
        lines.next()?;
        let lines = lines.take_while(|line| !line.starts_with('['));
        let mut pairs = lines.filter_map(|line| line.split_once('='));
        pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().to_owned())
    };
    let value = |name: &str, key: &str| v.optional(name).or_else(|| of_file(key));
    let need = |name: &str, key: &str| value(name, key).unwrap_or_else(|| v.need(name));
    let host = need("AKAMAI_HOST", "host");
    DnsUpdater::new_edgedns(EdgeDnsConfig {
        host: host.trim_start_matches("https://").trim_end_matches('/').to_owned(),
        client_token: need("AKAMAI_CLIENT_TOKEN", "client_token"),
        client_secret: need("AKAMAI_CLIENT_SECRET", "client_secret"),
        access_token: need("AKAMAI_ACCESS_TOKEN", "access_token"),
        account_switch_key: value("AKAMAI_ACCOUNT_SWITCH_KEY", "account_key"),
        request_timeout: limit,
    })
}

/// With `DNSIMPLE_ACCOUNT_ID`, or with the account that the token is for.
pub(super) fn dnsimple(v: &Variables, terms: &Terms) -> Built {
    let Some(account) = v.public("DNSIMPLE_ACCOUNT_ID") else {
        return Ok(rest::records(&described::DNSIMPLE, v, terms));
    };
    let token = v.need("DNSIMPLE_OAUTH_TOKEN");
    let updater = DnsUpdater::new_dnsimple(token, account, Some(terms.limit));
    let updater = updater.map_err(|error| error.to_string())?;
    Ok(Box::new(Updates::new(updater, terms.ttl)))
}

/// The API requires the client's address. Without `NAMECHEAP_CLIENT_IP`, it is fetched from Namecheap.
pub(super) fn namecheap(v: &Variables, terms: &Terms) -> Built {
    const IP_SERVICE_URL: &str = "https://dynamicdns.park-your-domain.com";
    if v.is_true("NAMECHEAP_SANDBOX") {
        return Err(
            "NAMECHEAP_SANDBOX is not supported: its records are not published in DNS".to_owned()
        );
    }
    let (user, key) = (v.need("NAMECHEAP_API_USER"), v.need("NAMECHEAP_API_KEY"));
    let (known, limit) = (v.public("NAMECHEAP_CLIENT_IP"), terms.limit);
    let ip_service = Arc::new(Api::new(IP_SERVICE_URL, limit, &[]));
    let make = move || {
        let (user, key, known, ip_service) =
            (user.clone(), key.clone(), known.clone(), ip_service.clone());
        async move {
            let address = if let Some(address) = known {
                address
            } else {
                let response = ip_service.text(Method::GET, "/getip", "", String::new()).await;
                let response = response.map_err(|refused| {
                    let why = String::from(refused);
                    format!("cannot determine the public address; set NAMECHEAP_CLIENT_IP: {why}")
                })?;
                response.trim().to_owned()
            };
            let updater = DnsUpdater::new_namecheap(user, key, address, None::<&str>, Some(limit));
            updater.map_err(|error| error.to_string())
        }
    };
    Ok(Box::new(ClientPerChange { make, ttl: terms.ttl }))
}

/// `HURRICANE_TOKENS`: `DOMAIN:TOKEN` and more of them after commas.
pub(super) fn hurricane(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let tokens = v.need("HURRICANE_TOKENS");
    let pairs = tokens.split(',').filter_map(|pair| pair.trim().split_once(':'));
    let tokens: HashMap<_, _> =
        pairs.map(|(domain, token)| (domain.to_owned(), token.to_owned())).collect();
    DnsUpdater::new_hurricane(tokens, limit)
}

pub(super) fn infoblox(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    if v.public("INFOBLOX_SSL_VERIFY").is_some_and(|value| value == "false") {
        let remedy = "INFOBLOX_SSL_VERIFY=false is not supported: set SSL_CERT_FILE to the CA of the appliance's certificate";
        return Err(Error::Client(remedy.to_owned()));
    }
    DnsUpdater::new_infoblox(InfobloxConfig {
        host: v.need("INFOBLOX_HOST"),
        port: v.optional("INFOBLOX_PORT"),
        username: v.need("INFOBLOX_USERNAME"),
        password: v.need("INFOBLOX_PASSWORD"),
        wapi_version: v.optional("INFOBLOX_WAPI_VERSION"),
        dns_view: v.optional("INFOBLOX_DNS_VIEW"),
        request_timeout: limit,
    })
}

pub(super) fn cpanel(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    if v.public("CPANEL_MODE").is_some_and(|mode| mode != "cpanel") {
        let remedy = "CPANEL_MODE: only `cpanel` is supported: use the token of the cPanel account that has the zone";
        return Err(Error::Client(remedy.to_owned()));
    }
    let (url, user) = (v.need("CPANEL_BASE_URL"), v.need("CPANEL_USERNAME"));
    DnsUpdater::new_cpanel(url, user, v.need("CPANEL_TOKEN"), limit)
}

pub(super) fn inwx(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    if v.optional("INWX_SHARED_SECRET").is_some() {
        let remedy = "INWX_SHARED_SECRET: a second factor is not supported: use a sub-account for DNS without one";
        return Err(Error::Client(remedy.to_owned()));
    }
    let (user, password) = (v.need("INWX_USERNAME"), v.need("INWX_PASSWORD"));
    DnsUpdater::new_inwx(user, password, v.is_true("INWX_SANDBOX"), limit)
}

/// `JOKER_API_MODE`: `DMAPI`, or `SVC` with the credentials that a domain has for dynamic DNS.
pub(super) fn joker(v: &Variables, terms: &Terms) -> Built {
    if is_joker_svc(v) {
        return Ok(rest::records(&described::JOKER, v, terms));
    }
    let credentials = match v.optional("JOKER_USERNAME").zip(v.optional("JOKER_PASSWORD")) {
        Some((user, password)) => JokerAuth::username_password(user, password),
        None => JokerAuth::api_key(v.need("JOKER_API_KEY")),
    };
    let updater = DnsUpdater::new_joker(credentials, Some(terms.limit));
    let updater = updater.map_err(|error| error.to_string())?;
    Ok(Box::new(Updates::new(updater, terms.ttl)))
}

/// Joker's dynamic DNS replaces the value of a name; its other API adds to them.
pub(super) fn is_joker_svc(v: &Variables) -> bool {
    v.public("JOKER_API_MODE").is_some_and(|mode| mode.eq_ignore_ascii_case("SVC"))
}

/// Accepts lego's current and former variable names.
pub(super) fn oraclecloud(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let key = v.content("OCI_PRIVATE_KEY_PATH");
    let key = key.unwrap_or_else(|| v.first(&["OCI_PRIVKEY", "OCI_PRIVATE_KEY_PATH"]));
    DnsUpdater::new_oraclecloud(OracleCloudConfig {
        tenancy_ocid: v.need("OCI_TENANCY_OCID"),
        user_ocid: v.need("OCI_USER_OCID"),
        fingerprint: v.first(&["OCI_FINGERPRINT", "OCI_PUBKEY_FINGERPRINT"]),
        private_key_pem: key,
        private_key_password: v.any(&["OCI_PRIVATE_KEY_PASSWORD", "OCI_PRIVKEY_PASS"]),
        region: v.need("OCI_REGION"),
        compartment_ocid: v.need("OCI_COMPARTMENT_OCID"),
        request_timeout: limit,
    })
}

pub(super) fn tencentcloud(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let (id, key) = (v.need("TENCENTCLOUD_SECRET_ID"), v.need("TENCENTCLOUD_SECRET_KEY"));
    let token = v.optional("TENCENTCLOUD_SESSION_TOKEN");
    DnsUpdater::new_tencentcloud(id, key, v.optional("TENCENTCLOUD_REGION"), token, limit)
}

pub(super) fn transip(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    let key = v.content("TRANSIP_PRIVATE_KEY_PATH");
    let key = key.unwrap_or_else(|| v.need("TRANSIP_PRIVATE_KEY_PATH"));
    DnsUpdater::new_transip(v.need("TRANSIP_ACCOUNT_NAME"), key, false, limit)
}

pub(super) fn volcengine(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    DnsUpdater::new_volcengine(VolcengineConfig {
        access_key: v.need("VOLC_ACCESSKEY"),
        secret_key: v.need("VOLC_SECRETKEY"),
        region: v.optional("VOLC_REGION"),
        host: v.optional("VOLC_HOST"),
        scheme: v.optional("VOLC_SCHEME"),
        request_timeout: limit,
    })
}

pub(super) fn yandexcloud(v: &Variables, limit: Limit) -> Result<DnsUpdater> {
    DnsUpdater::new_yandexcloud(YandexCloudConfig {
        iam_token_b64: v.need("YANDEX_CLOUD_IAM_TOKEN"),
        folder_id: v.need("YANDEX_CLOUD_FOLDER_ID"),
        request_timeout: limit,
    })
}
