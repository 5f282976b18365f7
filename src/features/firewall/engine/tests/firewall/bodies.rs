//! Which bodies are held, how much of them, and which limit applies.

use pontoon_waf::{
    Exclusion, Library, Mode, Options, OverLimit, RULE_BODY_LIMIT, Rules, Transaction,
};

use crate::exchange::{Exchange, FORM, JSON, get, post};

const MIB: usize = 1 << 20;
const UPLOAD_BYTES: usize = 13_107_200;
const RULES: &str = r#"
SecRule ARGS|XML:/*|REQUEST_BODY "@contains attack" "id:1,deny,tag:set"
SecRule RESPONSE_BODY "@contains leak" "id:2,phase:4,deny,tag:set"
SecRule ARGS:editor "@streq on" "id:3,pass,nolog,setvar:tx.editor=1"
"#;

/// A small rule set with the default limits, as `change` alters its options.
fn rules(change: impl FnOnce(&mut Options)) -> Rules {
    let library = Library::from_files(vec![("rules/a.conf".into(), RULES.into())]).unwrap();
    let mut options = Options {
        crs_enabled: true,
        response_check: true,
        mode: Some(Mode::Block),
        ..Options::default()
    };
    change(&mut options);
    library.compile(&options).unwrap()
}

fn with_rule(text: &str) -> Rules {
    rules(|options| options.directives.push(text.into()))
}

fn after_head(rules: &Rules, exchange: &Exchange) -> Transaction {
    let mut transaction = rules.begin(&exchange.head, ([192, 0, 2, 7], 1).into(), "id");
    transaction.request_head();
    transaction
}

/// Whether the bodies of a request of this type and of a page are held.
fn holds(rules: &Rules, kind: &str) -> [bool; 2] {
    let mut transaction = after_head(rules, &post(kind, "x"));
    let holds_request = transaction.request_body_limit().is_some();
    let page = http::Response::builder().header("content-type", "text/html").body(()).unwrap();
    let page = page.into_parts().0;
    let forecast = transaction.response_body_forecast(&page);
    transaction.response_head(&page);
    assert_eq!(forecast, transaction.response_body_limit().map(|limit| limit.bytes));
    [holds_request, forecast.is_some()]
}

#[test]
fn a_body_that_no_rule_will_read_is_not_held() {
    let excluding = |path: &str, tag: Option<&str>, parameter: Option<&str>| {
        let (tag, parameter) = (tag.map(String::from), parameter.map(String::from));
        rules(|options| {
            options.exclusions.push(Exclusion {
                rule: None,
                tag,
                path: Some(path.into()),
                parameter,
            });
        })
    };
    let control = |action: &str| with_rule(&format!("SecAction id:9,phase:1,nolog,{action}"));
    for (case, (rules, kind, expected)) in [
        (excluding("/other", None, None), JSON, [true, true]),
        (excluding("/submit", None, None), JSON, [false, false]),
        (excluding("/submit", Some("set"), None), "application/grpc", [false, false]),
        (excluding("/submit", Some("set"), None), JSON, [true, false]),
        (excluding("/submit", None, Some("REQUEST_BODY")), "application/grpc", [false, true]),
        (excluding("/submit", None, Some("q")), FORM, [true, true]),
        (control("ctl:ruleRemoveById=1-999999"), JSON, [false, false]),
        (control("ctl:ruleEngine=Off"), JSON, [false, false]),
        (control("allow"), JSON, [false, false]),
        (with_rule("SecRuleRemoveById 1 3"), FORM, [false, true]),
        (
            with_rule("SecRuleRemoveById 1 3\nSecRule REQUEST_URI \"@streq %{ARGS.a}\" id:9,deny"),
            FORM,
            [true, true],
        ),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(holds(&rules, kind), expected, "case {case}");
    }
}

#[test]
fn only_phases_that_can_block_are_waited_for() {
    for (mode, rule, expected) in [
        (Some(Mode::Block), "phase:1", [true, true]),
        (Some(Mode::Block), "phase:1,ctl:ruleEngine=DetectionOnly", [false, false]),
        (Some(Mode::Detect), "phase:2,ctl:ruleEngine=On", [false, false]),
        (None, "phase:1", [false, false]),
        (None, "phase:1,ctl:ruleEngine=On", [true, true]),
        (None, "phase:2,ctl:ruleEngine=On", [true, false]),
    ] {
        let rules = rules(|options| {
            (options.mode, options.directives) =
                (mode, vec![format!("SecAction id:9,nolog,{rule}")]);
        });
        let transaction = after_head(&rules, &get("/"));
        assert_eq!([2, 4].map(|phase| transaction.may_refuse(phase)), expected, "{mode:?} {rule}");
    }
}

#[test]
fn method_and_type_decide_how_much_is_inspected_and_allowed() {
    let rules = rules(|_| {});
    for (method, kind, inspected, allowed) in [
        ("PUT", "image/jpeg", MIB, None),
        ("PUT", "text/plain", MIB, None),
        ("PUT", "application/gpx+xml", MIB, None),
        ("PATCH", "application/offset+octet-stream", MIB, None),
        ("POST", "image/jpeg", UPLOAD_BYTES, Some(UPLOAD_BYTES)),
        ("PUT", "multipart/form-data; boundary=b", UPLOAD_BYTES, Some(UPLOAD_BYTES)),
        ("POST", "text/plain", MIB, Some(MIB)),
        ("PATCH", "text/plain", MIB, Some(MIB)),
        ("PUT", JSON, MIB, Some(MIB)),
        ("PUT", "application/vnd.api+json", MIB, Some(MIB)),
        ("PUT", FORM, MIB, Some(MIB)),
        ("PUT", "text/xml", MIB, Some(MIB)),
    ] {
        let transaction = after_head(&rules, &post(kind, "x").method(method));
        let limit = transaction.request_body_limit().unwrap();
        assert_eq!(
            (limit.bytes, transaction.request_length_max()),
            (inspected, allowed),
            "{method} {kind}"
        );
    }
}

#[test]
fn the_beginning_of_a_file_is_inspected_and_padding_carries_no_post_past_the_rules() {
    let (rules, padding) = (rules(|_| {}), "x".repeat(MIB + 10));
    let file = post("image/jpeg", &padding).method("PUT");
    assert_eq!((file.status(&rules), file.report(&rules).matches), (200, vec![]));
    assert_eq!(post("image/jpeg", &format!("attack{padding}")).method("PUT").status(&rules), 403);
    assert_eq!(post("image/jpeg", &format!("{padding}attack")).status(&rules), 403);
    assert_eq!(post("text/plain", &padding).without("content-length").status(&rules), 413);
}

#[test]
fn a_configured_limit_also_applies_to_files() {
    let file = |length: usize| {
        post("image/jpeg", "x").method("PUT").with("content-length", &length.to_string())
    };
    let small = rules(|options| options.body_limit = Some(100));
    assert_eq!([100, 101].map(|length| file(length).status(&small)), [200, 413]);
    let chunked = post("image/jpeg", &"x".repeat(101)).method("PUT").without("content-length");
    assert_eq!(chunked.status(&small), 413);
    let large = with_rule("SecRequestBodyLimit 10737418240");
    assert_eq!([10 << 30, 11 << 30].map(|length| file(length).status(&large)), [200, 413]);
    assert_eq!(after_head(&large, &post(JSON, "1")).request_length_max(), Some(MIB));
}

#[test]
fn an_announced_excess_is_refused_by_the_head_unless_it_may_pass() {
    let long = post(JSON, "1").with("content-length", &(MIB + 1).to_string());
    let by_head = |rules: Rules| {
        let refusal = rules.begin(&long.head, ([192, 0, 2, 7], 1).into(), "id").request_head();
        refusal.map(|refusal| (refusal.status, refusal.rule))
    };
    assert_eq!(by_head(rules(|_| {})), Some((413, RULE_BODY_LIMIT)));
    assert_eq!(by_head(rules(|options| options.over_limit = Some(OverLimit::Pass))), None);
    assert_eq!(by_head(rules(|options| options.mode = Some(Mode::Detect))), None);
    let lifted = Exclusion { rule: Some(RULE_BODY_LIMIT), ..Exclusion::default() };
    assert_eq!(by_head(rules(|options| options.exclusions.push(lifted))), None);
}

#[test]
fn a_copy_that_ends_early_is_inspected_and_not_taken_for_too_long() {
    let rules = rules(|options| options.mode = Some(Mode::Detect));
    let mut transaction = after_head(&rules, &post(JSON, "1"));
    transaction.request_body(br#"["attack"#, false);
    let found: Vec<_> = transaction.finish().matches.iter().map(|found| found.rule).collect();
    assert_eq!(found, [1]);
}

#[test]
fn xml_is_bounded_by_its_bytes_and_files_in_xml_are_not_parsed() {
    let rules = rules(|_| {});
    let long = |last: &str| format!("<a>{}<b>{last}</b></a>", "<b>1</b>".repeat(12_000));
    assert_eq!(
        ["1", "&#97;ttack"].map(|last| post("text/xml", &long(last)).status(&rules)),
        [200, 403]
    );
    let entity = r#"<!DOCTYPE a [<!ENTITY e "x">]><a>&e;</a>"#;
    for (method, kind, status) in [
        ("PUT", "application/gpx+xml", 200),
        ("POST", "image/svg+xml", 200),
        ("POST", "application/atom+xml", 400),
        ("PUT", "application/xml", 400),
        ("PUT", "application/soap+xml", 400),
    ] {
        assert_eq!(post(kind, entity).method(method).status(&rules), status, "{method} {kind}");
    }
}
