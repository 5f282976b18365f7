//! A login: the redirect to the provider, and its callback.
//!
//! Nothing is stored in between. The parameter `state` holds the address to return to, sealed with the secret of the browser's
//! state cookie; nonce and PKCE verifier are derived from both. So the callback may reach any peer, and any number of tabs can log in.

use std::time::Duration;

use http::{StatusCode, Uri};
use pontoon_base::clock;
use pontoon_cluster::Expected;
use pontoon_cluster::records::{Kind, Write};
use pontoon_http::{Request, Response};
use pontoon_json::{get, text};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::address::{self, parameter, with_query};
use super::cookies::Ticket;
use super::grant::Grant;
use super::provider::Error;
use super::{Oidc, Outage};
use crate::page;
use crate::secret::{self, Secret};
use crate::sessions::{PATIENCE, Stored, persist};

/// Providers limit the length of `state`. A longer address loses its query, and then its path.
const RETURN_BYTES_MAX: usize = 1200;

#[derive(Serialize, Deserialize)]
struct State {
    /// In seconds since 1970.
    at: u64,
    to: String,
}

fn nonce(secret: &Secret, state: &str) -> String {
    secret::encode(secret.derive("nonce", state))
}

fn verifier(secret: &Secret, state: &str) -> String {
    secret::encode(secret.derive("verifier", state))
}

/// The whole URL, so that a path such as `//host` cannot lead elsewhere.
fn return_address(request: &Request, to_itself: bool) -> String {
    let base = format!(
        "{}://{}{}",
        request.scheme(),
        request.host().unwrap_or_default(),
        request.stripped_prefix()
    );
    let targets = [request.written_target(), request.uri().path()].into_iter();
    let target = targets
        .filter(|target| to_itself && target.starts_with('/'))
        .find(|target| base.len() + target.len() <= RETURN_BYTES_MAX);
    base + target.unwrap_or("/")
}

impl Oidc {
    /// With `returns`, the user comes back to the URL of `request`.
    pub(super) async fn begin(&self, request: Request, returns: bool) -> Result<Response, Outage> {
        let options = &self.options;
        if !self.addresses.shares_cookies(&request, &options.session.domain) {
            return Err(Outage::Provider(
                "`redirectUrl` is on another host: set `session.domain` to a domain of both"
                    .to_owned(),
            ));
        }
        let metadata = self.provider.metadata().await?;
        let read = |text: &str| Some((text.to_owned(), Secret::new(&self.binding, text)?));
        let known = self.cookies.states(request.headers()).find_map(|(_, value)| read(value));
        let (cookie, secret) =
            known.or_else(|| read(&secret::generate())).expect("a generated secret is valid");
        let state = secret
            .seal(&State { at: clock::now().as_secs(), to: return_address(&request, returns) });
        let scopes = options
            .scopes
            .iter()
            .flat_map(|scopes| scopes.split_whitespace())
            .filter(|scope| *scope != "openid");
        let scope =
            options.auth_params.get("scope").cloned().unwrap_or_else(|| {
                ["openid"].into_iter().chain(scopes).collect::<Vec<_>>().join(" ")
            });
        let (callback, nonce) =
            (self.addresses.callback.seen_from(&request), nonce(&secret, &state));
        let challenge = secret::encode(Sha256::digest(verifier(&secret, &state)));
        let own = [
            ("response_type", "code"),
            ("client_id", options.client_id.trim()),
            ("redirect_uri", &callback),
            ("scope", &scope),
            ("state", &state),
            ("nonce", &nonce),
        ];
        let pkce = [("code_challenge", &*challenge), ("code_challenge_method", "S256")]
            .into_iter()
            .filter(|_| options.pkce);
        let more = options
            .auth_params
            .iter()
            .filter(|(name, _)| *name != "scope")
            .map(|(name, value)| (&**name, &**value));
        let mut response = page::redirect(&with_query(
            &metadata.authorization,
            own.into_iter().chain(pkce).chain(more),
        ));
        self.cookies.set_state(
            &mut response,
            request.headers(),
            &cookie,
            request.scheme() == "https",
        );
        Ok(response)
    }

