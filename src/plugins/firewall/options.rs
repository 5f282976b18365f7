//! Options of `plugin.coraza`: those of Traefik Hub, and plain ones that need no directive. docs/FIREWALL.md has them all.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Coraza {
    directives: Vec<String>,
    /// Default: true without `directives`, and where one of them includes the rule set.
    crs_enabled: Option<bool>,
    response_check: bool,
    /// Default: `block` without `directives`, else what they say.
    mode: Option<Mode>,
    paranoia_level: Option<u8>,
    inbound_threshold: Option<u32>,
    outbound_threshold: Option<u32>,
    allowed_methods: Vec<String>,
    exclusions: Vec<Exclusion>,
    max_body_bytes: Option<usize>,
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
    rule: Option<u32>,
    tag: Option<String>,
    path: Option<String>,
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
