//! An account's session with a CA. It wraps instant-acme, and adds the few requests that the crate lacks.
//!
//! - instant-acme does not expose raw responses. The session's HTTP client ([`SessionClient`]) keeps the last
//!   successful one, from which this module reads headers such as `Location` and `Link`, and bodies that instant-acme
//!   cannot parse.
//! - instant-acme signs only with P-256 keys. For an account from Traefik, which has an RSA key, it gets a throwaway
//!   key, and the HTTP client signs each request again with the RSA key.
//! - Only the cluster's leader orders certificates. A new leader resumes the orders of its predecessor, and may have to
//!   search the account's orders for them.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::Response;
use http::header::LOCATION;
use instant_acme::{
    Account, CertificateIdentifier, ChallengeHandle, ExternalAccountKey, Identifier, NewAccount,
    NewOrder, Order, OrderStatus, RetryPolicy, RevocationReason, RevocationRequest,
};
use pontoon_config::value::Secret;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::{Error, ProblemDetails};
use super::http_client::{CaClient, SessionClient, links};
use super::keys::KeyError;
use super::list::{OpenOrder, OrderList};
use super::options::{Acme, Eab};
use super::renewal_info;
use super::rsa::RsaKey;
use super::state;

/// A CA may reject a nonce at any time (RFC 8555 §6.5). instant-acme's three attempts are too few for Pebble, which can
/// be configured to reject every third nonce.
pub(super) const NONCE_TRIES: usize = 6;
/// The maximum number of alternate chains to fetch.
const CHAINS_MAX: usize = 8;
/// The maximum number of pages of the order list to search.
const PAGES_MAX: usize = 20;
/// The initial polling delay, unless the CA specifies one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Retries a request that failed only because of its nonce, and so had no effect.
macro_rules! retry_bad_nonce {
    ($call:expr) => {{
        let mut tries = 0;
        loop {
            tries += 1;
            match $call.await.map_err($crate::error::Error::from) {
                Err(error)
                    if tries < $crate::session::NONCE_TRIES && error.kind() == "badNonce" => {}
                result => break result,
            }
        }
    }};
}
pub(super) use retry_bad_nonce;

/// An account's session with its CA.
pub(crate) struct Session {
    account: Account,
    client: SessionClient,
    /// The cached list of the account's orders, shared by its sessions.
    list: Arc<OrderList>,
    /// The key of an account that was imported from Traefik; see [`super::rsa`].
    rsa: Option<Arc<RsaKey>>,
}

impl Session {
    /// Opens a session with a stored account.
    pub(crate) async fn restore(
        ca_client: Arc<CaClient>,
        list: Arc<OrderList>,
        stored: &state::Account,
    ) -> Result<Self, Error> {
        let key = BASE64_STANDARD.decode(stored.key.expose());
        let key = key.map_err(|_error| KeyError::Account)?;
        let rsa = RsaKey::read(&key).map(Arc::new);
        let key = match rsa {
            // instant-acme cannot use an RSA key, so it gets a throwaway key, whose signatures the client replaces.
            Some(_) => {
                let (_key, throwaway_pkcs8) = instant_acme::Key::generate_pkcs8()?;
                throwaway_pkcs8
            }
            None => PrivatePkcs8KeyDer::from(key),
        };

        let client = SessionClient::new(ca_client, rsa.clone());
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let account = builder.from_parts(stored.url.clone(), key, stored.directory.clone());
        Ok(Self { account: account.await?, client, list, rsa })
    }

    /// Registers an account, and also returns the data to store. `eab` binds it to an existing external account.
    pub(crate) async fn register(
        ca_client: Arc<CaClient>,
        list: Arc<OrderList>,
        directory: &str,
        options: &Acme,
        eab: Option<&Eab>,
    ) -> Result<(Self, state::Account), Error> {
        let contact = contact(&options.email);
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let new_account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let binding = eab.map(decode_binding_key).transpose()?;

        let client = SessionClient::new(ca_client, None);
        let (account, credentials) =
            retry_bad_nonce!(Account::builder_with_http(Box::new(client.clone())).create(
                &new_account,
                directory.to_owned(),
                binding.as_ref()
            ))?;

        let key = BASE64_STANDARD.encode(credentials.private_key().secret_pkcs8_der());
        let stored = state::Account {
            directory: directory.to_owned(),
            url: account.id().to_owned(),
            email: options.email.clone(),
            key: key.into(),
            next_key: None,
        };
        Ok((Self { account, client, list, rsa: None }, stored))
    }

