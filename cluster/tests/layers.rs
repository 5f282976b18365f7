//! The directories of `src/` import each other in one direction only.

use std::fs;
use std::path::Path;

const LAYERS: [&str; 9] = [
    "common",
    "protocol",
    "storage",
    "transport",
    "consensus",
    "health",
    "membership",
    "recovery",
    "peer",
];

#[test]
fn each_directory_imports_only_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    assert_eq!(fs::read_dir(&root).unwrap().count(), LAYERS.len() + 1, "the layers and lib.rs");
    for (height, layer) in LAYERS.iter().enumerate() {
        let mut paths = vec![root.join(layer)];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = fs::read_to_string(&path).unwrap();
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            for import in code.flat_map(|line| line.split("crate::").skip(1)) {
                let is_allowed = LAYERS[..=height].iter().any(|lower| import.starts_with(lower));
                assert!(is_allowed, "{} imports {import}", path.display());
            }
        }
    }
}
