//! `sessionPersistence` of a rule: a cookie that names the backend, and the server of it.
//!
//! Gateway API: GEP-1619. Header sessions, where the response names a header for the client to send back, are not built.

use pontoon_config::value::Duration;
use serde_json::{Value, json};

use super::resources::SessionPersistence;
use crate::draft::{Draft, SERVICES};

/// Makes a rule's service and its child services sticky.
pub(super) fn keep(
    requested: &SessionPersistence,
    service: &str,
    draft: &mut Draft,
) -> Result<(), String> {
    if !matches!(requested.kind.as_str(), "" | "Cookie") {
        return Err(format!(
            "sessionPersistence of the type `{}` is not supported",
            requested.kind
        ));
    }
    let is_permanent = requested.cookie_config.lifetime_type == "Permanent";
    let age =
        Some(requested.absolute_timeout.as_str()).filter(|text| is_permanent && !text.is_empty());
    let age = age.map(str::parse::<Duration>).transpose();
    let age = age.map_err(|_error| {
        format!(
            "sessionPersistence.absoluteTimeout `{}` is not a duration",
            requested.absolute_timeout
        )
    })?;
    let age = age.map_or(0, |age| std::time::Duration::from(age).as_secs());
    let cookie = |name: String| json!({"cookie": {"name": name, "maxAge": age, "httpOnly": true}});
    let mut children = Vec::new();
    draft.change(SERVICES, service, |service| {
        let services = &mut service["weighted"];
        let named = services["services"].as_array().into_iter().flatten();
        children.extend(named.filter_map(|one| Some(one["name"].as_str()?.to_owned())));
        if children.len() > 1 {
            let name = match requested.session_name.as_str() {
                "" => String::new(),
                name => format!("{name}-backend"),
            };
            services["sticky"] = cookie(name);
        }
    });
    for child in children {
        draft.change(SERVICES, &child, |service: &mut Value| {
            if service["loadBalancer"].is_object() {
                service["loadBalancer"]["sticky"] = cookie(requested.session_name.clone());
            }
        });
    }
    Ok(())
}