    /// Updates the contact address. An empty one removes it.
    pub(crate) async fn update_contact(&self, email: &str) -> Result<(), Error> {
        let contact = contact(email);
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        retry_bad_nonce!(self.account.update_contacts(&contact))
    }

    /// The key authorization for a challenge.
    pub(crate) fn key_authorization_for(&self, challenge: &ChallengeHandle<'_>) -> String {
        match &self.rsa {
            Some(key) => key.authorization(&challenge.token),
            None => challenge.key_authorization().as_str().to_owned(),
        }
    }

    /// Places an order. `replaces` is the identifier of the certificate that it renews (RFC 9773 §5). If the CA rejects
    /// that reference, the order is placed again without it.
    pub(crate) async fn place_order(
        &self,
        names: &[String],
        profile: &str,
        replaces: Option<&str>,
    ) -> Result<Order, Error> {
        // Fail early if the configured certificate profile is not among those that the CA lists.
        let offered: Vec<&str> = self.account.profiles().map(|profile| profile.name).collect();
        if !profile.is_empty() && !offered.is_empty() && !offered.contains(&profile) {
            let offered = offered.join("`, `");
            return Err(Error::Profile { profile: profile.to_owned(), offered });
        }

        let identifiers: Vec<Identifier> = names.iter().map(|name| identifier(name)).collect();
        let mut replaces = replaces.and_then(parse_certificate_identifier);
        loop {
            self.client.clear_last_response();
            let order_request = order_request(&identifiers, profile, replaces.clone());
            match retry_bad_nonce!(self.account.new_order(&order_request)) {
                Ok(order) => return Ok(order),
                Err(error) if replaces.is_some() && may_reject_replaces_field(&error) => {
                    replaces = None;
                }
                // If the response has a `Location`, the order exists, although instant-acme could not accept the
                // response.
                Err(error) => match location(&self.client.last_response()) {
                    Some(url) => return self.fetch_order(&url).await,
                    None => return Err(error),
                },
            }
        }
    }

    /// Fetches an existing order by its URL.
    pub(crate) async fn fetch_order(&self, url: &str) -> Result<Order, Error> {
        retry_bad_nonce!(self.account.order(url.to_owned()))
    }

    /// Finds the account's open order for exactly these names, if the CA lists orders (RFC 8555 §7.1.2.1). An earlier
    /// leader may have stopped before it stored the URL.
    pub(crate) async fn find_open_order(&self, names: &[String]) -> Result<Option<Order>, Error> {
        match self.list.find(names, || self.open_orders()).await? {
            Some(url) => self.fetch_order(&url).await.map(Some),
            None => Ok(None),
        }
    }

    /// Fetches the orders of the account that may still lead to a certificate.
    async fn open_orders(&self) -> Result<Vec<OpenOrder>, Error> {
        #[derive(Deserialize)]
        struct AccountObject {
            #[serde(default)]
            orders: String,
        }
        #[derive(Deserialize)]
        struct Page {
            orders: Vec<String>,
        }

        // The account object has the URL of the first page of its orders.
        let url = self.account.id();
        let account: AccountObject = parse_json(url, &self.fetch_raw(url).await?)?;
        let mut next = Some(account.orders).filter(|url| !url.is_empty());
        let mut open = Vec::new();
        for _ in 0..PAGES_MAX {
            let Some(url) = next else { break };
            let response = self.fetch_raw(&url).await?;
            let page: Page = parse_json(&url, &response)?;
            for url in page.orders {
                let mut order = self.fetch_order(&url).await?;
                // The raw response has the order's names.
                let OrderObject { identifiers } = parse_json(&url, &self.client.last_response())?;
                if can_still_issue(order.state().status) {
                    let names =
                        identifiers.into_iter().map(|identifier| identifier.value).collect();
                    open.push(OpenOrder { url, names });
                }
            }
            next = links(response.headers(), "next").into_iter().next();
        }
        Ok(open)
    }

