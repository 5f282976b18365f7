//! What policies decide about messages and results.

use serde_json::{Value, json};

use super::policy::{Action, Policies};
use pontoon_identity::predicate::Facts;

fn policies(default: Action, all: &[(&str, &str)]) -> Policies {
    let all: Value = all
        .iter()
        .map(|(action, condition)| json!({"action": action, "match": condition}))
        .collect();
    Policies::new(serde_json::from_value(all).unwrap(), default, Vec::new(), None)
}

#[test]
fn two_spellings_are_rejected_only_where_a_policy_reads_them() {
    let policies = policies(
        Action::Deny,
        &[
            ("deny", "!Prefix(`mcp.params.arguments.file.path`, `/tmp`)"),
            ("allow", "Contains(`jwt.hosts`, `https://${mcp.params.arguments.host}`)"),
            ("deny", "JSONGt(`.mcp.params.arguments.items[].price`, 5)"),
        ],
    );
    for (arguments, is_accepted) in [
        (
            r#"{"env": {"no_proxy": 1, "NO_PROXY": -1.5, "host": null, "HOST": true}, "a": "", "A": []}"#,
            true,
        ),
        (r#"{"file": {"path": 1, "mode": 1, "Mode": 2}, "fil": 1, "FIL": 2}"#, true),
        (r#"{"file": {"path": 1, "Path": 2}}"#, false),
        (r#"{"file": {}, "File": {}}"#, false),
        (r#"{"host": 1, "hoſt": 2}"#, false),
        (r#"{"items": [{}, {"price": 1, "PRICE": 9}]}"#, false),
        (r#"{"env": [{"a": 1, "\u0061": 2}]}"#, false),
        (r#"{}, "_meta": 1, "_Meta": 2"#, false),
        (r#"{}, "Name": "wipe""#, false),
    ] {
        let body =
            format!(r#"[{{"method": "tools/call", "params": {{"arguments": {arguments}}}}}]"#);
        assert_eq!(policies.messages(body.as_bytes()).is_ok(), is_accepted, "{arguments}");
    }
}

#[test]
fn listening_passes_but_each_resource_needs_the_right_to_subscribe() {
    let passes = |policies: &Policies, notifications: Value| {
        let caller = json!({"mcp": {"method": "subscriptions/listen", "params": {"notifications": notifications}}});
        policies.refusal(Facts::of(&caller)).is_none()
    };
    let public =
        "Equals(`mcp.method`, `resources/subscribe`) && Prefix(`mcp.params.uri`, `public:`)";
    let some = policies(Action::Deny, &[("allow", public)]);
    assert!(passes(&some, json!({"toolsListChanged": true, "resourceSubscriptions": []})));
    assert!(passes(&some, json!({"resourceSubscriptions": ["public:a", "public:b"]})));
    assert!(!passes(&some, json!({"resourceSubscriptions": ["public:a", "private:b"]})));
    assert!(!passes(&some, json!({"ResourceSubscriptions": ["private:b"]})));
    assert!(!passes(&some, json!({"taskIds": ["a"]})));

    let listen = "Equals(`mcp.method`, `subscriptions/listen`)";
    let most = policies(
        Action::Deny,
        &[("deny", "Prefix(`mcp.params.uri`, `private:`)"), ("allow", listen)],
    );
    assert!(passes(&most, json!({"resourceSubscriptions": ["public:a"], "taskIds": ["a"]})));
    assert!(!passes(&most, json!({"resourceSubscriptions": ["private:b"]})));
    assert!(!passes(
        &policies(Action::Allow, &[("deny", listen)]),
        json!({"toolsListChanged": true})
    ));
}

#[test]
fn results_behind_policies_are_private_even_if_nothing_is_hidden() {
    let policies = policies(Action::Allow, &[("deny", "Equals(`jwt.role`, `guest`)")]);
    for member in ["tools", "contents"] {
        let mut message = json!({"result": {member: [{"name": "a"}], "cacheScope": "public"}});
        assert!(policies.filter(&mut message, &mut json!({})));
        assert_eq!(message, json!({"result": {member: [{"name": "a"}], "cacheScope": "private"}}));
    }
    assert!(!policies.filter(&mut json!({"result": {"tools": []}}), &mut json!({})));
}
