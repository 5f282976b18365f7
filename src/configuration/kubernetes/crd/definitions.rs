//! Generates the custom resource definitions in `deploy/kubernetes/crds.yaml` from the option types.

use pontoon_dynamic::Configuration;
use serde_json::{Map, Value, json};

const HEADER: &str = "\
# The custom resources of the provider `kubernetesCRD`. A cluster that already has Traefik's definitions needs them only for
# Pontoon's extensions, such as `AIService`, `ban`, `geoIP`, `ipDenyList` and `crlFiles`.
#
# The API rejects values of the wrong type, and `kubectl apply` also unknown fields. Apply this file with each release: options
# that a definition does not have are silently dropped.
";

/// Lines are broken where they would be longer.
const WIDTH: usize = 150;

/// The JSON schemas of the option types, from which the definitions are derived.
struct Types(Value);

impl Types {
    fn new() -> Self {
        Self(schemars::schema_for!(Configuration).to_value())
    }

    /// A type by its name, as Kubernetes wants it.
    fn of(&self, name: &str) -> Value {
        self.structural(&self.0["$defs"][name])
    }

    /// Kubernetes knows no references and no choices, but numbers or texts, and takes null for absent.
    fn structural(&self, schema: &Value) -> Value {
        if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
            return self.of(name);
        }
        if let Some(choices) = schema["anyOf"].as_array() {
            let some: Vec<_> = choices.iter().filter(|one| one["type"] != "null").collect();
            assert_eq!(some.len(), 1, "{schema}");
            return self.structural(some[0]);
        }
        if let Some(choices) = schema["oneOf"].as_array() {
            let names = choices.iter().map(|one| one["const"].clone());
            return json!({"type": "string", "enum": names.collect::<Value>()});
        }
        let kinds: Vec<&str> = match &schema["type"] {
            Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
            kind => kind.as_str().into_iter().collect(),
        };
        let kinds: Vec<&str> = kinds.into_iter().filter(|kind| *kind != "null").collect();
        match kinds[..] {
            ["string", "integer"] => int_or_string(),
            ["array"] => list(&self.structural(&schema["items"])),
            ["object"] => match (&schema["properties"], &schema["additionalProperties"]) {
                (Value::Object(members), _) => {
                    let members = members.iter();
                    object(members.map(|(name, of)| (name.as_str(), self.structural(of))))
                }
                (_, Value::Object(of)) => {
                    let of = self.structural(&Value::Object(of.clone()));
                    json!({"type": "object", "additionalProperties": of})
                }
                _ => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
            },
            [kind] => json!({"type": kind}),
            _ => panic!("Kubernetes has no such type: {schema}"),
        }
    }

    /// The schema of a service reference in an HTTP route or another object.
    fn backend(&self) -> Value {
        let balancer = self.of("ServiceLoadBalancer");
        let alike = ["sticky", "strategy", "passHostHeader", "responseForwarding"];
        let alike = alike.into_iter().chain([
            "serversTransport",
            "healthCheck",
            "passiveHealthCheck",
            "concurrency",
            "slowStart",
        ]);
        let mut made = needing(&["name"], &reference());
        add(&mut made, alike.map(|name| (name, balancer["properties"][name].clone())));
        add(
            &mut made,
            [
                (
                    "kind",
                    json!({"type": "string", "enum": ["Service", "TraefikService", "AIService"]}),
                ),
                ("middlewares", list(&reference())),
                ("port", int_or_string()),
                ("scheme", text()),
                ("weight", json!({"type": "integer"})),
                ("nativeLB", truth()),
                ("nodePortLB", truth()),
            ],
        );
        made
    }

    /// A backend of a route of TCP or UDP.
    fn stream_backend(&self, is_tcp: bool) -> Value {
        let mut made = needing(&["name", "port"], &reference());
        add(
            &mut made,
            [
                ("port", int_or_string()),
                ("weight", json!({"type": "integer"})),
                ("nativeLB", truth()),
                ("nodePortLB", truth()),
            ],
        );
        if is_tcp {
            add(
                &mut made,
                [
                    ("tls", truth()),
                    ("serversTransport", text()),
                    ("proxyProtocol", self.of("TcpProxyProtocol")),
                    ("concurrency", self.of("ServiceConcurrency")),
                    ("slowStart", int_or_string()),
                    ("terminationDelay", json!({"type": "integer"})),
                ],
            );
        }
        made
    }

    fn routes(&self, kind: &str) -> Value {
        let of_http = kind == "IngressRoute";
        let backend =
            if of_http { self.backend() } else { self.stream_backend(kind != "IngressRouteUDP") };
        let mut route = object([("services", list(&backend))]);
        let mut spec = object([("ingressClassName", text()), ("entryPoints", list(&text()))]);
        if kind != "IngressRouteUDP" {
            route = needing(&["match"], &route);
            add(
                &mut route,
                [
                    ("match", text()),
                    ("priority", json!({"type": "integer"})),
                    ("syntax", text()),
                    ("middlewares", list(&reference())),
                ],
            );
            add(
                &mut spec,
                [(
                    "tls",
                    object([
                        ("secretName", text()),
                        ("options", reference()),
                        ("store", reference()),
                        ("certResolver", text()),
                        ("domains", list(&self.of("Domain"))),
                    ]),
                )],
            );
        }
        if of_http {
            add(
                &mut route,
                [
                    ("kind", json!({"type": "string", "enum": ["Rule"]})),
                    ("observability", self.of("Observability")),
                    ("respondingTimeouts", self.of("RespondingTimeouts")),
                ],
            );
            add(&mut spec, [("parentRefs", list(&reference()))]);
        } else if kind == "IngressRouteTCP" {
            add(&mut spec["properties"]["tls"], [("passthrough", truth())]);
        }
        add(&mut spec, [("routes", list(&route))]);
        needing(&["routes"], &spec)
    }

    /// As in the dynamic configuration, except that secrets and services are Kubernetes references.
    fn middleware(&self) -> Value {
        let mut spec = self.of("Middleware");
        let options = &mut spec["properties"];
        for kind in ["basicAuth", "digestAuth"] {
            remove(&mut options[kind], &["users", "usersFile"]);
            add(&mut options[kind], [("secret", text())]);
        }
        add(&mut options["chain"], [("middlewares", list(&reference()))]);
        add(&mut options["errors"], [("service", self.backend())]);
        for side in ["request", "response"] {
            add(&mut options["tap"]["properties"][side], [("service", self.backend())]);
        }
        let tls = object([
            ("caSecret", text()),
            ("certSecret", text()),
            ("insecureSkipVerify", truth()),
            ("caOptional", truth()),
        ]);
        add(&mut options["forwardAuth"], [("tls", tls.clone())]);
        let redis = &mut options["rateLimit"]["properties"]["redis"];
        remove(redis, &["username", "password"]);
        add(redis, [("secret", text()), ("tls", tls)]);
        let free = json!({"x-kubernetes-preserve-unknown-fields": true});
        options["plugin"] = json!({"type": "object", "additionalProperties": free});
        spec
    }

    fn traefik_service(&self) -> Value {
        let several = || {
            let sticky = self.of("ServiceSticky");
            object([("services", list(&self.backend())), ("sticky", sticky)])
        };
        let mut mirror = self.backend();
        add(&mut mirror, [("percent", json!({"type": "integer"}))]);
        let mut mirroring = self.backend();
        add(
            &mut mirroring,
            [
                ("mirrors", list(&mirror)),
                ("mirrorBody", truth()),
                ("maxBodySize", json!({"type": "integer"})),
            ],
        );
        let failover = object([
            ("service", self.backend()),
            ("fallback", self.backend()),
            ("errors", self.of("ServiceFailoverErrors")),
        ]);
        object([
            ("weighted", several()),
            ("highestRandomWeight", several()),
            ("mirroring", mirroring),
            ("failover", failover),
        ])
    }

    /// Files and variables of the proxy are not for a cluster's users to read.
    fn ai_service(&self) -> Value {
        let mut spec = self.of("ServiceAI");
        remove(&mut spec["properties"]["targets"]["items"], &["tokenFile", "tokenEnv"]);
        remove(&mut spec, &["modelsFile"]);
        needing(&["targets"], &spec)
    }

    fn tls_option(&self) -> Value {
        let mut spec = self.of("TlsOptions");
        let clients = &mut spec["properties"]["clientAuth"];
        remove(clients, &["caFiles"]);
        add(clients, [("secretNames", list(&text()))]);
        spec
    }

    fn tls_store(&self) -> Value {
        let secret = || needing(&["secretName"], &object([("secretName", text())]));
        object([
            ("defaultCertificate", secret()),
            ("defaultGeneratedCert", self.of("GeneratedCert")),
            ("certificates", list(&secret())),
        ])
    }

    /// Options of how to speak with servers: authorities and certificates are in secrets.
    fn client(&self, name: &str) -> Value {
        let mut spec = self.of(name);
        let is_tcp = !spec["properties"]["tls"].is_null();
        let tls = if is_tcp { &mut spec["properties"]["tls"] } else { &mut spec };
        remove(tls, &["certificates"]);
        let authority = object([("secret", text()), ("configMap", text())]);
        add(
            tls,
            [
                ("rootCAs", list(&authority)),
                ("rootCAsSecrets", list(&text())),
                ("certificatesSecrets", list(&text())),
            ],
        );
        spec
    }
}