    /// Fetches a resource for which instant-acme has no method, by requesting it as if it were an order. instant-acme
    /// may fail to parse the response, but that does not matter, because the client keeps the raw one.
    async fn fetch_raw(&self, url: &str) -> Result<Response<Bytes>, Error> {
        match self.fetch_order(url).await {
            Ok(_) | Err(Error::Client(instant_acme::Error::Json(_))) => {
                Ok(self.client.last_response())
            }
            Err(error) => Err(error),
        }
    }

    /// Waits for the certificate of an order, and returns its chain in PEM. If the default chain fails `is_preferred`,
    /// the alternate chains are tried; if none passes, the default is returned.
    pub(crate) async fn download_chain(
        &self,
        order: &mut Order,
        timeout: Duration,
        is_preferred: impl Fn(&str) -> bool,
    ) -> Result<String, Error> {
        let chain = match order.state().status {
            OrderStatus::Valid => retry_bad_nonce!(order.certificate())?.unwrap_or_default(),
            _ => retry_bad_nonce!(order.poll_certificate(&poll_policy(timeout)))?,
        };
        if is_preferred(&chain) {
            return Ok(chain);
        }

        let alternate_urls = links(self.client.last_response().headers(), "alternate");
        for url in alternate_urls.iter().take(CHAINS_MAX) {
            let alternate = self.fetch_raw(url).await?;
            if let Ok(alternate) = str::from_utf8(alternate.body())
                && is_preferred(alternate)
            {
                return Ok(alternate.to_owned());
            }
        }
        Ok(chain)
    }

    /// Fetches a certificate's renewal information (RFC 9773).
    pub(crate) async fn fetch_renewal_info(&self, identifier: &str) -> renewal_info::Response {
        use renewal_info::Response::{LongTermError, TemporaryError, Unsupported, Window};
        let Some(identifier) = parse_certificate_identifier(identifier) else { return Unsupported };
        let to_unsigned = |seconds: i64| u64::try_from(seconds).unwrap_or_default();
        match self.account.renewal_info(&identifier).await.map_err(Error::from) {
            Ok((info, retry_after)) => Window {
                start: to_unsigned(info.suggested_window.start.unix_timestamp()),
                end: to_unsigned(info.suggested_window.end.unix_timestamp()),
                explanation_url: info.explanation_url.unwrap_or_default(),
                retry_after,
            },
            Err(Error::Client(instant_acme::Error::Unsupported(_))) => Unsupported,
            Err(error)
                if error.is_connection_or_server_error()
                    || error.problem().is_some_and(ProblemDetails::is_transient) =>
            {
                TemporaryError
            }
            Err(_) => LongTermError,
        }
    }

    /// Revokes a certificate (RFC 8555, 7.6); one that is already revoked is no error.
    pub(crate) async fn revoke(
        &self,
        certificate: &CertificateDer<'_>,
        reason: Option<RevocationReason>,
    ) -> Result<(), Error> {
        let request = RevocationRequest { certificate, reason };
        match retry_bad_nonce!(self.account.revoke(&request)) {
            Err(error) if error.kind() == "alreadyRevoked" => Ok(()),
            result => result,
        }
    }

    /// The URL of the account.
    pub(crate) fn account_url(&self) -> &str {
        self.account.id()
    }
}

/// Whether an account's key is of the kind that instant-acme generates (P-256), rather than an RSA key from Traefik.
pub(crate) fn is_p256_key(key: &Secret) -> bool {
    let key = BASE64_STANDARD.decode(key.expose()).unwrap_or_default();
    instant_acme::Key::from_pkcs8_der(key.into()).is_ok()
}

/// The fields of an order object that the search for an open order needs.
#[derive(Deserialize)]
struct OrderObject {
    identifiers: Vec<OrderIdentifier>,
}

/// An identifier of an order: a domain name or an IP address.
#[derive(Deserialize)]
struct OrderIdentifier {
    value: String,
}

/// Whether an order with this status may still lead to a certificate.
fn can_still_issue(status: OrderStatus) -> bool {
    match status {
        OrderStatus::Pending | OrderStatus::Ready | OrderStatus::Processing => true,
        // This search is for an order whose URL was never stored. A leader stores the URL before it finalizes an order,
        // so a valid order is a different, earlier one, whose private key is no longer known.
        OrderStatus::Valid | OrderStatus::Invalid => false,
    }
}

