//! A few long connections are spread evenly over the cores, whatever the kernel's hash makes of them.

use std::collections::BTreeSet;

use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::running::{Running, STARTUP, ask};

/// The descriptors that each reactor of the program watches.
fn watched(proxy: &Running) -> BTreeSet<BTreeSet<String>> {
    let files = std::fs::read_dir(format!("/proc/{}/fdinfo", proxy.pid())).unwrap();
    let texts = files.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
    let descriptor =
        |line: &str| Some(line.strip_prefix("tfd:")?.split_whitespace().next()?.to_owned());
    texts.map(|text| text.lines().filter_map(descriptor).collect()).collect()
}

#[tokio::test]
async fn no_core_gets_more_than_a_quarter_above_the_mean() {
    let proxy =
        Running::start_with(Running::prepare(STARTUP, &[]), &[("PONTOON_CORES", "16")]).await;
    let before: BTreeSet<String> = watched(&proxy).into_iter().flatten().collect();
    let mut clients = Vec::new();
    for _ in 0..64 {
        let mut client = Reader::new(TcpStream::connect(proxy.address("web")).await.unwrap());
        assert_eq!(ask(&mut client, "/").await.unwrap().status, 404);
        clients.push(client);
    }
    let counts: Vec<usize> =
        watched(&proxy).iter().map(|all| all.difference(&before).count()).collect();
    assert!(
        counts.iter().sum::<usize>() >= 64 && counts.iter().all(|&count| count <= 5),
        "{counts:?}"
    );
}