fn text() -> Value {
    json!({"type": "string"})
}

fn truth() -> Value {
    json!({"type": "boolean"})
}

fn int_or_string() -> Value {
    json!({"x-kubernetes-int-or-string": true})
}

fn list(of: &Value) -> Value {
    json!({"type": "array", "items": of})
}

fn object<'a>(members: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let members = members.into_iter().map(|(name, value)| (name.to_owned(), value));
    json!({"type": "object", "properties": members.collect::<Map<_, _>>()})
}

fn reference() -> Value {
    needing(&["name"], &object([("name", text()), ("namespace", text())]))
}

/// The object, where it must have some members.
fn needing(names: &[&str], of: &Value) -> Value {
    json!({"type": "object", "required": names, "properties": of["properties"]})
}

fn add<'a>(to: &mut Value, members: impl IntoIterator<Item = (&'a str, Value)>) {
    let known = to["properties"].as_object_mut().expect("it is an object");
    known.extend(members.into_iter().map(|(name, value)| (name.to_owned(), value)));
}

fn remove(from: &mut Value, names: &[&str]) {
    for name in names {
        let gone = from["properties"].as_object_mut().and_then(|members| members.remove(*name));
        assert!(gone.is_some(), "`{name}` has another name");
    }
}

/// A value in one line.
fn flow(value: &Value) -> String {
    match value {
        Value::Object(members) => {
            let members = members.iter().map(|(name, value)| format!("{name}: {}", flow(value)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(", "))
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", "))
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A member of an object, in one line if there is room.
fn member(name: &str, value: &Value, depth: usize) -> String {
    let indent = "  ".repeat(depth);
    let line = format!("{indent}{name}: {}", flow(value));
    let Some(members) = value.as_object().filter(|_| line.len() > WIDTH) else {
        return line + "\n";
    };
    let members = members.iter().map(|(name, value)| member(name, value, depth + 1));
    format!("{indent}{name}:\n{}", members.collect::<String>())
}

fn definition(kind: &str, description: &str, spec: &Value) -> String {
    let singular = kind.to_lowercase();
    format!(
        "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {singular}s.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {{kind: {kind}, listKind: {kind}List, singular: {singular}, plural: {singular}s}}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: {description}
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {{type: string}}
            kind: {{type: string}}
            metadata: {{type: object}}
{}",
        member("spec", spec, 6)
    )
}

fn definitions() -> String {
    let types = Types::new();
    let all = [
        ("IngressRoute", "Routes of HTTP requests to services.", types.routes("IngressRoute")),
        (
            "IngressRouteTCP",
            "Routes of TCP connections to services.",
            types.routes("IngressRouteTCP"),
        ),
        (
            "IngressRouteUDP",
            "Routes of UDP datagrams to services.",
            types.routes("IngressRouteUDP"),
        ),
        ("Middleware", "Modifies or rejects requests and responses.", types.middleware()),
        ("MiddlewareTCP", "Limits or filters TCP connections.", types.of("TcpMiddleware")),
        ("TraefikService", "A service made of services.", types.traefik_service()),
        ("TLSOption", "TLS settings for client connections.", types.tls_option()),
        ("TLSStore", "Certificates, and the default certificate.", types.tls_store()),
        (
            "ServersTransport",
            "Settings for HTTP upstream connections.",
            types.client("ServersTransport"),
        ),
        (
            "ServersTransportTCP",
            "Settings for TCP upstream connections.",
            types.client("TcpServersTransport"),
        ),
        ("AIService", "Models of AI providers behind one API.", types.ai_service()),
    ];
    let all = all.iter().map(|(kind, description, spec)| definition(kind, description, spec));
    HEADER.to_owned() + &all.collect::<Vec<_>>().join("---\n")
}

#[test]
fn definitions_are_those_of_the_types() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../deploy/kubernetes/crds.yaml");
    let text = definitions();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap();
    assert!(stored == text, "{} is old: run this test with UPDATE=1", path.display());
}
