//! The rules of ARCHITECTURE.md and docs/STYLE.md that a program can check: layers, homes of dependencies, sizes of
//! files, registries, and the map of folders.

#![expect(clippy::string_slice, clippy::unwrap_used, reason = "a helper of a test fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

/// Lines that a file may have; tests in `tests.rs` files are not counted.
const LINES_MAX: usize = 800;

/// Which modules a module may name with `crate::`, from "Who may use whom". `config::value` and the like stand for
/// row 1 and are open to all; option types look downwards, as the page says.
const LAYERS: &[(&str, &[&str])] = &[
    ("alive", &["systemd", "task"]),
    ("clock", &[]),
    ("cores", &[]),
    ("hashed", &[]),
    ("hex", &[]),
    ("memory", &[]),
    ("systemd", &["task"]),
    ("task", &[]),
    ("timer", &["cores", "task"]),
    ("observe", &["config", "http", "cores", "clock", "task", "timer", "hex"]),
    ("http", &["config", "clock", "cores", "task", "timer", "observe"]),
    ("tls", &["config", "clock", "http", "hex"]),
    ("replica", &["config", "clock", "cores", "hashed", "hex", "http", "tls"]),
    ("upstream", &["config", "clock", "hex", "cores", "task", "timer", "http", "tls", "observe"]),
    ("ai", &["config", "clock", "cores", "hex", "http", "observe", "replica", "timer", "upstream"]),
    ("router", &["config", "hashed", "http"]),
    (
        "middleware",
        &[
            "ai", "config", "clock", "hex", "cores", "task", "timer", "http", "tls", "observe",
            "upstream", "replica",
        ],
    ),
    (
        "service",
        &[
            "ai", "config", "clock", "hex", "cores", "task", "timer", "http", "tls", "observe",
            "upstream", "replica",
        ],
    ),
    ("tcp", &["config", "http", "tls", "upstream", "task", "timer", "service"]),
    ("udp", &["config", "task", "timer", "upstream", "service"]),
    (
        "plan",
        &[
            "ai",
            "config",
            "http",
            "router",
            "tls",
            "service",
            "middleware",
            "tcp",
            "udp",
            "cores",
            "observe",
        ],
    ),
    (
        "compile",
        &[
            "ai",
            "config",
            "http",
            "router",
            "tls",
            "service",
            "middleware",
            "tcp",
            "udp",
            "upstream",
            "plan",
            "entrypoint",
            "observe",
            "clock",
            "hex",
            "replica",
            "cores",
        ],
    ),
    (
        "entrypoint",
        &[
            "ai", "config", "plan", "http", "tls", "tcp", "udp", "router", "observe", "cores",
            "task", "timer", "clock",
        ],
    ),
    (
        "provider",
        &["ai", "config", "upstream", "task", "clock", "hex", "tls", "http", "middleware"],
    ),
    (
        "acme",
        &["config", "plan", "upstream", "replica", "router", "tls", "http", "task", "clock", "hex"],
    ),
    (
        "control",
        &[
            "ai",
            "cores",
            "config",
            "provider",
            "acme",
            "compile",
            "entrypoint",
            "plan",
            "task",
            "clock",
            "observe",
            "service",
            "router",
            "middleware",
            "upstream",
            "http",
            "tls",
            "tcp",
            "replica",
            "udp",
            "hex",
        ],
    ),
];

/// Crates that only their home may name (ARCHITECTURE.md).
const HOMES: &[(&str, &[&str])] = &[
    (
        "openraft",
        &[
            "cluster/src/raft",
            "cluster/src/transport",
            "cluster/src/codec.rs",
            "cluster/src/lead.rs",
            "cluster/src/start.rs",
        ],
    ),
    ("sled", &["cluster/src/store"]),
    ("tonic", &["cluster/src/transport", "cluster/src/codec.rs", "cluster/build.rs"]),
    ("hyper", &["src/http", "src/upstream", "src/entrypoint"]),
    ("hyper_util", &["src/http", "src/upstream", "src/entrypoint", "cluster/src/transport"]),
    ("quinn", &["src/http/h3", "src/entrypoint"]),
    ("quinn_proto", &["src/tls/quic.rs"]),
    ("prometheus", &["src/observe"]),
    ("hickory_resolver", &["src/entrypoint/host_resolver.rs", "src/acme/dns", "src/tls/proof.rs"]),
    ("dns_update", &["src/acme/dns"]),
    ("instant_acme", &["src/acme"]),
    ("x509_ocsp", &["src/tls/ocsp.rs", "src/tls/ocsp"]),
    ("clap", &["src/cli", "jepsen-like/src/main.rs"]),
    ("kube", &["src/provider/kubernetes"]),
    ("tower", &["src/provider/kubernetes"]),
    ("opentelemetry_proto", &["src/observe"]),
    ("prost", &["src/observe", "src/upstream/spiffe", "src/provider/kv", "cluster"]),
    (
        "flate2",
        &[
            "src/plugins/archive.rs",
            "src/middleware/compress",
            "src/api/support.rs",
            "src/observe",
            "src/upstream",
        ],
    ),
    ("tikv_jemalloc_sys", &["src/app/allocator.rs"]),
    ("wasmtime", &["wasm"]),
    ("brotli", &["src/middleware/compress"]),
    ("zstd", &["src/middleware/compress"]),
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn rust_files(folder: &str) -> Vec<(String, String)> {
    let root = root();
    WalkDir::new(root.join(folder))
        .sort_by_file_name()
        .into_iter()
        .filter_map(Result::ok)
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "rs"))
        .map(|entry| {
            let path = entry.path().strip_prefix(&root).unwrap().to_string_lossy().into_owned();
            (path, fs::read_to_string(entry.path()).unwrap())
        })
        .collect()
}

