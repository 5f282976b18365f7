//! What one middleware asks of the firewall.

use crate::Error;

/// No limit of a body may be higher, since what is inspected is held in memory.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 30;

/// Hub's options, and plain ones that win over what `directives` say.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
pub struct Options {
    pub directives: Vec<String>,
    /// Lets directives include the rule set. Where none includes a file of rules, all of it is loaded.
    pub crs_enabled: bool,
    /// Whether phases 3 and 4 run.
    pub response_check: bool,
    pub mode: Option<Mode>,
    /// 1 to 4.
    pub paranoia_level: Option<u8>,
    pub inbound_threshold: Option<u32>,
    pub outbound_threshold: Option<u32>,
    pub allowed_methods: Vec<String>,
    pub exclusions: Vec<Exclusion>,
    /// Bytes of a request's body that are inspected, up to 1 GiB.
    pub body_limit: Option<usize>,
    pub over_limit: Option<OverLimit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    Off,
    Detect,
    Block,
}

/// What becomes of a body that is longer than its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OverLimit {
    Refuse,
    /// The beginning is inspected, the rest passes unseen.
    Pass,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyLimit {
    pub bytes: usize,
    pub over: OverLimit,
}

/// What is not inspected. All fields that are given must hold, and at least one must be given.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Exclusion {
    pub rule: Option<u32>,
    pub tag: Option<String>,
    /// A prefix of the decoded path, by whole segments. A path with dot segments matches none.
    pub path: Option<String>,
    /// An argument's name, or `COLLECTION:name` or `COLLECTION` as a match prints it.
    pub parameter: Option<String>,
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let wrong = |name, expected| Err(Error::Option { name, expected });
        if self.paranoia_level.is_some_and(|level| !(1..=4).contains(&level)) {
            return wrong("paranoiaLevel", "1, 2, 3 or 4");
        }
        if self.inbound_threshold == Some(0) {
            return wrong("inboundThreshold", "1 or more");
        }
        if self.outbound_threshold == Some(0) {
            return wrong("outboundThreshold", "1 or more");
        }
        if self.body_limit.is_some_and(|bytes| !(1..=BODY_BYTES_MAX).contains(&bytes)) {
            return wrong("maxBodyBytes", "between 1 byte and 1 GiB");
        }
        if self.allowed_methods.iter().any(|method| method.parse::<http::Method>().is_err()) {
            return wrong("allowedMethods", "a list with one method in each entry");
        }
        Ok(())
    }

    /// The variables of the Core Rule Set that plain options stand for, with their values.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&'static str, String)> {
        let methods = self.allowed_methods.join(" ").to_ascii_uppercase();
        [
            ("blocking_paranoia_level", self.paranoia_level.map(|level| level.to_string())),
            ("inbound_anomaly_score_threshold", self.inbound_threshold.map(|n| n.to_string())),
            ("outbound_anomaly_score_threshold", self.outbound_threshold.map(|n| n.to_string())),
            ("allowed_methods", (!methods.is_empty()).then_some(methods)),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
    }
}
