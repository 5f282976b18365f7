//! The health of one host, as the API reports it.

use std::borrow::Cow;

use pontoon_http::url::redact_in_text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the visitors of one host get from this peer.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Site {
    /// `*` stands for the routers that name no host.
    pub(super) host: String,
    /// `http` or `tcp`.
    pub(super) protocol: &'static str,
    /// That of its worst fault.
    pub(super) state: State,
    /// The router that serves `/`, or else the first one that names the host.
    pub(super) router: String,
    /// Absent unless this proxy terminates TLS for the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) certificate: Option<Certificate>,
    /// Those of `router`; absent if its service needs none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) servers: Option<Servers>,
    /// Absent for TCP, and for `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) http: Option<PlainHttp>,
    /// Of all its routers, worst first.
    pub(super) faults: Vec<Fault>,
}

/// Sorts the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "SiteState")]
pub(crate) enum State {
    /// Requests or handshakes fail.
    Bad,
    /// An operator has to act soon.
    Warn,
    /// Its certificate is being ordered.
    Pending,
    /// Browsers may reject its certificate, which can be intended, or too few requests have failed for a problem.
    Note,
    Ok,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "SiteCertificate")]
pub(crate) struct Certificate {
    /// `valid`, `premature`, `expired`, `revoked` or `staging`; `default` if it is not for the host; `none` if handshakes fail.
    pub(super) state: &'static str,
    /// Absent for `default` and `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) not_after: Option<String>,
}

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "SiteServers")]
pub(super) struct Servers {
    /// Those that are neither taken down nor known to fail.
    pub(super) usable: usize,
    pub(super) total: usize,
}

/// What a request without TLS gets.
#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum PlainHttp {
    Served,
    Redirected,
    Unrouted,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[schemars(rename = "SiteFault")]
pub(crate) struct Fault {
    pub(crate) state: State,
    pub(crate) detail: Cow<'static, str>,
    /// The remedy.
    pub(crate) hint: Cow<'static, str>,
    /// The kind of problem that it raises. `None` for notes, and where the cause has a problem of its own.
    #[serde(skip)]
    pub(crate) raises: Option<&'static str>,
}

impl Fault {
    pub(super) fn new(
        state: State,
        detail: impl Into<Cow<'static, str>>,
        hint: impl Into<Cow<'static, str>>,
    ) -> Self {
        // Any caller may read it, and errors can quote URLs with credentials.
        let detail = match detail.into() {
            Cow::Owned(text) => redact_in_text(&text).into_owned().into(),
            constant @ Cow::Borrowed(_) => constant,
        };
        Self { state, detail, hint: hint.into(), raises: None }
    }

    pub(super) fn raising(self, kind: &'static str) -> Self {
        Self { raises: Some(kind), ..self }
    }
}
