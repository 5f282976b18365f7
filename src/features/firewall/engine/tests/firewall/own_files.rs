//! Directives and lists in the operator's files, and the plugins of the rule set.

use pontoon_waf::{Error, Library, Mode, Options, OwnFile, Rules};

use crate::exchange::{JSON, post, query};

const USUAL: [&str; 3] = [
    "Include @coraza.conf-recommended",
    "Include @crs-setup.conf.example",
    "Include @owasp_crs/*.conf",
];

fn library() -> Library {
    let files = [
        ("rules/a.conf", "SecRule ARGS ^set$ id:1,deny"),
        ("rules/b.conf", "SecRule ARGS ^eased$ id:2,deny"),
        ("plugins/a-config.conf", "SecAction id:10,phase:1,nolog,setvar:tx.a=1"),
        (
            "plugins/a-before.conf",
            "SecRule TX:a \"@eq 1\" id:11,phase:1,nolog,ctl:ruleRemoveById=2",
        ),
        ("plugins/a-after.conf", "SecRuleUpdateActionById 1 status:418"),
        ("plugins/empty-before.conf", "# nothing"),
    ];
    Library::from_files(files.map(|(name, text)| (name.into(), text.into())).into()).unwrap()
}

fn file(from: &str, name: &str, text: &str) -> OwnFile {
    OwnFile { from: from.into(), name: name.into(), path: name.into(), content: Ok(text.into()) }
}

fn compile(
    library: &Library,
    directives: &[&str],
    files: Option<Vec<OwnFile>>,
) -> Result<Rules, Error> {
    let directives = directives.iter().map(|&line| line.into()).collect();
    library.compile(&Options {
        directives,
        files,
        crs_enabled: true,
        mode: Some(Mode::Block),
        ..Options::default()
    })
}

#[test]
fn own_files_run_beside_the_rule_set_and_follow_their_content() {
    let library = library();
    for (word, statuses) in [("one", [418, 403, 200]), ("two", [418, 200, 403])] {
        let files = vec![
            file("", "/own.conf", "Include more.conf"),
            file("/own.conf", "more.conf", "SecRule ARGS \"@pmFromFile words\" id:5,deny"),
            file("more.conf", "words", word),
        ];
        let rules = compile(&library, &["Include /own.conf"], Some(files)).unwrap();
        assert_eq!(["set", "one", "two"].map(|value| query(value).status(&rules)), statuses);
        assert_eq!(rules.warnings(), [""; 0]);
    }
}

#[test]
fn errors_name_the_file_or_entry_and_the_line() {
    let unreadable = OwnFile { content: Err("/a: denied".into()), ..file("", "/a", "") };
    for (directives, files, message) in [
        (&["Include /a"][..], vec![file("", "/a", "\nSecRul x")], "/a, line 2: unknown"),
        (&["# one", "\n# two\nSecRul x"], vec![], "entry 2 of `directives`, line 3: unknown"),
        (
            &["IncludeOptional /a"],
            vec![unreadable],
            "entry 1 of `directives`: cannot read /a: denied",
        ),
        (&["Include /a"], vec![], "entry 1 of `directives`: there is no file `/a`"),
        (
            &["Include /a"],
            vec![file("", "/a", "Include /a"), file("/a", "/a", "Include /a")],
            "/a, line 1: too many",
        ),
    ] {
        let error = compile(&library(), directives, Some(files)).unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn other_providers_cannot_name_files() {
    const REFUSAL: &str = "only the file provider";
    for line in [
        "Include /a.conf",
        "SecRule REMOTE_ADDR \"@ipMatchFromFile /a\" id:5",
        "SecRule ARGS \"@pmf ../a\" id:5",
    ] {
        let error = compile(&library(), &[line], None).unwrap_err().to_string();
        assert!(error.contains(REFUSAL), "{error}");
    }
    let rules = compile(&library(), &["IncludeOptional /a.conf"], None).unwrap();
    assert!(rules.warnings().concat().contains(REFUSAL));
    assert_eq!(query("set").status(&rules), 418);
}

#[test]
fn plugins_load_with_the_whole_rule_set() {
    let explicit = [
        "plugins/*-config.conf",
        "plugins/*-before.conf",
        "@owasp_crs/*.conf",
        "plugins/*-after.conf",
    ]
    .map(|pattern| format!("Include {pattern}"));
    let explicit: Vec<&str> = explicit.iter().map(String::as_str).collect();
    for directives in [&[][..], &USUAL, &["Include plugins/a-after.conf"], &explicit] {
        let rules = compile(&library(), directives, None).unwrap();
        assert_eq!(
            ["set", "eased"].map(|value| query(value).status(&rules)),
            [418, 200],
            "{directives:?}"
        );
        assert!(!rules.warnings().concat().contains("plugins/"), "{:?}", rules.warnings());
    }
}

#[test]
fn a_plugin_that_is_left_out_is_reported() {
    for directives in
        [&["Include @owasp_crs/a.conf"][..], &["Include plugins/*-before.conf", USUAL[2]]]
    {
        let warnings = compile(&library(), directives, None).unwrap().warnings().concat();
        assert!(warnings.contains("`plugins/a-after.conf` is not loaded"), "{warnings}");
        assert!(!warnings.contains("empty-before"), "{warnings}");
    }
}

#[test]
fn settings_written_for_other_engines_load() {
    let settings = [
        "SecRxPreFilter On",
        "SecRule REQBODY_ERROR \"@gt 0\" \\",
        "  \"id:'200002',deny,status:422,msg:'quoted: %{MULTIPART_BOUNDARY_QUOTED}'\"",
    ];
    for rest in [&[][..], &USUAL] {
        let rules = compile(&library(), &[&settings[..], rest].concat(), None).unwrap();
        assert_eq!(post(JSON, "{]").status(&rules), 422);
        let warnings = rules.warnings().concat();
        assert!(
            warnings.contains("`SecRxPreFilter`")
                && warnings.contains("`MULTIPART_BOUNDARY_QUOTED`")
        );
    }
    // Where it could change a verdict, an unknown variable stays an error, and so does taking the id of a guard.
    for line in ["SecRule ARGS \"@streq %{MULTIPART_LF_LINE}\" id:5", "SecRule ARGS a id:200002"] {
        assert!(compile(&library(), &[line], None).is_err(), "{line}");
    }
}
