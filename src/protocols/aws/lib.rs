//! Who asks AWS, and where: for the provider `ecs`, and for all else that has AWS for its server.

mod credentials;
mod profile;
mod sign;

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use pontoon_base::backoff::{Backoff, Jitter};
use pontoon_base::clock;
use pontoon_upstream::FetchError;
use pontoon_upstream::outbound::{Client, Route};

pub use credentials::{Credentials, region};

pub use profile::Role;

pub use sign::Keys;

use sign::{Scope, sign_call};

/// As often as AWS's own clients try a call.
const TRIES: u32 = 3;
/// With full jitter, and the limit of AWS's own clients.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(1), Duration::from_secs(20)).with_jitter(Jitter::Shorter(1.0));
/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// What stands behind the names of services, by the beginning of a region; the others have `amazonaws.com`.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Why nobody can be asked, or not as somebody.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file, a profile, a program or a server does not give what it should.
    #[error("{place}: {problem}")]
    Place { place: String, problem: String },
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

impl Error {
    #[expect(clippy::needless_pass_by_value, reason = "`map_err` gives errors away")]
    fn at(place: impl Into<String>, problem: impl ToString) -> Self {
        Self::Place { place: place.into(), problem: problem.to_string() }
    }
}

/// Reads environment variables; an empty one is none.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Where a service answers: as `AWS_ENDPOINT_URL` and its like say, or at its place in the region.
fn endpoint(service: &str, region: &str) -> String {
    own_endpoint(service).unwrap_or_else(|| usual_endpoint(service, region))
}

fn own_endpoint(service: &str) -> Option<String> {
    // As AWS writes its names.
    let service = if service == "route53" { "ROUTE_53".to_owned() } else { service.to_uppercase() };
    let own = variable(&format!("AWS_ENDPOINT_URL_{service}"));
    let own = own.or_else(|| variable("AWS_ENDPOINT_URL"));
    own.map(|url| url.trim_end_matches('/').to_owned())
}

pub fn usual_endpoint(service: &str, region: &str) -> String {
    let name = if service == "sso" { "portal.sso" } else { service };
    let domain = DOMAINS.iter().find(|(start, _)| region.starts_with(start));
    format!("https://{name}.{region}.{}", domain.map_or("amazonaws.com", |(_, domain)| domain))
}

/// A service in one region.
pub struct Service {
    name: &'static str,
    region: String,
    client: Client,
    host: HeaderValue,
}

/// A request to a service.
pub struct Call<'a> {
    pub method: Method,
    /// Path and query, whose parameters are sorted.
    pub target: &'a str,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Service {
    /// Does not connect yet.
    pub fn new(name: &'static str, region: &str) -> Result<Self, Error> {
        Self::at(&endpoint(name, region), name, region)
    }

    /// A service that is one for all regions of a partition.
    pub fn of_all_regions(name: &'static str, region: &str) -> Result<Self, Error> {
        let (region, place) = match region {
            region if region.starts_with("cn-") => ("cn-northwest-1", "amazonaws.com.cn"),
            region if region.starts_with("us-gov-") => ("us-gov-west-1", "us-gov.amazonaws.com"),
            _ => ("us-east-1", "amazonaws.com"),
        };
        let own = own_endpoint(name).unwrap_or_else(|| format!("https://{name}.{place}"));
        Self::at(&own, name, region)
    }

    pub fn at(url: &str, name: &'static str, region: &str) -> Result<Self, Error> {
        let host = url.split("://").nth(1).unwrap_or_default().split('/').next();
        let host = HeaderValue::try_from(host.unwrap_or_default())
            .map_err(|_error| Error::at("region", format!("`{region}` is invalid")))?;
        let client =
            Client::new(url, Route::Environment).map_err(|error| Error::at("region", error))?;
        Ok(Self { name, region: region.to_owned(), client, host })
    }

    /// Sends what a call says, signed, and sends it again where AWS wants that.
    pub async fn call(
        &self,
        keys: &Keys,
        content_type: &'static str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, Error> {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        self.send(keys, Call { method: Method::POST, target: "/", headers, body }).await
    }

    /// Sends a signed call to an API with methods and paths.
    pub async fn send(&self, keys: &Keys, mut call: Call<'_>) -> Result<Response<Bytes>, Error> {
        call.headers.insert(HOST, self.host.clone());
        sign(&mut call, keys, self.name, &self.region)?;
        let Call { method, target, headers, body } = call;
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() =
            target.parse::<http::Uri>().map_err(|error| Error::at(format!("`{target}`"), error))?;
        *request.headers_mut() = headers;
        Ok(patiently(&self.client, request).await?)
    }
}

