//! Tests batched responses over real sockets with small buffers.

use super::*;
use crate::batch;

/// A client that asks one request after the other and reads nothing, until a response has no room. Gives how many it has asked.
async fn clogged(
    settings: Settings,
) -> (tokio::net::TcpStream, usize, tokio::task::JoinHandle<CloseReason>) {
    let (near, far) = batch::testing::narrow_pair().await;
    far.set_nodelay(true).unwrap();
    clog(near, far, settings).await
}

async fn clog<C: AsyncWriteExt + Unpin>(
    near: impl Socket + Send + 'static,
    mut far: C,
    settings: Settings,
) -> (C, usize, tokio::task::JoinHandle<CloseReason>) {
    const REQUESTS: usize = 60;
    batch::testing::start().await;
    let serving =
        tokio::spawn(serve(near, Bytes::new(), Arc::new(settings), Paths, Drain::default()));
    for number in 0..REQUESTS {
        let request =
            format!("POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 700\r\n\r\n{number:0700}");
        if far.write_all(request.as_bytes()).await.is_err() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (far, REQUESTS, serving)
}

#[tokio::test]
async fn responses_that_a_batch_leaves_arrive_whole_and_in_order() {
    let (far, asked, serving) = clogged(settings()).await;
    assert_whole_and_in_order(far, asked, serving).await;
}

#[tokio::test]
async fn tls_records_that_a_batch_leaves_are_not_encrypted_again() {
    let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let server = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let server = server.with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (near, far) = batch::testing::narrow_pair().await;
    far.set_nodelay(true).unwrap();
    let accepting = tokio_rustls::TlsAcceptor::from(Arc::new(server)).accept(near);
    let connecting =
        tokio_rustls::TlsConnector::from(Arc::new(client)).connect("a".try_into().unwrap(), far);
    let (near, far) = tokio::try_join!(accepting, connecting).unwrap();
    let (far, asked, serving) = clog(Box::new(near), far, settings()).await;
    assert_whole_and_in_order(far, asked, serving).await;
}

async fn assert_whole_and_in_order(
    mut far: impl AsyncReadExt + AsyncWriteExt + Unpin,
    asked: usize,
    serving: tokio::task::JoinHandle<CloseReason>,
) {
    far.write_all(b"GET /204 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut all = String::new();
    far.read_to_string(&mut all).await.unwrap();
    let bodies = all.split("HTTP/1.1 ").skip(1).map(|one| one.split_once("\r\n\r\n").unwrap().1);
    let expected = (0..asked).map(|number| format!("{number:0700}")).chain([String::new()]);
    assert_eq!(bodies.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    assert_eq!(serving.await.unwrap(), CloseReason::Closed);
}

#[tokio::test]
async fn the_write_timeout_holds_for_what_a_batch_leaves() {
    let write_timeout = Some(Duration::from_millis(200));
    let (_far, _, serving) = clogged(Settings { write_timeout, ..settings() }).await;
    let ended = tokio::time::timeout(Duration::from_secs(30), serving).await;
    assert_eq!(ended.unwrap().unwrap(), CloseReason::TimedOut);
}

/// A client whose socket has no room asks for a last response. Gives how many bytes precede that response.
async fn closing_without_room(
    settings: Settings,
) -> (tokio::net::TcpStream, usize, tokio::task::JoinHandle<CloseReason>) {
    batch::testing::start().await;
    let (mut near, mut far) = batch::testing::narrow_pair().await;
    far.write_all(b"GET /hello HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut ahead = 0;
    let stall = Duration::from_millis(300);
    while let Ok(written) = tokio::time::timeout(stall, near.write(&[b'-'; 1024])).await {
        ahead += written.unwrap();
    }
    // The kernel takes more than it reports room for.
    while let Ok(written) = socket2::SockRef::from(&near).send(b"-") {
        ahead += written;
    }
    let serving = serve(near, Bytes::new(), Arc::new(settings), Paths, Drain::default());
    (far, ahead, tokio::spawn(serving))
}

#[tokio::test]
async fn a_last_response_that_a_batch_leaves_waits_for_a_slow_client() {
    let (mut far, ahead, serving) = closing_without_room(settings()).await;
    tokio::time::sleep(LINGER_IDLE_TIMEOUT + Duration::from_millis(500)).await;
    let mut all = String::new();
    far.read_to_string(&mut all).await.unwrap();
    let (_, response) = all.split_at(ahead);
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.ends_with("Connection: close\r\n\r\nhello"), "{response}");
    assert_eq!(serving.await.unwrap(), CloseReason::Closed);
}

#[tokio::test]
async fn the_write_timeout_holds_for_a_last_response_that_a_batch_leaves() {
    let write_timeout = Some(Duration::from_millis(200));
    let (_far, _, serving) = closing_without_room(Settings { write_timeout, ..settings() }).await;
    let ended = tokio::time::timeout(Duration::from_secs(30), serving).await;
    assert_eq!(ended.unwrap().unwrap(), CloseReason::TimedOut);
}