/// The polling policy, unless the CA specifies a delay.
pub(super) fn poll_policy(timeout: Duration) -> RetryPolicy {
    RetryPolicy::new().initial_delay(POLL_INTERVAL).backoff(1.2).timeout(timeout)
}

/// The account's contact URLs for an email address, which may be empty.
fn contact(email: &str) -> Vec<String> {
    if email.is_empty() { Vec::new() } else { vec![format!("mailto:{email}")] }
}

/// Decodes the key of an external account binding.
fn decode_binding_key(eab: &Eab) -> Result<ExternalAccountKey, KeyError> {
    let key = BASE64_URL_SAFE_NO_PAD.decode(eab.hmac_encoded.expose().trim_end_matches('='));
    Ok(ExternalAccountKey::new(eab.kid.clone(), &key.map_err(|_error| KeyError::Binding)?))
}

/// Returns the ACME identifier for a name, which may be an IP address.
fn identifier(name: &str) -> Identifier {
    name.parse().map_or_else(|_no_address| Identifier::Dns(name.to_owned()), Identifier::Ip)
}

/// Builds the request for a new order.
fn order_request<'a>(
    identifiers: &'a [Identifier],
    profile: &'a str,
    replaces: Option<CertificateIdentifier<'a>>,
) -> NewOrder<'a> {
    let mut order_request = NewOrder::new(identifiers);
    if !profile.is_empty() {
        order_request = order_request.profile(profile);
    }
    match replaces {
        Some(replaces) => order_request.replaces(replaces),
        None => order_request,
    }
}

/// Parses a certificate identifier (RFC 9773 §4.1).
fn parse_certificate_identifier(identifier: &str) -> Option<CertificateIdentifier<'_>> {
    let (issuer, serial) = identifier.split_once('.')?;
    let authority_key_identifier = Cow::Borrowed(issuer);
    let serial = Cow::Borrowed(serial);
    Some(CertificateIdentifier { authority_key_identifier, serial })
}

/// Whether the CA may have rejected only the order's reference to the previous certificate. The previous certificate
/// may already have been replaced, for example after a change of names, or may come from another CA.
fn may_reject_replaces_field(error: &Error) -> bool {
    matches!(error, Error::Client(instant_acme::Error::Unsupported(_)))
        || matches!(error.kind(), "alreadyReplaced" | "conflict" | "malformed" | "unauthorized")
}

/// The URL of the created resource.
fn location(response: &Response<Bytes>) -> Option<String> {
    response.headers().get(LOCATION)?.to_str().ok().map(str::to_owned)
}

fn parse_json<T: DeserializeOwned>(url: &str, response: &Response<Bytes>) -> Result<T, Error> {
    serde_json::from_slice(response.body())
        .map_err(|error| Error::Unexpected { url: url.to_owned(), reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_options_are_sent_to_the_ca() {
        assert_eq!(contact("a@b.test"), ["mailto:a@b.test"]);
        assert_eq!(contact(""), [""; 0]);
        let identifiers =
            ["a.test".to_owned(), "192.0.2.1".to_owned()].map(|name| identifier(&name));
        let serialized = |profile, replaces| {
            serde_json::to_value(order_request(
                &identifiers,
                profile,
                parse_certificate_identifier(replaces),
            ))
            .unwrap()
        };
        let names =
            json!([{"type": "dns", "value": "a.test"}, {"type": "ip", "value": "192.0.2.1"}]);
        assert_eq!(serialized("", ""), json!({"identifiers": names}));
        let all = json!({"identifiers": names, "profile": "short", "replaces": "issuer.serial"});
        assert_eq!(serialized("short", "issuer.serial"), all);
    }

    #[test]
    fn a_binding_needs_a_key_in_base64url() {
        let eab = |key: &str| Eab { kid: "k".into(), hmac_encoded: key.to_owned().into() };
        assert!(
            decode_binding_key(&eab("a2V5LQ==")).is_ok()
                && decode_binding_key(&eab("a key")).is_err()
        );
    }
}
