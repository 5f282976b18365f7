//! Keeps the connection of a stream open while no target has output: load balancers and clients give up on a silent one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body as HttpBody, Frame};
use pontoon_ai_formats::{Call, Failure, Relay};
use pontoon_base::clock;
use pontoon_base::timer::Timer;
use pontoon_http::{Body, BodyError, Response};

use crate::body;
use crate::meter::Served;

/// The response of `asking`. If that takes longer than `interval`, a stream begins without it, and fallback goes on behind it.
pub(super) async fn respond(
    mut asking: BoxFuture<'static, Response>,
    call: Call,
    interval: Duration,
) -> Response {
    let mut timer = Timer::default();
    timer.set_after(Some(interval));
    let early = poll_fn(|cx| match asking.as_mut().poll(cx) {
        Poll::Ready(response) => Poll::Ready(Some(response)),
        Poll::Pending => timer.poll(cx).map(|()| None),
    });
    let early = early.await;
    let ping = call.format.keep_alive();
    let mut stream = KeptAlive {
        asking: None,
        source: Body::default(),
        ping,
        interval,
        timer,
        is_waiting: false,
    };
    if let Some(mut response) = early {
        if response.status().is_success() {
            body::replace(&mut response, |source| Body::stream(KeptAlive { source, ..stream }));
        }
        return response;
    }
    // The timer has expired, so the first keep-alive goes out with the header.
    stream.timer.set_after(Some(Duration::ZERO));
    stream.is_waiting = true;
    stream.asking = Some(Box::pin(async move { late_body(asking.await, &call).await }));
    let mut response = body::answer(body::EVENTS, Body::stream(stream));
    response.extensions_mut().insert(Served::Target);
    response
}

/// The header has been sent, so a failure becomes the format's error event.
async fn late_body(mut response: Response, call: &Call) -> Body {
    if response.status().is_success() {
        return response.into_body();
    }
    let whole = body::of_response(&mut response).await.unwrap_or_default();
    let failure = Failure::read(response.status().as_u16(), &whole);
    Relay::new(call.format, call, clock::coarse_seconds()).fail(failure).into()
}

struct KeptAlive {
    asking: Option<BoxFuture<'static, Body>>,
    /// Its frames are whole events.
    source: Body,
    ping: &'static [u8],
    interval: Duration,
    timer: Timer,
    is_waiting: bool,
}

impl KeptAlive {
    fn poll_source(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(asking) = &mut self.asking {
            self.source = ready!(asking.as_mut().poll(cx));
            self.asking = None;
        }
        Pin::new(&mut self.source).poll_frame(cx)
    }
}

impl HttpBody for KeptAlive {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let frame = match this.poll_source(cx) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                if !std::mem::replace(&mut this.is_waiting, true) {
                    this.timer.set_after(Some(this.interval));
                }
                ready!(this.timer.poll(cx));
                Some(Ok(Frame::data(Bytes::from_static(this.ping))))
            }
        };
        this.is_waiting = false;
        Poll::Ready(frame)
    }
}
