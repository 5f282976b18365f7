//! `/api/geoip`: looks up addresses, and installs databases.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use pontoon_feature::api::{Access, Call, Outcome, Problem, Route, json_response};
use pontoon_http::geo::{self, Country};
use serde_json::json;

use crate::{Database, Databases, Part};

pub(crate) fn routes(databases: &Arc<Databases>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/geoip", Access::Read, databases, |databases, call| {
            ready(status(&databases, &call))
        }),
        Route::new("PUT", "/api/geoip/database", Access::Admin, databases, install).with_upload(),
    ]
}

/// The databases of this peer, and their records for the parameter `address`.
fn status(databases: &Databases, call: &Call) -> Outcome {
    let mut body = json!({"databases": databases.describe(), "errors": databases.errors()});
    if let Some(text) = call.query.get("address") {
        let address = text
            .trim()
            .parse()
            .map_err(|_error| Problem::bad_request(format!("`{text}` is not an IP address")))?;
        let (country, asn) = (geo::COUNTRIES.get(address), geo::NETWORKS.get(address));
        let found = json!({"country": country.as_ref().map(Country::as_str), "asn": asn});
        pontoon_json::set(&mut body, "found", found);
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// Makes a file the database of all peers for the parts that it holds.
async fn install(databases: Arc<Databases>, call: Call) -> Outcome {
    let upload = call.upload()?;
    if databases.are_local {
        let detail = "this peer reads its databases from `geoIP.databases`: replace those files, \
                      or remove the option; nothing was changed";
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    let check = |file: &Bytes| {
        let Database { parts, origin, .. } = Database::of_artifact(file)?;
        let slots = parts.iter().copied().map(Part::slot).collect();
        Ok(((parts, origin), slots))
    };
    let (parts, origin) = call.context.artifacts.install(upload, check).await?;
    let is_active = || {
        let in_use = databases.in_use.lock();
        parts.iter().all(|part| {
            in_use.get(part.name()).and_then(|it| it.get("origin")).is_some_and(|it| *it == origin)
        })
    };
    let applied = call.context.await_reload(is_active).await;
    Ok(json_response(
        StatusCode::OK,
        &json!({"databases": databases.describe(), "applied": applied}),
    ))
}
