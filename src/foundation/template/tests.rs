//! What templates of the file provider give, and what they refuse.

use std::collections::BTreeSet;
use std::time::Duration;

use super::functions::{self, Context, Dialect};
use super::render;
use super::value::Value;

const NOW: Duration = Duration::from_secs(1_700_000_000);

fn rendered(text: &str) -> String {
    render("dynamic.yml", text.to_owned(), NOW).unwrap().text
}

fn error(text: &str) -> String {
    render("dynamic.yml", text.to_owned(), NOW).err().unwrap().to_string()
}

#[test]
fn a_text_without_actions_stays() {
    assert_eq!(rendered("http: {}\n"), "http: {}\n");
}

#[test]
fn routers_come_from_a_list() {
    let text = r#"{{- $domain := "example.org" }}
http:
  routers:
{{- range $i, $name := list "api" "web" }}
    {{ $name }}:
      rule: Host(`{{ $name }}.{{ $domain }}`)
      service: {{ $name | quote }}
      priority: {{ add $i 1 }}
{{- end }}
"#;
    let expected = "\nhttp:\n  routers:\n    api:\n      rule: Host(`api.example.org`)\n      service: \
                    \"api\"\n      priority: 1\n    web:\n      rule: Host(`web.example.org`)\n      \
                    service: \"web\"\n      priority: 2\n";
    assert_eq!(rendered(text), expected);
}

#[test]
fn certificates_come_from_a_range_of_numbers() {
    let text = "{{ range $i, $e := until 3 }}\n[[tls.certificates]]\ncertFile = \"/c/{{ $e }}.pem\"\n{{ end }}";
    assert_eq!(rendered(text).matches("[[tls.certificates]]").count(), 3);
    assert!(rendered(text).contains("/c/2.pem"));
}

#[test]
fn blocks_behave_as_in_go() {
    for (text, expected) in [
        ("{{ if and true (gt 3 2) }}a{{ else if false }}b{{ else }}c{{ end }}", "a"),
        ("{{ if false }}a{{ else if eq 1 2 1 }}b{{ else }}c{{ end }}", "b"),
        ("{{ range list }}x{{ else }}none{{ end }}", "none"),
        ("{{ range list 1 2 }}{{ . }}{{ else }}none{{ end }}", "12"),
        ("{{ range $k, $v := dict \"b\" 2 \"a\" 1 }}{{ $k }}={{ $v }};{{ end }}", "a=1;b=2;"),
        ("{{ range 3 }}{{ . }}{{ end }}", "012"),
        (
            "{{ range until 9 }}{{ if eq . 2 }}{{ continue }}{{ end }}{{ if eq . 4 }}{{ break }}{{ end }}{{ . }}{{ end }}",
            "013",
        ),
        ("{{ $x := 1 }}{{ if true }}{{ $x = 2 }}{{ $y := 3 }}{{ end }}{{ $x }}", "2"),
        ("{{ with dict \"a\" (dict \"b\" 7) }}{{ .a.b }}{{ end }}", "7"),
        ("{{ define \"t\" }}<{{ . }}>{{ end }}{{ template \"t\" \"v\" }}", "<v>"),
        ("a {{- /* no */ -}} b", "ab"),
        ("{{ \"}}\" }}{{ `{{` }}{{ \"\\u00e9\" }}", "}}{{é"),
        ("{{ (dict \"a\" 1).a }}{{ (index (list 5 6) 1) }}", "16"),
        ("{{ or \"\" \"b\" }}{{ and 1 0 }}{{ not true }}", "b0false"),
    ] {
        assert_eq!(rendered(text), expected, "{text}");
    }
}

