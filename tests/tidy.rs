//! The rules of docs/ARCHITECTURE.md and docs/STYLE.md that a program can check: layers, homes of dependencies, sizes of
//! files, registries, and the map of folders.

#![expect(clippy::string_slice, reason = "a helper of a test fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use walkdir::WalkDir;

/// Lines that a file may have; tests in `tests.rs` files are not counted.
const LINES_MAX: usize = 800;

/// The directories of `src/`, lowest first. A crate depends only on its own layer and those below. `api` is below the features
/// here so that it imports none; [`FORBIDDEN`] has the other direction.
const LAYERS: [&str; 8] = [
    "foundation",
    "protocols",
    "routing",
    "data-plane",
    "configuration",
    "control-plane",
    "api",
    "features",
];

/// Dependencies that the layers allow, but docs/ARCHITECTURE.md does not: a crate or layer, and what it must not import.
const FORBIDDEN: &[(&str, &[&str])] = &[
    // Neither features nor the crates that they build on know the control loops.
    ("features", CONTROL),
    ("feature", CONTROL),
    ("artifacts", CONTROL),
    ("limits", CONTROL),
    ("peers", CONTROL),
    // Routers, middlewares and services do not know each other.
    ("router", &["middleware", "service", "identity", "tcp", "udp"]),
    ("middleware", &["router", "service", "tcp", "udp"]),
    ("service", &["router", "middleware", "identity"]),
    ("tcp", &["router", "middleware"]),
    ("udp", &["router", "middleware"]),
    ("data-plane", &["middleware", "service"]),
    // Compiling does not know where its documents come from.
    ("compile", &["provider", "acme", "startup"]),
    ("configuration", &["compile"]),
];
const CONTROL: &[&str] =
    &["control", "backup", "sets", "api", "compile", "provider", "acme", "startup"];

/// The features that build on another one.
const FEATURE_DEPENDENCIES: [[&str; 2]; 2] = [["adapters", "bans"], ["auth", "ai"]];

