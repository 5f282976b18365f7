//! Decides whether a response may be stored, for whom, and for how long (RFC 9111, sections 3 and 4.2).

use std::time::Duration;

use http::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, AGE, CONTENT_ENCODING, CONTENT_TYPE, DATE, ETAG, EXPIRES,
    LAST_MODIFIED, ORIGIN, SET_COOKIE, VARY,
};
use http::{HeaderMap, HeaderName, StatusCode};
use serde::{Deserialize, Serialize};

use crate::directives::{Directives, date, seconds};
use crate::key::{self, Privacy};
use crate::options::Settings;
use crate::reason::{self, Reason};

/// No entry is used for longer, in seconds. Purges are remembered for a day more.
pub(crate) const KEPT_MAX: u64 = 6 * 86_400;
const HEAD_BYTES_MAX: usize = 64 << 10;
pub(crate) const VARY_MAX: usize = 32;

/// In seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Freshness {
    /// On arrival.
    pub(crate) age: u64,
    /// The age at which it expires.
    pub(crate) lifetime: u64,
    pub(crate) while_revalidating: u64,
    pub(crate) if_error: u64,
    /// False if it must be revalidated once it has expired.
    pub(crate) may_be_stale: bool,
}

/// The terms on which a response is stored.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) freshness: Freshness,
    pub(crate) audience: Privacy,
    pub(crate) vary: Vec<HeaderName>,
    pub(crate) withheld: Vec<HeaderName>,
}

/// A response on its arrival.
pub(crate) struct Arrival<'a> {
    pub(crate) status: StatusCode,
    pub(crate) headers: &'a HeaderMap,
    /// Of its request.
    pub(crate) privacy: Privacy,
    /// In seconds since 1970.
    pub(crate) now: u64,
    /// Since the request was sent.
    pub(crate) delay: Duration,
}