fn sources() -> Vec<(String, String)> {
    [
        "src",
        "src/ai/formats",
        "cluster/src",
        "jepsen-like/src",
        "src/plugins/firewall/engine",
        "src/plugins/host",
    ]
    .into_iter()
    .flat_map(rust_files)
    .collect()
}

/// The module of `src/` that a file belongs to.
fn module(path: &str) -> &str {
    let inside = path.strip_prefix("src/").unwrap_or(path);
    inside.split('/').next().unwrap_or(inside).trim_end_matches(".rs")
}

/// The number of the line that has the byte `at`.
fn line_of(text: &str, at: usize) -> usize {
    text[..at].matches('\n').count() + 1
}

fn first_word(code: &str) -> &str {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap()
}

/// Takes apart the brackets that `code` begins with: what stands between their commas, and what follows them.
fn bracketed(code: &str) -> (Vec<&str>, &str) {
    let (mut members, mut depth, mut start) = (Vec::new(), 0, 1);
    for (at, c) in code.char_indices() {
        match c {
            '>' if code[..at].ends_with('-') => {}
            '(' | '[' | '{' | '<' => depth += 1,
            ')' | ']' | '}' | '>' => depth -= 1,
            _ => {}
        }
        if depth == 0 || (depth == 1 && c == ',') {
            members.push(code[start..at].trim());
            start = at + 1;
        }
        if depth == 0 {
            break;
        }
    }
    (members, &code[start..])
}

