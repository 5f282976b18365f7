//! Plugins in WebAssembly: what guests can do, how they are loaded, and what they cannot cost.

mod abi;
mod bounds;
pub(crate) mod guests;
mod loading;

use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::support::running::{Running, get};

/// An entry point, the API and a watched folder; `experimental` is added to it.
const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  traefik: {address: '127.0.0.1:0'}
api: {insecure: true}
ping: {}
providers:
  providersThrottleDuration: 1ms
  file: {directory: dynamic}
";

/// A guest that runs `code` for each request, and answers it then.
pub(crate) fn answering(code: &str) -> Vec<u8> {
    wat::parse_str(format!(
        r#"(module
        (import "http_handler" "get_config" (func $config (param i32 i32) (result i32)))
        (import "http_handler" "write_body" (func $write (param i32 i32 i32)))
        (import "wasi_snapshot_preview1" "environ_get" (func $environ (param i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_prestat_dir_name" (func $folder (param i32 i32 i32) (result i32)))
        (memory (export "memory") 1)
        (func $say (param $length i32) (call $write (i32.const 1) (i32.const 0) (local.get $length)))
        (func (export "handle_request") (result i64) {code} (i64.const 0))
        (func (export "handle_response") (param i32 i32)))"#
    ))
    .unwrap()
}

/// Code that answers with the middleware's options.
pub(crate) const TELLS_OPTIONS: &str = "(call $say (call $config (i32.const 0) (i32.const 1000)))";

pub(crate) fn sha256(bytes: &[u8]) -> String {
    pontoon_base::hex::lower(&Sha256::digest(bytes))
}

/// For each plugin a middleware of its name, before `/NAME`. What passes gets 418, as do all other paths.
pub(crate) fn routes(plugins: &[&str], options: &Value) -> Value {
    let mut routers = Map::new();
    let mut middlewares = Map::new();
    routers.insert("rest".into(), json!({"rule": "PathPrefix(`/`)", "priority": 1, "service": "noop@internal", "entryPoints": ["web"]}));
    for &name in plugins {
        let rule = format!("Path(`/{name}`)");
        routers.insert(name.into(), json!({"rule": rule, "middlewares": [name], "service": "noop@internal", "entryPoints": ["web"]}));
        middlewares.insert(name.into(), json!({"plugin": {name: options}}));
    }
    json!({"http": {"routers": routers, "middlewares": middlewares}})
}

/// A folder whose startup configuration has `experimental`, with [`routes`] for all its plugins.
fn prepare(experimental: &Value) -> tempfile::TempDir {
    let lists = ["plugins", "localPlugins"].map(|list| experimental[list].as_object());
    let names: Vec<&str> =
        lists.into_iter().flatten().flat_map(Map::keys).map(String::as_str).collect();
    let routes = format!("{:#}", routes(&names, &json!({"n": 1})));
    Running::prepare(&format!("{STARTUP}experimental: {experimental}"), &[("app.yml", &routes)])
}

async fn start(folder: tempfile::TempDir, environment: &[(&str, &str)]) -> Running {
    let proxy = Running::start_with(folder, environment).await;
    proxy.until("/", |answer| answer.status == 418).await;
    proxy
}

async fn api(proxy: &Running, path: &str) -> Value {
    serde_json::from_slice(&get(proxy.address("traefik"), path).await.unwrap().body).unwrap()
}

/// Puts other routes in the place of those of [`prepare`].
fn rewrite(proxy: &Running, routes: &Value) {
    std::fs::write(proxy.path("next"), format!("{routes:#}")).unwrap();
    std::fs::rename(proxy.path("next"), proxy.path("dynamic/app.yml")).unwrap();
}
