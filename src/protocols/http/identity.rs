//! Who has sent a request. Each guard that authenticates it adds an [`Identity`] to its [`Exchange`].
//!
//! Retries share the exchange, but begin with the unedited request. So a guard that finds its own identity must still edit the headers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::http::HeaderMap;
use pontoon_async_methods::async_methods;
use pontoon_base::core_local;
use rustls_pki_types::CertificateDer;
use serde_json::Value;

use super::{Exchange, Record};

/// A user or a machine that a guard has admitted.
#[derive(Debug, Clone)]
pub struct Identity {
    pub scheme: Scheme,
    /// The qualified name of the guard; for a certificate, that of the TLS options.
    pub middleware: Arc<str>,
    /// Empty if the source gives none.
    pub name: String,
    pub claims: Claims,
    /// When the source last vouched for it, in Unix time; `None` if it did so for this request.
    pub verified_ms: Option<u64>,
    /// When it has to be verified again, in Unix time.
    pub expires_ms: Option<u64>,
    pub session: Option<Session>,
}

/// How an identity was proved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scheme {
    Basic,
    Digest,
    Ldap,
    ForwardAuth,
    Jwt,
    Introspection,
    Oidc,
    /// The digest tells apart two keys that had the same name.
    ApiKey {
        sha256: [u8; 32],
        team: Option<Arc<str>>,
    },
    /// A token of Pontoon's own API.
    ApiToken {
        is_limited: bool,
    },
    /// The client has this certificate's key. It has no name, since TLS options need not verify the issuer.
    Certificate(CertificateDer<'static>),
    Plugin,
}

/// The login that an identity comes from.
#[derive(Debug, Clone)]
pub struct Session {
    /// The key of its replicated record.
    pub key: Arc<str>,
    pub logout_url: Option<String>,
}

impl Identity {
    pub fn new(scheme: Scheme, middleware: &Arc<str>, name: impl Into<String>) -> Self {
        Self {
            scheme,
            middleware: core_local::name(middleware),
            name: name.into(),
            claims: Claims::default(),
            verified_ms: None,
            expires_ms: None,
            session: None,
        }
    }

    /// The time since the source last vouched for it.
    pub fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis(self.verified_ms.map_or(0, |time| now_ms.saturating_sub(time)))
    }

    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|time| time <= now_ms)
    }
}

/// What a provider says about a user, and whether a claim that is missing is absent or unknown.
#[derive(Clone, Default)]
pub struct Claims {
    values: Option<Arc<Value>>,
    is_partial: bool,
    unknown: Vec<Arc<str>>,
}

impl Claims {
    /// All sources have responded, so a missing claim is absent.
    pub fn complete(values: Value) -> Self {
        Self { values: Some(Arc::new(values)), ..Self::default() }
    }

    /// A source has not responded, so a missing claim is unknown.
    pub fn partial(values: Value) -> Self {
        Self { is_partial: true, ..Self::complete(values) }
    }

    /// Whatever is missing at or below the claim `name` is unknown.
    #[must_use]
    pub fn with_unknown(mut self, name: &str) -> Self {
        self.unknown.push(name.into());
        self
    }

    pub fn values(&self) -> &Value {
        self.values.as_deref().unwrap_or(&Value::Null)
    }

    /// [`Self::values`] without a copy.
    pub fn shared_values(&self) -> Option<Arc<Value>> {
        self.values.clone()
    }

    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// The names given to [`Self::with_unknown`].
    pub fn unknown(&self) -> &[Arc<str>] {
        &self.unknown
    }
}

/// Without the values, which are personal data.
impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims").field("is_partial", &self.is_partial).finish_non_exhaustive()
    }
}

/// A service with credentials of its own, which a login in front of it accepts instead of a session.
#[async_methods]
pub trait Authenticator: Send + Sync {
    /// `None` unless `headers` have a valid credential that may pass `middleware`.
    async fn authenticate(
        &self,
        middleware: &Arc<str>,
        headers: &HeaderMap,
    ) -> Option<Arc<Identity>>;
}

impl Exchange {
    /// A guard has admitted the request.
    pub fn identify(&self, identity: Arc<Identity>) {
        self.note_identification();
        let mut record = self.record();
        record.rejected_username = None;
        record.identities.push(identity);
    }

    /// The request enters a middleware that may authenticate it without saying as whom, such as a WebAssembly plugin.
    pub fn note_identification(&self) {
        self.is_identified.store(true, Ordering::Relaxed);
    }

    /// A guard rejects the request. `name` is only for the log.
    pub fn note_username(&self, name: String) {
        self.record().rejected_username = Some(name);
    }

    /// The latest identity that is `wanted`. That function must not use [`Self::record`].
    pub fn identity(&self, wanted: impl Fn(&Identity) -> bool) -> Option<Arc<Identity>> {
        let found = self.record().identities.iter().rfind(|it| wanted(it)).cloned();
        found.or_else(|| self.certificate_identity().filter(&wanted).map(Arc::new))
    }

    fn certificate_identity(&self) -> Option<Identity> {
        let tls = self.connection.tls.as_ref()?;
        let scheme = Scheme::Certificate(tls.peer_certificates.first()?.clone());
        Some(Identity::new(scheme, &tls.options, ""))
    }

    /// Whether the response may be meant for one user, even if the request no longer shows credentials. Takes no lock.
    pub fn is_identified(&self) -> bool {
        self.is_identified.load(Ordering::Relaxed)
            || self.connection.tls.as_ref().is_some_and(|tls| !tls.peer_certificates.is_empty())
    }
}

impl Record {
    /// `ClientUsername`
    #[inline]
    pub fn username(&self) -> Option<&str> {
        let mut names = self.identities.iter().map(|identity| identity.name.as_str());
        self.rejected_username.as_deref().or_else(|| names.rfind(|name| !name.is_empty()))
    }
}