#[test]
fn functions_behave_as_in_sprig() {
    for (text, expected) in [
        ("{{ env \"PONTOON_NO_SUCH_VARIABLE\" | default \"d\" }}", "d"),
        ("{{ ternary \"a\" \"b\" true }}{{ coalesce \"\" 0 \"c\" }}", "ac"),
        ("{{ title \"ab cd\" }}{{ upper \"x\" }}{{ trimSuffix \".org\" \"a.org\" }}", "Ab CdXa"),
        ("{{ range split \"a,b\" \",\" }}[{{ . }}]{{ end }}", "[a][b]"),
        ("{{ splitList \",\" \"a,b\" | join \"-\" }}", "a-b"),
        ("{{ (splitn \"-\" 2 \"a-b-c\")._1 }}", "b-c"),
        ("{{ replace \".\" \"-\" \"a.b.c\" | quote }}{{ squote 1 }}", "\"a-b-c\"'1'"),
        ("{{ normalize \"foo.bar/ baz\" }}", "foo-bar-baz"),
        ("{{ indent 2 \"a\\nb\" }}|{{ nindent 1 \"c\" }}", "  a\n  b|\n c"),
        ("{{ substr 1 3 \"abcd\" }}{{ trunc 2 \"xyz\" }}{{ trunc -2 \"xyz\" }}", "bcxyyz"),
        ("{{ seq 3 }};{{ seq 5 -2 1 }};{{ untilStep 0 6 2 }}", "1 2 3;5 3 1;[0 2 4]"),
        ("{{ div 7 2 }}{{ mod 7 2 }}{{ max 1 5 3 }}{{ sub 1 3 }}{{ mul 2 3 }}", "315-26"),
        ("{{ b64enc \"hi\" }}{{ b64dec \"aGk=\" }}", "aGk=hi"),
        ("{{ sha256sum \"\" | trunc 8 }}", "e3b0c442"),
        ("{{ toJson (dict \"a\" (list 1 \"x\" true)) }}", "{\"a\":[1,\"x\",true]}"),
        ("{{ kindOf 1 }} {{ kindOf \"\" }} {{ kindOf (list) }}", "int string slice"),
        (
            "{{ regexMatch \"^a+$\" \"aa\" }}{{ regexReplaceAll \"(b)\" \"abc\" \"<${1}>\" }}",
            "truea<b>c",
        ),
        (
            "{{ printf \"%s-%03d-%q-%.1f|%-3s|%%\" \"a\" 7 \"q\" 1.25 \"x\" }}",
            "a-007-\"q\"-1.2|x  |%",
        ),
        (
            "{{ has 2 (list 1 2) }}{{ uniq (list 1 1 2) }}{{ hasKey (dict \"a\" 1) \"b\" }}",
            "true[1 2]false",
        ),
        (
            "{{ cat \"a\" 1 }}{{ len \"abc\" }}{{ first (list 8 9) }}{{ rest (list 8 9) }}",
            "a 138[9]",
        ),
    ] {
        assert_eq!(rendered(text), expected, "{text}");
    }
}

