//! System calls that a sandbox forbids, which strace makes fail.

use crate::support::running::{Running, STARTUP, get};

/// `RestrictSUIDSGID` of the packaged systemd unit has this effect.
#[tokio::test]
async fn files_are_served_without_openat2() {
    let root = tempfile::tempdir().unwrap();
    let routes = format!(
        "
http:
  routers: {{site: {{rule: 'PathPrefix(`/`)', service: site}}}}
  services: {{site: {{files: {{root: '{}'}}}}}}
",
        root.path().display()
    );
    // With -D the proxy stays the child of the test, which kills it.
    let strace = r#"exec /usr/bin/strace -D -f -o calls -etrace=openat2 -einject=openat2:error=ENOSYS "$0" "$@""#;
    let proxy =
        Running::start_after(Running::prepare(STARTUP, &[("site.yml", &routes)]), strace).await;
    for content in ["first", "the second"] {
        std::fs::write(root.path().join("index.html"), content).unwrap();
        for _ in 0..20 {
            assert_eq!(get(proxy.address("web"), "/").await.unwrap().text(), content);
        }
    }
    assert!(std::fs::read_to_string(proxy.path("calls")).unwrap().contains("INJECTED"));
}
