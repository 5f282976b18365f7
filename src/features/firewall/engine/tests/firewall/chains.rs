//! Each chain of the Core Rule Set that scores in a later link does score.

use std::collections::BTreeSet;

use crate::{
    exchange::{Exchange, FORM, get, post, query, upload},
    location, stock,
};

const LIMITS: &str = "SecAction id:1,phase:1,nolog,setvar:tx.max_num_args=3,setvar:tx.arg_name_length=20,\
    setvar:tx.arg_length=80,setvar:tx.total_arg_length=90,setvar:tx.max_file_size=4,setvar:tx.combined_file_sizes=4";

fn examples() -> Vec<(u32, Exchange)> {
    let header = |name, value| get("/").with(name, value);
    let ranges = |path, count| get(path).with("range", &format!("bytes={}", "1-2,".repeat(count)));
    vec![
        (920_170, header("content-length", "1")),
        (920_171, header("transfer-encoding", "chunked")),
        (920_180, get("/").method("POST")),
        (920_181, post(FORM, "a=b").with("transfer-encoding", "chunked")),
        (920_190, header("range", "bytes=9-1")),
        (920_200, ranges("/", 6)),
        (920_201, ranges("/a.pdf", 63)),
        (920_202, ranges("/a.pdf", 6)),
        (920_240, post(FORM, "a=%zz")),
        (920_250, get("/?a=%c0%af")),
        (920_300, get("/").without("accept")),
        (920_310, header("accept", "")),
        (920_311, header("accept", "").without("user-agent")),
        (920_340, post(FORM, "a").without("content-type")),
        (920_360, post(FORM, &"a".repeat(21))),
        (920_370, query(&"a".repeat(81))),
        (920_380, get("/?a&b&c&d")),
        (920_390, query(&"a".repeat(91))),
        (920_400, upload("a", "b", "c.png")),
        (920_410, upload("a", "b", "c.png")),
        (920_420, post("application/unknown", "a")),
        (920_440, get("/site.bak")),
        (920_450, header("proxy", "a")),
        (920_451, header("accept-charset", "utf-8")),
        (920_480, post("application/json; charset=utf-7", "1")),
        (920_490, header("x-up-devcap-post-charset", "a").with("user-agent", "UP")),
        (920_510, header("cache-control", "unknown")),
        (920_640, post(FORM, "a").without("content-type")),
        (920_650, get("/?_method=delete")),
        (922_100, upload("_charset_", "utf-7", "c.png")),
        (931_130, query("https://other.example/a")),
        (932_180, upload("a", "b", ".htaccess")),
        (932_200, query("cat /e?c/hosts")),
        (932_205, header("referer", "https://a.example/?cat /e?c/hosts")),
        (932_206, header("referer", "cat /e?c/hosts")),
        (932_207, header("referer", "https://a.example/#cat /e?c/hosts")),
        (932_240, query("who''ami")),
        (933_150, query("base64_decode(a)")),
        (941_310, get("/?q=%bcb%be%bc/b%be")),
        (942_130, query("1=1")),
        (942_131, query("1!=2")),
        (942_200, query("(select a from b)")),
        (942_440, query("admin'-- ")),
        (942_521, query("a' or b")),
        (943_110, get("/?phpsessid=1").with("referer", "https://other.example/")),
        (943_120, get("/?phpsessid=1").without("referer")),
        (944_110, query("java.lang.Runtime")),
        (944_120, query("InvokerTransformer Runtime")),
        (954_130, get("/").answered("Server Error in '/' Application")),
    ]
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn every_chain_scores() {
    let rules = stock(|options| {
        options.paranoia_level = Some(4);
        options.inbound_threshold = Some(1000);
        options.directives = vec![LIMITS.into()];
    });
    for (id, exchange) in examples() {
        let report = exchange.report(&rules);
        assert!(
            report.matches.iter().any(|found| found.rule == id && found.score > 0),
            "{id}: {report:?}"
        );
        assert_eq!(
            report.score,
            report.matches.iter().map(|found| found.score).sum::<u32>(),
            "{id}"
        );
    }
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn no_chain_lacks_an_example() {
    let path = location::core_rule_set();
    let mut chains = BTreeSet::<u32>::new();
    for file in std::fs::read_dir(path.join("rules")).unwrap() {
        for rule in std::fs::read_to_string(file.unwrap().path()).unwrap().split("\n    \"id:") {
            if rule
                .split_once("    chain\"")
                .is_some_and(|(_, links)| links.contains("bound_anomaly_score_pl"))
            {
                chains.insert(rule.split_once(',').unwrap().0.parse().unwrap());
            }
        }
    }
    assert_eq!(chains.len(), 49);
    assert_eq!(chains, examples().into_iter().map(|(id, _)| id).collect());
}