/// Signs a call for now. Its headers must include `Host`.
pub fn sign(call: &mut Call<'_>, keys: &Keys, service: &str, region: &str) -> Result<(), Error> {
    sign_call(call, keys, &Scope { region, service, time: clock::now().as_secs() })
        .ok_or_else(|| Error::at("credentials", "the keys cannot be sent"))
}

/// Asks up to three times where the server is busy or does not answer.
async fn patiently(
    client: &Client,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, FetchError> {
    let mut tried = 0;
    loop {
        let answer = client.fetch(request.clone(), TIMEOUT, ANSWER_BYTES_MAX).await;
        tried += 1;
        let may_pass = match &answer {
            Ok(answer) => is_busy(answer.status(), answer.body()),
            Err(FetchError::TooLarge(_) | FetchError::Redirect { .. }) => false,
            Err(
                FetchError::Connect { .. }
                | FetchError::Local { .. }
                | FetchError::Timeout(_)
                | FetchError::Broken { .. },
            ) => true,
        };
        if !may_pass || tried >= TRIES {
            return answer;
        }
        tokio::time::sleep(BACKOFF.delay(tried - 1)).await;
    }
}

/// Whether the same call may succeed a moment later. Calls that come too often are refused with 400 by some services.
fn is_busy(status: StatusCode, body: &[u8]) -> bool {
    const SAYS: [&[u8]; 5] = [
        b"Throttl",
        b"RequestLimitExceeded",
        b"TooManyRequests",
        b"RequestTimeout",
        b"PriorRequestNotComplete",
    ];
    /// The code of an error stands at its beginning.
    const CODE_WITHIN: usize = 400;
    let head = body.get(..CODE_WITHIN).unwrap_or(body);
    let says = |code: &&[u8]| head.windows(code.len()).any(|part| part == *code);
    match status.as_u16() {
        429 | 500 | 502..=504 => true,
        400..=499 => SAYS.iter().any(says),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As AWS's partitions have them.
    #[test]
    fn a_region_is_in_the_domain_of_its_partition() {
        for (region, host) in [
            ("eu-west-1", "sts.eu-west-1.amazonaws.com"),
            ("us-gov-west-1", "sts.us-gov-west-1.amazonaws.com"),
            ("cn-north-1", "sts.cn-north-1.amazonaws.com.cn"),
            ("eusc-de-east-1", "sts.eusc-de-east-1.amazonaws.eu"),
            ("us-iso-east-1", "sts.us-iso-east-1.c2s.ic.gov"),
            ("us-isob-east-1", "sts.us-isob-east-1.sc2s.sgov.gov"),
        ] {
            assert_eq!(usual_endpoint("sts", region), format!("https://{host}"));
        }
        assert_eq!(
            usual_endpoint("sso", "eu-west-1"),
            "https://portal.sso.eu-west-1.amazonaws.com"
        );
    }

    #[test]
    fn only_what_may_pass_is_asked_for_again() {
        let throttled = br#"{"__type":"ThrottlingException","message":"Rate exceeded"}"#;
        let limited =
            b"<Response><Errors><Error><Code>RequestLimitExceeded</Code></Error></Errors>";
        let denied = br#"{"__type":"AccessDeniedException"}"#;
        for (status, body, busy) in [
            (StatusCode::BAD_REQUEST, &throttled[..], true),
            (StatusCode::SERVICE_UNAVAILABLE, &limited[..], true),
            (StatusCode::INTERNAL_SERVER_ERROR, b"", true),
            (StatusCode::BAD_REQUEST, &denied[..], false),
            (StatusCode::FORBIDDEN, b"", false),
            (StatusCode::OK, &throttled[..], false),
        ] {
            assert_eq!(is_busy(status, body), busy, "{status}");
        }
    }
}
