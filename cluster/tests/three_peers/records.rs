//! Records through the log, snapshots, restarts and backups.

use pontoon_cluster::records::{Kind, Write};
use pontoon_cluster::{Cluster, ProposeError, Reply, RestoreError, Revision, WriteRecords};
use tokio::time::timeout;

use super::{LIMIT, Peers, Wait, backup_of, reaches, restore};

/// Retries until the level has risen and there is a leader.
async fn write(cluster: &Cluster, writes: Vec<Write>) -> Revision {
    let command = WriteRecords { writes, fence: None };
    let mut wait = Wait::new(LIMIT);
    let applied = loop {
        match cluster.propose(command.clone().into()).await {
            Ok(applied) => break applied,
            Err(error @ (ProposeError::Level { .. } | ProposeError::NoQuorum { .. })) => {
                assert!(wait.pause().await, "{error}");
            }
            Err(error) => panic!("{error}"),
        }
    };
    assert!(matches!(applied.reply, Reply::Stored { .. }), "{applied:?}");
    applied.revision
}

/// 50 records of 1 kB.
fn batch(number: usize) -> Vec<Write> {
    let value = format!("private key {number:1000}");
    (0..50).map(|at| Write::put(Kind::Certificates, format!("{number}-{at}"), &*value)).collect()
}

fn contents(cluster: &Cluster) -> Vec<(String, Vec<u8>)> {
    let records = cluster.replica().records();
    let all = records.table(Kind::Certificates).records().iter();
    all.map(|(key, record)| (key.to_string(), record.value.to_vec())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_reach_a_peer_by_snapshot_and_survive_its_restart() {
    let peers = Peers::new();
    let mut clusters = peers.start_all().await;
    write(&clusters[0], batch(0)).await;
    clusters.pop().unwrap().shutdown().await;
    let mut revision = Revision(0);
    // Three times the snapshot threshold.
    for number in 1..60 {
        revision = write(&clusters[0], batch(number)).await;
    }
    let late = peers.start("three").await;
    reaches(&late, revision).await;
    assert_eq!(late.replica().records(), clusters[0].replica().records());
    let expected = contents(&late);
    for cluster in clusters.into_iter().chain([late]) {
        cluster.shutdown().await;
    }
    let file = std::fs::read(peers.data_dir("three").join("state")).unwrap();
    assert!(
        file.starts_with(b"pontoon state 2") && !file.windows(7).any(|part| part == b"private")
    );
    let alone = peers.start("three").await;
    reaches(&alone, revision).await;
    assert!(expected.len() == 3000 && contents(&alone) == expected);
    alone.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_adds_the_missing_records_and_a_cut_backup_none() {
    let peers = Peers::new();
    let clusters = peers.start_all().await;
    write(&clusters[0], (0..12).flat_map(batch).collect()).await;
    let (backup, mut saved) = (backup_of(&clusters[0]), contents(&clusters[0]));
    let changes =
        [Write::delete(Kind::Certificates, "0-0"), Write::put(Kind::Certificates, "new", "1")];
    write(&clusters[1], changes.into()).await;
    let changed = contents(&clusters[1]);
    let cut = restore(&clusters[1], &backup[..backup.len() - 1], true).await;
    assert!(matches!(cut, Err(RestoreError::Backup(_))), "{cut:?}");
    let unforced = restore(&clusters[1], &backup, false).await;
    assert!(matches!(unforced, Err(RestoreError::Refused(_))), "{unforced:?}");
    assert!(contents(&clusters[1]) == changed, "a rejected restore has changed records");
    saved.push(("new".into(), b"1".into()));
    let revision = restore(&clusters[1], &backup, true).await.unwrap().revision;
    for cluster in &clusters {
        reaches(cluster, revision).await;
        assert!(contents(cluster) == saved, "the records differ after the restore");
    }
    for cluster in clusters {
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_expires_on_all_peers_without_another_write() {
    let peers = Peers::new();
    let clusters = peers.start_all().await;
    let short = Write { ttl_ms: 300, ..Write::put(Kind::Certificates, "short", "1") };
    write(&clusters[0], vec![short, Write::put(Kind::Certificates, "lasting", "1")]).await;
    for cluster in &clusters {
        let mut applied = cluster.replica().watch();
        let expired = applied.wait_for(|_| contents(cluster) == [("lasting".into(), b"1".into())]);
        timeout(LIMIT, expired).await.unwrap().unwrap();
    }
    for cluster in clusters {
        cluster.shutdown().await;
    }
}
