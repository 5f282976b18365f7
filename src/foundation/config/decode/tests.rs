//! Decoding by Traefik's key rules, and the places that errors name.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;
use crate::node::{environment, flags};

#[derive(Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    entry_points: Vec<String>,
    priority: i64,
    share: f64,
    pass: Option<bool>,
    rule: String,
    color: Color,
    tls: Option<Tls>,
    domains: Vec<Domain>,
    headers: BTreeMap<String, String>,
    free: Option<serde_json::Value>,
    timeout: crate::value::Duration,
    port: u16,
}

#[derive(Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Tls {
    options: String,
    strict: bool,
}

#[derive(Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Domain {
    main: String,
    sans: Vec<String>,
}

#[derive(Debug, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Color {
    #[default]
    Red,
    DarkBlue,
}

fn yaml(text: &str) -> Result<Options, Error> {
    document(&Document::parse("a.yml", text, Format::Yaml).unwrap(), Root::Strict)
}

fn flagged(arguments: &[&str]) -> Result<Options, Error> {
    document(&flags(arguments).unwrap(), Root::Strict)
}

#[test]
fn keys_of_structs_are_the_same_in_any_case_and_keys_of_maps_are_not() {
    let options = yaml("EntryPoints: [a]\nheaders: {X-Foo: 1, x-foo: 'y'}\n").unwrap();
    assert_eq!(options.entry_points, ["a"]);
    assert_eq!(options.headers["X-Foo"], "1");
    assert_eq!(options.headers["x-foo"], "y");
    assert!(yaml("rule: a\nRule: b\n").unwrap_err().message.contains("duplicate key `Rule`"));
}

#[test]
fn an_unknown_key_is_an_error_with_place_excerpt_and_hint() {
    let error = yaml("rule: x\ntls:\n  optoins: y\n").unwrap_err();
    let expected = "a.yml:3:3: tls: field not found, node: optoins; did you mean `options`?\n     3 |   optoins: y";
    assert_eq!(error.to_string(), expected);
    assert_eq!(yaml("zzzz: 1\n").unwrap_err().hint, None);
}

#[test]
fn a_value_that_lacks_its_blank_is_not_repeated_as_a_key() {
    let parsed = Document::parse("a.yml", "tls: {token:sk-1}", Format::Yaml).unwrap();
    for parsed in [parsed.clone(), parsed.clone().handmade(), parsed.pruned()] {
        let told = match document_and_warnings::<Options>(&parsed, Root::Strict) {
            Ok((_, mut warnings)) => warnings.remove(0),
            Err(error) => error,
        };
        assert!(told.message.contains("token:…") && !told.to_string().contains("sk-1"), "{told}");
    }
}

#[test]
fn a_line_with_a_mistake_is_quoted_without_its_credentials() {
    for name in ["secret", "signingSecret", "X-Key", "password"] {
        let text = format!("tls: {{{name}: hunter2}}");
        let parsed = Document::parse("a.yml", &text, Format::Yaml).unwrap();
        let told = document::<Options>(&parsed, Root::Strict).unwrap_err().to_string();
        assert!(told.contains(&format!("{name}: …")) && !told.contains("hunter2"), "{told}");
    }
}

#[test]
fn unknown_keys_at_a_shared_root_are_ignored_and_below_it_they_are_not() {
    let parsed = |text| Document::parse("a.yml", text, Format::Yaml).unwrap();
    let options: Options = document(&parsed("http: {x: 1}\nrule: x\n"), Root::Shared).unwrap();
    assert_eq!(options.rule, "x");
    let nested = document::<Options>(&parsed("tls: {x: 1}\n"), Root::Shared);
    assert_eq!(nested.unwrap_err().message, "field not found, node: x");
}

#[test]
fn unknown_keys_of_a_pruned_document_are_warnings() {
    let text = "rule: x\ntls: {optoins: y, strict: true}\nzzzz: 1\n";
    let parsed = Document::parse("a.yml", text, Format::Yaml).unwrap().pruned();
    let (options, warnings) = document_and_warnings::<Options>(&parsed, Root::Strict).unwrap();
    assert!(options.rule == "x" && options.tls.unwrap().strict);
    let texts: Vec<_> = warnings.iter().map(|warning| warning.message.as_str()).collect();
    assert_eq!(
        texts,
        [
            "`zzzz` is unknown and ignored",
            "`tls.optoins` is unknown and ignored; did you mean `options`?",
        ]
    );
}

