//! `BackendTLSPolicy`: the TLS settings for connections to backends.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::ObjectRef;

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PolicySpec {
    pub(crate) target_refs: Vec<TargetRef>,
    pub validation: Validation,
    pub options: BTreeMap<String, String>,
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Value>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TargetRef {
    pub kind: String,
    pub name: String,
    /// Name of a port. Empty: all.
    pub(crate) section_name: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Validation {
    #[serde(rename = "caCertificateRefs")]
    pub authorities: Vec<ObjectRef>,
    /// `System` is the only one that there is.
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known: String,
    pub(crate) hostname: String,
    /// If set, the certificate must have one of these names, and need not have `hostname`.
    pub(crate) subject_alt_names: Vec<AltName>,
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Value>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AltName {
    /// `Hostname` or `URI`.
    #[serde(rename = "type")]
    pub kind: String,
    pub(crate) hostname: String,
    pub uri: String,
}
