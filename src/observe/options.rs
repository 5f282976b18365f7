//! Options of `log`, `accessLog`, `metrics` and `tracing`.
//!
//! Traefik v3: observability. Same keys, same defaults.

use std::collections::BTreeMap;

use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `log`: what the program says about itself.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Log {
    /// `TRACE`, `DEBUG`, `INFO`, `WARN`, `ERROR`, `FATAL` or `PANIC` in any case. Default: ERROR, also for
    /// others. Release builds have no `TRACE` statements: there it is as `DEBUG`, with more of the libraries.
    #[default("ERROR".to_owned())]
    pub level: String,
    /// `common` or `json`. Default: common.
    #[default("common".to_owned())]
    pub format: String,
    /// No colours. Default: false; always so with `filePath`.
    pub(crate) no_color: bool,
    /// File to write to. Default: standard output.
    pub(crate) file_path: String,
    /// Megabytes after which the file is rotated. Default: 0, that is 100.
    pub(crate) max_size: i64,
    /// Days that rotated files are kept. Default: 0, for ever.
    pub max_age: i64,
    /// Rotated files that are kept. Default: 0, all.
    pub(crate) max_backups: i64,
    /// Rotated files are compressed, as by Traefik, whatever it says. Default: false.
    pub compress: bool,
    /// Also sends the lines to a collector. Needs `experimental.otlpLogs`.
    pub otlp: Option<Otlp>,
}

/// `accessLog`: one line for each request.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLog {
    /// File to write to. Default: standard output.
    pub(crate) file_path: String,
    /// `common`, `genericCLF` or `json`. Default: common.
    #[default("common".to_owned())]
    pub format: String,
    /// Which requests are logged; any one filter is enough. Default: all.
    pub filters: Option<AccessLogFilters>,
    /// What is kept of each request.
    pub fields: Option<AccessLogFields>,
    /// Above 0: lines are gathered for a moment, and no request waits for its own. Default: 0, a line is there when the
    /// client has its answer, but under load.
    pub(crate) buffering_size: i64,
    /// Also logs requests to the program's own routers. Default: false.
    pub(crate) add_internals: bool,
    /// With `otlp`: also writes the lines here. Default: false.
    pub(crate) dual_output: bool,
    /// Sends the lines to a collector. Needs `experimental.otlpLogs`.
    pub otlp: Option<Otlp>,
}

/// `accessLog.filters`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogFilters {
    /// Statuses or ranges such as `500-599`. Default: none.
    pub(crate) status_codes: Vec<String>,
    /// Requests that were tried again. Default: false.
    pub retry_attempts: bool,
    /// Requests that took at least so long. Default: 0.
    pub(crate) min_duration: Duration,
}

/// `accessLog.fields`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogFields {
    /// `keep` or `drop` for fields that `names` does not list; `redact` leaves them out, too. Default: keep.
    #[default("keep".to_owned())]
    pub(crate) default_mode: String,
    /// `keep` or `drop` by name of the field, in any case; `redact` leaves it out, too.
    pub names: BTreeMap<String, String>,
    /// What is kept of headers.
    pub headers: Option<AccessLogHeaders>,
    /// What is kept of query parameters.
    pub(crate) query_parameters: Option<AccessLogQuery>,
}

/// `accessLog.fields.headers`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogHeaders {
    /// `keep`, `drop` or `redact` for headers that `names` does not list. Default: drop.
    #[default("drop".to_owned())]
    pub(crate) default_mode: String,
    /// `keep`, `drop` or `redact` by name of the header.
    pub names: BTreeMap<String, String>,
}

/// `accessLog.fields.queryParameters`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogQuery {
    /// `keep`, `drop` or `redact`. Default: keep.
    #[default("keep".to_owned())]
    pub(crate) default_mode: String,
}

/// `metrics`: a backend that is present is used.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Metrics {
    /// Also counts requests to the program's own routers. Default: false.
    pub(crate) add_internals: bool,
    /// Answers Prometheus.
    pub prometheus: Option<Prometheus>,
    /// Pushes to Datadog.
    pub datadog: Option<Datadog>,
    /// Pushes to `StatsD`.
    pub(crate) stats_d: Option<StatsD>,
    /// Pushes to `InfluxDB` 2.
    #[serde(rename = "influxDB2")]
    pub(crate) influx_db2: Option<InfluxDb2>,
    /// Pushes to an OpenTelemetry collector.
    pub otlp: Option<OtlpMetrics>,
}

impl Metrics {
    /// The name of the first backend, as the API shows it.
    pub fn backend(&self) -> &'static str {
        let backends = [
            (self.prometheus.is_some(), "Prometheus"),
            (self.datadog.is_some(), "Datadog"),
            (self.stats_d.is_some(), "StatsD"),
            (self.influx_db2.is_some(), "InfluxDB2"),
            (self.otlp.is_some(), "OTLP"),
        ];
        backends.iter().find(|(used, _)| *used).map(|(_, name)| *name).unwrap_or_default()
    }
}

/// `metrics.prometheus`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Prometheus {
    /// Upper bounds of the duration histograms in seconds. Default: 0.1, 0.3, 1.2, 5.
    #[default(vec![0.1, 0.3, 1.2, 5.0])]
    pub buckets: Vec<f64>,
    /// Metrics by entry point. Default: true.
    #[default(true)]
    pub(crate) add_entry_points_labels: bool,
    /// Metrics by router. Default: false.
    pub(crate) add_routers_labels: bool,
    /// Metrics by service. Default: true.
    #[default(true)]
    pub(crate) add_services_labels: bool,
    /// Entry point that answers `/metrics`. Default: traefik.
    #[default("traefik".to_owned())]
    pub entry_point: String,
    /// Makes no router; the user's own one names `prometheus@internal`. Default: false.
    pub manual_routing: bool,
    /// Labels taken from request headers, label to header; on `*_requests_total` only.
    pub(crate) header_labels: BTreeMap<String, String>,
}