#[test]
fn scalars_stand_for_each_other() {
    let options = yaml("rule: 5\npriority: '7'\nshare: 1\npass: \"true\"\nport: '80'\n").unwrap();
    assert_eq!((options.rule.as_str(), options.priority, options.share), ("5", 7, 1.0));
    assert_eq!((options.pass, options.port), (Some(true), 80));
    assert_eq!(yaml("rule: true\n").unwrap().rule, "true");
    for (text, message) in [
        ("priority: x\n", "`x` is not a whole number"),
        ("pass: yes\n", "`yes` is not a boolean: write `true` or `false`"),
        ("port: 70000\n", "invalid value: integer `70000`, expected u16"),
        ("rule: [a]\n", "expected a string, found a list"),
        (
            "timeout: 5x\n",
            "`5x` is not a duration: write seconds (`30`) or units (`250ms`, `1m30s`, `12h`, `7d`)",
        ),
        ("tls: maybe\n", "expected an object, found a string"),
        ("entryPoints: {a: 1}\n", "expected a list, found an object"),
    ] {
        let error = yaml(text).unwrap_err();
        assert_eq!(error.message, message);
        assert_eq!(error.line, 1, "{text}");
    }
}

#[test]
fn nulls_and_empty_lists_leave_defaults() {
    let options =
        yaml("tls:\nentryPoints: []\nrule: ~\nheaders: {a: , b: ''}\ndomains:\n").unwrap();
    let headers = BTreeMap::from([("b".to_owned(), String::new())]);
    assert_eq!(options, Options { headers, ..Options::default() });
}

#[test]
fn optional_objects_come_and_go_by_booleans() {
    assert_eq!(yaml("tls: {}\n").unwrap().tls, Some(Tls::default()));
    assert_eq!(yaml("tls: true\n").unwrap().tls, Some(Tls::default()));
    assert_eq!(yaml("tls: false\n").unwrap().tls, None);
    assert_eq!(flagged(&["--tls"]).unwrap().tls, Some(Tls::default()));
    assert_eq!(flagged(&["--tls=false"]).unwrap().tls, None);
    let strict = Tls { strict: true, ..Tls::default() };
    assert_eq!(flagged(&["--tls", "--tls.strict"]).unwrap().tls, Some(strict));
    assert_eq!(flagged(&["--pass=false"]).unwrap().pass, Some(false));
}

#[test]
fn lists_of_paths_are_split_at_commas_and_lists_of_files_are_not() {
    let expected = ["a", "b", "c"];
    let repeated = flagged(&["--entrypoints=a, b", "--entrypoints=c"]).unwrap();
    assert_eq!(repeated.entry_points, expected);
    assert_eq!(yaml("entryPoints: a,b,c\n").unwrap().entry_points, expected);
    assert_eq!(yaml("entryPoints: ['a,b']\n").unwrap().entry_points, ["a,b"]);
    assert_eq!(flagged(&["--rule=a", "--rule=b"]).unwrap().rule, "b");
    let indexed = flagged(&["--domains[0].main=m", "--domains[0].sans=a,b"]).unwrap();
    let domain = Domain { main: "m".to_owned(), sans: vec!["a".to_owned(), "b".to_owned()] };
    assert_eq!(indexed.domains, [domain]);
    let variables = environment(&[("TRAEFIK_ENTRYPOINTS_0", "a"), ("TRAEFIK_ENTRYPOINTS_1", "b")]);
    let options: Options = document(&variables, Root::Shared).unwrap();
    assert_eq!(options.entry_points, ["a", "b"]);
}

/// `--tracing.resourceAttributes.deployment.environment=prod` kept the program from starting.
#[test]
fn keys_of_maps_of_texts_may_have_dots() {
    let headers = BTreeMap::from([("a.b.C".to_owned(), "1".to_owned()), ("x".into(), "2".into())]);
    let expected = Options { headers, ..Options::default() };
    assert_eq!(flagged(&["--headers.a.b.C=1", "--headers.x=2"]).unwrap(), expected);
    assert_eq!(yaml("headers: {a: {b: {C: 1}, d: }, x: 2}\n").unwrap(), expected);
    let toml = Document::parse("a.toml", "[headers]\na.b.C = '1'\nx = 2\n", Format::Toml).unwrap();
    assert_eq!(document::<Options>(&toml, Root::Strict).unwrap(), expected);
    let error = yaml("headers: {a: {b: {}}}\n").unwrap_err();
    assert_eq!(
        (&*error.path, &*error.message),
        ("headers.a.b", "expected a string, found an object")
    );
}

#[test]
fn enums_are_the_same_in_any_case() {
    assert_eq!(yaml("color: darkblue\n").unwrap().color, Color::DarkBlue);
    let error = yaml("color: blak\n").unwrap_err();
    assert_eq!(error.message, "`blak` is not one of red, darkBlue");
}

fn handmade(text: &str) -> Result<(Options, Vec<Error>), Error> {
    let parsed = Document::parse("a.yml", text, Format::Yaml).unwrap().handmade();
    document_and_warnings(&parsed, Root::Strict)
}

