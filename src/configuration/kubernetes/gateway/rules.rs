//! Translates route matches into rules, ranked by the Gateway API's precedence.
//!
//! Differs: Traefik gives rules of a `GRPCRoute` no priority, so that `a.B` comes before `a.B/C`, and does not anchor them.

use pontoon_config::quote::{literal, quoted};
use serde_json::Value;

use super::hosts::Hosts;
use super::resources::{Match, Pattern};

/// A match, as a router has it.
pub(super) struct Rule {
    pub(super) text: String,
    /// Traefik's priority, which applies unless the order requires a higher one.
    pub(super) priority: i64,
    pub(super) rank: Rank,
}

/// The specificity of a match. Of two that match a request for the same host, the greater wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    whole_path: bool,
    /// The length of the path, or of the service's name.
    path: usize,
    method: usize,
    headers: usize,
    queries: usize,
}

/// A matcher and its arguments, as Traefik writes them: the names of routers have a hash of the rule.
fn matcher(name: &str, arguments: &[&str]) -> String {
    let arguments: Vec<String> = arguments.iter().map(|argument| quoted(argument)).collect();
    format!("{name}({})", arguments.join(","))
}

/// The host conditions, using the matcher `name`; empty for all hosts. A wildcard matches any number of labels.
fn hosts(name: &str, hosts: &Hosts) -> Vec<String> {
    let one = |host: &String| match host.strip_prefix('*') {
        Some(rest) if !rest.is_empty() => matcher(name, &[&format!("**{rest}")]),
        _ => matcher(name, &[host]),
    };
    let any_of = |hosts: &[String]| match hosts {
        [single] => one(single),
        several => format!("({})", several.iter().map(one).collect::<Vec<_>>().join(" || ")),
    };
    let wanted = Some(&hosts.names).filter(|names| !names.is_empty()).map(|names| any_of(names));
    let others = Some(&hosts.except).filter(|names| !names.is_empty());
    let others = others.map(|names| format!("!{}", any_of(names)));
    wanted.into_iter().chain(others).collect()
}

fn number(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::from(i32::MAX))
}

/// The rule of a match of an `HTTPRoute`.
pub(super) fn http(names: &Hosts, one: &Match) -> Rule {
    let (path, mut priority, mut rank) = path(one.path.as_ref());
    let mut rules = vec![path];
    if let Some(method) = one.method.as_str() {
        rules.push(matcher("Method", &[method]));
        priority += 1000;
        rank.method = 1;
    }
    let headers = first_of_each(&one.headers, str::eq_ignore_ascii_case);
    let queries = first_of_each(&one.query_params, |a, b| a == b);
    (rank.headers, rank.queries) = (headers.len(), queries.len());
    rules.extend(patterns("Header", &headers));
    priority += 100 * number(headers.len());
    rules.extend(patterns("Query", &queries));
    priority += 10 * number(queries.len());
    with_hosts(names, rules, priority, rank)
}

/// The rule of a match of a `GRPCRoute`: service and method are the path.
pub(super) fn grpc(names: &Hosts, one: &Match) -> Rule {
    let part = |key: &str| one.method[key].as_str().filter(|text| !text.is_empty());
    let any = "[^/]+".to_owned();
    let exact = one.method["type"].as_str() != Some("RegularExpression");
    let escaped = |text: &str| if exact { literal(text) } else { text.to_owned() };
    let path = match (part("service"), part("method")) {
        (None, None) => matcher("PathPrefix", &["/"]),
        (Some(service), Some(method)) if exact => {
            matcher("Path", &[&format!("/{service}/{method}")])
        }
        (service, method) => {
            let (service, method) =
                (service.map_or(any.clone(), escaped), method.map_or(any, escaped));
            matcher("PathRegexp", &[&format!("^/{service}/{method}$")])
        }
    };
    let length = |key: &str| part(key).map_or(0, str::len);
    let headers = first_of_each(&one.headers, str::eq_ignore_ascii_case);
    let rank = Rank {
        path: length("service"),
        method: length("method"),
        headers: headers.len(),
        ..Rank::default()
    };
    let mut rules = vec![path];
    rules.extend(patterns("Header", &headers));
    let priority = 10 * number(rank.path * 100 + rank.method) + 100 * number(headers.len()) + 1;
    with_hosts(names, rules, priority, rank)
}

fn with_hosts(names: &Hosts, rules: Vec<String>, priority: i64, rank: Rank) -> Rule {
    let longest = names.names.iter().map(String::len).max().unwrap_or(0);
    let all: Vec<String> = hosts("Host", names).into_iter().chain(rules).collect();
    Rule { text: all.join(" && "), priority: priority + number(longest), rank }
}

fn path(path: Option<&Pattern>) -> (String, i64, Rank) {
    let all = || (matcher("PathPrefix", &["/"]), 1, Rank { path: 1, ..Rank::default() });
    let Some(path) = path.filter(|path| !path.value.is_empty()) else { return all() };
    let value = path.value.as_str();
    let rank = |path: &str| Rank { path: path.len(), ..Rank::default() };
    let by_length = 10_000 + 100 * number(value.len());
    match path.kind.as_str() {
        "Exact" => (matcher("Path", &[value]), 100_000, Rank { whole_path: true, ..rank(value) }),
        "RegularExpression" => (matcher("PathRegexp", &[value]), by_length, rank(value)),
        _ if value == "/" => all(),
        _ => {
            let value = value.trim_end_matches('/');
            let exact = matcher("Path", &[value]);
            let below = matcher("PathPrefix", &[&format!("{value}/")]);
            (format!("({exact} || {below})"), by_length, rank(value))
        }
    }
}

