//! What containers, stores, Kubernetes objects and DNS providers supply, and templates.

use std::collections::BTreeMap;

use pontoon_provider::labels::{self, DefaultRule, Instance};
use pontoon_template::Template;

/// A provider's text; the first byte selects the parser. Labels, keys and annotations are lines of `NAME=VALUE`.
pub fn provider_input(bytes: &[u8]) {
    let Some((parser, bytes)) = bytes.split_first() else { return };
    let text = &*String::from_utf8_lossy(bytes);
    let pairs = |prefix: &str| {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        pairs.map(|(name, value)| (format!("{prefix}{name}"), value.to_owned())).collect()
    };
    match parser {
        b'a' => pontoon_kubernetes::fuzzing::annotations(&pairs("traefik.ingress.kubernetes.io/")),
        b'c' => pontoon_provider::compose::fuzz(text),
        b'k' => pontoon_provider::kv::fuzzing::keys(&pairs("")),
        b'l' => container(pairs("traefik.")),
        b'n' => pontoon_kubernetes::fuzzing::snippet(text),
        b'x' => pontoon_acme::fuzzing::xml(text),
        _ => {}
    }
}

/// No other label makes a router lose its middlewares: it keeps them, is marked as invalid, or does not exist.
fn container(mut labels: BTreeMap<String, String>) {
    labels.retain(|name, _| !name.to_lowercase().contains("guarded"));
    labels.insert("traefik.http.routers.guarded.middlewares".to_owned(), "login".to_owned());
    let place = |port: Option<&str>| Ok(format!("127.0.0.1:{}", port.unwrap_or("80")));
    let instance =
        Instance { service: "a", called: "a", name: "a", labels: &labels, place: Some(&place) };
    let rule = DefaultRule::parse("Host(`{{ normalize .Name }}`)").expect("it is valid");
    let (configuration, _) = labels::read(&instance, &rule);
    let key = "http/routers/guarded";
    if let Some(router) = configuration.entries().get(key) {
        let router = String::from_utf8_lossy(router);
        assert!(router.contains("\"login\"") || configuration.mistaken().contains(key), "{router}");
    }
}

/// A template renders or fails with a message, and no text escapes from the JSON string that it is put into.
///
/// This is the dialect of middlewares, which reads no environment and resolves no names.
pub fn template(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    let body =
        serde_json::json!({"s": "é b", "n": -3, "l": [1, "a", null], "m": {"a": {"b": 1.5}}});
    match Template::parse(text).and_then(|template| template.render_text(body)) {
        Ok(rendered) => assert!(text.contains("{{") || rendered == text),
        Err(error) => assert_ne!(error, ""),
    }
    let quoted = Template::parse(r#""{{ . }}""#).and_then(|it| it.render_json(text.into()));
    let quoted = quoted.expect("the template is valid");
    assert_eq!(serde_json::from_str::<String>(&quoted).ok().as_deref(), Some(text));
}
