//! What a request is looked up by: its URL, and a digest of all else that may shape the response.

use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, ACCEPT_LANGUAGE, AUTHORIZATION, COOKIE, HOST};
use http::{HeaderMap, HeaderName};
use pontoon_http::{Request, accept_encoding, alias};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub(crate) type Digest = [u8; 32];

/// Frameworks build links from these, or route by them, without saying so in `Vary`.
const UNANNOUNCED: [&str; 15] = [
    "origin",
    "x-forwarded-host",
    "x-forwarded-path",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-uri",
    "x-host",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
    "x-original-url",
    "x-replaced-path",
    "x-rewrite-url",
];

/// How much a request may tell about its user. An entry serves requests up to one of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Privacy {
    Anonymous,
    Cookie,
    Identified,
}

#[derive(Clone)]
pub(crate) struct Key {
    /// Host without its port, path and query: what purges name.
    pub(crate) url: Arc<str>,
    pub(crate) privacy: Privacy,
    context: Sha256,
}

impl Key {
    /// `settings` is the digest of the middleware.
    pub(crate) fn of(request: &Request, settings: &Digest) -> Self {
        let (headers, exchange) = (request.headers(), request.exchange());
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let mut context = Sha256::new_with_prefix(settings);
        feed(&mut context, target.as_bytes());
        {
            let record = exchange.record();
            for name in [&record.router, &record.routed_to] {
                feed(&mut context, name.as_deref().unwrap_or_default().as_bytes());
            }
        }
        feed(&mut context, request.scheme().as_bytes());
        let mut privacy =
            if exchange.is_identified() { Privacy::Identified } else { Privacy::Anonymous };
        for (name, value) in headers {
            let text = name.as_str();
            if name == AUTHORIZATION {
                privacy = Privacy::Identified;
            } else if name == COOKIE {
                privacy = privacy.max(Privacy::Cookie);
            } else if text == "forwarded" {
                let parts = value
                    .as_bytes()
                    .split(|byte| matches!(byte, b',' | b';'))
                    .map(<[u8]>::trim_ascii);
                let is_client = |part: &&[u8]| {
                    part.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"for="))
                };
                parts
                    .filter(|part| !is_client(part))
                    .for_each(|part| feed_field(&mut context, text, part));
            } else if name == HOST
                || UNANNOUNCED
                    .iter()
                    .any(|known| known.len() == text.len() && alias::is_same(known, text))
            {
                feed_field(&mut context, text, value.as_bytes());
            }
        }
        feed(&mut context, b"");
        Self {
            url: url(request.host().unwrap_or_default(), &request.stripped_prefix(), target).into(),
            privacy,
            context,
        }
    }

    /// Identifies the response to this request, if that varies by the headers `vary`.
    pub(crate) fn id(&self, vary: &[HeaderName], headers: &HeaderMap) -> Digest {
        let mut all = self.context.clone();
        for name in vary {
            feed(&mut all, name.as_str().as_bytes());
            all.update([u8::from(headers.contains_key(name))]);
            feed(&mut all, &normalized(name, headers));
        }
        all.finalize().into()
    }
}

pub(crate) fn url(authority: &str, prefix: &str, target: &str) -> String {
    let host = pontoon_http::url::without_port(authority);
    let mut url = String::with_capacity(host.len() + prefix.len() + target.len());
    url.push_str(host.trim_end_matches('.'));
    url.make_ascii_lowercase();
    url.extend([prefix, target]);
    url
}

/// With its length, so that no part can pose as two.
fn feed(hash: &mut Sha256, part: &[u8]) {
    hash.update(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    hash.update(part);
}

fn feed_field(hash: &mut Sha256, name: &str, value: &[u8]) {
    feed(hash, name.as_bytes());
    feed(hash, value);
}

/// Equal for values that mean the same (RFC 9111, section 4.1).
fn normalized(name: &HeaderName, headers: &HeaderMap) -> Vec<u8> {
    if name == ACCEPT_ENCODING {
        let coding = |(name, weight): (&str, f32)| {
            [name, if weight > 0.0 { "" } else { ";q=0" }].concat().to_ascii_lowercase()
        };
        let mut codings: Vec<_> = accept_encoding::items(headers).map(coding).collect();
        codings.sort_unstable();
        return codings.join(",").into_bytes();
    }
    let lines: Vec<_> = headers.get_all(name).iter().map(http::HeaderValue::as_bytes).collect();
    if name == COOKIE || name == AUTHORIZATION || lines.iter().any(|line| line.contains(&b'"')) {
        return lines.join(&b'\n');
    }
    let items =
        lines.iter().flat_map(|line| line.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let mut list = items.collect::<Vec<_>>().join(&b',');
    if name == ACCEPT_LANGUAGE {
        list.make_ascii_lowercase();
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_that_accept_equal_codings_share_an_entry() {
        let of = |value: &'static str| {
            normalized(
                &ACCEPT_ENCODING,
                &[(ACCEPT_ENCODING, value.parse().unwrap())].into_iter().collect(),
            )
        };
        assert_eq!(of("gzip, deflate, br"), of("br;q=1.0,GZIP;q=0.8, deflate"));
        assert_ne!(of("gzip, br"), of("gzip, br;q=0"));
        assert_ne!(of("gzip"), of("gzip, dcb"));
    }

    #[test]
    fn a_url_has_no_port_and_a_host_in_lower_case() {
        assert_eq!(url("Shop.Example.:8443", "/app", "/A?b"), "shop.example/app/A?b");
        assert_eq!([url("[::1]", "", "/"), url("[::1]:80", "", "/")], ["[::1]/", "[::1]/"]);
    }
}
