//! `accessLog.fields`: what is kept of each request.
//!
//! Traefik v3: observability, access logs. Differs: a field with the mode `redact`, which Traefik knows for headers and
//! queries only, is left out whatever `defaultMode` says, and so is what a misspelt `drop` or `redact` names.

use std::collections::{BTreeMap, HashMap};

use pontoon_config::decode::nearest;
use tracing::warn;

use crate::options::AccessLogFields;

/// A field of a line. In the order of their names, in which JSON has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    AiCachedTokens,
    AiCost,
    AiEstimatedCalls,
    AiInputTokens,
    AiKey,
    AiModel,
    AiOutputTokens,
    AiProviderModel,
    AiTarget,
    AiTeam,
    AiUnpricedCalls,
    Attempts,
    ClientAsn,
    ClientAddr,
    ClientCountry,
    ClientHost,
    ClientPort,
    ClientUsername,
    DownstreamContentSize,
    DownstreamStatus,
    Duration,
    FailureMessage,
    FailureMiddleware,
    FailureReason,
    GzipRatio,
    KubernetesIngressName,
    KubernetesIngressNamespace,
    KubernetesServiceName,
    KubernetesServicePort,
    OriginContentSize,
    OriginDuration,
    OriginStatus,
    Overhead,
    RequestAddr,
    RequestContentSize,
    RequestCount,
    RequestHost,
    RequestId,
    RequestMethod,
    RequestPath,
    RequestPort,
    RequestProtocol,
    RequestScheme,
    RetryAttempts,
    RouterName,
    ServiceAddr,
    ServiceName,
    ServiceUrl,
    SpanId,
    StartLocal,
    StartUtc,
    TlsCipher,
    TlsClientSubject,
    TlsVersion,
    TraceId,
    EntryPointName,
    /// OpenTelemetry's name of the same.
    SpanIdOtel,
    /// OpenTelemetry's name of the same.
    TraceIdOtel,
}

/// The name of a member, and how JSON has it.
pub(super) struct Name {
    pub(super) text: &'static str,
    /// `,"NAME":`, filled up with quotes.
    member: [u8; 32],
}

impl Name {
    pub(super) const fn new(text: &'static str) -> Self {
        let mut member = [b'"'; 32];
        let (room, name) = (member.split_at_mut(2).1, text.as_bytes());
        room.split_at_mut(name.len()).0.copy_from_slice(name);
        room.split_at_mut(name.len()).1.split_at_mut(2).0.copy_from_slice(b"\":");
        member.split_at_mut(2).0.copy_from_slice(b",\"");
        Self { text, member }
    }

    /// `,"NAME":`
    #[inline]
    pub(super) fn before_value(&self) -> &[u8] {
        self.member.split_at(self.text.len() + 4).0
    }

    /// `,"NAME":"`
    #[inline]
    pub(super) fn before_text(&self) -> &[u8] {
        self.member.split_at(self.text.len() + 5).0
    }
}

impl Field {
    #[expect(clippy::indexing_slicing, reason = "the table has each field at its number")]
    #[inline]
    pub(super) fn name(self) -> &'static Name {
        &FIELDS[self as usize].1
    }
}

/// Fields under their names, in order.
pub(super) static FIELDS: [(Field, Name); 58] = [
    (Field::AiCachedTokens, Name::new("AICachedTokens")),
    (Field::AiCost, Name::new("AICost")),
    (Field::AiEstimatedCalls, Name::new("AIEstimatedCalls")),
    (Field::AiInputTokens, Name::new("AIInputTokens")),
    (Field::AiKey, Name::new("AIKey")),
    (Field::AiModel, Name::new("AIModel")),
    (Field::AiOutputTokens, Name::new("AIOutputTokens")),
    (Field::AiProviderModel, Name::new("AIProviderModel")),
    (Field::AiTarget, Name::new("AITarget")),
    (Field::AiTeam, Name::new("AITeam")),
    (Field::AiUnpricedCalls, Name::new("AIUnpricedCalls")),
    (Field::Attempts, Name::new("Attempts")),
    (Field::ClientAsn, Name::new("ClientASN")),
    (Field::ClientAddr, Name::new("ClientAddr")),
    (Field::ClientCountry, Name::new("ClientCountry")),
    (Field::ClientHost, Name::new("ClientHost")),
    (Field::ClientPort, Name::new("ClientPort")),
    (Field::ClientUsername, Name::new("ClientUsername")),
    (Field::DownstreamContentSize, Name::new("DownstreamContentSize")),
    (Field::DownstreamStatus, Name::new("DownstreamStatus")),
    (Field::Duration, Name::new("Duration")),
    (Field::FailureMessage, Name::new("FailureMessage")),
    (Field::FailureMiddleware, Name::new("FailureMiddleware")),
    (Field::FailureReason, Name::new("FailureReason")),
    (Field::GzipRatio, Name::new("GzipRatio")),
    (Field::KubernetesIngressName, Name::new("KubernetesIngressName")),
    (Field::KubernetesIngressNamespace, Name::new("KubernetesIngressNamespace")),
    (Field::KubernetesServiceName, Name::new("KubernetesServiceName")),
    (Field::KubernetesServicePort, Name::new("KubernetesServicePort")),
    (Field::OriginContentSize, Name::new("OriginContentSize")),
    (Field::OriginDuration, Name::new("OriginDuration")),
    (Field::OriginStatus, Name::new("OriginStatus")),
    (Field::Overhead, Name::new("Overhead")),
    (Field::RequestAddr, Name::new("RequestAddr")),
    (Field::RequestContentSize, Name::new("RequestContentSize")),
    (Field::RequestCount, Name::new("RequestCount")),
    (Field::RequestHost, Name::new("RequestHost")),
    (Field::RequestId, Name::new("RequestId")),
    (Field::RequestMethod, Name::new("RequestMethod")),
    (Field::RequestPath, Name::new("RequestPath")),
    (Field::RequestPort, Name::new("RequestPort")),
    (Field::RequestProtocol, Name::new("RequestProtocol")),
    (Field::RequestScheme, Name::new("RequestScheme")),
    (Field::RetryAttempts, Name::new("RetryAttempts")),
    (Field::RouterName, Name::new("RouterName")),
    (Field::ServiceAddr, Name::new("ServiceAddr")),
    (Field::ServiceName, Name::new("ServiceName")),
    (Field::ServiceUrl, Name::new("ServiceURL")),
    (Field::SpanId, Name::new("SpanId")),
    (Field::StartLocal, Name::new("StartLocal")),
    (Field::StartUtc, Name::new("StartUTC")),
    (Field::TlsCipher, Name::new("TLSCipher")),
    (Field::TlsClientSubject, Name::new("TLSClientSubject")),
    (Field::TlsVersion, Name::new("TLSVersion")),
    (Field::TraceId, Name::new("TraceId")),
    (Field::EntryPointName, Name::new("entryPointName")),
    (Field::SpanIdOtel, Name::new("span_id")),
    (Field::TraceIdOtel, Name::new("trace_id")),
];

