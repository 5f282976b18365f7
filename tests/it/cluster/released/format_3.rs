//! Every kind of record and document that 0.2.0 has written, in its data directories and in its backup.

use super::every_kind::{check_opened, check_restored, path_of, prepare, restore_into_new_cluster};
use super::{ask, settled};
use crate::cluster::peers::{ALL, Peers, text};
use crate::support::running::eventually;

const ARCHIVE: &str = "format-3.tar.gz";
const HOST: &str = "127.0.0.93";

#[tokio::test]
async fn data_directories_open_with_every_kind_in_effect() {
    let (mut peers, expected) = prepare(ARCHIVE, HOST).await;
    peers.spawn(&ALL).await;
    check_opened(&peers, &expected).await;
}

#[tokio::test]
async fn a_backup_restores_every_kind_but_logins_and_purges() {
    let (mut peers, expected) = prepare(ARCHIVE, HOST).await;
    restore_into_new_cluster(&mut peers).await;
    eventually("all are ready, with one plan", || settled(&peers)).await;
    reinstall_files(&peers).await;
    check_restored(&peers, &expected).await;
}

/// A backup of 0.2.0 names the installed files but does not contain them, so the cluster asks for each.
async fn reinstall_files(peers: &Peers) {
    for (command, pointer, file) in [
        ("waf", "/ruleSet/missing", "rules.tar.gz"),
        ("geoip", "/errors/country", "country.mmdb"),
        ("geoip", "/errors/asn", "asn.mmdb"),
    ] {
        let path = format!("/api/{command}");
        eventually(format!("a request for {file}"), || async {
            let report = ask(peers, 0, &peers.admin, &path).await;
            report.pointer(pointer)?.as_str()?.contains("install it again").then_some(())
        })
        .await;
        text(&peers.cli(0, &[command, "install", &path_of(peers, file)]).await);
    }
}
