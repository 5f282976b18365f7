//! One client's bodies leave memory and workers for others.

use futures_util::future::select_all;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::{Guarded, RULE, assert_explained};
use crate::support::h1::Reader;
use crate::support::running::{Answer, send};

const FORM: &str =
    "POST /form HTTP/1.1\r\nHost: a.test\r\nContent-Type: application/x-www-form-urlencoded";

/// Sends `mebibytes` of a longer form, or less if it is refused before.
async fn begin_upload(guarded: &Guarded, mebibytes: usize) -> Reader<TcpStream> {
    let mut client = TcpStream::connect(guarded.proxy.address("web")).await.unwrap();
    client
        .write_all(format!("{FORM}\r\nContent-Length: 12000000\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let (mut reader, mut writer) = client.split();
    let piece = vec![b'x'; 1 << 20];
    let write = async {
        for _ in 0..mebibytes {
            writer.write_all(&piece).await?;
        }
        std::io::Result::Ok(())
    };
    let mut first = [0];
    tokio::select! {
        _ = write => {}
        _ = reader.peek(&mut first) => {}
    }
    Reader::new(client)
}

#[tokio::test]
async fn a_client_gets_an_explained_503_at_its_share_and_forms_still_pass() {
    let options = json!({"mode": "block", "directives": [RULE], "maxBodyBytes": 12_000_000});
    let guarded = Guarded::start("bodies: {maxMemory: 40Mi}", options).await;
    // Three of them would fit into the budget.
    let mut uploads = Vec::new();
    for _ in 0..3 {
        uploads.push(begin_upload(&guarded, 11).await);
    }
    let answers = uploads.iter_mut().map(|upload| Box::pin(send(upload, b"")));
    let refusal: Answer = select_all(answers).await.0.unwrap();
    assert_explained(&guarded, &refusal, "of this client").await;
    assert_eq!(guarded.post(&format!("a={}", "x".repeat(200_000))).await, 200);
}

#[tokio::test]
async fn a_large_head_passes_the_large_bodies_that_wait() {
    const BODIES: usize = 6;
    let slow = (100..110).map(|id| format!(r#"SecRule ARGS "@detectSQLi" "id:{id},deny""#));
    let directives: Vec<_> = slow.chain(["SecRequestBodyAccess On".to_owned()]).collect();
    let options = json!({"mode": "block", "directives": directives});
    let guarded = Guarded::start_with("", options, &[("PONTOON_CORES", "1")]).await;
    let connect =
        async || Reader::new(TcpStream::connect(guarded.proxy.address("web")).await.unwrap());
    let form = format!("a={}&", "word+".repeat(6)).repeat(9000);
    let mut bodies = Vec::new();
    for _ in 0..BODIES {
        let mut client = connect().await;
        let request = format!("{FORM}\r\nContent-Length: {}\r\n\r\n{form}", form.len());
        client.stream.write_all(request.as_bytes()).await.unwrap();
        bodies.push(client);
    }
    // Once one has been inspected, the others have had time to line up.
    select_all(bodies.iter_mut().map(|client| Box::pin(send(client, b"")))).await.0.unwrap();
    let request =
        format!("GET /head HTTP/1.1\r\nHost: a.test\r\nCookie: a={}\r\n\r\n", "b".repeat(6000));
    assert_eq!(send(&mut connect().await, request.as_bytes()).await.unwrap().status, 200);
    let hits = guarded.backend.hits(0).into_iter().take_while(|hit| hit.target != "/head");
    let passed = hits.filter(|hit| hit.method == "POST").count();
    assert!(passed < BODIES - 2, "{passed} bodies went first");
}