/// What is done with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Keep,
    Drop,
    Redact,
}

impl Mode {
    /// Words are the same in any case. One that nobody knows means `default`, unless it is a slip for one that hides.
    fn named(option: &str, name: &str, default: Self) -> Self {
        let known = |name: &str| match name {
            "keep" => Some(Self::Keep),
            "drop" => Some(Self::Drop),
            "redact" => Some(Self::Redact),
            _ => None,
        };
        let word = name.trim().to_ascii_lowercase();
        if word.is_empty() {
            return default;
        }
        known(&word).unwrap_or_else(|| {
            let meant = nearest(&word, &["drop", "redact"]).and_then(known);
            let taken = meant.filter(|_| default == Self::Keep).unwrap_or(default);
            let taken_for = taken.word();
            warn!(option, mode = name, taken_for, "accessLog.fields: unknown mode");
            taken
        })
    }

    fn word(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Drop => "drop",
            Self::Redact => "redact",
        }
    }

    /// The one that tells less.
    fn stricter(self, other: Self) -> Self {
        match (self, other) {
            (Self::Drop, _) | (_, Self::Drop) => Self::Drop,
            (Self::Redact, _) | (_, Self::Redact) => Self::Redact,
            (Self::Keep, Self::Keep) => Self::Keep,
        }
    }
}

/// The modes of `names` by name in lower case. A name that is written twice, in different case, has the stricter one.
fn by_name(names: &BTreeMap<String, String>, default: Mode) -> HashMap<String, Mode> {
    let mut modes: HashMap<String, Mode> = HashMap::new();
    for (name, mode) in names {
        let mode = Mode::named(name, mode, default);
        let known = modes.entry(name.trim().to_ascii_lowercase()).or_insert(mode);
        *known = known.stricter(mode);
    }
    modes
}

/// What is kept, resolved.
#[derive(Debug)]
pub(super) struct Fields {
    /// A bit for each field.
    kept: u64,
    headers_default: Mode,
    /// By name in lower case.
    headers: HashMap<String, Mode>,
    pub(super) query: Mode,
    /// `FailureReason` is kept by name. Only then the common format has it, since parsers expect Traefik's columns.
    pub(super) names_reason: bool,
    /// `Attempts` is kept by name, and so appended to the common format.
    pub(super) names_attempts: bool,
}

impl Fields {
    pub(super) fn new(options: Option<&AccessLogFields>) -> Self {
        let default = AccessLogFields::default();
        let options = options.unwrap_or(&default);
        let fallback = Mode::named("defaultMode", &options.default_mode, Mode::Keep);
        let names = by_name(&options.names, fallback);
        // A field is there or not: what is to be redacted is left out.
        let kept = FIELDS.iter().filter(|(_, Name { text, .. })| {
            let mode = names.get(&text.to_ascii_lowercase()).copied();
            mode.unwrap_or(fallback) == Mode::Keep
        });
        let kept = kept.fold(0, |kept, (field, _)| kept | bit(*field));
        let (headers_default, headers) = match &options.headers {
            None => (Mode::Drop, HashMap::new()),
            Some(headers) => {
                let default = Mode::named("headers.defaultMode", &headers.default_mode, Mode::Drop);
                (default, by_name(&headers.names, default))
            }
        };
        let query = options.query_parameters.as_ref().map_or(Mode::Keep, |query| {
            Mode::named("queryParameters.defaultMode", &query.default_mode, Mode::Keep)
        });
        let names_reason = names.get("failurereason") == Some(&Mode::Keep);
        let names_attempts = names.get("attempts") == Some(&Mode::Keep);
        Self { kept, headers_default, headers, query, names_reason, names_attempts }
    }

    pub(super) fn keeps(&self, field: Field) -> bool {
        self.kept & bit(field) != 0
    }

    /// `name` is in lower case.
    pub(super) fn header(&self, name: &str) -> Mode {
        self.headers.get(name).copied().unwrap_or(self.headers_default)
    }

    /// True if some header is kept.
    pub(super) fn any_header(&self) -> bool {
        self.headers_default != Mode::Drop || self.headers.values().any(|&mode| mode != Mode::Drop)
    }
}

fn bit(field: Field) -> u64 {
    1 << field as u64
}
