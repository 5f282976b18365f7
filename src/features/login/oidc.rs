//! `plugin.oidc`: admits users who have logged in at an `OpenID` Connect provider, by the authorization code flow.
//!
//! A session belongs to a provider and client. The middleware that creates it gives it its cookie; every other one of that client
//! accepts it if its terms suffice (`terms.rs`), and applies its own rule.

mod access_token;
mod address;
mod authorize;
mod bearer;
mod callback;
mod claims;
pub(crate) mod cookies;
mod decoded;
mod grant;
mod identity;
mod lifetime;
mod logout;
mod metrics;
mod options;
mod provider;
mod refresh;
mod registry;
mod session;
mod streams;
mod terms;

use std::sync::{Arc, LazyLock};

use http::header::{ACCEPT, CACHE_CONTROL};
use http::{HeaderName, HeaderValue, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_http::identity::Identity as User;
use pontoon_http::{EditedHeaders, Needs, ProxyError, Request, Response, access};
use pontoon_identity::predicate::Denial;
use pontoon_middleware::claimed::claim;
use pontoon_middleware::effect::{Credential, Effect};
use pontoon_middleware::{BuildContext, Middleware, Next, Shared};
use pontoon_peers::lag::Monitored;
use subtle::ConstantTimeEq as _;

use self::address::{Addresses, host_name};
use self::bearer::Bearer;
pub(crate) use self::callback::Callbacks;
use self::cookies::Cookies;
use self::decoded::Decoded;
use self::identity::{Identity, Verdict};
pub(crate) use self::logout::DeferredLogouts;
use self::metrics::Counters;
pub(crate) use self::options::Options;
use self::provider::Provider;
use self::registry::Activation;
pub(crate) use self::registry::Registry;
use self::session::Session;
use self::terms::Requirements;
pub(crate) use self::terms::Terms;
use crate::secret::{Digest, digest};
use crate::{Logins, page, sessions};

static DECODED: LazyLock<decoded::Table<Arc<Session>>> = LazyLock::new(decoded::Table::new);

struct Oidc {
    name: Arc<str>,
    options: Options,
    /// Ties the cookies that this middleware sets to its name, provider and client.
    binding: Digest,
    client: sessions::Client,
    provider: Arc<Provider>,
    addresses: Addresses,
    cookies: Cookies,
    identity: Identity,
    requirements: Requirements,
    bearer: Option<Bearer>,
    activation: Activation,
    counters: Arc<Counters>,
    logins: Arc<Logins>,
    /// By the text of their ticket, so that a known one needs no digest.
    decoded: Decoded<Arc<Session>>,
    updates: refresh::Updates,
}

/// Why it is not known whether a request has a session, or why one cannot be made.
#[derive(Debug, Clone, thiserror::Error)]
enum Outage {
    #[error("{0}")]
    Provider(String),
    #[error("{0}")]
    Store(String),
    #[error("{0}")]
    Configuration(String),
}

impl From<sessions::Error> for Outage {
    fn from(error: sessions::Error) -> Self {
        Self::Store(error.to_string())
    }
}

pub(crate) fn build(
    options: Options,
    logins: &Arc<Logins>,
    context: &BuildContext<'_>,
) -> Result<Shared, String> {
    options.check(context)?;
    options.declare_lockouts(context);
    context.declare(Effect::Requires(Credential::default()));
    if !options.disable_login {
        context.declare(Effect::LogsIn);
    }
    context.declare_headers(Effect::SetsHeader, options.header_templates.keys());
    if let Some(node) = logins.node.get() {
        node.lag(tokio::time::Instant::now());
    }
    let (issuer, cookies) = (options.issuer(), Cookies::new(&options, context)?);
    let oidc = Arc::new(Oidc {
        name: context.name.into(),
        binding: digest(&[context.name, issuer, &options.client_id].map(str::as_bytes)),
        client: sessions::Client::new(issuer, &options.client_id),
        provider: Arc::new(Provider::new(&options)?),
        addresses: Addresses::new(&options)?,
        requirements: Requirements::new(&options, cookies.session_attributes()),
        cookies,
        bearer: options.bearer.as_ref().map(Bearer::new).transpose()?,
        activation: Activation::new(),
        counters: logins.registry.get(context.name).map_or_default(|it| it.counters.clone()),
        identity: Identity::new(&options)?,
        logins: logins.clone(),
        decoded: Decoded::new(&DECODED),
        updates: refresh::Updates::default(),
        options,
    });
    logins.registry.insert(&oidc);
    Ok(Arc::new(Guard(oidc)))
}

struct Guard(Arc<Oidc>);

#[async_methods]
impl Middleware for Guard {
    fn needs(&self) -> Needs {
        Needs::ORIGINAL
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let oidc = &self.0;
        oidc.activation.note_request();
        oidc.hide_cookies_from_error_pages(&request);
        if let Some(endpoint) = oidc.addresses.endpoint(&request) {
            return Ok(Box::pin(oidc.serve(endpoint, request))
                .await
                .unwrap_or_else(|outage| oidc.unavailable(&outage)));
        }
        let found = if let Some(known) = oidc.find_known(&request) {
            Ok(Some(known))
        } else {
            let (tickets, host) = (oidc.tickets(&request), host_name(&request).to_owned());
            Box::pin(oidc.find(tickets, host)).await
        };
        let (presented, session) = match found {
            Ok(Some(found)) => found,
            Ok(None) => return Box::pin(oidc.handle_without_session(request, next)).await,
            Err(outage) => return Ok(oidc.unavailable(&outage)),
        };
        let is_secure = request.scheme() == "https";
        let sets_cookies =
            session.revision > presented || oidc.lacks_csrf_cookie(&request, &session);
        if let Some(rejection) = oidc.check(&request, &session) {
            return Ok(rejection);
        }
        oidc.admit(&mut request, session.user.clone(), &session.headers);
        let mut response = next.run(request).await?;
        if sets_cookies && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            oidc.cookies.set_session(&mut response, &session.ticket, session.left(), is_secure);
            // A shared cache in front must not replay the cookie.
            response.headers_mut().append(CACHE_CONTROL, HeaderValue::from_static("private"));
        }
        let is_download = access::is_download(&response);
        Ok(access::until(response, || oidc.clone().session_withdrawn(session, is_download)))
    }
}