/// Crates that only their home may name (docs/ARCHITECTURE.md).
const HOMES: &[(&str, &[&str])] = &[
    (
        "openraft",
        &[
            "cluster/src/protocol",
            "cluster/src/storage",
            "cluster/src/consensus",
            "cluster/src/peer/receiver.rs",
            "cluster/src/peer/start.rs",
        ],
    ),
    ("sled", &["cluster/src/storage"]),
    (
        "tonic",
        &["cluster/src/transport", "cluster/src/peer/server.rs", "cluster/src/peer/receiver.rs"],
    ),
    ("hyper", &["src/protocols/http", "src/protocols/upstream", "src/data-plane/entrypoint"]),
    (
        "hyper_util",
        &[
            "src/protocols/http",
            "src/protocols/upstream",
            "src/data-plane/entrypoint",
            "cluster/src/transport",
        ],
    ),
    ("quinn", &["src/protocols/http/h3", "src/data-plane/entrypoint", "jepsen-like/src/workload"]),
    ("quinn_proto", &["src/protocols/tls/quic.rs", "src/data-plane/entrypoint/quic"]),
    ("plotters", &["jepsen-like/src/page"]),
    ("prometheus", &["src/protocols/observe"]),
    (
        "hickory_proto",
        &[
            "src/configuration/acme/dns",
            "src/features/presence/dns",
            "src/protocols/tls/proof.rs",
            "src/protocols/upstream/resolver",
            "jepsen-like/src/workload/steering.rs",
        ],
    ),
    ("dns_update", &["src/configuration/acme/dns"]),
    ("instant_acme", &["src/configuration/acme"]),
    ("x509_ocsp", &["src/protocols/tls/ocsp.rs", "src/protocols/tls/ocsp"]),
    ("clap", &["src/cli", "jepsen-like/src/main.rs", "jepsen-like/src/live/options.rs"]),
    ("opentelemetry_proto", &["src/protocols/observe"]),
    (
        "prost",
        &[
            "src/protocols/observe",
            "src/protocols/upstream/spiffe",
            "src/configuration/provider/kv",
            "cluster",
        ],
    ),
    (
        "flate2",
        &[
            "src/features/ai/encoding.rs",
            "src/control-plane/artifacts/archive.rs",
            "src/routing/middleware/compress",
            "src/api/support.rs",
            "src/protocols/observe",
            "src/protocols/upstream",
        ],
    ),
    ("tikv_jemalloc_sys", &["src/app/allocator.rs"]),
    ("kube", &["src/configuration/kubernetes"]),
    ("ldap3", &["src/features/login/ldap"]),
    ("quick_cache", &["src/features/cache/store.rs"]),
    ("maxminddb", &["src/features/geoip/lib.rs"]),
    ("wasmtime", &["src/features/plugins/host"]),
    ("brotli", &["src/routing/middleware/compress"]),
    ("zstd", &["src/features/ai/encoding.rs", "src/routing/middleware/compress"]),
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
    ["src", "cluster/src", "cluster/state", "jepsen-like/src"]
        .into_iter()
        .flat_map(rust_files)
        .filter(|(path, _)| !path.contains("/tests/") && !path.contains("/benches/"))
        .collect()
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

/// A crate at `src/LAYER/DIRECTORY`, or within that.
struct Crate {
    layer: String,
    directory: String,
    dependencies: Vec<String>,
}

/// By name, without `pontoon-`.
fn crates() -> BTreeMap<String, Crate> {
    let src = root().join("src");
    let paths = WalkDir::new(&src).into_iter().map(|entry| entry.unwrap().into_path());
    let read = |manifest: PathBuf| {
        let text = fs::read_to_string(&manifest).unwrap();
        let name = text.split("name = \"pontoon-").nth(1).unwrap().split('"').next().unwrap();
        let used =
            text.lines().filter_map(|line| line.strip_prefix("pontoon-")?.split(['.', ' ']).next());
        let mut parts = manifest
            .strip_prefix(&src)
            .unwrap()
            .iter()
            .map(|part| part.to_string_lossy().into_owned());
        let (layer, directory) = (parts.next().unwrap(), parts.next().unwrap());
        (
            name.to_owned(),
            Crate { layer, directory, dependencies: used.map(str::to_owned).collect() },
        )
    };
    paths.filter(|path| path.ends_with("Cargo.toml")).map(read).collect()
}

#[test]
fn crates_depend_only_on_what_the_architecture_allows() {
    let crates = crates();
    let rank = |layer: &str| LAYERS.iter().position(|known| *known == layer).expect(layer);
    let (mut wrong, mut edges) = (Vec::new(), 0);
    for (name, user) in &crates {
        for used in &user.dependencies {
            edges += 1;
            let fits_layers = match used.as_str() {
                "state" => true,
                // A change to Raft does not rebuild the proxy.
                "cluster" => rank(&user.layer) >= rank("control-plane"),
                // Only the binary needs the Kubernetes providers.
                "kubernetes" => false,
                _ if crates[used].layer == "features" => {
                    let pair = [user.directory.as_str(), crates[used].directory.as_str()];
                    user.layer == "features"
                        && (pair[0] == pair[1] || FEATURE_DEPENDENCIES.contains(&pair))
                }
                _ => rank(&user.layer) >= rank(&crates[used].layer),
            };
            let is_forbidden = FORBIDDEN.iter().any(|(who, what)| {
                (who == name || *who == user.layer) && what.contains(&used.as_str())
            });
            if !fits_layers || is_forbidden {
                wrong.push(format!("`{name}` depends on `{used}`"));
            }
        }
    }
    assert!(edges > 100, "{edges} dependencies were found");
    assert!(wrong.is_empty(), "layers of docs/ARCHITECTURE.md:\n{}", wrong.join("\n"));
}

#[test]
fn each_feature_implements_the_interface_and_is_listed() {
    let list = fs::read_to_string(root().join("src/app/features.rs")).unwrap();
    for entry in fs::read_dir(root().join("src/features")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let files = rust_files(&format!("src/features/{name}"));
        assert!(
            files.iter().any(|(_, text)| text.contains("impl Feature for")),
            "{name} has no `Feature`"
        );
        assert!(
            list.contains(&format!("use pontoon_{name}::")),
            "src/app/features.rs lacks {name}"
        );
    }
}

#[test]
fn peers_are_called_only_through_topics() {
    let untyped = [".send_to_leader(", ".handle_peer_calls(", ".call_others(", ".call_peer("];
    for (path, text) in rust_files("src") {
        let count = untyped.iter().filter(|call| text.contains(**call)).count();
        let expected = if path == "src/control-plane/peers/topic.rs" { untyped.len() } else { 0 };
        assert_eq!(count, expected, "{path}: use `pontoon_peers::Topic`");
    }
}

#[test]
fn large_dependencies_are_named_at_home_only() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (name, homes) in HOMES.iter().filter(|(name, _)| text.contains(name)) {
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

/// A `Server` that is built by hand ignores the policy of docs/guides/OUTBOUND.md.
#[test]
fn calls_that_are_not_proxied_use_the_outbound_client() {
    let proxying = [
        "src/protocols/upstream/",
        "src/routing/service/",
        "src/routing/tcp/service/",
        "src/routing/udp/",
        "src/features/ai/provider.rs",
    ];
    for (path, text) in sources() {
        let builds_server = text.contains("pontoon_upstream")
            && ["Server::new(", "Server::for_service("]
                .iter()
                .any(|call| text.replace("StreamServer", "").contains(call));
        let is_proxying = proxying.iter().any(|place| path.starts_with(place));
        assert!(!builds_server || is_proxying, "{path}: use `outbound::Client`");
    }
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
        ("src/routing/middleware", "src/routing/middleware/lib.rs"),
        ("src/routing/router/matcher", "src/routing/router/matcher/mod.rs"),
    ] {
        let listed = fs::read_to_string(root().join(registry)).unwrap();
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            let name = entry.unwrap().file_name().to_string_lossy().into_owned();
            let Some(stem) = name.strip_suffix(".rs").filter(|stem| !["mod", "lib"].contains(stem))
            else {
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
        (!block.starts_with("sh\n")).then(|| (before, block.strip_prefix("rust\n").unwrap()))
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
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let layers = LAYERS.iter().filter(|layer| **layer != "api").map(|layer| format!("src/{layer}"));
    for folder in ["src", "src/control-plane/control", "cluster/src", "jepsen-like/src"]
        .map(String::from)
        .into_iter()
        .chain(layers)
    {
        let Ok(entries) = fs::read_dir(root().join(&folder)) else { continue };
        for entry in entries.filter_map(Result::ok).filter(|entry| entry.path().is_dir()) {
            let name = entry.file_name().to_string_lossy().into_owned();
            assert!(
                page.contains(&format!("{name}/")),
                "docs/ARCHITECTURE.md does not name {folder}/{name}/"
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

/// Each package that Cargo compiles for these kinds of dependencies, with its features.
fn resolved_features(edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix=none", "--format={p} {f}", "--edges", edges])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Otherwise the tests compile everything above that library again, and test another binary than `cargo build` makes.
#[test]
fn tests_enable_no_feature_in_a_library_of_the_binary() {
    let (built, tested) =
        (resolved_features("normal,build"), resolved_features("normal,build,dev"));
    assert!(built.len() > 300, "{} packages were found", built.len());
    let changed: Vec<_> = built.difference(&tested).collect();
    assert!(changed.is_empty(), "a dev-dependency adds features to {changed:#?}");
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
    let files = rust_files("cluster/state");
    assert_ne!(files, []);
    for (path, text) in files {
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