#[test]
fn an_unknown_key_without_a_value_is_only_a_warning() {
    let (_, warnings) = handmade("tls:\n  options: a\n  stray:\n").unwrap();
    assert_eq!(warnings[0].line(), "a.yml:3:3: unknown option `stray` is ignored");
    for text in
        ["tls: {options: a, stray: 1}", "tls: {options: a, stray:1}", "tls: {options: a, 10.0.0.1}"]
    {
        assert!(handmade(text).unwrap_err().message.starts_with("field not found"), "{text}");
    }
}

/// A poll that was answered with `routers: {}` emptied the proxy, where Traefik keeps what it has.
#[test]
fn what_somebody_wrote_has_no_empty_objects() {
    let refusal = |text| handmade(text).unwrap_err().to_string();
    let alone = "a.yml:1:6: tls: cannot be a standalone element: give it an option, or remove it\n     1 | tls: {}";
    assert_eq!(refusal("tls: {}"), alone);
    for text in ["tls: true", "tls: false", "headers: {}", "domains: [{main: a}]\ntls: {}"] {
        assert!(refusal(text).contains("cannot be a standalone element: give it"), "{text}");
    }
    let nothing = refusal("tls:\n  options:\n");
    assert!(nothing.contains("`options` has no value: give it one, or remove it"), "{nothing}");
    assert!(handmade("tls:\ndomains: [{}]\n").is_ok());
    assert!(handmade("tls: {options: a}\n").is_ok());
}

/// One service that was written so kept a whole file from being used.
#[test]
fn what_is_no_list_of_objects_is_passed_over_with_a_warning() {
    let read = |text| {
        let (options, warnings) = handmade(text).unwrap();
        let lines: Vec<usize> = warnings.iter().map(|warning| warning.line).collect();
        (options.domains.into_iter().map(|domain| domain.main).collect::<Vec<_>>(), lines)
    };
    let owned = |all: &[&str]| all.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(read("domains:\n  main: a\n"), (owned(&[""]), vec![2]));
    assert_eq!(read("domains:\n  x: {main: a}\n"), (owned(&["a"]), vec![2]));
    assert_eq!(read("domains:\n  - a\n  - main: b\n"), (owned(&["b"]), vec![2]));
    assert_eq!(read("domains: a\n"), (owned(&[]), vec![1]));
    assert!(yaml("domains: {main: a}\n").is_err(), "what a program made has no such mistakes");
}

#[test]
fn whole_numbers_may_be_written_as_others() {
    assert_eq!(yaml("priority: 1e4\nport: 8.0e1\n").unwrap().priority, 10_000);
    for text in ["priority: 1.5", "priority: '1e4'", "priority: 1e30"] {
        assert!(yaml(text).unwrap_err().message.contains("is not a whole number"), "{text}");
    }
    assert!(flagged(&["--priority=1e4"]).is_err());
}

#[test]
fn free_form_values_keep_their_notation() {
    let free = yaml("free: {a: 1, b: '1', c: [true, null], d: 1.5}\n").unwrap().free.unwrap();
    assert_eq!(free, serde_json::json!({"a": 1, "b": "1", "c": [true, null], "d": 1.5}));
}

#[test]
fn removals_are_bounded() {
    let many: Vec<String> = (0..=FINDINGS_MAX).map(|i| format!("k{i}: false\n")).collect();
    let many = many.concat();
    let parsed = Document::parse("a.yml", &many, Format::Yaml).unwrap();
    let outcome = document::<BTreeMap<String, Option<Tls>>>(&parsed, Root::Strict);
    assert_eq!(outcome.unwrap_err().message, "too many objects are removed by `false`");
}

proptest! {
    #[test]
    fn no_document_panics(text in "(rule|tls|domains|free|color|port|headers|<<): *[-a-z0-9{}\\[\\]:, &*~']{0,24}\n?") {
        if let Ok(parsed) = Document::parse("a.yml", &text, Format::Yaml) {
            let _outcome: Result<Options, _> = document(&parsed, Root::Strict);
        }
    }

    #[test]
    fn what_serde_writes_comes_back(
        entry_points in prop::collection::vec("[a-z]{1,5}", 0..3),
        priority: i64,
        rule in "\\PC{0,12}",
        strict: Option<bool>,
        headers in prop::collection::btree_map("[A-Za-z-]{1,6}", "\\PC{0,6}", 0..3),
        millis in 0_i64..1 << 40,
    ) {
        let tls = strict.map(|strict| Tls { strict, ..Tls::default() });
        let timeout = crate::value::Duration::from_millis(millis);
        let options =
            Options { entry_points, priority, rule, tls, headers, timeout, ..Options::default() };
        let text = serde_json::to_vec(&options).unwrap();
        prop_assert_eq!(json::<Options>(&text).unwrap(), options);
    }
}
