//! A stream that stays open between periodic calls. A call then takes one frame each way, without headers, trailers or new tasks.

use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::client::Failure;
use super::paced::stream_of;

/// A call takes the stream out, and puts it back with its response. So a call that fails or is dropped closes it, and no call can
/// receive the response of another.
#[derive(Default)]
pub(super) struct KeptStream<Request, Response>(Mutex<Option<Open<Request, Response>>>);

pub(super) struct Open<Request, Response> {
    requests: mpsc::Sender<Request>,
    responses: BoxStream<'static, Result<Response, Failure>>,
}

impl<Request: Send + 'static, Response> KeptStream<Request, Response> {
    pub(super) fn is_open(&self) -> bool {
        let mut kept = self.0.lock();
        // Between calls, a stream can only yield its end.
        kept.take_if(|open| open.responses.next().now_or_never().is_some());
        kept.is_some()
    }

    pub(super) fn take_or_open(
        &self,
        open: impl FnOnce(BoxStream<'static, Request>) -> BoxStream<'static, Result<Response, Failure>>,
    ) -> Open<Request, Response> {
        let kept = if self.is_open() { self.0.lock().take() } else { None };
        kept.unwrap_or_else(|| {
            let (requests, outgoing) = mpsc::channel(1);
            Open { requests, responses: open(stream_of(outgoing)) }
        })
    }

    pub(super) fn keep(&self, open: Open<Request, Response>) {
        *self.0.lock() = Some(open);
    }
}

impl<Request, Response> Open<Request, Response> {
    pub(super) async fn call(
        &mut self,
        request: Request,
        limit: Duration,
    ) -> Result<Response, Failure> {
        // If the stream has ended, `responses` says why.
        drop(self.requests.try_send(request));
        let response = tokio::time::timeout(limit, self.responses.next()).await;
        response.map_err(|_elapsed| Failure::Timeout)?.ok_or(Failure::Malformed("response"))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_reused_until_it_ends() {
        let (kept, mut opened) = (KeptStream::<u8, u8>::default(), 0);
        for request in 0..6 {
            let mut stream = kept.take_or_open(|requests| {
                opened += 1;
                requests.take(3).map(Ok).boxed()
            });
            assert!(!kept.is_open());
            assert_eq!(stream.call(request, Duration::from_mins(1)).await.unwrap(), request);
            kept.keep(stream);
        }
        assert_eq!(opened, 2);
    }
}
