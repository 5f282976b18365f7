//! Guests from a few lines of WebAssembly text, installed as local plugins.

#[path = "../../../src/features/plugins/host/tests/host/text.rs"]
mod text;

use std::path::Path;

pub(crate) use text::{expand, guest};

const MANIFEST: &str = "displayName: Test
type: middleware
runtime: wasm
summary: A guest of the tests
testData: {a: b}
";

/// Makes `wasm` the local plugin with the `moduleName` `name`, for a program that starts in `folder`.
pub(crate) fn install(folder: &Path, name: &str, wasm: &[u8]) {
    let folder = folder.join("plugins-local/src").join(name);
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join(".traefik.yml"), MANIFEST).unwrap();
    std::fs::write(folder.join("plugin.wasm"), wasm).unwrap();
}