#[test]
fn modules_use_only_rows_above_their_own() {
    let known: BTreeSet<&str> = LAYERS.iter().map(|(name, _)| *name).collect();
    let mut wrong = Vec::new();
    for (path, text) in rust_files("src") {
        let own = module(&path);
        let Some((_, allowed)) = LAYERS.iter().find(|(name, _)| *name == own) else { continue };
        for (at, mark) in text.match_indices("crate::") {
            let rest = &text[at + mark.len()..];
            let paths = if rest.starts_with('{') { bracketed(rest).0 } else { vec![rest] };
            for used in paths.into_iter().map(first_word) {
                if used != own && known.contains(used) && !allowed.contains(&used) {
                    wrong.push(format!("{path}:{}: `{own}` uses `{used}`", line_of(&text, at)));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "layers of ARCHITECTURE.md:\n{}", wrong.join("\n"));
}

#[test]
fn large_dependencies_are_named_at_home_only() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (name, homes) in HOMES {
            let names_it =
                text.lines().filter(|line| !line.trim_start().starts_with("//")).any(|line| {
                    line.contains(&format!(" {name}::"))
                        || line.contains(&format!("({name}::"))
                        || line.contains(&format!("<{name}::"))
                });
            if names_it && !homes.iter().any(|home| path.starts_with(home)) {
                wrong.push(format!("{path} names `{name}`, whose home is {homes:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn files_begin_with_what_they_are_for_and_stay_small() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        if !text.starts_with("//!") {
            wrong.push(format!("{path}: no `//!` line"));
        }
        let lines = text.lines().count();
        if lines > LINES_MAX && !path.ends_with("tests.rs") {
            wrong.push(format!("{path}: {lines} lines, {LINES_MAX} at most"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_function_packs_parameters_in_a_tuple() {
    let is_tuple = |code: &str| code.starts_with('(') && bracketed(code).0.len() > 1;
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (at, mark) in text.match_indices("fn ") {
            let name = first_word(&text[at + mark.len()..]);
            let rest = &text[at + mark.len() + name.len()..];
            let rest = if rest.starts_with('<') { bracketed(rest).1 } else { rest };
            if !rest.starts_with('(') {
                continue;
            }
            let mut parameters = bracketed(rest).0.into_iter().filter_map(|it| it.split_once(": "));
            if parameters.any(|(pattern, kind)| is_tuple(pattern) || is_tuple(kind)) {
                wrong.push(format!("{path}:{}: `{name}`", line_of(&text, at)));
            }
        }
    }
    assert!(wrong.is_empty(), "give plain parameters, or a struct:\n{}", wrong.join("\n"));
}

#[test]
fn no_comment_begins_with_the_same() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (at, _) in text.match_indices(" The same") {
            if text[..at].ends_with("//") || text[..at].ends_with("//!") {
                wrong.push(format!("{path}:{}", line_of(&text, at)));
            }
        }
    }
    assert!(wrong.is_empty(), "a comment stands alone:\n{}", wrong.join("\n"));
}

#[test]
fn every_middleware_and_matcher_is_registered() {
    for (folder, registry) in [
        ("src/middleware", "src/middleware/lib.rs"),
        ("src/router/matcher", "src/router/matcher/mod.rs"),
    ] {
        let listed = fs::read_to_string(root().join(registry)).unwrap();
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            let name = entry.unwrap().file_name().to_string_lossy().into_owned();
            let Some(stem) = name.strip_suffix(".rs").filter(|stem| *stem != "mod") else {
                continue;
            };
            assert!(
                listed.contains(&format!("mod {stem};")),
                "{folder}/{name} has no line in {registry}"
            );
        }
    }
}

/// Blocks of code in docs/CONTRIBUTING.md are lines of the file that is named before them, in their order; `…` leaves some out.
#[test]
fn examples_for_contributors_are_lines_of_the_code() {
    let page = fs::read_to_string(root().join("docs/CONTRIBUTING.md")).unwrap();
    let mut blocks = 0;
    for (before, block) in page.split("```").collect::<Vec<_>>().chunks(2).filter_map(|pair| {
        let [before, block] = pair else { return None };
        Some((before, block.strip_prefix("rust\n").unwrap()))
    }) {
        let path = before.rsplit("In `").next().unwrap().split('`').next().unwrap();
        let text = fs::read_to_string(root().join(path)).unwrap_or_else(|_| panic!("no {path}"));
        let mut lines = text.lines();
        for wanted in block.lines().filter(|line| line.trim() != "…" && !line.is_empty()) {
            assert!(lines.any(|line| line == wanted), "{path} has no line `{wanted}` there");
        }
        blocks += 1;
    }
    assert!(blocks >= 8, "{blocks} blocks");
}

#[test]
fn the_map_names_every_folder() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    for folder in ["src", "cluster/src", "jepsen-like/src"] {
        let Ok(entries) = fs::read_dir(root().join(folder)) else { continue };
        for entry in entries.filter_map(Result::ok).filter(|entry| entry.path().is_dir()) {
            let name = entry.file_name().to_string_lossy().into_owned();
            assert!(
                page.contains(&format!("{name}/")),
                "ARCHITECTURE.md does not name {folder}/{name}/"
            );
        }
    }
}

/// Cargo looks at every manifest outside of hidden folders, and wants to be told a name where several have programs.
#[test]
fn cargo_install_finds_one_package_with_a_program() {
    let with_programs: Vec<PathBuf> = WalkDir::new(root())
        .min_depth(1)
        .into_iter()
        .filter_entry(|entry| {
            let name = entry.file_name().to_string_lossy();
            !name.starts_with('.') && name != "target"
        })
        .map(|entry| entry.unwrap().into_path())
        .filter(|path| path.ends_with("Cargo.toml"))
        .filter(|manifest| {
            ["src/main.rs", "src/bin"].iter().any(|path| manifest.with_file_name(path).exists())
                || fs::read_to_string(manifest).unwrap().contains("[[bin]]")
        })
        .collect();
    assert_eq!(with_programs, [root().join("Cargo.toml")]);
}

#[test]
fn nothing_waits_to_be_written() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (number, line) in text.lines().enumerate() {
            if ["todo!(", "unimplemented!(", "FIXME", "XXX"].iter().any(|mark| line.contains(mark))
            {
                wrong.push(format!("{path}:{}: {}", number + 1, line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn replicated_state_knows_no_clock_chance_or_hash_order() {
    let folder = root().join("cluster/src/state");
    for (path, text) in rust_files("cluster/src")
        .into_iter()
        .filter(|(path, _)| root().join(path).starts_with(&folder))
    {
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for banned in ["HashMap", "HashSet", "Instant", "SystemTime", "rand::", "f32", "f64"] {
            assert!(!code.contains(banned), "{path} uses `{banned}`");
        }
    }
}

#[test]
fn fixtures_have_their_expectations() {
    for entry in fs::read_dir(root().join("tests/fixtures/traefik")).unwrap().filter_map(Result::ok)
    {
        if entry.path().is_dir() {
            for name in ["folder.json", "cases.json"] {
                assert!(
                    Path::new(&entry.path()).join(name).is_file(),
                    "{:?} has no {name}",
                    entry.path()
                );
            }
        }
    }
}
