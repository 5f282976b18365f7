//! Whatever protects less than it appears to is a warning.

use pontoon_waf::{Exclusion, Library, Mode, Options};

/// A rule set that scores as the Core Rule Set does.
const FILES: [(&str, &str); 3] = [
    (
        "rules/1-init.conf",
        "SecAction id:901001,phase:1,nolog,setvar:tx.critical=5,setvar:tx.inbound_anomaly_score_pl1=0
        SecAction id:901002,phase:1,nolog,setvar:tx.level=%{tx.blocking_paranoia_level}",
    ),
    (
        "rules/2-attacks.conf",
        "SecRule ARGS|REQUEST_COOKIES|XML:/*|REQUEST_BODY attack id:942100,setvar:tx.inbound_anomaly_score_pl1=+%{tx.critical}
        SecRule REQUEST_HEADERS:User-Agent scanner id:913100,phase:1,deny
        SecRule RESPONSE_BODY leak id:950100,phase:4,deny",
    ),
    (
        "rules/3-evaluation.conf",
        "SecRule TX:inbound_anomaly_score_pl1|TX:blocking_paranoia_level \"@ge 5\" id:949110,deny",
    ),
];

fn warnings(change: impl FnOnce(&mut Options)) -> String {
    let library = Library::from_files(FILES.map(|(name, text)| (name.into(), text.into())).into());
    let mut options = Options { crs_enabled: true, mode: Some(Mode::Block), ..Options::default() };
    change(&mut options);
    library.unwrap().compile(&options).unwrap().warnings().join("\n")
}

fn check(warnings: &str, expected: &str, case: &str) {
    assert!(
        warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
        "{case}: {warnings}"
    );
}

#[test]
fn directives_without_their_effect_are_reported() {
    const ALL: &str = "Include @coraza.conf-recommended\nInclude @owasp_crs/*.conf\n";
    const SCORE: &str = "setvar:tx.inbound_anomaly_score_pl1=+5";
    for (text, expected) in [
        ("SecRule ARGS a id:1,deny,status:410", ""),
        (&format!("SecRule ARGS a id:1,block,{SCORE}"), ""),
        ("SecRule ARGS a id:1,phase:1,nolog,ctl:ruleRemoveById=942100", ""),
        ("SecAction id:1,phase:1,nolog,setvar:tx.blocking_paranoia_level=2", ""),
        ("SecDefaultAction phase:2,deny", ""),
        ("SecRule ARGS a id:1,block", "rule 1 neither blocks nor scores"),
        ("SecRule ARGS a id:1,status:403", "rule 1 neither blocks nor scores"),
        ("SecRule ARGS a id:1,phase:5,deny", "cannot block in phase 5"),
        ("SecRule REQUEST_BODY a id:1,phase:1,deny", "`REQUEST_BODY`, which is empty in phase 1"),
        ("SecRule RESPONSE_STATUS 5 id:1,deny", "`RESPONSE_STATUS`, which is empty in phase 2"),
        (&format!("SecRule ARGS a id:1,phase:1,{SCORE}"), "before rule 901001 resets it"),
        (&format!("{ALL}SecRule ARGS a id:1,{SCORE}"), "no later rule blocks by it"),
        (
            "SecAction id:1,phase:1,nolog,setvar:tx.paranoia_level=3",
            "sets `tx.paranoia_level` without effect",
        ),
        (
            &format!("{ALL}SecAction id:1,phase:1,nolog,setvar:tx.blocking_paranoia_level=3"),
            "without effect",
        ),
        ("SecAction id:1,nolog,ctl:ruleRemoveById=913100", "removes no rule that runs after it"),
        ("SecAction id:1,nolog,ctl:requestBodyProcessor=JSON", "after it has been read"),
        ("SecAction id:1,nolog,initcol:ip=a", "`initcol` has no effect"),
        (&format!("{ALL}SecDefaultAction phase:2,deny"), "`SecDefaultAction` applies to no rule"),
        ("SecRuleRemoveById 949110", "load rule 949110"),
        ("Include @owasp_crs/1-*.conf\nInclude @owasp_crs/2-*.conf", "load rule 949110"),
        ("Include @owasp_crs/2-*.conf\nInclude @owasp_crs/3-*.conf", "its score is not defined"),
        ("SecRequestBodyAccess Off", "bodies are not inspected"),
        ("SecResponseBodyAccess On", "set `responseCheck: true`"),
        ("SecResponseBodyMimeType text/event-stream", "event streams are never inspected"),
        ("SecRequestBodyLimit 10737418240", "applies only to files"),
    ] {
        check(&warnings(|options| options.directives.push(text.into())), expected, text);
    }
}

