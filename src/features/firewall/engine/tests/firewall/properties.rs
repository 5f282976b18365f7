//! The properties that fuzz targets check too, on input that is near to valid.

use pontoon_waf::{Library, Options, fuzzing};
use proptest::{collection::vec, prelude::*};

use crate::exchange::query;

const RULE: &str = concat!(
    r#"SecRule &?(ARGS|TX|MATCHED_VARS|REQUEST_COOKIES)(:a|:/.?/|:0)? "!?(@pm |@within |)[ab.*(\[\]{\\é]{1,3}" "#,
    r#""id:[1-9]{3}(,(deny|capture|skip:1|phase:[1-5]|t:length|msg:%\{tx.0\}|setvar:tx.a=\+1|ctl:ruleEngine=On)){0,4}""#,
);
const BODY: &str = concat!(
    r#"\[(("(a|\\u0041|\\n){0,4}"|-1e3|true|\{"a":\[\]\}),){0,5}1\]|"#,
    r#"<a>(x|&amp;|<b c=">"/>|<!--a>b-->|<!\[CDATA\[>\]\]>|<\?p\?>|<b></b>){0,6}</a>|"#,
    "(--b\r\nContent-Disposition: form-data; name=a(; filename=\"b\")?\r\n\r\n[a\r\n-]{0,60}\r\n){1,3}--b--",
);
const FLOW: &str = concat!(
    r#"(&?TX:[ab]|ARGS) "!?@eq [01]" phase:[12],(log,msg:m|nolog)"#,
    r"(,(setvar:tx\.[ab]=\+?[01]|setvar:!tx\.a|skip:[12]|allow:phase|ctl:ruleRemoveById=[1-4]-[4-8])){0,2}",
);

/// The text itself, and the text with one byte replaced.
fn check(property: fn(&[u8]), text: &str, at: usize, byte: u8) {
    let mut bytes = text.as_bytes().to_vec();
    property(&bytes);
    bytes[at % text.len()] = byte;
    property(&bytes);
}

proptest! {
    #[test]
    fn directives(rules in vec(RULE, 1..3), at: usize, byte: u8) {
        check(fuzzing::directives, &rules.join("\n"), at, byte);
    }

    #[test]
    fn transformations(text in r#"([%\\&#;uxX0-9aF/.*<>='" +-]|\PC|[\x00-\x0d]){1,16}"#, at: usize, byte: u8) {
        check(fuzzing::transformations, &text, at, byte);
    }

    #[test]
    fn bodies(body in BODY, at: usize, byte: u8) {
        check(fuzzing::bodies, &body, at, byte);
    }

    /// A rule with a transformation is never decided at load.
    #[test]
    fn dropping_rules_at_load_changes_no_report(rules in vec(FLOW, 1..14)) {
        let reports = |more: &str| {
            let directives = rules.iter().zip(1..).map(|(rule, id)| format!("SecRule {rule},id:{id}{more}")).collect();
            let rules = Library::empty().compile(&Options { directives, ..Options::default() }).unwrap();
            ["0", "1"].map(|value| query(value).report(&rules))
        };
        prop_assert_eq!(reports(""), reports(",t:trim"));
    }
}
