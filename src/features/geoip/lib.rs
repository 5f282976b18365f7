//! Loads `MaxMind` DB files of countries and autonomous systems: this peer's own, or those that are installed for all.
//!
//! A file is read into memory, since a mapped one that is overwritten would end the process.

pub mod api;
mod feature;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use maxminddb::{LookupResult, PathElement, Reader, WithinOptions};
use parking_lot::Mutex;
use pontoon_artifacts::{self as artifacts, Digest, Error, Slot, archive};
use pontoon_base::task::Group;
use pontoon_http::geo::{self, Country};
use pontoon_middleware::plugin::Registry;
use pontoon_settings::Settings;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::Serialize;
use serde_json::Value;
use tracing::{error, info};

const LOCAL_BYTES_MAX: usize = 256 << 20;
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Networks that are looked at to find out what a file holds.
const SAMPLES: usize = 2000;
/// The fields are the vendor's: these are those of `MaxMind`, DB-IP, `IPinfo` and the free lists.
const COUNTRY_FIELDS: [&[&str]; 4] = [
    &["country", "iso_code"],
    &["country_code"],
    &["registered_country", "iso_code"],
    &["country"],
];
const ASN_FIELDS: [&[&str]; 3] =
    [&["autonomous_system_number"], &["traits", "autonomous_system_number"], &["asn"]];

/// What a database tells about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Countries,
    Networks,
}

impl Part {
    fn slot(self) -> Slot {
        match self {
            Self::Countries => Slot::COUNTRIES,
            Self::Networks => Slot::NETWORKS,
        }
    }

    fn name(self) -> &'static str {
        self.slot().key
    }
}

type Found<'a> = LookupResult<'a, Bytes>;

fn field<'a, T: Deserialize<'a>>(found: &Found<'a>, path: &[&str]) -> Option<T> {
    found.decode_path(&path.iter().map(|name| PathElement::Key(name)).collect::<Vec<_>>()).ok()?
}

fn country(found: &Found<'_>) -> Option<Country> {
    COUNTRY_FIELDS.iter().find_map(|path| Country::parse(field(found, path)?).ok())
}

fn asn(found: &Found<'_>) -> Option<u32> {
    // Writers choose the smallest type that holds the number, or a string.
    ASN_FIELDS.iter().find_map(|path| match field(found, path)? {
        Value::String(text) => text.trim_start_matches("AS").parse().ok(),
        number => number.as_u64()?.try_into().ok(),
    })
}

/// A file that is known to hold at least one part.
struct Database {
    reader: Arc<Reader<Bytes>>,
    parts: Vec<Part>,
    /// Its path, or its SHA-256.
    origin: String,
}

impl Database {
    /// It blocks.
    fn parse(file: &Bytes, origin: String) -> Result<Self, Error> {
        let is_database = |path: &str| Path::new(path).extension().is_some_and(|it| it == "mmdb");
        let file = archive::contents(file, &is_database).map_err(invalid)?.pop();
        let file = file.ok_or_else(|| invalid("the archive has no `.mmdb`"))?;
        let reader = Reader::from_source(file).map_err(invalid)?;
        let samples = reader
            .networks(WithinOptions::default())
            .map_err(invalid)?
            .take(SAMPLES)
            .collect::<Result<Vec<_>, _>>()
            .map_err(invalid)?;
        let held = [
            (Part::Countries, samples.iter().any(|it| country(it).is_some())),
            (Part::Networks, samples.iter().any(|it| asn(it).is_some())),
        ];
        let parts: Vec<_> =
            held.into_iter().filter_map(|(part, is_held)| is_held.then_some(part)).collect();
        if parts.is_empty() {
            return Err(invalid("its records have neither a country code nor an AS number"));
        }
        drop(samples);
        Ok(Self { reader: Arc::new(reader), parts, origin })
    }

    fn read(path: &Path) -> Result<Self, Error> {
        Self::parse(&artifacts::read_within(path, LOCAL_BYTES_MAX)?, path.display().to_string())
    }

    fn of_artifact(file: &Bytes) -> Result<Self, Error> {
        Self::parse(file, Digest::of(file).to_string())
    }
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::invalid(format!(
        "not a MaxMind DB file (`.mmdb` or `.mmdb.gz`), or a `.tar.gz` or `.zip` with one: {cause}"
    ))
}