#[test]
fn options_without_their_effect_are_reported() {
    type Change = fn(&mut Options);
    fn only(options: &mut Options, text: &str) {
        (options.crs_enabled, options.directives) = (false, vec![text.into()]);
    }
    let cases: [(Change, &str); 9] = [
        (|options| (options.paranoia_level, options.response_check) = (Some(2), true), ""),
        (|options| options.allowed_methods.push("GET".into()), "`allowedMethods` has no effect"),
        (
            |options| options.allowed_content_types.push("a/b".into()),
            "`allowedContentTypes` has no effect",
        ),
        (
            |options| options.outbound_threshold = Some(2),
            "`outboundThreshold` has no effect: set `responseCheck",
        ),
        (|options| only(options, "SecRule ARGS a id:1,deny"), "bodies are not inspected"),
        (
            |options| {
                only(options, "SecRule ARGS a id:1,phase:1,deny");
                options.paranoia_level = Some(3);
            },
            "`paranoiaLevel` has no effect",
        ),
        (
            |options| {
                only(options, "SecRule ARGS a id:1,phase:1,deny");
                options.response_check = true;
            },
            "`responseCheck` has no effect",
        ),
        (
            |options| {
                only(options, "SecRule RESPONSE_BODY a id:1,phase:4,deny");
                options.response_check = true;
            },
            "response bodies are not inspected",
        ),
        (
            |options| {
                options.mode = None;
                options.directives.push("SecRuleEngine On\nSecRuleEngine DetectionOnly".into());
            },
            "overrides `SecRuleEngine On`",
        ),
    ];
    for (change, expected) in cases {
        check(&warnings(change), expected, expected);
    }
}

#[test]
fn exclusions_that_cannot_match_are_reported() {
    let parameter = |name: &str| Exclusion { parameter: Some(name.into()), ..Exclusion::default() };
    let path = |path: &str| Exclusion { path: Some(path.into()), ..Exclusion::default() };
    let rule = |id| Exclusion { rule: Some(id), ..Exclusion::default() };
    for (exclusion, expected) in [
        (parameter("dc:title"), ""),
        (parameter("items.*.html"), ""),
        (parameter("ARGS:/^(a|b)*$/"), ""),
        (parameter("XML:/*"), ""),
        (path("/a b/100%"), ""),
        (rule(200_010), ""),
        (parameter("utm_*"), "takes `parameter` literally"),
        (parameter("ARGS:/^a"), "takes `parameter` literally"),
        (parameter("ARG:q"), "for the name of an argument"),
        (parameter("cookie:id"), "for the name of an argument"),
        (parameter("ARGS:a|ARGS:b"), "for one name"),
        (parameter("XML:/a/b"), "do not read"),
        (parameter("REQUEST_BODY:a"), "do not read"),
        (Exclusion { rule: Some(913_100), ..parameter("REQUEST_HEADERS:Referer") }, "do not read"),
        (path("/api/*"), "takes `path` literally"),
        (path("/a%20b"), "takes `path` literally"),
        (path("/a?b=c"), "takes `path` literally"),
        (path("/"), "turns off all rules"),
        (rule(7), "names no rule"),
        (rule(950_100), "names no rule"),
        (rule(949_110), "no later rule blocks by it"),
    ] {
        let case = format!("{exclusion:?}");
        check(&warnings(|options| options.exclusions.push(exclusion)), expected, &case);
    }
}
