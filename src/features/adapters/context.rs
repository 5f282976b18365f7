//! What an adapter is built from: options as Traefik decodes them, files, and the shared state.

use std::fs;
use std::path::Path;

use pontoon_config::decode::{self, Root};
use pontoon_config::node::{Document, Format};
use pontoon_config::value::FileOrContent;
use pontoon_middleware::{BuildContext, BuildError, Shared};
use schemars::{JsonSchema, Schema, schema_for};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Adapters;

const FILE_BYTES_MAX: u64 = 16 << 20;

type Build = fn(&Context<'_>) -> Result<Shared, BuildError>;

/// The equivalent of one Go plugin.
#[derive(Clone, Copy)]
pub(crate) struct Adapter {
    pub(crate) build: Build,
    pub(crate) schema: fn(&Adapters) -> Option<Schema>,
}

impl Adapter {
    pub(crate) const fn new<Options: JsonSchema>(build: Build) -> Self {
        Self { build, schema: |_| Some(schema_for!(Options)) }
    }
}

pub(crate) struct Context<'a> {
    pub(crate) core: &'a BuildContext<'a>,
    /// The plugin's name in the startup configuration.
    pub(crate) name: &'a str,
    pub(crate) written: &'a Value,
    pub(crate) mounts: &'a [String],
    pub(crate) adapters: &'a Adapters,
}

impl Context<'_> {
    /// Unknown options cause a warning. Those that begin with one of `unused`, in lower case, have no meaning here, and cause none.
    pub(crate) fn options<T: DeserializeOwned>(&self, unused: &[&str]) -> Result<T, BuildError> {
        let is_used =
            |name: &str| !unused.iter().any(|start| name.to_ascii_lowercase().starts_with(start));
        let given =
            self.written.as_object().into_iter().flatten().filter(|(name, _)| is_used(name));
        let text = given.map(|(name, value)| (name, value.clone())).collect::<Value>().to_string();
        let decoded = Document::parse("", &text, Format::Json)
            .and_then(|it| decode::document_and_warnings(&it, Root::Lenient));
        let (options, warnings) = decoded.map_err(|error| BuildError::Other(error.sentence()))?;
        for warning in warnings {
            self.warn(&warning.message);
        }
        Ok(options)
    }

    pub(crate) fn warn(&self, problem: &str) {
        self.core.warn(format!("plugin `{}`: {problem}", self.name));
    }

    /// For a guard that is off by default.
    pub(crate) fn warn_if_enabled_is_omitted(&self) {
        let mut given = self.written.as_object().into_iter().flatten();
        if !given.any(|(name, _)| name.eq_ignore_ascii_case("enabled")) {
            self.warn("all requests pass: set `enabled: true`");
        }
    }

    /// The text of a file on this peer. Whoever can write a label or use the API must not get at any file.
    pub(crate) fn read(&self, option: &'static str, path: &str) -> Result<String, BuildError> {
        let is_mounted = || {
            let real = fs::canonicalize(path).unwrap_or_else(|_missing| Path::new(path).to_owned());
            self.mounts
                .iter()
                .filter_map(|mount| fs::canonicalize(mount).ok())
                .any(|mount| real.starts_with(mount))
        };
        if !self.core.name.ends_with("@file") && !is_mounted() {
            let grant = format!("experimental.plugins.{}.settings.mounts", self.name);
            return Err(BuildError::option(
                option,
                format!(
                    "outside the file provider, `{path}` or its directory must be listed in `{grant}`"
                ),
            ));
        }
        read(path)
            .map_err(|error| BuildError::option(option, format!("cannot read `{path}`: {error}")))
    }

    /// An option that can also be given as a file, which then wins. `option` is the name of the latter.
    pub(crate) fn text_or_file(
        &self,
        option: &'static str,
        text: &str,
        path: &str,
    ) -> Result<String, BuildError> {
        let text = if path.is_empty() { text.to_owned() } else { self.read(option, path)? };
        Ok(text.trim().to_owned())
    }

    /// As [`Self::text_or_file`], for a certificate or a key.
    pub(crate) fn pem(
        &self,
        option: &'static str,
        text: &str,
        path: &str,
    ) -> Result<FileOrContent, BuildError> {
        self.text_or_file(option, text, path).map(FileOrContent)
    }

    /// Builds one of Pontoon's own plugins.
    pub(crate) fn delegate(&self, name: &str, options: &Value) -> Result<Shared, BuildError> {
        let built =
            self.adapters.native.iter().find_map(|builder| builder.build(name, options, self.core));
        built.unwrap_or_else(|| {
            Err(BuildError::Other(format!("this binary has no plugin `{name}`")))
        })
    }
}

pub(crate) fn read(path: &str) -> std::io::Result<String> {
    let about = fs::metadata(path)?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "not a file of at most {} MiB",
            FILE_BYTES_MAX >> 20
        )));
    }
    Ok(FileOrContent(path.to_owned()).read()?.0)
}
