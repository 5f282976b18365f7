//! Tells the client what the cache did: `Cache-Status` (RFC 9211), and Traefik Hub's `X-Cache-Status`.

use http::{HeaderName, HeaderValue};
use pontoon_http::Response;

use crate::reason::{self, Reason};

const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
const X_CACHE_STATUS: HeaderName = HeaderName::from_static("x-cache-status");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// With the seconds until the response expires.
    Hit(i64),
    Bypass(Reason),
    /// The client wants only what is stored.
    Absent,
    Miss(Miss, Fetched),
}

/// Why the upstream had to be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Miss {
    Url,
    Variant,
    Stale,
    /// The client's directives ruled out a fresh response.
    Request,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fetched {
    Stored,
    /// The upstream has confirmed the stored response.
    Confirmed,
    /// Another request's fetch has served this one too.
    Collapsed,
    FromPeer,
    /// The upstream has failed with this status, and a stale response took its place.
    Replaced(u16),
    NotStored(Reason),
}

/// What requests are counted by.
pub(crate) const RESULTS: [&str; 6] =
    ["hit", "stale", "collapsed", "revalidated", "miss", "bypass"];

impl Outcome {
    /// Its place in [`RESULTS`].
    pub(crate) fn result(self) -> usize {
        match self {
            Self::Hit(1..) => 0,
            Self::Hit(_) | Self::Miss(_, Fetched::Replaced(_)) => 1,
            Self::Miss(_, Fetched::Collapsed | Fetched::FromPeer) => 2,
            Self::Miss(_, Fetched::Confirmed) => 3,
            Self::Miss(_, Fetched::Stored | Fetched::NotStored(_)) | Self::Absent => 4,
            Self::Bypass(_) => 5,
        }
    }

    pub(crate) fn show(self, response: &mut Response) {
        let short = match self {
            Self::Hit(_)
            | Self::Miss(_, Fetched::Collapsed | Fetched::FromPeer | Fetched::Replaced(_)) => "HIT",
            Self::Bypass(_)
            | Self::Miss(
                _,
                Fetched::NotStored(
                    reason::NO_STORE | reason::PRIVATE | reason::AUTHORIZED | reason::SET_COOKIE,
                ),
            ) => "BYPASS",
            Self::Miss(..) | Self::Absent => "MISS",
        };
        let headers = response.headers_mut();
        headers.insert(X_CACHE_STATUS, HeaderValue::from_static(short));
        if let Ok(value) = HeaderValue::try_from(self.text()) {
            headers.append(CACHE_STATUS, value);
        }
    }

    fn text(self) -> String {
        let (miss, fetched) = match self {
            Self::Hit(ttl) => {
                return ["Pontoon; hit; ttl=", itoa::Buffer::new().format(ttl)].concat();
            }
            Self::Absent => return "Pontoon; detail=only-if-cached".to_owned(),
            Self::Bypass(reason::METHOD) => return "Pontoon; fwd=method".to_owned(),
            Self::Bypass(reason) => return format!("Pontoon; fwd=bypass; detail={}", reason.token),
            Self::Miss(miss, fetched) => (miss, fetched),
        };
        let miss = match miss {
            Miss::Url => "uri-miss",
            Miss::Variant => "vary-miss",
            Miss::Stale => "stale",
            Miss::Request => "request",
        };
        match fetched {
            Fetched::Stored => format!("Pontoon; fwd={miss}; stored"),
            Fetched::Confirmed => format!("Pontoon; fwd={miss}; fwd-status=304; stored"),
            Fetched::Collapsed => format!("Pontoon; fwd={miss}; collapsed"),
            Fetched::FromPeer => format!("Pontoon; fwd={miss}; collapsed; detail=peer"),
            Fetched::Replaced(status) => {
                format!("Pontoon; fwd={miss}; fwd-status={status}; detail=stale-if-error")
            }
            Fetched::NotStored(reason) => format!("Pontoon; fwd={miss}; detail={}", reason.token),
        }
    }
}