impl Arrival<'_> {
    pub(crate) fn terms(&self, settings: &Settings) -> Result<Terms, Reason> {
        let said = Directives::of_response(self.headers);
        self.check_head(&said, settings)?;
        let is_shared = said.public || said.s_maxage.is_some();
        let stated = said
            .s_maxage
            .or(said.max_age)
            .or_else(|| self.until_expires().filter(|_| !said.is_targeted));
        let lifetime = stated.or_else(|| self.guess(&said, settings)).ok_or(reason::NO_LIFETIME)?;
        let (age, lifetime) = (self.age(), if said.no_cache { 0 } else { lifetime });
        let audience = if is_shared && (stated.is_some() || said.no_cache) {
            Privacy::Identified
        } else if stated.is_some() && lifetime > age {
            Privacy::Cookie
        } else {
            // Neither a guess nor a validator tells whether the response depends on the user.
            Privacy::Anonymous
        };
        if self.privacy > audience {
            let is_identified = self.privacy == Privacy::Identified;
            return Err(if is_identified && !is_shared {
                reason::AUTHORIZED
            } else {
                reason::COOKIE
            });
        }
        // `s-maxage` forbids stale responses too, but servers send it with RFC 5861's directives, and mean both.
        let is_strict = said.no_cache || said.must_revalidate;
        let may_be_stale = !is_strict && said.s_maxage.is_none();
        let window =
            |stated: Option<u64>, default| if is_strict { 0 } else { stated.unwrap_or(default) };
        let freshness = Freshness {
            age,
            lifetime: lifetime.min(age + settings.max_ttl.min(KEPT_MAX)),
            while_revalidating: window(said.stale_while_revalidate, 0),
            if_error: window(
                said.stale_if_error,
                if may_be_stale && lifetime > age { settings.stale_if_error } else { 0 },
            ),
            may_be_stale,
        };
        let has_validator =
            self.headers.contains_key(ETAG) || self.headers.contains_key(LAST_MODIFIED);
        if !has_validator
            && freshness.lifetime + freshness.while_revalidating.max(freshness.if_error) <= age
        {
            return Err(reason::EXPIRED);
        }
        Ok(Terms { freshness, audience, vary: self.vary(settings)?, withheld: said.withheld })
    }

    fn check_head(&self, said: &Directives, settings: &Settings) -> Result<(), Reason> {
        let (status, headers) = (self.status, self.headers);
        let is_understood = status.canonical_reason().is_some();
        let is_stream = |value: &http::HeaderValue| {
            let kind = value.as_bytes().to_ascii_lowercase();
            kind.starts_with(b"text/event-stream") || kind.starts_with(b"multipart/x-mixed-replace")
        };
        let size =
            headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>();
        // These statuses answer one request's conditions, credentials or rate, and not its URL.
        let is_of_request = matches!(
            status.as_u16(),
            100..200 | 206 | 304 | 401 | 407 | 408 | 412 | 416 | 417 | 428 | 429 | 431 | 511
        );
        let checks = [
            (if said.must_understand { !is_understood } else { said.no_store }, reason::NO_STORE),
            (said.private, reason::PRIVATE),
            (
                headers.contains_key(SET_COOKIE) && !said.withheld.contains(&SET_COOKIE),
                reason::SET_COOKIE,
            ),
            (is_of_request || settings.excluded_statuses.contains(status), reason::STATUS),
            (headers.get(CONTENT_TYPE).is_some_and(is_stream), reason::STREAM),
            (size > HEAD_BYTES_MAX, reason::TOO_LARGE),
        ];
        checks.into_iter().find(|(fails, _)| *fails).map_or(Ok(()), |(_, reason)| Err(reason))
    }

    fn date(&self) -> u64 {
        date(self.headers, DATE).unwrap_or(self.now)
    }

    /// An `Expires` that is no date is in the past.
    fn until_expires(&self) -> Option<u64> {
        self.headers
            .contains_key(EXPIRES)
            .then(|| date(self.headers, EXPIRES).unwrap_or(0).saturating_sub(self.date()))
    }

    /// A heuristic lifetime (section 4.2.2).
    fn guess(&self, said: &Directives, settings: &Settings) -> Option<u64> {
        if !said.public
            && !matches!(
                self.status.as_u16(),
                200 | 203 | 204 | 300 | 301 | 308 | 404 | 405 | 410 | 414 | 501
            )
        {
            return None;
        }
        if settings.default_ttl > 0 {
            return Some(settings.default_ttl);
        }
        let unchanged_for =
            date(self.headers, LAST_MODIFIED).map(|modified| self.date().saturating_sub(modified));
        Some(unchanged_for.or(said.no_cache.then_some(0))? / 10)
    }

    /// Section 4.2.3. `Date` has whole seconds, so a difference of one may be none.
    fn age(&self) -> u64 {
        let stated = self
            .headers
            .get(AGE)
            .and_then(|age| seconds(age.to_str().ok()?.split(',').next()?.trim()));
        // Without `Age`, the response is new when the server sends it, however long that took.
        stated
            .map_or(0, |age| age + self.delay.as_secs())
            .max(self.now.saturating_sub(self.date() + 1))
    }

    fn vary(&self, settings: &Settings) -> Result<Vec<HeaderName>, Reason> {
        let mut names = settings.listed_vary.clone();
        // Servers often echo or check `Origin` without listing it in `Vary`.
        let allowed = self.headers.get(ACCESS_CONTROL_ALLOW_ORIGIN);
        if allowed.map_or(!settings.ignores_origin, |allowed| allowed != "*") {
            names.push(ORIGIN);
        }
        names.extend(
            self.headers.contains_key(CONTENT_ENCODING).then_some(http::header::ACCEPT_ENCODING),
        );
        for line in self.headers.get_all(VARY) {
            for name in line
                .as_bytes()
                .split(|byte| *byte == b',')
                .map(<[u8]>::trim_ascii)
                .filter(|name| !name.is_empty())
            {
                // The client's address is appended behind the cache.
                let name = HeaderName::from_bytes(name)
                    .ok()
                    .filter(|name| name != "*" && name != "x-forwarded-for");
                names.push(name.ok_or(reason::VARY)?);
            }
        }
        let names = key::sorted(names);
        if names.len() > VARY_MAX { Err(reason::VARY) } else { Ok(names) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    const NOON: u64 = 1_800_000_000;

    fn terms(privacy: Privacy, lines: &[(&'static str, &str)]) -> Result<Terms, &'static str> {
        let headers = lines
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect();
        let arrival = Arrival {
            status: StatusCode::OK,
            headers: &headers,
            privacy,
            now: NOON,
            delay: Duration::from_secs(2),
        };
        arrival
            .terms(&Settings::named("cache", &Options::default()).unwrap())
            .map_err(|reason| reason.token)
    }

    #[test]
    fn the_more_a_request_tells_of_its_user_the_more_the_response_must_allow() {
        let modified = pontoon_http::date_text(NOON - 1000);
        for (control, expected) in [
            ("public, max-age=9", [None, None, None]),
            ("public", [None, Some("cookie"), Some("cookie")]),
            ("public, no-cache", [None, None, None]),
            ("s-maxage=9", [None, None, None]),
            ("max-age=9, must-revalidate", [None, None, Some("authorization")]),
            ("max-age=0", [None, Some("cookie"), Some("authorization")]),
            ("no-cache", [None, Some("cookie"), Some("authorization")]),
            ("", [None, Some("cookie"), Some("authorization")]),
            ("public, private, max-age=9", [Some("private"); 3]),
        ] {
            let refusal = |privacy| {
                terms(privacy, &[("cache-control", control), ("last-modified", &modified)]).err()
            };
            assert_eq!(
                [Privacy::Anonymous, Privacy::Cookie, Privacy::Identified].map(refusal),
                expected,
                "{control}"
            );
        }
    }

    #[test]
    fn max_ttl_limits_the_time_in_this_cache_and_not_the_age() {
        let freshness =
            terms(Privacy::Anonymous, &[("cache-control", "max-age=9000"), ("age", "1000")])
                .unwrap()
                .freshness;
        assert_eq!((freshness.age, freshness.lifetime), (1002, 1302));
    }

    #[test]
    fn an_upstream_with_a_slow_clock_is_named_as_the_cause() {
        let date = pontoon_http::date_text(NOON - 3600);
        assert_eq!(
            terms(Privacy::Anonymous, &[("cache-control", "max-age=60"), ("date", &date)]).err(),
            Some("expired")
        );
    }
}
