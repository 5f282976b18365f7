//! Ends tunnels and streamed responses whose access has been withdrawn or has expired.
//!
//! An authentication middleware checks a request only once, but a WebSocket or an event stream can outlive the session
//! or token. So the middleware passes its response through [`until`], with a future that completes when access ends.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ::http::header::CONTENT_DISPOSITION;
use http_body::{Body as _, SizeHint};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::upgrade::Tunnel;
use super::{Body, BodyError, Piece, Response, Source, TunnelGuards};

/// How often an authentication middleware checks that the client of an open stream still has access.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The error of a body that [`until`] has ended, so that the client cannot mistake it for complete.
#[derive(Debug, thiserror::Error)]
#[error("the client's access has been withdrawn or has expired")]
pub(crate) struct Withdrawn;

/// Whether the response is a download: it is not a tunnel, and has a known length or is an attachment. The expiry of a
/// short-lived token must not break a long download, so only a logout or a revocation ends a download.
pub fn is_download(response: &Response) -> bool {
    let disposition = response.headers().get(CONTENT_DISPOSITION);
    let kind = disposition.and_then(|value| value.as_bytes().split(|byte| *byte == b';').next());
    response.extensions().get::<TunnelGuards>().is_none()
        && (response.body().size_hint().exact().is_some()
            || response.extensions().get::<HadLength>().is_some()
            || kind.is_some_and(|kind| kind.trim_ascii().eq_ignore_ascii_case(b"attachment")))
}

/// A response extension: the body had a known length before it was encoded or rewritten.
#[derive(Clone)]
struct HadLength;

/// Call this before a body is encoded or rewritten, so that it still counts as a download once its length is unknown.
pub fn remember_length(response: &mut Response) {
    if response.body().size_hint().exact().is_some() {
        response.extensions_mut().insert(HadLength);
    }
}

/// Makes the tunnel or body of `response` end when the future that `withdrawn` returns completes or panics. The future
/// is dropped with the stream. For a response that is already complete, `withdrawn` is not called.
pub fn until<F>(response: Response, withdrawn: impl FnOnce() -> F) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    if let Some(tunnel) = response.extensions().get::<TunnelGuards>().cloned() {
        let watcher =
            Watcher::spawn(Box::pin(withdrawn()), CloseOnDrop::Tunnel(tunnel.downgrade()));
        tunnel.keep(watcher);
        return response;
    }
    if matches!(response.body(), Body::Full(_)) || response.body().is_end_stream() {
        return response;
    }
    response.map(|body| {
        let state = Arc::new(Mutex::new(Some(OpenBody { body, reader: Waker::noop().clone() })));
        let watcher =
            Watcher::spawn(Box::pin(withdrawn()), CloseOnDrop::Body(Arc::downgrade(&state)));
        Body::stream(Revocable { state, _watcher: watcher })
    })
}

/// The task that waits for access to end. It is separate, so that a client that stops reading cannot delay the check.
struct Watcher(JoinHandle<()>);

impl Watcher {
    /// Spawns the task directly on the runtime. A shutdown need not track it, because the task ends with its stream,
    /// and a shutdown waits for that stream.
    fn spawn(withdrawn: Pin<Box<dyn Future<Output = ()> + Send>>, stream: CloseOnDrop) -> Self {
        Self(Handle::current().spawn(async move {
            withdrawn.await;
            drop(stream);
        }))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Closes a stream when it is dropped, which also happens if the watcher's future panics.
enum CloseOnDrop {
    Tunnel(Weak<Tunnel>),
    Body(Weak<Mutex<Option<OpenBody>>>),
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        match self {
            Self::Tunnel(tunnel) => {
                if let Some(tunnel) = tunnel.upgrade() {
                    tunnel.close.notify_one();
                }
            }
            Self::Body(state) => {
                if let Some(open) = state.upgrade().and_then(|state| state.lock().take()) {
                    open.reader.wake();
                }
            }
        }
    }
}

/// A body that may still be read, and the waker of the task that reads it.
struct OpenBody {
    body: Body,
    reader: Waker,
}

/// A body that fails with [`Withdrawn`] once its watcher has closed it.
struct Revocable {
    /// `None` once access has ended.
    state: Arc<Mutex<Option<OpenBody>>>,
    _watcher: Watcher,
}

impl Source for Revocable {
    fn poll_piece(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        let mut state = self.state.lock();
        let Some(open) = state.as_mut() else { return Poll::Ready(Some(Err(Withdrawn.into()))) };
        open.reader.clone_from(cx.waker());
        open.body.poll_next(cx, splices)
    }

    fn has_ended(&self) -> bool {
        self.state.lock().as_ref().is_some_and(|open| open.body.is_end_stream())
    }

    fn left(&self) -> SizeHint {
        self.state.lock().as_ref().map_or_default(|open| open.body.size_hint())
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_upstreams_body_is_dropped_even_if_the_client_does_not_read() {
        let (upstream, dropped) = oneshot::channel::<()>();
        let response = until(Response::new(Body::from("secret").guarded(upstream)), || async {});
        dropped.await.unwrap_err();
        assert!(response.into_body().frame().await.unwrap().unwrap_err().is::<Withdrawn>());
    }

    #[tokio::test]
    async fn the_check_ends_with_the_stream() {
        let (mut check, dropped) = oneshot::channel::<()>();
        let response = Response::new(Body::from("text").without_length());
        let response = until(response, || async move { check.closed().await });
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "text");
        dropped.await.unwrap_err();
    }

    #[tokio::test]
    async fn a_check_that_panics_closes_the_tunnel() {
        let (tunnel, mut response) = (TunnelGuards::default(), Response::new(Body::Empty));
        response.extensions_mut().insert(tunnel.clone());
        drop(until(response, || async { panic!("a faulty guard") }));
        tunnel.closing().await;
    }
}
