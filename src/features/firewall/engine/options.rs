//! What one middleware asks of the firewall.

use crate::Error;

/// No limit of a body may be higher, since what is inspected is held in memory.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 30;
/// The variable of the Core Rule Set that `allowedContentTypes` stands for.
pub(crate) const CONTENT_TYPES: &str = "allowed_request_content_type";

/// Hub's options, and plain ones that win over what `directives` say.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
pub struct Options {
    pub directives: Vec<String>,
    /// The files that `directives` name. `None` where the provider of the options may not name files.
    pub files: Option<Vec<OwnFile>>,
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
    pub allowed_content_types: Vec<String>,
    pub exclusions: Vec<Exclusion>,
    /// Bytes of a request's body that are inspected, up to 1 GiB.
    pub body_limit: Option<usize>,
    pub over_limit: Option<OverLimit>,
}

/// A file of directives, phrases or networks that is not part of the rule set.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OwnFile {
    /// The path of the file that names it; empty for `directives`.
    pub from: String,
    /// As it is written there. A name with `*` stands for several files.
    pub name: String,
    pub path: String,
    /// Or why it cannot be read.
    pub content: Result<String, String>,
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
    /// An argument's name, or `COLLECTION:name` or `COLLECTION` as a match prints it. In a name, `*` stands for the
    /// index of a list; a name between two `/` is an expression.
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
        if !self.allowed_content_types.iter().all(|kind| is_media_type(kind)) {
            let expected =
                "a list with one `type/subtype` in each entry, without `*` or parameters";
            return wrong("allowedContentTypes", expected);
        }
        Ok(())
    }

    /// The plain options that are set, each with the variable of the Core Rule Set that it stands for, and its value.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&'static str, &'static str, String)> {
        let number = |number: Option<u32>| number.map_or_default(|it| it.to_string());
        let types: Vec<_> = self.allowed_content_types.iter().map(|it| format!("|{it}|")).collect();
        [
            (
                "paranoiaLevel",
                "blocking_paranoia_level",
                number(self.paranoia_level.map(u32::from)),
            ),
            ("inboundThreshold", "inbound_anomaly_score_threshold", number(self.inbound_threshold)),
            (
                "outboundThreshold",
                "outbound_anomaly_score_threshold",
                number(self.outbound_threshold),
            ),
            (
                "allowedMethods",
                "allowed_methods",
                self.allowed_methods.join(" ").to_ascii_uppercase(),
            ),
            ("allowedContentTypes", CONTENT_TYPES, types.join(" ").to_ascii_lowercase()),
        ]
        .into_iter()
        .filter(|(_, _, value)| !value.is_empty())
    }
}

/// RFC 6838, 4.2.
fn is_media_type(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$&-^_.+".contains(&byte))
    };
    text.split_once('/').is_some_and(|(kind, subtype)| is_name(kind) && is_name(subtype))
}
