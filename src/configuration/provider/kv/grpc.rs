//! A minimal gRPC client on the shared HTTP client, for the three calls that etcd needs.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use pontoon_base::waits::capped;
use pontoon_http::{Body, grpc};
use pontoon_upstream::outbound::Client;
use pontoon_upstream::{FetchError, Trailers};
use prost::Message;

use super::BYTES_MAX;
use crate::heartbeat;

/// The timeout for a response, or for the start of a stream.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{call}: returned {status}")]
    Status { call: &'static str, status: StatusCode },
    #[error("{call}: rejected with gRPC status {code}: {message}")]
    Refused { call: &'static str, code: String, message: String },
    #[error("{call}: invalid response: {problem}")]
    Reply { call: &'static str, problem: String },
    #[error("{call}: the stream has ended")]
    Ended { call: &'static str },
}

/// The client for one gRPC server.
pub(super) struct Caller<'a> {
    pub(super) server: &'a Client,
    /// Sent with each call.
    pub(super) token: Option<HeaderValue>,
}

impl Caller<'_> {
    /// Sends one message and takes one back.
    pub(super) async fn call<A: Message + Default>(
        &self,
        call: &'static str,
        message: &impl Message,
    ) -> Result<A, Error> {
        let request = self.request(call, message);
        let response = self.server.fetch(request, capped(TIMEOUT), BYTES_MAX).await;
        let response = response.inspect_err(|_| self.server.discard_connections())?;
        check(call, response.status(), response.headers())?;
        if let Some(Trailers(trailers)) = response.extensions().get() {
            check(call, response.status(), trailers)?;
        }
        let mut body = BytesMut::from(response.into_body());
        take(call, &mut body)?.ok_or(Error::Ended { call })
    }

    /// Sends one message and takes a stream of them back.
    pub(super) async fn stream(
        &self,
        call: &'static str,
        message: &impl Message,
    ) -> Result<Stream, Error> {
        let mut request = self.request(call, message);
        // Otherwise an etcd member that is cut off from its cluster keeps the stream open, and never sends anything.
        request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
        let response = self.server.open(request, capped(TIMEOUT)).await?;
        check(call, response.status(), response.headers())?;
        Ok(Stream { call, body: response.into_body(), received: BytesMut::new() })
    }

    /// Fails unless the server responds promptly, if only with an error.
    pub(super) async fn ping(&self, call: &'static str) -> Result<(), Error> {
        Ok(heartbeat::ping(self.server, self.request(call, &())).await?)
    }

    fn request(&self, call: &'static str, message: &impl Message) -> Request<Bytes> {
        let mut request = Request::new(framed(message));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from(PathAndQuery::from_static(call));
        *request.version_mut() = Version::HTTP_2;
        let headers = request.headers_mut();
        grpc::set_request_headers(headers);
        if let Some(token) = &self.token {
            headers.insert(HeaderName::from_static("token"), token.clone());
        }
        request
    }
}

/// Messages as they come.
pub(super) struct Stream {
    call: &'static str,
    body: Body,
    received: BytesMut,
}

impl Stream {
    /// The next message. What has been read stays where this is dropped.
    pub(super) async fn next<A: Message + Default>(&mut self) -> Result<A, Error> {
        let call = self.call;
        loop {
            if let Some(message) = take(call, &mut self.received)? {
                return Ok(message);
            }
            let Some(frame) = self.body.frame().await else { return Err(Error::Ended { call }) };
            let frame = frame.map_err(|error| Error::Reply {
                call,
                problem: format!("it was interrupted: {error}"),
            })?;
            match frame.into_data() {
                Ok(data) => self.received.extend_from_slice(&data),
                Err(other) => {
                    if let Ok(trailers) = other.into_trailers() {
                        check(call, StatusCode::OK, &trailers)?;
                    }
                }
            }
        }
    }
}

/// An error where the status of HTTP or of gRPC is one.
fn check(call: &'static str, status: StatusCode, headers: &HeaderMap) -> Result<(), Error> {
    if status != StatusCode::OK {
        return Err(Error::Status { call, status });
    }
    match grpc::Status::new(headers, None).failure() {
        Some(grpc::Failure { code, message }) => Err(Error::Refused { call, code, message }),
        None => Ok(()),
    }
}

fn framed(message: &impl Message) -> Bytes {
    grpc::frame(&message.encode_to_vec(), false).into()
}

/// Removes one complete message from the receive buffer.
fn take<A: Message + Default>(
    call: &'static str,
    received: &mut BytesMut,
) -> Result<Option<A>, Error> {
    let wrong = |problem: String| Error::Reply { call, problem };
    let message =
        grpc::take_message(received, BYTES_MAX).map_err(|error| wrong(error.to_string()))?;
    message.map(A::decode).transpose().map_err(|error| wrong(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Word {
        #[prost(string, tag = "1")]
        text: String,
    }

    #[test]
    fn messages_come_in_any_pieces() {
        let word = Word { text: "hello".to_owned() };
        let frame = framed(&word);
        for end in 0..frame.len() {
            let mut part = BytesMut::from(&frame[..end]);
            assert_eq!(take::<Word>("x", &mut part).unwrap(), None);
        }
        let mut two = BytesMut::from(&[&frame[..], &frame[..]].concat()[..]);
        assert_eq!(take::<Word>("x", &mut two).unwrap(), Some(word.clone()));
        assert_eq!(take::<Word>("x", &mut two).unwrap(), Some(word));
        assert!(two.is_empty());
        assert!(take::<Word>("x", &mut BytesMut::from(&[1, 0, 0, 0, 0][..])).is_err());
        assert!(take::<Word>("x", &mut BytesMut::from(&[0, 255, 0, 0, 0][..])).is_err());
    }

    #[test]
    fn a_grpc_status_is_reported_with_its_message() {
        let mut headers = HeaderMap::new();
        assert!(check("x", StatusCode::OK, &headers).is_ok());
        headers.insert("grpc-status", HeaderValue::from_static("7"));
        headers.insert("grpc-message", HeaderValue::from_static("permission denied"));
        let error = check("x", StatusCode::OK, &headers).unwrap_err().to_string();
        assert_eq!(error, "x: rejected with gRPC status 7: permission denied");
    }
}