    /// The callback. It never redirects to the provider, so a failure cannot become a loop.
    pub(super) async fn complete(&self, request: Request) -> Result<Response, Outage> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let given = |name: &str| parameter(query.as_bytes(), name).unwrap_or_default();
        let is_after_logout = self.options.logout_through_callback && query.is_empty();
        if let Some(address) = self.addresses.after_logout.as_ref().filter(|_| is_after_logout) {
            return Ok(page::redirect(&address.seen_from(&request)));
        }
        let state = given("state");
        let Some((secret, to)) = self.open_state(&request, &state) else {
            let message = "this login has expired, or began in another browser, or cookies are blocked: open the page again";
            return Ok(page::text(StatusCode::BAD_REQUEST, message));
        };
        if let Some(error) = parameter(query.as_bytes(), "error") {
            return Ok(self.refuse(&format!(
                "the provider has responded with {error:.64}: {:.300}",
                given("error_description")
            )));
        }
        // RFC 9207.
        if parameter(query.as_bytes(), "iss")
            .is_some_and(|issuer| !self.provider.is_issuer(&issuer))
        {
            return Ok(self.refuse("the response is from another issuer"));
        }
        let metadata = self.provider.metadata().await?;
        let (code, callback) = (given("code"), self.addresses.callback.seen_from(&request));
        let verifier = if self.options.pkce { verifier(&secret, &state) } else { String::new() };
        let redeemed = async {
            let form = [
                ("grant_type", "authorization_code"),
                ("code", &code),
                ("redirect_uri", &callback),
                ("code_verifier", &verifier),
            ];
            self.first_grant(
                &metadata,
                &self.provider.redeem(&metadata, &form).await?,
                &nonce(&secret, &state),
            )
            .await
        };
        let grant = match redeemed.await {
            Ok(grant) => grant,
            Err(Error::Rejected(reason)) => return Ok(self.refuse(&reason)),
            Err(Error::Outage(outage)) => return Err(outage),
        };
        let ticket =
            self.create(&grant, &self.cookies.tickets(&self.binding, request.headers())).await?;
        let to =
            self.addresses.after_login.as_ref().map_or(to, |address| address.seen_from(&request));
        let is_strict = self.options.session.same_site.eq_ignore_ascii_case("strict");
        let mut response = if is_strict { page::refresh_to(&to) } else { page::redirect(&to) };
        self.cookies.set_session(
            &mut response,
            &ticket,
            self.options.session.expiry.into(),
            request.scheme() == "https",
        );
        Ok(response)
    }

    /// The secret that `state` was sealed with, and the address to return to.
    fn open_state(&self, request: &Request, state: &str) -> Option<(Secret, String)> {
        let mut secrets = self
            .cookies
            .states(request.headers())
            .filter_map(|(_, value)| Secret::new(&self.binding, value));
        let (secret, State { at, to }) =
            secrets.find_map(|secret| Some((secret, secret.open(state)?)))?;
        // Whoever can plant a cookie can also seal a state.
        let uri = to
            .parse::<Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
        let is_ours = address::is_ours(
            uri.authority()?.as_str(),
            request.host()?,
            &self.options.session.domain,
        );
        let age = Duration::from_secs(clock::now().as_secs().saturating_sub(at));
        (is_ours && age <= Duration::from(self.options.state_cookie.max_age))
            .then_some((secret, to))
    }

    fn refuse(&self, reason: &str) -> Response {
        if let Some(omitted) = pontoon_base::log_throttle::due(&self.name, "login") {
            tracing::warn!(middleware = &*self.name, reason, omitted, "a login has failed");
        }
        page::text(
            StatusCode::UNAUTHORIZED,
            format!("the login has failed: {}", pontoon_middleware::in_a_header(reason)),
        )
    }

    /// Stores a session in the place of those that the browser had.
    async fn create(&self, grant: &Grant, replaced: &[Ticket]) -> Result<Ticket, Outage> {
        let (replica, claims) = (&self.node()?.replica, grant.claims());
        let subject = text(get(&claims, "sub"));
        let ticket = Ticket::generate(
            &self.binding,
            &self.client.group(subject, text(&get(&claims, "id_token")["sid"])),
        );
        let stored = Stored {
            middleware: self.name.clone(),
            user: self.username(&claims),
            subject: subject.to_owned(),
            since_ms: clock::now_ms(),
            claim: None,
            sealed: ticket.secret.seal(grant),
        };
        let mut writes = self.client.surplus(replica.records().of(Kind::Logins), subject);
        writes.extend(replaced.iter().map(|old| Write::delete(Kind::Logins, &*old.key)));
        writes.sort_by(|one, other| one.key.cmp(&other.key));
        writes.dedup();
        writes.push(stored.write(&ticket.key, Expected::Any, self.options.session.expiry.into()));
        let revision =
            persist(PATIENCE, || async { Ok(replica.write_records(&writes, None).await?) }).await?;
        Ok(Ticket { revision, ..ticket })
    }
}
