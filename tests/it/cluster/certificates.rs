//! Certificates of a Traefik that was there before: taken over by the cluster, given out again.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::peers::{Call, Peers, text};
use crate::support::running::eventually;

/// An `acme.json` with one certificate that ends in `year`.
pub(super) fn acme_json(name: &str, year: i32) -> String {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let chain = params.self_signed(&key).unwrap().pem();
    let certificate = json!({
        "domain": { "main": name },
        "certificate": BASE64_STANDARD.encode(chain),
        "key": BASE64_STANDARD.encode(key.serialize_pem()),
        "Store": "default",
    });
    json!({ "le": { "Account": null, "Certificates": [certificate] } }).to_string()
}

pub(super) async fn certificate(peers: &Peers, peer: usize, name: &str) -> Option<Value> {
    let answer = peers.call(peer, "GET", &format!("/api/certificates/{name}")).await;
    (answer.status == 200).then(|| serde_json::from_slice(&answer.body).unwrap())
}

#[tokio::test]
async fn certificates_of_traefik_are_taken_over_and_given_out() {
    let peers = Peers::serving("").await;
    let file = peers.folder.path().join("acme.json");
    let shown = file.display().to_string();
    for (year, expected) in [(2090, "imported a.test@le"), (2080, "skipped  a.test@le: ")] {
        std::fs::write(&file, acme_json("a.test", year)).unwrap();
        let told = text(&peers.cli(0, &["certificate", "import", &shown]).await);
        assert!(told.contains(expected), "{told}");
        assert!(told.contains("certificatesResolvers.le is not configured"), "{told}");
    }
    for peer in 0..3 {
        let served = eventually("the certificate", || certificate(&peers, peer, "a.test")).await;
        assert_eq!(served["notAfter"], "2090-01-01T00:00:00Z");
    }
    let told = text(&peers.cli(1, &["certificate", "list"]).await);
    assert!(told.contains("a.test") && told.contains("2090-01-01"), "{told}");
    let told = text(&peers.cli(2, &["certificate", "show", "a.test"]).await);
    assert!(told.contains("serial") && !told.contains("PRIVATE"), "{told}");
    let missing = peers.cli(2, &["certificate", "show", "b.test"]).await;
    let told = String::from_utf8_lossy(&missing.stderr).into_owned();
    assert_eq!(told, "pontoon: 404: certificate not found: b.test\n");
    given_out_to_admins_only(&peers).await;
}

async fn given_out_to_admins_only(peers: &Peers) {
    let path = "/api/certificates/export";
    for (token, status) in [(&peers.read, 403), (&peers.write, 403), (&peers.admin, 200)] {
        let call = Call { method: "GET", path, token: Some(token), ..Call::default() };
        assert_eq!(peers.send(1, &call).await.status, status);
    }
    let file = peers.folder.path().join("export.json");
    text(&peers.cli(2, &["certificate", "export", &file.display().to_string()]).await);
    let text = std::fs::read_to_string(&file).unwrap();
    let exported: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(exported["le"]["Certificates"][0]["domain"]["main"], "a.test");
    let mode = std::os::unix::fs::PermissionsExt::mode(&file.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
}
