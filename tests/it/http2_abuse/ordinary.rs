//! Ordinary clients that look odd: what they ask for is answered, and nobody else on their connection suffers.

use std::time::Duration;

use super::Scene;
use crate::support::h2::{
    DATA, END_HEADERS, END_STREAM, Ending, HEADERS, PROTOCOL_ERROR, block, frame, get, post,
    put_length, request,
};

/// A GET whose `:path` is these bytes.
fn get_bytes(stream: u32, path: &[u8]) -> Vec<u8> {
    let fields = request("GET", "/").into_iter().filter(|(name, _)| *name != ":path");
    let mut fields = block(&fields.collect::<Vec<_>>());
    fields.push(0x04);
    put_length(&mut fields, path.len());
    fields.extend(path);
    frame(HEADERS, END_STREAM | END_HEADERS, stream, &fields)
}

/// node sends `/café.pdf` in Latin-1, and people copy queries of Prometheus as they are: the stream was reset, or the
/// connection ended with everybody's requests on it.
#[tokio::test]
async fn any_target_is_served_as_over_http1() {
    let mut scene = Scene::start().await;
    let mut peer = scene.attacker().await;
    peer.send(&get(1, "/__delay/300")).await;
    let mark = scene.backend.count();
    let targets: [(&[u8], &str); 4] = [
        (b"/caf\xe9.pdf", "/caf%E9.pdf"),
        (b"/q?query=up{job=\"node\"}", "/q?query=up{job=%22node%22}"),
        (b"/search?q=a<b>c", "/search?q=a%3Cb%3Ec"),
        (b"/a b", "/a%20b"),
    ];
    for ((path, target), stream) in targets.into_iter().zip([3, 5, 7, 9]) {
        peer.send(&get_bytes(stream, path)).await;
        let answered = |seen: &Ending| seen.heads.contains_key(&stream);
        assert!(peer.until(target, answered).await.status(stream, 200), "{target}");
    }
    let mut seen: Vec<_> =
        scene.backend.all(mark).into_iter().map(|record| record.target).collect();
    seen.retain(|target| target != "/__delay/300");
    assert_eq!(seen, targets.map(|(_, target)| target));
    let first = peer.until("the request before them", |seen| seen.heads.contains_key(&1)).await;
    assert!(first.status(1, 200) && first.resets.is_empty() && first.goaways.is_empty());
    scene.unharmed("odd targets").await;
}

#[tokio::test]
async fn a_malformed_request_is_answered_400_and_ends_alone() {
    let scene = Scene::start().await;
    let mut peer = scene.attacker().await;
    peer.send(&get(1, "/__delay/300")).await;
    let mark = scene.backend.count();
    let odd = [("X-Capital", "1"), ("x y", "1"), ("connection", "close"), ("x", "a\nb")];
    for (field, stream) in odd.into_iter().zip([3, 5, 7, 9]) {
        let mut fields = request("GET", "/");
        fields.push(field);
        peer.send(&frame(HEADERS, END_STREAM | END_HEADERS, stream, &block(&fields))).await;
        let answered = |seen: &Ending| seen.heads.contains_key(&stream);
        assert!(peer.until(field.0, answered).await.status(stream, 400), "{field:?}");
        let seen = peer.until(field.0, |seen| seen.resets.contains_key(&stream)).await;
        assert_eq!(seen.resets[&stream], PROTOCOL_ERROR, "{field:?}");
    }
    let first = peer.until("the request before them", |seen| seen.heads.contains_key(&1)).await;
    assert!(first.status(1, 200) && first.goaways.is_empty());
    assert!(scene.backend.count() - mark <= 1, "one of them reached the server");
}

/// Libraries flush a body with an empty frame, and some send it letter by letter. A hundred such frames in all were
/// taken for an attack.
#[tokio::test]
async fn many_small_and_empty_frames_are_a_body() {
    let mut scene = Scene::start().await;
    let mut peer = scene.attacker().await;
    let mark = scene.backend.count();
    let piece = [frame(DATA, 0, 1, b"a"), frame(DATA, 0, 1, &[])].concat();
    let end = frame(DATA, END_STREAM, 1, &[]);
    peer.send(&[post(1, "/"), piece.repeat(20_000), end].concat()).await;
    let answered = |seen: &Ending| seen.heads.contains_key(&1) || seen.closed;
    assert!(peer.until("an answer", answered).await.status(1, 200), "{:?}", peer.seen);
    assert_eq!(scene.backend.all(mark)[0].body, b"a".repeat(20_000));
    scene.unharmed("small frames").await;
}

/// A client that sends all of a large body before it reads: the answer that comes early must not keep it from that.
#[tokio::test]
async fn a_refused_upload_goes_on_and_the_answer_stays() {
    let scene = Scene::start().await;
    let mut peer = scene.attacker().await;
    let mut fields = request("POST", "/");
    // No server sees it, and nobody reads its body.
    fields.extend(vec![("x", "1"); 600]);
    peer.send(&frame(HEADERS, END_HEADERS, 1, &block(&fields))).await;
    // As much as the first window of a stream.
    let part = frame(DATA, 0, 1, &[b'u'; 16_000]);
    peer.send(&part.repeat(60)).await;
    let answered = |seen: &Ending| seen.heads.contains_key(&1);
    assert!(!peer.until("the answer", answered).await.status(1, 200));
    peer.send(&[part.repeat(60), frame(DATA, END_STREAM, 1, &[])].concat()).await;
    peer.send(&get(3, "/")).await;
    let answered = |seen: &Ending| seen.heads.contains_key(&3);
    assert!(peer.until("the next answer", answered).await.status(3, 200));
    assert!(!peer.within(Duration::from_millis(100), |seen| !seen.resets.is_empty()).await);
    assert_eq!(peer.seen.goaways, [] as [u32; 0]);
}

#[tokio::test]
async fn a_rejected_head_request_gets_no_body() {
    let scene = Scene::start().await;
    let mut peer = scene.attacker().await;
    let too_many = [request("HEAD", "/"), vec![("x", "1"); 600]].concat();
    peer.send(&frame(HEADERS, END_STREAM | END_HEADERS, 1, &block(&too_many))).await;
    peer.send(&get(3, "/")).await;
    let seen = peer.until("both responses", |seen| seen.data.contains_key(&3)).await;
    assert!(seen.heads.contains_key(&1) && !seen.status(1, 200) && !seen.data.contains_key(&1));
}