impl Oidc {
    fn node(&self) -> Result<&Arc<Monitored>, Outage> {
        self.logins.node.get().ok_or_else(|| Outage::Store("the peer is starting".to_owned()))
    }

    fn unavailable(&self, outage: &Outage) -> Response {
        let what = match outage {
            Outage::Provider(_) => "the login provider",
            Outage::Store(_) => "the session store",
            Outage::Configuration(_) => "the login",
        };
        page::unavailable(&self.name, what, outage)
    }

    async fn serve(
        self: &Arc<Self>,
        endpoint: address::Endpoint,
        request: Request,
    ) -> Result<Response, Outage> {
        match endpoint {
            address::Endpoint::Callback => self.callback(request).await,
            address::Endpoint::Login => self.begin(request, false).await,
            address::Endpoint::Logout => self.log_out(request).await,
            address::Endpoint::BackChannel => self.back_channel(request).await,
        }
    }

    /// The middleware that has created a session may have no `csrf`.
    fn lacks_csrf_cookie(&self, request: &Request, session: &Session) -> bool {
        session.is_shared
            && self.cookies.csrf_header().is_some()
            && pontoon_http::cookies::get(request.original().headers, cookies::CSRF)
                .is_none_or(|token| token != session.ticket.csrf_token())
    }

    /// The rejection of a request that has a session.
    fn check(&self, request: &Request, session: &Session) -> Option<Response> {
        if session.verdict != Verdict::Allowed {
            return Some(forbidden(request, &session.user.name, session.denial.as_ref()));
        }
        let header = self.cookies.csrf_header().filter(|_| !request.method().is_safe())?;
        let given = request.headers().get(header).map_or_default(HeaderValue::as_bytes);
        if bool::from(given.ct_eq(session.ticket.csrf_token().as_bytes())) {
            return None;
        }
        request.exchange().set_rejected_username(session.user.name.clone());
        let message = format!("the header {header} must repeat the cookie {}", cookies::CSRF);
        Some(page::text(StatusCode::FORBIDDEN, message))
    }

    /// An `errors` in front also fetches pages for requests that are never admitted.
    fn hide_cookies_from_error_pages(&self, request: &Request) {
        if let Some(edited) = request.extensions().get::<EditedHeaders>() {
            let mut headers = request.headers().clone();
            self.cookies.remove(&self.client, &mut headers);
            edited.note(&headers);
        }
    }

    /// Prepares the request for the upstream.
    fn admit(
        &self,
        request: &mut Request,
        user: Arc<User>,
        forwarded: &[(HeaderName, HeaderValue)],
    ) {
        claim(request, &self.identity.names, |headers| {
            self.cookies.remove(&self.client, headers);
            for (name, value) in forwarded {
                headers.append(name, value.clone());
            }
        });
        request.exchange().add_identity(user);
    }
}

fn forbidden(request: &Request, user: &str, denial: Option<&Denial>) -> Response {
    request.exchange().set_rejected_username(user.to_owned());
    let cause = denial.map_or_default(|denial| format!(": {denial}"));
    let message = format!("you are logged in, but your account has no access here{cause}");
    page::text(StatusCode::FORBIDDEN, message)
}

fn is_navigation(request: &Request) -> bool {
    let headers = request.headers();
    let accepts_html = || {
        headers
            .get_all(ACCEPT)
            .iter()
            .any(|line| line.to_str().is_ok_and(|line| line.contains("text/html")))
    };
    headers.get("sec-fetch-mode").map_or_else(
        || accepts_html() && !headers.contains_key("x-requested-with"),
        |mode| mode == "navigate",
    )
}