/// What Traefik makes of expressions. Each line of the table has one, and its text in JSON; `!` is an error.
#[test]
fn functions_give_what_they_give_in_traefik() {
    let mut wrong = Vec::new();
    for line in include_str!("sprig.txt").lines() {
        let (expression, expected) = line.split_once(" => ").unwrap();
        let expected = serde_json::from_str::<String>(expected).ok();
        let found = render("f", format!("{{{{ print ({expression}) }}}}"), NOW).map(|it| it.text);
        if found.as_ref().ok() != expected.as_ref() {
            wrong.push(format!("{expression}: {found:?} instead of {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Functions with arguments that they are not made for.
#[test]
fn no_arguments_make_a_function_panic() {
    let table = include_str!("sprig.txt").lines();
    let word = |line: &'static str| {
        line.split(|letter: char| !letter.is_alphanumeric()).find(|word| !word.is_empty())
    };
    // Those that count are stopped late, and have tests of their own.
    let counts = |name: &&str| ["until", "untilStep", "seq"].contains(name);
    let names: BTreeSet<&str> = table.filter_map(word).filter(|name| !counts(name)).collect();
    let context = Context::new(Dialect::File, NOW);
    let call = |name: &str, arguments: &[Value]| functions::call(name, arguments, &context);
    let text = |text: &str| Value::text(text).unwrap();
    let mut odd = vec![
        Value::Nil,
        Value::Int(-1),
        Value::Long(i64::MIN),
        Value::Long(i64::MAX),
        Value::Int(3),
        Value::Float(1e308),
        Value::Float(f64::NAN),
        text(""),
        text("é\0%[9]*.9999999999d\u{ffff}"),
        text("9999-12-31T23:59:59-23:59"),
        text("2006-01-02T15:04:05Z07:00"),
        call("list", &[text("é"), Value::Nil]).unwrap(),
        call("dict", &[text("path"), text(":é%")]).unwrap(),
        call("semver", &[text("1")]).unwrap(),
        call("now", &[]).unwrap(),
    ];
    odd.push(call("toDate", &[odd[10].clone(), odd[9].clone()]).unwrap());
    for name in names {
        for one in &odd {
            drop(call(name, std::slice::from_ref(one)));
            for two in &odd {
                drop(call(name, &[one.clone(), two.clone(), one.clone()]));
            }
        }
    }
}

/// `now` is when the template was first read.
#[test]
fn time_stands_still_for_a_template() {
    for (text, expected) in [
        ("{{ now.Unix }}", "1700000000"),
        ("{{ now.UTC }}", "2023-11-14 22:13:20 +0000 UTC"),
        ("{{ ago 1699999000 }}{{ durationRound now }}", "16m40s0s"),
        ("{{ dateInZone \"2006\" \"no date\" \"UTC\" }}", "2023"),
        ("{{ now.Format \"2006\" }}{{ (now).Format \"06\" }}", "202323"),
    ] {
        assert_eq!(rendered(text), expected, "{text}");
    }
}

/// Where a map is changed through a variable, the variable has the changed one.
#[test]
fn maps_change_in_their_variable() {
    for (text, expected) in [
        ("{{ $d := dict \"a\" 1 }}{{ $_ := set $d \"b\" 2 }}{{ $d }}", "map[a:1 b:2]"),
        ("{{ $d := dict \"a\" (dict) }}{{ $_ := set $d.a \"b\" 2 }}{{ $d }}", "map[a:map[b:2]]"),
        (
            "{{ $d := dict \"a\" 1 }}{{ if true }}{{ $_ := unset $d \"a\" }}{{ end }}{{ $d }}",
            "map[]",
        ),
        ("{{ $d := dict \"a\" 1 }}{{ $_ := merge $d (dict \"b\" 2) }}{{ $d.b }}", "2"),
    ] {
        assert_eq!(rendered(text), expected, "{text}");
    }
}

#[test]
fn errors_name_the_file_and_the_line() {
    for (text, expected) in [
        ("a\n{{ if }}", "dynamic.yml: template: line 2: a value is missing"),
        ("{{ if true }}", "dynamic.yml: template: line 1: `if` without end"),
        ("\n\n{{ fail \"no\" }}", "dynamic.yml: template: line 3: fail: no"),
        ("{{ nope 1 }}", "dynamic.yml: template: line 1: nope: there is no such function"),
        (
            "{{ if false }}{{ nope }}{{ end }}",
            "dynamic.yml: template: line 1: nope: there is no such function",
        ),
        ("{{ $x }}", "dynamic.yml: template: line 1: undefined variable `$x`"),
        ("{{ required \"need it\" \"\" }}", "dynamic.yml: template: line 1: required: need it"),
        ("{{ end }}", "dynamic.yml: template: line 1: unexpected `end`"),
        ("{{ \"a", "dynamic.yml: template: line 1: unterminated action"),
        ("{{ div 1 0 }}", "dynamic.yml: template: line 1: div: division by zero"),
    ] {
        assert_eq!(error(text), expected, "{text}");
    }
}

#[test]
fn bombs_are_refused() {
    for text in [
        "{{ repeat 100000000 \"aaaaaaaaaaaaaaaa\" }}",
        "{{ until 1000000000 }}",
        "{{ $a := \"aaaaaaaa\" }}{{ range until 100 }}{{ $a = cat $a $a }}{{ end }}",
        "{{ $a := list 1 }}{{ range until 100 }}{{ $a = list $a $a }}{{ end }}",
        "{{ $a := list 1 }}{{ range until 30 }}{{ $a = list $a $a }}{{ end }}{{ $a }}",
        "{{ define \"t\" }}{{ template \"t\" }}{{ end }}{{ template \"t\" }}",
        "{{ $j := quote (repeat 300000 \"a\") }}{{ $a := list }}{{ range until 10000 }}{{ $a = append $a (fromJson $j) }}{{ end }}",
        "{{ $h := dict }}{{ range until 1000 }}{{ $_ := set $h . 1 }}{{ end }}{{ range until 100000 }}{{ $_ := merge (dict \"a\" $h) (dict \"a\" (dict \"b\" 1)) }}{{ end }}",
        "{{ $a := list 1 }}{{ $b := list 1 }}{{ range until 30 }}{{ $a = list $a $a }}{{ $b = list $b $b }}{{ end }}{{ deepEqual $a $b }}",
        "{{ printf \"%1000000d%1000000d%1000000d%1000000d%1000000d\" 1 1 1 1 1 }}",
        "{{ printf \"%1000000d\" (until 100000) }}",
        "{{ wrapWith 1 (repeat 4000 \"a\") (repeat 4000 \"b\") }}",
        "{{ range 1000000000 }}{{ end }}",
        "{{ $t := repeat 1000000 \"a\" }}{{ range 100 }}{{ $t }}{{ end }}",
        &"{{ if true }}".repeat(10_000),
        &format!("{{{{ {} }}}}", "(".repeat(10_000)),
    ] {
        assert!(error(text).starts_with("dynamic.yml: template: "));
    }
}

proptest::proptest! {
    #[test]
    fn no_text_makes_it_panic(text in r#"(\{\{-? ?|-?\}\}| |\(|\)|\||\$x|:=|\.a|"|if|range|end|else|list|1|'|`|é){0,24}"#) {
        drop(render("f", text, NOW));
    }
}