/// `metrics.datadog`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Datadog {
    /// Where the agent listens. Default: localhost:8125.
    #[default("localhost:8125".to_owned())]
    pub address: String,
    /// Time between two pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Put before all names. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Metrics by entry point. Default: true.
    #[default(true)]
    pub(crate) add_entry_points_labels: bool,
    /// Metrics by router. Default: false.
    pub(crate) add_routers_labels: bool,
    /// Metrics by service. Default: true.
    #[default(true)]
    pub(crate) add_services_labels: bool,
}

/// `metrics.statsD`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StatsD {
    /// Where the agent listens. Default: localhost:8125.
    #[default("localhost:8125".to_owned())]
    pub address: String,
    /// Time between two pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Put before all names. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Metrics by entry point. Default: true.
    #[default(true)]
    pub(crate) add_entry_points_labels: bool,
    /// Metrics by router. Default: false.
    pub(crate) add_routers_labels: bool,
    /// Metrics by service. Default: true.
    #[default(true)]
    pub(crate) add_services_labels: bool,
}

/// `metrics.influxDB2`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InfluxDb2 {
    /// Address of the server. Default: `http://localhost:8086`.
    #[default("http://localhost:8086".to_owned())]
    pub address: String,
    /// Token to show. Default: none.
    pub token: Secret,
    /// Organisation. Required.
    pub org: String,
    /// Bucket. Required.
    pub bucket: String,
    /// Time between two pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Labels on all metrics. Default: none.
    pub(crate) additional_labels: BTreeMap<String, String>,
    /// Metrics by entry point. Default: true.
    #[default(true)]
    pub(crate) add_entry_points_labels: bool,
    /// Metrics by router. Default: false.
    pub(crate) add_routers_labels: bool,
    /// Metrics by service. Default: true.
    #[default(true)]
    pub(crate) add_services_labels: bool,
}

/// `metrics.otlp`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtlpMetrics {
    /// `service.name` of the resource. Default: traefik.
    #[default("traefik".to_owned())]
    pub service_name: String,
    /// Further attributes of the resource. Default: none.
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// Upper bounds of the duration histograms in seconds. Default: 0.005 to 10. Without effect where
    /// `OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION` is `base2_exponential_bucket_histogram`.
    #[default(vec![ 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0, ])]
    pub(crate) explicit_boundaries: Vec<f64>,
    /// Time between two pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Metrics by entry point. Default: true.
    #[default(true)]
    pub(crate) add_entry_points_labels: bool,
    /// Metrics by router. Default: false.
    pub(crate) add_routers_labels: bool,
    /// Metrics by service. Default: true.
    #[default(true)]
    pub(crate) add_services_labels: bool,
    /// OTLP over HTTP.
    pub http: Option<OtlpHttp>,
    /// OTLP over gRPC.
    pub grpc: Option<OtlpGrpc>,
}

/// `tracing`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tracing {
    /// `service.name` of the resource. Default: traefik.
    #[default("traefik".to_owned())]
    pub service_name: String,
    /// Further attributes of the resource. Default: none.
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// Deprecated: `resourceAttributes`.
    pub(crate) global_attributes: BTreeMap<String, String>,
    /// Request headers to record. Default: none.
    pub(crate) captured_request_headers: Vec<String>,
    /// Response headers to record. Default: none.
    pub(crate) captured_response_headers: Vec<String>,
    /// Query parameters whose values are recorded; others are redacted. Default: none.
    pub(crate) safe_query_params: Vec<String>,
    /// Share of requests that are traced, 0 to 1. Default: 1.
    #[default(1.0)]
    pub(crate) sample_rate: f64,
    /// Also traces requests to the program's own routers. Default: false.
    pub(crate) add_internals: bool,
    /// Where spans are sent.
    pub otlp: Option<TracingOtlp>,
}

/// An OpenTelemetry collector of spans: `http` or `grpc`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TracingOtlp {
    /// OTLP over HTTP.
    pub http: Option<OtlpHttp>,
    /// OTLP over gRPC.
    pub grpc: Option<OtlpGrpc>,
}

/// An OpenTelemetry collector of logs: `http` or `grpc`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Otlp {
    /// `service.name` of the resource. Default: traefik.
    #[default("traefik".to_owned())]
    pub service_name: String,
    /// Further attributes of the resource. Default: none.
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// OTLP over HTTP.
    pub http: Option<OtlpHttp>,
    /// OTLP over gRPC.
    pub grpc: Option<OtlpGrpc>,
}

/// OTLP over HTTP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtlpHttp {
    /// Address of the collector; its path is used if it has one. Default: `https://localhost:4318`.
    #[default("https://localhost:4318".to_owned())]
    pub endpoint: String,
    /// Headers to send. Default: none.
    pub headers: BTreeMap<String, String>,
    /// TLS towards the collector.
    pub tls: Option<ClientTls>,
}

/// OTLP over gRPC.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtlpGrpc {
    /// `host:port` of the collector. Default: localhost:4317.
    #[default("localhost:4317".to_owned())]
    pub endpoint: String,
    /// No TLS. Default: false; excludes `tls`.
    pub insecure: bool,
    /// Headers to send. Default: none.
    pub headers: BTreeMap<String, String>,
    /// TLS towards the collector.
    pub tls: Option<ClientTls>,
}
