//! Access control: address lists, passwords, `auth-url`, and how `satisfy` combines them.

use serde_json::{Value, json};

use super::catalog::is_network;
use super::external_auth;
use super::locations::matcher;
use super::middlewares::Named;
use super::place::{Place, about};
use super::snippets::{Access, Snippet};
use crate::core::Secret;
use crate::draft::object;
use crate::secrets;

pub(super) struct Guards {
    pub(super) middlewares: Vec<Named>,
    /// With `satisfy: any`: the matcher of the clients that need not authenticate, and their middlewares.
    pub(super) exempt: Option<(String, Vec<Named>)>,
}

impl Guards {
    pub(super) fn new(place: &Place<'_>, server: &Snippet, own: &Snippet) -> Result<Self, String> {
        let annotations = place.annotations;
        let allowed = annotations.list("allowlist-source-range");
        let older = annotations.list("whitelist-source-range");
        if allowed.is_some() && older.is_some() && allowed != older {
            place.warn("whitelist-source-range", "it is ignored beside `allowlist-source-range`");
        }
        let allowed = allowed.or(older);
        let inherits = allowed.is_none() && own.access == Access::default();
        let mut middlewares =
            of_snippet(place, if inherits { &server.access } else { &own.access });
        if let Some(denied) = annotations.list("denylist-source-range") {
            middlewares.push(("denied-source-range", address_list(place, "ipDenyList", &denied)));
        }
        let logins: Vec<Named> =
            password(place)?.into_iter().chain(external_auth::middleware(place, own)?).collect();
        let any = annotations.text("satisfy") == Some("any") && !logins.is_empty();
        if any && logins.len() > 1 {
            place.warn("satisfy", "both `auth-type` and `auth-url` are required");
        }
        if any && !middlewares.is_empty() {
            place.warn("satisfy", "denied addresses stay denied after authentication");
        }
        let mut exempt = None;
        if let Some(allowed) = allowed {
            if any && let Some(clients) = client_matcher(place, &allowed) {
                let mut middlewares = middlewares.clone();
                let identity = json!({"remove": external_auth::copied_headers(place, own)});
                middlewares.push(("no-identity", json!({"requestHeaderModifier": identity})));
                exempt = Some((clients, middlewares));
            } else {
                let list = address_list(place, "ipAllowList", &allowed);
                middlewares.push(("allowed-source-range", list));
            }
        }
        middlewares.extend(logins);
        Ok(Self { middlewares, exempt })
    }
}

fn client_matcher(place: &Place<'_>, ranges: &[String]) -> Option<String> {
    if place.options.ip_allow_list_strategy.is_some() {
        place.warn("satisfy", "with `ipAllowListStrategy`, both address and login are required");
        return None;
    }
    let each = ranges.iter().map(|range| is_network(range).then(|| matcher("ClientIP", range)));
    Some(each.collect::<Option<Vec<_>>>()?.join(" || ")).filter(|text| !text.is_empty())
}

fn of_snippet(place: &Place<'_>, access: &Access) -> Vec<Named> {
    let mut made = Vec::new();
    if !access.denied.is_empty() {
        made.push(("snippet-deny", address_list(place, "ipDenyList", &access.denied)));
    }
    if access.admits_others == Some(false) {
        let guard = match access.allowed.as_slice() {
            [] => json!({"fixedStatus": {"status": 403}}),
            allowed => address_list(place, "ipAllowList", allowed),
        };
        made.push(("snippet-allow", guard));
    }
    made
}

fn address_list(place: &Place<'_>, kind: &str, ranges: &[String]) -> Value {
    let strategy = json!(place.options.ip_allow_list_strategy);
    object([(kind, object([("sourceRange", ranges.into()), ("ipStrategy", strategy)]))])
}

fn password(place: &Place<'_>) -> Result<Option<Named>, String> {
    let annotations = place.annotations;
    let Some(kind) = annotations.text("auth-type") else { return Ok(None) };
    let secret = annotations.text("auth-secret").ok_or("annotation `auth-secret` is missing")?;
    let (namespace, name) = place.reference(secret).map_err(about("auth-secret"))?;
    let users: Vec<String> = if annotations.text("auth-secret-type") == Some("auth-map") {
        // One entry for each user.
        let found = place.objects.get::<Secret>(namespace, name);
        let found = found.ok_or_else(|| format!("secret `{namespace}/{name}` not found"))?;
        let users = found
            .data
            .iter()
            .map(|(user, hash)| format!("{user}:{}", String::from_utf8_lossy(hash).trim()));
        users.collect()
    } else {
        // A file of nginx: with comments, and with other entries beside it.
        secrets::users_in(place.objects, namespace, name, "auth")?
    };
    let realm = annotations.text("auth-realm").unwrap_or_default();
    let options = object([("users", users.into()), ("realm", realm.into())]);
    match kind {
        "basic" => Ok(Some(("basic-auth", json!({"basicAuth": options})))),
        "digest" => Ok(Some(("digest-auth", json!({"digestAuth": options})))),
        other => Err(format!("annotation `auth-type`: `{other}`: use basic or digest")),
    }
}
