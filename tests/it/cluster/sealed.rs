//! What must be seen nowhere: on the wire between peers, on their disks, in a backup.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::peers::{ALL, Peers, text};
use crate::support::running::eventually;

const TOKEN: &str = "token-that-nobody-may-see-4711";
const HASH: &str = "$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/";

/// What callers have sent, a connection each.
type Sent = Arc<Mutex<Vec<Vec<u8>>>>;

/// Passes connections on, and keeps all that goes over them; `sent` has what the callers say.
struct Relay {
    address: String,
    sent: Sent,
    seen: Arc<Mutex<Vec<u8>>>,
}

async fn pass(
    mut from: impl tokio::io::AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    mut keep: impl FnMut(&[u8]),
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        keep(&buffer[..count]);
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
    drop(to.shutdown().await);
}

impl Relay {
    async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (sent, seen) = (Sent::default(), Arc::<Mutex<Vec<u8>>>::default());
        let relay = Self { address, sent: sent.clone(), seen: seen.clone() };
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                let Ok(peer) = TcpStream::connect(&target).await else { continue };
                let ((from_caller, to_caller), (from_peer, to_peer)) =
                    (caller.into_split(), peer.into_split());
                let number = {
                    let mut sent = sent.lock().unwrap();
                    sent.push(Vec::new());
                    sent.len() - 1
                };
                let (sent, seen) = (sent.clone(), seen.clone());
                tokio::spawn(pass(from_caller, to_peer, move |bytes| {
                    sent.lock().unwrap()[number].extend_from_slice(bytes);
                }));
                tokio::spawn(pass(from_peer, to_caller, move |bytes| {
                    seen.lock().unwrap().extend_from_slice(bytes);
                }));
            }
        });
        relay
    }
}

fn holds(bytes: &[u8], needle: &str) -> bool {
    bytes.windows(needle.len()).any(|window| window == needle.as_bytes())
}

fn files(folder: &Path, look: &mut impl FnMut(&Path, &[u8])) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, look);
        } else {
            look(&path, &fs::read(&path).unwrap());
        }
    }
}

#[tokio::test]
async fn keys_tokens_and_hashes_are_nowhere_in_plain_and_recorded_traffic_is_worth_nothing() {
    let mut peers = Peers::prepare("").await;
    let mut relays = Vec::new();
    for peer in &peers.all {
        relays.push(Relay::start(peer.address.clone()).await);
    }
    for number in ALL {
        let file = peers.home(number).join("pontoon.yml");
        let mut startup = fs::read_to_string(&file).unwrap();
        for (peer, relay) in peers.all.iter().zip(&relays) {
            startup = startup.replace(&peer.address, &relay.address);
        }
        let own = format!("\n  address: {}\n", relays[number].address);
        let (address, advertise) = (&peers.all[number].address, &relays[number].address);
        let both = format!("\n  address: {address}\n  advertise: {advertise}\n");
        fs::write(&file, startup.replace(&own, &both)).unwrap();
    }
    peers.spawn(&ALL).await;
    peers.wait_leader(&ALL).await;

    let made = rcgen::generate_simple_self_signed(["secret.example".to_owned()]).unwrap();
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let secret = key.lines().nth(1).unwrap().to_owned();
    let pair = serde_json::json!({ "certFile": certificate, "keyFile": key }).to_string();
    let headers = format!(r#"{{"headers":{{"customRequestHeaders":{{"X-Token":"{TOKEN}"}}}}}}"#);
    let users = format!(r#"{{"basicAuth":{{"users":["ann:{HASH}"]}}}}"#);
    for (path, body) in [
        ("tls/certificates/one?wait=all", &pair),
        ("http/middlewares/token?wait=all", &headers),
        ("http/middlewares/users?wait=all", &users),
    ] {
        let answer = peers.put(1, path, body).await;
        assert_eq!(answer.status, 201, "{path}: {}", answer.text());
    }
    let backup = peers.folder.path().join("edge.backup");
    text(&peers.cli(2, &["cluster", "backup", &backup.display().to_string()]).await);

    let needles = [secret.as_str(), TOKEN, HASH];
    let mut read = 0;
    let mut look = |path: &Path, bytes: &[u8]| {
        read += bytes.len();
        for needle in needles {
            assert!(!holds(bytes, needle), "{needle} is in {}", path.display());
        }
    };
    look(&backup, &fs::read(&backup).unwrap());
    for number in ALL {
        files(&peers.home(number).join("data"), &mut look);
        look(Path::new("the traffic"), &relays[number].seen.lock().unwrap());
        for sent in relays[number].sent.lock().unwrap().iter() {
            look(Path::new("the traffic"), sent);
        }
    }
    assert!(read > 100_000, "only {read} bytes were looked at");
    replayed_traffic_does_nothing(&peers, &relays).await;
}

/// Sends what a peer has sent once more, whole and cut, twice each.
async fn replayed_traffic_does_nothing(peers: &Peers, relays: &[Relay]) {
    let before = peers.revision(0).await;
    let sent = relays[0].sent.lock().unwrap().iter().max_by_key(|sent| sent.len()).cloned();
    let sent = sent.unwrap();
    for length in [sent.len(), sent.len() / 2, sent.len(), 3000] {
        let mut stream = TcpStream::connect(&peers.all[0].address).await.unwrap();
        // The peer may hang up before it has all.
        drop(stream.write_all(&sent[..length.min(sent.len())]).await);
        drop(stream.shutdown().await);
        drop(stream.read_to_end(&mut Vec::new()).await);
    }
    let named = eventually("a line about it", || async {
        let log = peers.log(0);
        let named = log.lines().filter(|line| line.contains("rejected at the peer port")).count();
        (named > 0).then_some(named)
    });
    assert_eq!(named.await, 1, "once, not at each try");
    assert_eq!(peers.revision(0).await, before);
}
