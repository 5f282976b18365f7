//! Options of `plugin.coraza`: those of Traefik Hub, and plain ones that need no directive. docs/FIREWALL.md has them all.

use serde::Deserialize;

/// A web application firewall that runs the OWASP Core Rule Set and your own rules.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Coraza {
    /// `SecLang` directives; the other options override them. `Include` accepts `@owasp_crs/…`,
    /// `@crs-setup.conf.example` and `@coraza.conf-recommended`. These are errors: persistent
    /// collections (`ip.*`), `expirevar`, `exec`, `@rbl`, `GEO`, `TIME`, look-around or macros in
    /// `@rx`, and `XPath` other than `/*` and `//@*`. Audit log directives have no effect, and
    /// `drop` acts as `deny`. Default: none.
    directives: Vec<String>,
    /// Loads the whole rule set, unless `directives` include only parts. Default: true without `directives`, or if they include
    /// `@owasp_crs/…`.
    crs_enabled: Option<bool>,
    /// Also inspects responses. Default: false.
    response_check: bool,
    /// Whether matches are ignored, only recorded, or blocked. Default: `block`; with `directives`, their `SecRuleEngine`.
    mode: Option<Mode>,
    /// 1 to 4: higher levels have more rules and more false positives. Default: 1.
    paranoia_level: Option<u8>,
    /// Score at which a request is blocked; a critical match adds 5. Default: 5.
    inbound_threshold: Option<u32>,
    /// Score at which a response is blocked. Default: 4.
    outbound_threshold: Option<u32>,
    /// Allowed request methods. Default: GET, HEAD, POST, OPTIONS, PUT, PATCH, DELETE.
    allowed_methods: Vec<String>,
    /// Exceptions for false positives; all given fields of an entry must match. Default: none.
    exclusions: Vec<Exclusion>,
    /// How much of a form, upload, JSON or XML body is inspected. Default: 13,107,200, of which at most 1 MiB can be non-file data.
    max_body_bytes: Option<usize>,
    /// With `refuse`, a longer body gets 413; with `pass`, the rest is not inspected. Both record an incident. Default: `refuse`.
    over_limit: Option<OverLimit>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Mode {
    /// YAML 1.1, which Kubernetes reads, takes a bare `off` for `false`.
    #[serde(alias = "false")]
    Off,
    Detect,
    Block,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum OverLimit {
    Refuse,
    Pass,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Exclusion {
    /// Id of a rule.
    rule: Option<u32>,
    /// Tag of rules.
    tag: Option<String>,
    /// A path, and everything below it.
    path: Option<String>,
    /// A parameter, such as `q` or `REQUEST_COOKIES:id`.
    parameter: Option<String>,
}

impl From<Coraza> for pontoon_waf::Options {
    fn from(options: Coraza) -> Self {
        let is_plain = options.directives.is_empty();
        let includes = options.directives.iter().any(|line| line.contains("@owasp_crs/"));
        let exclusion = |Exclusion { rule, tag, path, parameter }| pontoon_waf::Exclusion {
            rule,
            tag,
            path,
            parameter,
        };
        Self {
            directives: options.directives,
            crs_enabled: options.crs_enabled.unwrap_or(is_plain || includes),
            response_check: options.response_check,
            mode: options.mode.or(is_plain.then_some(Mode::Block)).map(|mode| match mode {
                Mode::Off => pontoon_waf::Mode::Off,
                Mode::Detect => pontoon_waf::Mode::Detect,
                Mode::Block => pontoon_waf::Mode::Block,
            }),
            paranoia_level: options.paranoia_level,
            inbound_threshold: options.inbound_threshold,
            outbound_threshold: options.outbound_threshold,
            allowed_methods: options.allowed_methods,
            exclusions: options.exclusions.into_iter().map(exclusion).collect(),
            body_limit: options.max_body_bytes,
            over_limit: options.over_limit.map(|over| match over {
                OverLimit::Refuse => pontoon_waf::OverLimit::Refuse,
                OverLimit::Pass => pontoon_waf::OverLimit::Pass,
            }),
        }
    }
}
