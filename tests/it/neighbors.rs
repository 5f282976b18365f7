//! Noisy neighbors: while one client is slow, paused, canceling or not reading, others get complete and correct responses. That
//! holds for each pair of client and upstream protocol, and on the noisy client's own connection too.

mod client;
mod silent_clients;
mod transfers;
mod upstream;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::Method;
use http_body_util::BodyExt as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::client::{Client, Protocol};
use self::upstream::{Produced, endless, full, pattern};
use crate::support::running::{CERTIFICATE, Running, STARTUP, everything_to, within};

/// Debug builds on a busy machine move the megabytes that fill all buffers slowly.
const LIMIT: Duration = Duration::from_mins(2);

/// The proxy on one core, so that all clients share its upstream connections.
async fn proxy(url: &str) -> Running {
    let plain = "secure: {address: '127.0.0.1:0'}";
    let startup = STARTUP.replace(plain, "secure: {address: '127.0.0.1:0', http3: {}}");
    let folder = Running::prepare(&startup, &[("app.yml", &(everything_to(url) + CERTIFICATE))]);
    let running = Running::start_with(folder, &[("PONTOON_CORES", "1")]).await;
    running.until("/", |answer| answer.status != 404).await;
    running
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Noise {
    SlowDownloads,
    PausedDownloads,
    /// More frames wait for it than h2 allows by default.
    PausedOnSmallMessages,
    /// Sends without end, and does not read the echo.
    NotReading,
    /// Its upstream does not read.
    StalledUploads,
    Canceling,
}

impl Noise {
    /// Makes the noise until it is dropped.
    async fn make(self, client: Client, produced: Produced) {
        let post = |path| client.send(Method::POST, path, endless(16_384, &produced));
        let _unread = match self {
            Self::SlowDownloads => {
                let mut body = client.get("/endless/16384").await.unwrap();
                loop {
                    body.frame().await.unwrap().unwrap();
                    sleep(Duration::from_millis(20)).await;
                }
            }
            Self::PausedDownloads => client.get("/endless/16384").await.unwrap(),
            Self::PausedOnSmallMessages => client.get("/endless/100").await.unwrap(),
            Self::NotReading => post("/echo").await.unwrap(),
            Self::StalledUploads => post("/hold").await.unwrap(),
            Self::Canceling => loop {
                let deadline = timeout(Duration::from_millis(150), client.get("/hold")).await;
                produced.fetch_add(1, Relaxed);
                assert!(deadline.is_err(), "the request ended by itself");
            },
        };
        std::future::pending::<()>().await;
    }

    fn requests(self) -> usize {
        match self {
            Self::SlowDownloads | Self::PausedDownloads => 4,
            Self::PausedOnSmallMessages | Self::NotReading => 2,
            Self::StalledUploads => 3,
            Self::Canceling => 40,
        }
    }

    /// Waits until the noise has its full effect.
    async fn settle(self, produced: &Produced) {
        let settled = || async {
            let before = produced.load(Relaxed);
            sleep(Duration::from_millis(500)).await;
            let is_settled = match self {
                Self::SlowDownloads => before > 1 << 20,
                // Enough to reveal a limit on the total cancels of a connection.
                Self::Canceling => before > 500,
                // All buffers are full, which also shows that they are bounded.
                _ => before > 0 && produced.load(Relaxed) == before,
            };
            is_settled.then_some(())
        };
        within(LIMIT, &format!("{self:?} settles"), settled).await;
    }
}

async fn is_served(client: &Client) {
    const LENGTH: usize = 300_000;
    let download = client.get(&format!("/bytes/{LENGTH}")).await.unwrap();
    assert!(download.collect().await.unwrap().to_bytes() == pattern(LENGTH));
    let echo = client.send(Method::POST, "/echo", full(pattern(LENGTH))).await.unwrap();
    assert!(echo.collect().await.unwrap().to_bytes() == pattern(LENGTH));
}

async fn nobody_else_suffers(protocol: Protocol, scheme: &str, noise: Noise) {
    let produced = Produced::default();
    let running = proxy(&format!("{scheme}://{}", upstream::start(&produced))).await;
    let noisy = Client::connect(protocol, &running).await;
    let other = Client::connect(protocol, &running).await;
    let mut streams = [noisy.get("/ticks").await.unwrap(), other.get("/ticks").await.unwrap()];
    let mut requests = JoinSet::new();
    for _ in 0..noise.requests() {
        requests.spawn(noise.make(noisy.clone(), produced.clone()));
    }
    noise.settle(&produced).await;
    for (who, client) in [("another client", &other), ("the same client", &noisy)] {
        let served = timeout(LIMIT, is_served(client)).await;
        assert!(served.is_ok(), "{who} is not served beside {noise:?}");
    }
    // Streams that began before the noise still get new data, behind what has piled up.
    for ticks in &mut streams {
        while let Ok(tick) = timeout(Duration::from_millis(10), ticks.frame()).await {
            tick.unwrap().unwrap();
        }
        timeout(LIMIT, ticks.frame()).await.unwrap().unwrap().unwrap();
    }
    let ended = requests.try_join_next();
    assert!(ended.is_none(), "{noise:?} was cut off: {ended:?}");
}

/// A module with a test of this noise for each pair of protocols.
macro_rules! beside {
    ($module:ident, $noise:ident) => {
        mod $module {
            use super::{Noise, Protocol, nobody_else_suffers};

            #[tokio::test]
            async fn http1_to_http1() {
                nobody_else_suffers(Protocol::Http1, "http", Noise::$noise).await;
            }

            #[tokio::test]
            async fn http1_to_http2() {
                nobody_else_suffers(Protocol::Http1, "h2c", Noise::$noise).await;
            }

            #[tokio::test]
            async fn http2_to_http1() {
                nobody_else_suffers(Protocol::Http2, "http", Noise::$noise).await;
            }

            #[tokio::test]
            async fn http2_to_http2() {
                nobody_else_suffers(Protocol::Http2, "h2c", Noise::$noise).await;
            }

            #[tokio::test]
            async fn http3_to_http1() {
                nobody_else_suffers(Protocol::Http3, "http", Noise::$noise).await;
            }

            #[tokio::test]
            async fn http3_to_http2() {
                nobody_else_suffers(Protocol::Http3, "h2c", Noise::$noise).await;
            }
        }
    };
}

beside!(slow_downloads, SlowDownloads);
beside!(paused_downloads, PausedDownloads);
beside!(paused_on_small_messages, PausedOnSmallMessages);
beside!(not_reading, NotReading);
beside!(stalled_uploads, StalledUploads);
beside!(canceling, Canceling);
