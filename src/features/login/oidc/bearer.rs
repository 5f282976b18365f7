//! Requests without a session: programs send a token instead, and browsers are sent to the provider.

use std::sync::Arc;

use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use pontoon_http::{ProxyError, Request, Response, access, cookies};
use pontoon_identity::credentials::in_header;
use pontoon_middleware::{Next, optional_header};

use super::identity::Verdict;
use super::options::BearerOptions;
use super::provider::Error;
use super::{Oidc, forbidden};
use crate::page;

pub(super) struct Bearer {
    header: Option<HeaderName>,
    cookie: Option<String>,
    /// Empty for the client id.
    pub(super) audience: String,
}

impl Bearer {
    pub(super) fn new(options: &BearerOptions) -> Result<Self, String> {
        let header =
            optional_header("bearer.header", &options.header).map_err(|error| error.to_string())?;
        let cookie = Some(options.cookie.clone()).filter(|name| !name.is_empty());
        Ok(Self {
            header: header.or(cookie.is_none().then_some(AUTHORIZATION)),
            cookie,
            audience: options.audience.trim().to_owned(),
        })
    }

    fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let in_named = self.header.as_ref().and_then(|name| {
            in_header(headers, name, "Bearer")
                .or_else(|| in_header(headers, name, "").filter(|_| *name != AUTHORIZATION))
        });
        let token = in_named.or_else(|| cookies::get(headers, self.cookie.as_deref()?));
        token.filter(|token| !token.is_empty())
    }
}

impl Oidc {
    pub(super) async fn handle_without_session(
        self: &Arc<Self>,
        mut request: Request,
        next: Next<'_>,
    ) -> Result<Response, ProxyError> {
        if request.headers().contains_key(AUTHORIZATION) {
            let headers = request.headers().clone();
            if let Some(identity) = next.service_identity(&self.name, &headers).await {
                self.admit(&mut request, identity, &[]);
                return next.run(request).await;
            }
        }
        let presented = self.bearer.as_ref().and_then(|bearer| {
            Some((bearer.token(request.original().headers)?.to_owned(), &bearer.audience))
        });
        let Some((token, audience)) = presented else { return Ok(self.challenge(request).await) };
        let assessment = match self.assess_bearer(&token, audience).await {
            Ok(assessment) => assessment,
            // An outdated cookie must not keep a browser from logging in.
            Err(Error::Rejected(_)) if self.redirects(&request) => {
                return Ok(self.challenge(request).await);
            }
            Err(Error::Rejected(reason)) => return Ok(invalid_token(reason)),
            Err(Error::Outage(outage)) => return Ok(self.unavailable(&outage)),
        };
        let user = self.user(&assessment);
        if assessment.verdict != Verdict::Allowed {
            return Ok(forbidden(&request, &user.name, assessment.denial.as_ref()));
        }
        self.admit(&mut request, Arc::new(user), &assessment.headers);
        let response = next.run(request).await?;
        let is_download = access::is_download(&response);
        Ok(access::until(response, || self.clone().token_withdrawn(token, assessment, is_download)))
    }
}

/// RFC 6750, section 3.1.
fn invalid_token(reason: String) -> Response {
    let mut response = page::text(StatusCode::UNAUTHORIZED, reason);
    let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    response
}
