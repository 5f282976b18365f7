//! The Core Rule Set under the plain options.

use pontoon_waf::{Exclusion, Mode, OverLimit, RULE_BODY_LIMIT, RULE_BOUNDS};

use crate::{
    exchange::{Exchange, FORM, JSON, encode, get, post, query, upload},
    stock,
};

const SQL: &str = "1' OR '1'='1";
const SCRIPT: &str = "<script>alert(1)</script>";

fn classes() -> Vec<(u32, Exchange)> {
    let page = |text| get("/").answered(text);
    vec![
        (911, get("/").method("TRACE")),
        (913, get("/").with("user-agent", "sqlmap/1.0")),
        (920, get("/site.bak")),
        (920, get("/").without("host")),
        (920, get("/").with("proxy", "a")),
        (921, query("a\r\nSet-Cookie: a=b")),
        (922, upload("_charset_", "utf-7", "a.png")),
        (930, query("../../etc/passwd")),
        (931, query("http://192.0.2.1/a.txt")),
        (932, query("; cat /etc/passwd")),
        (933, query("<?php phpinfo(); ?>")),
        (934, post(JSON, r#"{"__proto__":{}}"#)),
        (941, query(SCRIPT)),
        (941, upload("text", SCRIPT, "a.png")),
        (942, query(SQL)),
        (942, post(JSON, &format!(r#"{{"a":"{SQL}","a":1}}"#))),
        (942, post("text/xml", &format!("<a>{SQL}</a>"))),
        (942, get("/").with("cookie", &format!("a={SQL}"))),
        (943, get("/?jsessionid=1").without("referer")),
        (944, query("java.lang.ProcessBuilder")),
        (950, page("<title>Index of /</title><h1>Index of /</h1>")),
        (951, page("You have an error in your SQL syntax; see MySQL")),
        (952, page("java.lang.NullPointerException\n\tat org.shop.Cart.add(Cart.java:12)")),
        (953, page("<?php echo 1;")),
        (954, page("Server Error in '/' Application")),
        (955, page("<title>r57 shell</title>")),
        (956, page("ActionController::RoutingError ActiveRecord::RecordNotFound")),
    ]
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn all_rules_load_and_each_level_adds_some() {
    let mut counts = Vec::new();
    for level in 1..=4 {
        let rules = stock(|options| options.paranoia_level = Some(level));
        assert_eq!(rules.warnings(), [""; 0]);
        counts.push(rules.count());
    }
    assert!(counts[0] > 200 && counts[3] > 330 && counts.is_sorted_by(|a, b| a < b), "{counts:?}");
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn each_class_is_refused_at_levels_1_and_2() {
    for (level, mode, status) in
        [(1, Mode::Block, 403), (2, Mode::Block, 403), (1, Mode::Detect, 200)]
    {
        let rules =
            stock(|options| (options.paranoia_level, options.mode) = (Some(level), Some(mode)));
        assert_eq!(get("/").report(&rules).matches, []);
        for (class, exchange) in classes() {
            let report = exchange.report(&rules);
            assert_eq!(exchange.status(&rules), status, "{class}: {report:?}");
            assert!(
                report.matches.iter().any(|found| found.rule / 1000 == class),
                "{class}: {report:?}"
            );
            assert!(report.matches.iter().all(|found| found.score > 0), "{report:?}");
            assert_eq!(report.refusal.unwrap().rule, if class < 950 { 949_110 } else { 959_100 });
        }
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn a_report_names_the_exclusions_that_let_its_request_pass() {
    let rules = stock(|_| {});
    let odd_names =
        ["", "a%0Ab", &"n".repeat(300)].map(|name| (0, get(&format!("/?{name}={}", encode(SQL)))));
    for (_, exchange) in classes().into_iter().chain(odd_names).chain([(0, post(JSON, "{"))]) {
        let exclusions = exchange.report(&rules).matches.into_iter().map(|found| Exclusion {
            rule: Some(found.rule),
            tag: None,
            path: Some(exchange.head.uri.path().into()),
            parameter: Some(found.variable),
        });
        let eased = stock(|options| options.exclusions.extend(exclusions));
        assert_eq!(exchange.report(&eased).matches, []);
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn an_exclusion_holds_only_where_all_its_fields_do() {
    let exclusion = Exclusion {
        rule: None,
        tag: Some("attack-sqli".into()),
        path: Some("/submit".into()),
        parameter: Some("q".into()),
    };
    let rules = stock(|options| options.exclusions.push(exclusion));
    let status = |start, value| get(&format!("{start}={}", encode(value))).status(&rules);
    assert_eq!(status("/submit/a?q", SQL), 200);
    assert_eq!(post(JSON, &format!(r#"{{"q":"{SQL}"}}"#)).status(&rules), 200);
    assert_eq!(
        [status("/submit?r", SQL), status("/submits?q", SQL), status("/submit?q", SCRIPT)],
        [403; 3]
    );
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn plain_options_win_and_directives_stand_where_they_work() {
    let rules = stock(|options| {
        options.allowed_methods = vec!["get".into()];
        options.inbound_threshold = Some(5);
        options.directives = [
            "SecRuleEngine Off",
            "SecRuleRemoveByTag attack-xss",
            "SecAction id:1,phase:1,nolog,setvar:tx.inbound_anomaly_score_threshold=99",
            "SecRule REQUEST_FILENAME ^/strict id:2,phase:1,nolog,setvar:tx.blocking_paranoia_level=2",
        ].map(String::from).into();
    });
    for (exchange, status) in [
        (query(SQL), 403),
        (query("<script>"), 200),
        (post(FORM, "a"), 403),
        (get("/?_method=put"), 200),
        (get("/strict?_method=put"), 403),
    ] {
        assert_eq!(exchange.status(&rules), status, "{}", exchange.head.uri);
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn includes_work_as_in_hub() {
    let hub = |text: &str| {
        stock(|options| {
            (options.mode, options.directives) = (None, text.lines().map(String::from).collect());
        })
    };
    let some = hub(r#"SecRuleEngine On
        SecDefaultAction "phase:1,log,auditlog,deny,status:403"
        SecAction "id:900110, phase:1, pass, t:none, nolog, setvar:tx.inbound_anomaly_score_threshold=5"
        SecAction "id:900200, phase:1, pass, t:none, nolog, setvar:'tx.allowed_methods=GET'"
        Include @owasp_crs/REQUEST-911-METHOD-ENFORCEMENT.conf
        Include @owasp_crs/REQUEST-949-BLOCKING-EVALUATION.conf"#);
    assert_eq!(
        (some.count(), query(SQL).status(&some), post(FORM, "a").status(&some)),
        (1, 200, 403)
    );
    let all = hub("Include @coraza.conf-recommended
        Include @crs-setup.conf.example
        Include @owasp_crs/*.conf
        SecRuleEngine On");
    assert_eq!(
        [get("/"), post(FORM, SCRIPT), get("/").method("PUT")]
            .map(|exchange| exchange.status(&all)),
        [200, 403, 403]
    );
    assert_eq!(all.warnings(), [""; 0]);
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn allowed_content_types_replace_the_default_and_rules_can_add_to_them() {
    const API: &str = "application/vnd.api+json";
    let rules = stock(|options| {
        options.allowed_content_types = vec![API.to_uppercase(), "text/plain".into()];
        options.directives.push(
            "SecRule REQUEST_HEADERS:X-Dav . \"id:1,phase:1,nolog,\
            setvar:'tx.allowed_request_content_type=%{tx.allowed_request_content_type} |text/vcard|'\"".into(),
        );
    });
    assert_eq!(rules.warnings(), [""; 0]);
    for (exchange, status) in [
        (post(API, "{}"), 200),
        (post("text/plain; charset=utf-8", "a"), 200),
        (post("text/vcard", "a").with("x-dav", "1"), 200),
        (post("text/vcard", "a"), 403),
        (post(JSON, "{}"), 403),
        (post(API, &format!(r#"{{"a":"{SQL}"}}"#)), 403),
    ] {
        assert_eq!(exchange.status(&rules), status, "{:?}", exchange.head.headers["content-type"]);
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn what_cannot_be_inspected_is_refused() {
    let rules = stock(|_| {});
    for (exchange, status, rule) in [
        (post(JSON, "{]"), 400, 200_002),
        (upload("a", "b\r\n------FormBoundary7--", "c"), 400, 200_003),
        (post(JSON, &"[".repeat(200)), 400, RULE_BOUNDS),
        (post(FORM, &"a&".repeat(10_001)), 400, RULE_BOUNDS),
        (get(&format!("/?{}", "a&".repeat(10_001))), 400, RULE_BOUNDS),
        (post(FORM, &"a".repeat(2 << 20)), 413, RULE_BODY_LIMIT),
    ] {
        assert_eq!(
            (exchange.status(&rules), exchange.report(&rules).matches[0].rule),
            (status, rule)
        );
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn the_beginning_of_a_long_body_is_inspected_wherever_it_is_cut() {
    let rules = stock(|options| {
        (options.body_limit, options.over_limit) = (Some(200), Some(OverLimit::Pass));
    });
    for start in (0..9).map(|count| "a".repeat(count)).chain([SCRIPT.into()]) {
        let text = format!("{start}{}", "語".repeat(100));
        for exchange in [
            post(FORM, &format!("a={}", encode(&text))),
            post(JSON, &format!(r#"{{"a":"{text}"}}"#)),
            post("text/xml", &format!("<a><![CDATA[{text}]]></a>")),
            upload("a", &text, "b"),
        ] {
            let report = exchange.report(&rules);
            assert_eq!(report.matches[0].rule, RULE_BODY_LIMIT);
            assert_eq!(report.refusal.is_some(), start == SCRIPT, "{report:?}");
        }
    }
}
