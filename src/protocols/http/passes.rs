//! Counts how often a request has come back to the proxy, so that a loop ends.
//!
//! The count travels in a header that entry points remove. It is sent to addresses that are known to be entry points of the
//! cluster. Other servers get it only once a request has come back by an unknown way, such as NAT or another proxy, which this
//! machine's name in `X-Forwarded-Server` reveals.

use std::sync::OnceLock;

use ::http::{HeaderMap, HeaderName, HeaderValue};

use super::forwarded::{FORWARDED_SERVER, host_name};

/// `DIRECT INDIRECT IS_LIMITED [KEY]`. Peers of different releases exchange it, so words are only added.
pub static HEADER: HeaderName = HeaderName::from_static("pontoon-passes");
/// How often a request or a TCP connection may come back.
pub const PASSES_MAX: u8 = 8;

/// Proves that a peer has sent the header. A client could otherwise make a deliberate pass fail, and trip its circuit breaker.
static KEY: OnceLock<String> = OnceLock::new();

/// The earlier passes of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Passes {
    direct: u8,
    indirect: u8,
    /// An object of a limited token's set has sent it.
    pub is_limited: bool,
}

/// All peers of a cluster set the same one. Only the first call counts.
pub fn set_key(key: &[u8]) {
    KEY.get_or_init(|| pontoon_base::hex::lower(key));
}

impl Passes {
    /// Removes the header. `None` for a request that arrives for the first time.
    #[inline]
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        // Comparing a few names costs less than hashing these two.
        let has_either = headers.keys().any(|name| *name == HEADER || *name == FORWARDED_SERVER);
        if has_either { Self::read(headers) } else { None }
    }

    #[cold]
    fn read(headers: &mut HeaderMap) -> Option<Self> {
        let Some(value) = headers.remove(&HEADER) else {
            let has_returned = headers.get(&FORWARDED_SERVER) == host_name();
            return has_returned.then(|| Self { indirect: 1, ..Self::default() });
        };
        let mut words = value.to_str().ok()?.split(' ');
        let mut number = || words.next()?.parse::<u8>().ok();
        let (direct, indirect, is_limited) = (number()?, number()?, number()? != 0);
        let is_from_peer = words.next().zip(KEY.get()).is_some_and(|(given, key)| given == key);
        Some(if is_from_peer {
            Self { direct: direct.saturating_add(1), indirect, is_limited }
        } else {
            Self { direct: 0, indirect: indirect.saturating_add(1), is_limited }
        })
    }

    pub fn is_loop(self) -> bool {
        self.direct.max(self.indirect) > PASSES_MAX
    }

    /// Whether it has come back by an unknown way, so that any server may lead back again.
    #[inline]
    pub fn is_indirect(self) -> bool {
        self.indirect > 0
    }

    /// Sets the header.
    pub fn write(self, headers: &mut HeaderMap, is_for_peer: bool) {
        let key = KEY.get().filter(|_| is_for_peer).map_or("", String::as_str);
        let text = format!("{} {} {} {key}", self.direct, self.indirect, u8::from(self.is_limited));
        let value = HeaderValue::from_str(text.trim_end()).expect("it has only digits and spaces");
        headers.insert(&HEADER, value);
    }
}
