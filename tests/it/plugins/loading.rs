//! Where plugins come from, what a broken one costs, and how long instances live.

use std::io::{Cursor, Write as _};

use serde_json::json;

use super::guests::install;
use super::{TELLS_OPTIONS, answering, api, prepare, rewrite, routes, sha256, start};
use crate::commands::{run, text};
use crate::support::recorder::Recorder;
use crate::support::running::get;

/// As the catalogue packs a plugin.
fn archive(wasm: &[u8]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let manifest = b"type: middleware\nruntime: wasm\nwasmPath: out/a.wasm\n";
    for (name, content) in [(".traefik.yml", &manifest[..]), ("out/a.wasm", wasm)] {
        zip.start_file(format!("a.test/demo@v1/{name}"), zip::write::SimpleFileOptions::default())
            .unwrap();
        zip.write_all(content).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

#[tokio::test]
async fn archives_and_folders_load_with_their_settings() {
    let wasm = answering(
        "(drop (call $environ (i32.const 100) (i32.const 0)))
         (drop (call $folder (i32.const 3) (i32.const 6) (i32.const 5)))
         (call $say (i32.const 11))",
    );
    let (zip, server) = (archive(&wasm), Recorder::serving(&wasm).await);
    let settings = json!({"envs": ["SEEN"], "mounts": ["dynamic:/data:ro"], "useUnsafe": true});
    let folder = prepare(&json!({
        "plugins": {
            "packed": {"moduleName": "a.test/demo", "version": "v1", "hash": sha256(&zip), "settings": settings},
            "far": {"source": format!("http://{}/a.wasm", server.address), "hash": sha256(&wasm).to_uppercase(), "settings": settings},
        },
        "localPlugins": {"near": {"moduleName": "mine", "version": "any", "settings": settings}},
    }));
    install(folder.path(), "mine", &wasm);
    let archives = folder.path().join("plugins-storage/archives/a.test/demo");
    std::fs::create_dir_all(&archives).unwrap();
    std::fs::write(archives.join("v1.zip"), zip).unwrap();
    let proxy = start(folder, &[("HIDDEN", "2"), ("SEEN", "1")]).await;
    for path in ["/packed", "/far", "/near"] {
        assert_eq!(get(proxy.address("web"), path).await.unwrap().text(), "SEEN=1/data", "{path}");
    }
}

#[tokio::test]
async fn a_broken_plugin_costs_only_its_routers() {
    let wasm = answering(TELLS_OPTIONS);
    let (server, wrong) = (Recorder::serving(&wasm).await, sha256(b"another"));
    let url = format!("http://{}/a.wasm", server.address);
    let folder = prepare(&json!({
        "plugins": {
            "forged": {"source": url, "hash": wrong},
            "unhashed": {"source": url},
            "late": {"source": "late.wasm", "hash": sha256(&wasm)},
        },
        "localPlugins": {
            "good": {"moduleName": "good"},
            "changed": {"moduleName": "good", "hash": wrong},
            "junk": {"moduleName": "junk"},
            "optional": {"moduleName": "junk", "settings": {"onFailure": "open"}},
        },
    }));
    install(folder.path(), "good", &wasm);
    install(folder.path(), "junk", b"no module");
    let proxy = start(folder, &[]).await;
    for (name, status, reason) in [
        ("good", 200, "null"),
        ("forged", 503, "invalid hash"),
        ("changed", 503, "invalid hash"),
        ("unhashed", 503, "`hash` is missing"),
        ("late", 503, "reading late.wasm"),
        ("junk", 503, "is not loaded"),
        ("optional", 418, "pass without it"),
    ] {
        assert_eq!(
            get(proxy.address("web"), &format!("/{name}")).await.unwrap().status,
            status,
            "{name}"
        );
        let shown = api(&proxy, &format!("/api/http/middlewares/{name}@file")).await;
        assert!(shown["error"].to_string().contains(reason), "{shown}");
    }
    std::fs::write(proxy.path("late.wasm"), wasm).unwrap();
    assert_eq!(proxy.until("/late", |answer| answer.status == 200).await.text(), r#"{"n":"1"}"#);
}

#[tokio::test]
async fn why_a_plugin_is_missing_is_told_without_the_secrets_of_its_url() {
    // Nothing is fetched with this scheme.
    let url = "ftp://ann:sesame@a.test/a.wasm?signature=sesame";
    let folder = prepare(&json!({
        "plugins": {"hashed": {"source": url, "hash": sha256(b"any")}, "unhashed": {"source": url}},
    }));
    let proxy = start(folder, &[]).await;
    for name in ["hashed", "unhashed"] {
        let shown = api(&proxy, &format!("/api/http/middlewares/{name}@file")).await.to_string();
        assert!(shown.contains("ftp://a.test/a.wasm") && !shown.contains("sesame"), "{shown}");
    }
}

#[tokio::test]
async fn with_abort_on_plugin_failure_nothing_starts() {
    let folder = prepare(
        &json!({"abortOnPluginFailure": true, "localPlugins": {"gone": {"moduleName": "gone"}}}),
    );
    for arguments in [&["--configFile=pontoon.yml"][..], &["check", "pontoon.yml"]] {
        let output = run(folder.path(), arguments, &[]).await;
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output).contains("plugins-local/src/gone/.traefik.yml"), "{}", text(&output));
    }
}

#[tokio::test]
async fn instances_outlive_reloads_that_leave_their_options() {
    let counts = "(i32.store8 (i32.const 0) (i32.add (i32.load8_u (i32.const 0)) (i32.const 1))) (call $say (i32.const 1))";
    let folder = prepare(&json!({"localPlugins": {"count": {"moduleName": "count"}}}));
    install(folder.path(), "count", &answering(counts));
    let proxy = start(folder, &[("PONTOON_CORES", "1")]).await;
    assert_eq!(get(proxy.address("web"), "/count").await.unwrap().body, [1]);
    for (path, options, count) in [
        ("/moved", json!({"n": 1}), 2),
        ("/quoted", json!({"n": "1"}), 3),
        ("/other", json!({"n": 2}), 1),
    ] {
        let mut routes = routes(&["count"], &options);
        routes["http"]["routers"]["count"]["rule"] = format!("Path(`{path}`)").into();
        rewrite(&proxy, &routes);
        assert_eq!(proxy.until(path, |answer| answer.status == 200).await.body, [count], "{path}");
    }
}

#[tokio::test]
async fn check_tells_imports_and_the_hash_or_what_is_wrong() {
    let (folder, wasm) = (tempfile::tempdir().unwrap(), answering(""));
    std::fs::write(folder.path().join("a.wasm"), &wasm).unwrap();
    std::fs::write(folder.path().join("b.wasm"), wat::parse_str("(module)").unwrap()).unwrap();
    let told = text(&run(folder.path(), &["plugin", "check", "a.wasm"], &[]).await);
    assert!(
        told.contains("get_config")
            && told.contains("environ_get")
            && told.contains(&sha256(&wasm)),
        "{told}"
    );
    let refused = run(folder.path(), &["plugin", "check", "b.wasm"], &[]).await;
    assert!(
        !refused.status.success() && text(&refused).contains("doesn't export"),
        "{}",
        text(&refused)
    );
}
