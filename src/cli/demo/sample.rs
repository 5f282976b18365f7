//! The upstream servers of the demo: minimal HTTP/1.1 servers that respond with their names, and can be crashed and
//! restarted.

use std::net::SocketAddr;

use pontoon_base::task::Group;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// The largest request head that is read.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The largest request body that is read. The AI gateway forwards no larger one by default.
const BODY_BYTES_MAX: usize = 32 << 20;

/// One sample server. Its name is a color.
pub(super) struct SampleServer {
    pub(super) name: &'static str,
    address: SocketAddr,
    tasks: Group,
    /// The token that stops the server and its connections. It is `None` while the server is down.
    running: Option<CancellationToken>,
}

impl SampleServer {
    /// Starts the server on a free port.
    pub(super) async fn start(name: &'static str, tasks: &Group) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let mut sample = Self { name, address, tasks: tasks.clone(), running: None };
        sample.serve(listener);
        Ok(sample)
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Stops the server and closes all of its connections, as a crash would.
    pub(super) fn crash(&mut self) {
        if let Some(running) = self.running.take() {
            running.cancel();
        }
    }

    /// Starts a crashed server again, at its former address.
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        if self.running.is_none() {
            let listener = TcpListener::bind(self.address).await?;
            self.serve(listener);
        }
        Ok(())
    }

    /// Spawns the task that accepts connections on `listener`.
    fn serve(&mut self, listener: TcpListener) {
        let name = self.name;
        let tasks = self.tasks.clone();
        let running = CancellationToken::new();
        self.running = Some(running.clone());
        self.tasks.spawn(async move {
            while let Some(Ok((stream, _))) = running.run_until_cancelled(listener.accept()).await {
                let running = running.clone();
                tasks.spawn(async move {
                    // An error only means that the client has disconnected.
                    drop(running.run_until_cancelled(serve_connection(stream, name)).await);
                });
            }
        });
    }
}

/// Responds to the requests on one connection, until the client closes it or exceeds a size limit.
async fn serve_connection(mut stream: TcpStream, name: &str) -> std::io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        // Read the head.
        while !buffer.windows(4).any(|end| end == b"\r\n\r\n") {
            if buffer.len() > HEAD_BYTES_MAX || stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        let end = buffer.windows(4).position(|end| end == b"\r\n\r\n").unwrap_or(0) + 4;
        let head: Vec<u8> = buffer.drain(..end).collect();
        let head = String::from_utf8_lossy(&head);

        // Read the body.
        let length = head
            .lines()
            .find_map(|line| {
                line.to_ascii_lowercase().strip_prefix("content-length:")?.trim().parse().ok()
            })
            .unwrap_or(0);
        while buffer.len() < length {
            if length > BODY_BYTES_MAX || stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }

        let target = head.split(' ').nth(1).unwrap_or("/");
        let model_response =
            super::ai::model_response(target, buffer.get(..length).unwrap_or_default());
        buffer.drain(..length);
        let (status, media_type, body) =
            model_response.unwrap_or_else(|| site_response(name, target, &head));
        let head = format!(
            "HTTP/1.1 {status} \r\nContent-Type: {media_type}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.into_bytes(), body].concat()).await?;
    }
}

/// The status, media type and body for an ordinary request: a page in the server's color for browsers, and a line of
/// text for other clients.
fn site_response(name: &str, target: &str, head: &str) -> (u16, &'static str, Vec<u8>) {
    let is_from_browser = head.lines().any(|line| {
        let line = line.to_ascii_lowercase();
        line.starts_with("accept:") && line.contains("text/html")
    });
    let (media_type, body) = if is_from_browser {
        let page = format!(
            "<!doctype html><meta charset=utf-8><meta http-equiv=refresh \
             content=1><title>{name}</title><body style=\"background:{name};color:white;font:2rem \
             sans-serif;text-align:center;padding-top:30vh\">Served by the {name} server.<p \
             style=\"font-size:1rem\">This page reloads every second.\n"
        );
        ("text/html", page)
    } else {
        ("text/plain", format!("{name} answers {target}\n"))
    };
    (200, media_type, body.into_bytes())
}