fn paths(settings: &Settings) -> impl Iterator<Item = PathBuf> {
    settings.geo_ip.iter().flat_map(|options| &options.databases).map(PathBuf::from)
}

/// A file of `geoIP.databases`.
struct Local {
    path: PathBuf,
    /// Time and size when it was last tried; `None` before that.
    tried: Option<(SystemTime, u64)>,
    /// The last version that could be read.
    database: Option<Database>,
}

/// The databases of this peer.
pub struct Databases {
    local: Mutex<Vec<Local>>,
    are_local: bool,
    /// By the name of their part.
    in_use: Mutex<BTreeMap<&'static str, DatabaseInfo>>,
    /// By file or part.
    errors: Mutex<BTreeMap<String, String>>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseInfo {
    #[serde(rename = "type")]
    pub kind: String,
    /// In seconds since 1970.
    pub built: u64,
    pub origin: String,
}

impl Databases {
    pub fn new(settings: &Settings) -> Arc<Self> {
        let local: Vec<_> =
            paths(settings).map(|path| Local { path, tried: None, database: None }).collect();
        let databases = Self {
            are_local: !local.is_empty(),
            local: Mutex::new(local),
            in_use: Mutex::default(),
            errors: Mutex::default(),
        };
        databases.read_changed();
        Arc::new(databases)
    }

    fn describe(&self) -> BTreeMap<String, DatabaseInfo> {
        self.in_use.lock().iter().map(|(part, info)| ((*part).to_owned(), info.clone())).collect()
    }

    /// Why files are not in use, by their names.
    fn errors(&self) -> BTreeMap<String, String> {
        self.errors.lock().clone()
    }

    fn set_error(&self, name: &str, error: Option<String>) {
        let Some(error) = error else {
            self.errors.lock().remove(name);
            return;
        };
        if self.errors.lock().insert(name.to_owned(), error.clone()).as_ref() != Some(&error) {
            error!(
                database = name,
                error, "a GeoIP database cannot be loaded; an earlier one stays in use"
            );
        }
    }

    fn activate(&self, part: Part, database: &Database) {
        let reader = database.reader.clone();
        match part {
            Part::Countries => geo::COUNTRIES
                .install(Box::new(move |address: IpAddr| country(&reader.lookup(address).ok()?))),
            Part::Networks => geo::NETWORKS
                .install(Box::new(move |address: IpAddr| asn(&reader.lookup(address).ok()?))),
        }
        let about = database.reader.metadata();
        info!(part = part.name(), origin = database.origin, "GeoIP database loaded");
        let loaded = DatabaseInfo {
            kind: about.database_type.clone(),
            built: about.build_epoch,
            origin: database.origin.clone(),
        };
        self.in_use.lock().insert(part.name(), loaded);
    }

    /// True if a file has changed. It blocks. Of two files with the same part, the first counts.
    fn read_changed(&self) -> bool {
        let (mut all, mut has_changed) = (self.local.lock(), false);
        for local in &mut *all {
            let stamp = std::fs::metadata(&local.path)
                .ok()
                .and_then(|about| Some((about.modified().ok()?, about.len())))
                .unwrap_or((SystemTime::UNIX_EPOCH, 0));
            if local.tried.replace(stamp) != Some(stamp) {
                let read =
                    Database::read(&local.path).map(|database| local.database = Some(database));
                has_changed |= read.is_ok();
                self.set_error(
                    &local.path.display().to_string(),
                    read.err().map(|error| error.to_string()),
                );
            }
        }
        for part in [Part::Countries, Part::Networks].into_iter().filter(|_| has_changed) {
            if let Some(database) = all
                .iter()
                .filter_map(|local| local.database.as_ref())
                .find(|it| it.parts.contains(&part))
            {
                self.activate(part, database);
            }
        }
        has_changed
    }

    fn watch(self: &Arc<Self>, registry: &Arc<Registry>, tasks: &Group) {
        let (databases, registry) = (self.clone(), registry.clone());
        tasks.spawn_until_stopped(async move {
            loop {
                tokio::time::sleep(WATCH_INTERVAL).await;
                let databases = databases.clone();
                if tokio::task::spawn_blocking(move || databases.read_changed())
                    .await
                    .unwrap_or(false)
                {
                    registry.note_change();
                }
            }
        });
    }
}