/// Keeps only the first pattern of each name.
fn first_of_each(patterns: &[Pattern], same: fn(&str, &str) -> bool) -> Vec<&Pattern> {
    let mut kept: Vec<&Pattern> = Vec::new();
    for one in patterns {
        if !kept.iter().any(|other| same(&other.name, &one.name)) {
            kept.push(one);
        }
    }
    kept
}

fn patterns(name: &str, patterns: &[&Pattern]) -> impl Iterator<Item = String> {
    patterns.iter().map(move |one| {
        let kind = if one.kind == "RegularExpression" { "Regexp" } else { "" };
        matcher(&format!("{name}{kind}"), &[&one.name, &one.value])
    })
}

/// The rule of a listener, which its routes have more precisely.
pub(super) fn listener(names: &Hosts) -> String {
    hosts("Host", names).join(" && ")
}

/// The rule and priority for TLS server names.
pub(super) fn sni(names: &Hosts) -> Rule {
    let longest = names.names.iter().map(|name| name.trim_start_matches('*').len()).max();
    let any = names.names.is_empty().then(|| matcher("HostSNI", &["*"]));
    let rules: Vec<String> = any.into_iter().chain(hosts("HostSNI", names)).collect();
    let (text, priority) = (rules.join(" && "), number(longest.unwrap_or(0)));
    Rule { text, priority, rank: Rank::default() }
}

/// The path that a match wants, for filters that replace it.
pub(super) fn prefix(one: &Match) -> String {
    let path = one.path.as_ref().filter(|path| path.kind != "RegularExpression");
    path.map_or("/", |path| path.value.as_str()).to_owned()
}

/// A match that takes everything, for rules without one.
pub(super) fn anything() -> Match {
    Match { method: Value::Null, ..Match::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn named(names: &[&str]) -> Hosts {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Hosts { names, except: Vec::new() }
    }

    fn rule(names: &[&str], one: Value) -> (String, i64) {
        let made = http(&named(names), &serde_json::from_value(one).unwrap());
        (made.text, made.priority)
    }

    #[test]
    fn matches_become_rules() {
        assert_eq!(rule(&[], json!({})), (r#"PathPrefix("/")"#.to_owned(), 1));
        let (text, exact) = rule(&["a.test"], json!({"path": {"type": "Exact", "value": "/x"}}));
        assert_eq!(text, r#"Host("a.test") && Path("/x")"#);
        let (text, prefix) = rule(
            &["*.a-b.test"],
            json!({"path": {"type": "PathPrefix", "value": "/x/"}, "method": "GET",
                "headers": [{"name": "a", "value": "1"}, {"name": "A", "value": "2"}],
                "queryParams": [{"type": "RegularExpression", "name": "q", "value": "`"}]}),
        );
        assert_eq!(
            text,
            [
                r#"Host("**.a-b.test")"#,
                r#"(Path("/x") || PathPrefix("/x/"))"#,
                r#"Method("GET")"#,
                r#"Header("a","1")"#,
                r#"QueryRegexp("q","`")"#,
            ]
            .join(" && ")
        );
        assert_eq!((exact, prefix), (100_006, 10_300 + 1000 + 100 + 10 + 10));
    }

    /// A method once counted as much as ten letters of a path.
    #[test]
    fn a_longer_path_comes_before_a_method() {
        let rank = |one: Value| http(&named(&[]), &serde_json::from_value(one).unwrap()).rank;
        let path = |value: &str| json!({"value": value});
        let header = json!([{"name": "a", "value": "1"}]);
        let rising = [
            rank(json!({"headers": header})),
            rank(json!({"method": "GET"})),
            rank(json!({"path": path("/a"), "method": "GET", "headers": header})),
            rank(json!({"path": path("/ab"), "queryParams": header})),
            rank(json!({"path": path("/ab"), "headers": header})),
            rank(json!({"path": {"type": "Exact", "value": "/"}})),
        ];
        assert!(rising.is_sorted(), "{rising:?}");
    }

    #[test]
    fn names_of_other_listeners_are_left_out() {
        let hosts = Hosts {
            names: vec!["*.a.test".to_owned()],
            except: vec!["*.b.a.test".to_owned(), "c.a.test".to_owned()],
        };
        let expected = r#"Host("**.a.test") && !(Host("**.b.a.test") || Host("c.a.test"))"#;
        assert_eq!(listener(&hosts), expected);
        assert_eq!(sni(&hosts).text, expected.replace("Host", "HostSNI"));
    }

    #[test]
    fn services_and_methods_of_grpc_are_paths() {
        let rule = |method: Value| {
            grpc(&named(&[]), &serde_json::from_value(json!({"method": method})).unwrap()).text
        };
        assert_eq!(rule(json!({"service": "a.B", "method": "C"})), r#"Path("/a.B/C")"#);
        assert_eq!(rule(json!({"service": "a.B"})), r#"PathRegexp("^/a\\.B/[^/]+$")"#);
        assert_eq!(rule(Value::Null), r#"PathPrefix("/")"#);
    }

    #[test]
    fn a_wildcard_of_tls_stands_for_any_number_of_labels() {
        let made = sni(&named(&["*.a.test", "b.test"]));
        let text = r#"(HostSNI("**.a.test") || HostSNI("b.test"))"#;
        assert_eq!((made.text.as_str(), made.priority), (text, 7));
        assert_eq!(sni(&named(&[])).text, r#"HostSNI("*")"#);
    }
}
