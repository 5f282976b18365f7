//! Mock HTTP/1.1 upstream servers, which respond through a handler function.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Connections of a server at once.
const CONNECTIONS_MAX: usize = 4096;
/// Longest head and longest body that a server reads.
const HEAD_BYTES_MAX: usize = 16 << 10;
const BODY_BYTES_MAX: usize = 4 << 20;
/// Events that are sent at once, and the pause after them.
const EVENTS_PER_WRITE: usize = 16;
const EVENTS_PAUSE: Duration = Duration::from_millis(10);

/// A request that a mock server has received.
pub(crate) struct ReceivedRequest {
    pub(crate) source: SocketAddr,
    pub(crate) target: String,
    /// Names are in lower case.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl ReceivedRequest {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// The body of an answer.
pub(crate) enum Reply {
    /// Behind further header lines, each with its line break.
    Headed(String, Vec<u8>),
    /// Server-sent events, which take their time.
    Events(Vec<String>),
}

impl From<Vec<u8>> for Reply {
    fn from(body: Vec<u8>) -> Self {
        Self::Headed(String::new(), body)
    }
}

type Handler = Arc<dyn Fn(&ReceivedRequest) -> Reply + Send + Sync>;

/// Starts a server on a port of its own; gives its address. It ends with `tasks`.
pub(crate) async fn start<R: Into<Reply>>(
    tasks: &mut JoinSet<()>,
    answer: impl Fn(&ReceivedRequest) -> R + Send + Sync + 'static,
) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let answer: Handler = Arc::new(move |asked| answer(asked).into());
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, source)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            if connections.len() < CONNECTIONS_MAX {
                connections.spawn(serve(stream, source, answer.clone()));
            }
        }
    });
    Ok(address)
}

/// Ends with the connection, whatever ended it.
async fn serve(stream: TcpStream, source: SocketAddr, answer: Handler) {
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let mut stream = BufReader::new(stream);
    while let Ok(Some(asked)) = read_request(&mut stream, source).await {
        if send(stream.get_mut(), answer(&asked)).await.is_err() {
            return;
        }
    }
}

async fn send(stream: &mut TcpStream, reply: Reply) -> io::Result<()> {
    match reply {
        Reply::Headed(lines, body) => {
            let head = format!(
                "HTTP/1.1 200 OK\r\n{lines}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.as_bytes(), &body].concat()).await
        }
        Reply::Events(events) => {
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";
            stream.write_all(head.as_bytes()).await?;
            for chunk in events.chunks(EVENTS_PER_WRITE).map(<[String]>::concat) {
                stream.write_all(format!("{:x}\r\n{chunk}\r\n", chunk.len()).as_bytes()).await?;
                sleep(EVENTS_PAUSE).await;
            }
            stream.write_all(b"0\r\n\r\n").await
        }
    }
}

/// The next request; `None` at the end of the stream, or if it is malformed.
async fn read_request(
    stream: &mut BufReader<TcpStream>,
    source: SocketAddr,
) -> io::Result<Option<ReceivedRequest>> {
    let (mut target, mut bytes, mut length, mut chunked) = (None, 0, 0, false);
    let mut headers = Vec::new();
    loop {
        let line = line(stream).await?;
        bytes += line.len();
        if line.is_empty() || bytes > HEAD_BYTES_MAX {
            return Ok(None);
        }
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        if target.is_none() {
            target = line.split(' ').nth(1).map(ToOwned::to_owned);
        } else if let Some((name, value)) = line.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().unwrap_or(0);
            }
            chunked |= name.eq_ignore_ascii_case("transfer-encoding");
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
    }
    let mut body = Vec::new();
    if chunked {
        loop {
            let size = line(stream).await?;
            let size = usize::from_str_radix(size.trim_end(), 16).unwrap_or(0);
            take(stream, size, &mut body).await?;
            // The end of the chunk, or of a body without trailers.
            line(stream).await?;
            if size == 0 {
                break;
            }
        }
    } else {
        take(stream, length, &mut body).await?;
    }
    Ok(target.map(|target| ReceivedRequest { source, target, headers, body }))
}

async fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    let limit = u64::try_from(HEAD_BYTES_MAX).unwrap_or(u64::MAX);
    stream.take(limit).read_line(&mut line).await?;
    Ok(line)
}

async fn take(
    stream: &mut BufReader<TcpStream>,
    length: usize,
    body: &mut Vec<u8>,
) -> io::Result<()> {
    let from = body.len();
    if from.saturating_add(length) > BODY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    body.resize(from + length, 0);
    let Some(rest) = body.get_mut(from..) else { return Ok(()) };
    stream.read_exact(rest).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{Request, once};

    #[tokio::test]
    async fn bodies_come_back_as_they_were() {
        let mut tasks = JoinSet::new();
        let address = start(&mut tasks, |asked| asked.body.clone()).await.unwrap();
        let body: Vec<u8> = (0..100_000_u32).map(|place| (place % 251) as u8).collect();
        let request = Request { method: "POST", target: "/", host: "a", body: &body, headers: &[] };
        let answer = once(&address, &request, Duration::from_secs(10)).await.unwrap();
        assert_eq!(answer.body, body);
    }
}
