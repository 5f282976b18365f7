//! `/api/geoip`: looks up addresses, and installs databases.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use pontoon_artifacts::{Error, Slot, archive};
use pontoon_feature::api::{Access, Call, Outcome, Problem, Route, json_response};
use pontoon_http::geo;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Database, DatabaseInfo, Databases, Part};

/// The feature level from which all peers can read a `.mmdb.gz`.
const GZIP_LEVEL: u32 = 5;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GeoStatus {
    pub databases: BTreeMap<String, DatabaseInfo>,
    /// Why files are not in use.
    pub errors: BTreeMap<String, String>,
    /// With the parameter `address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<GeoRecord>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GeoRecord {
    pub country: Option<String>,
    pub asn: Option<u32>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InstalledDatabase {
    pub databases: BTreeMap<String, DatabaseInfo>,
    /// This peer uses it.
    pub applied: bool,
}

pub(crate) fn routes(databases: &Arc<Databases>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/geoip", Access::Read, databases, |databases, call| {
            ready(status(&databases, &call))
        })
        .returns::<GeoStatus>(),
        Route::new("PUT", "/api/geoip/database", Access::Admin, databases, install)
            .with_upload()
            .returns::<InstalledDatabase>(),
    ]
}

/// The databases of this peer, and their records for the parameter `address`.
fn status(databases: &Databases, call: &Call) -> Outcome {
    let mut body =
        GeoStatus { databases: databases.describe(), errors: databases.errors(), found: None };
    if let Some(text) = call.query.get("address") {
        let address = text
            .trim()
            .parse()
            .map_err(|_error| Problem::bad_request(format!("`{text}` is not an IP address")))?;
        let (country, asn) = (geo::COUNTRIES.get(address), geo::NETWORKS.get(address));
        body.found = Some(GeoRecord { country: country.map(|it| it.as_str().to_owned()), asn });
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// The parts and the origin of a database, and its slots.
type Checked = Result<((Vec<Part>, String), Vec<Slot>), Error>;

fn check_file(file: &Bytes) -> Checked {
    let Database { parts, origin, .. } = Database::of_artifact(file)?;
    let slots = parts.iter().copied().map(Part::slot).collect();
    Ok(((parts, origin), slots))
}

/// A peer that cannot read the installed file has no database after its next start.
fn check_for_earlier_peers(file: &Bytes) -> Checked {
    if archive::is_gzipped_file(file) {
        return Err(Error::invalid(
            "a peer runs an earlier release, which cannot read a `.mmdb.gz`: run `gunzip` first",
        ));
    }
    check_file(file)
}

/// Makes a file the database of all peers for the parts that it holds.
async fn install(databases: Arc<Databases>, call: Call) -> Outcome {
    let upload = call.upload()?;
    if databases.are_local {
        let detail = "this peer reads its databases from `geoIP.databases`: replace those files, \
                      or remove the option; nothing was changed";
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    let is_mixed = call.replica().cluster().is_some_and(|cluster| cluster.level() < GZIP_LEVEL);
    let check: fn(&Bytes) -> Checked = if is_mixed { check_for_earlier_peers } else { check_file };
    let (parts, origin) = call.context.artifacts.install(upload, check).await?;
    let is_active = || {
        let in_use = databases.in_use.lock();
        parts.iter().all(|part| in_use.get(part.name()).is_some_and(|it| it.origin == origin))
    };
    let applied = call.context.await_reload(is_active).await;
    Ok(json_response(
        StatusCode::OK,
        &InstalledDatabase { databases: databases.describe(), applied },
    ))
}
