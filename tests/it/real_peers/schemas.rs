//! The schemas for editors in a real validator: it says of files what the program says.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{output_within, python};
use crate::support::binary;

const SCHEMAS: [&str; 2] = ["startup", "dynamic"];

/// The places of the mistakes of each file.
async fn validated(schema: &str, files: &[PathBuf]) -> Vec<String> {
    let mut validator =
        python("validate.py", "jsonschema, yaml", "python3-jsonschema python3-yaml");
    validator.arg(format!("{}/docs/schema/{schema}.json", env!("CARGO_MANIFEST_DIR"))).args(files);
    let told = output_within(Duration::from_mins(2), &mut validator).await;
    assert_eq!(told.lines().count(), files.len(), "{told}");
    told.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn schemas_and_check_agree_and_mistakes_are_found_where_they_stand() {
    let folder = tempfile::tempdir().unwrap();
    let lines = include_str!("schemas.txt").lines().filter(|line| !line.starts_with('#'));
    let cases: Vec<_> = lines.map(|line| line.split_once(" => ").unwrap_or((line, ""))).collect();
    let (mut files, mut differences) = (Vec::new(), Vec::new());
    for (text, places) in &cases {
        let file = folder.path().join(format!("{}.yml", files.len()));
        std::fs::write(&file, text).unwrap();
        let mut check = Command::new(binary::path());
        let verdict = check.args(["check", "--strict"]).arg(&file).output().unwrap();
        if verdict.status.success() != places.is_empty() {
            differences.push(format!("{text}: {}", String::from_utf8_lossy(&verdict.stdout)));
        }
        files.push(file);
    }
    for schema in SCHEMAS {
        for ((text, places), found) in cases.iter().zip(validated(schema, &files).await) {
            if found != *places {
                differences.push(format!("{text}: {schema} finds `{found}`"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test]
async fn schemas_take_the_files_of_the_fixtures_but_the_broken_one() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/traefik");
    let files: Vec<PathBuf> = walkdir::WalkDir::new(folder)
        .into_iter()
        .map(|entry| entry.unwrap().into_path())
        .filter(|path| {
            path.extension().is_some_and(|it| it == "yml" || it == "yaml" || it == "toml")
        })
        .filter(|path| !std::fs::read_to_string(path).unwrap().contains("{{"))
        .collect();
    let broken = "$.http.middlewares.two-types $.http.services.bad-strategy.loadBalancer.strategy $.http.services.two-types";
    assert!(files.len() > 30, "{files:?}");
    for schema in SCHEMAS {
        for (file, places) in files.iter().zip(validated(schema, &files).await) {
            let is_broken = file.ends_with("30-broken-beside-good/mixed.yml");
            assert_eq!(places, if is_broken { broken } else { "" }, "{schema}: {}", file.display());
        }
    }
}
