//! Options of `log`, `accessLog`, `metrics` and `tracing`.
//!
//! Traefik v3: observability. Same keys, same defaults.

use std::collections::BTreeMap;

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `log`: what the program says about itself.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Log {
    /// `TRACE`, `DEBUG`, `INFO`, `WARN`, `ERROR`, `FATAL` or `PANIC`, case-insensitive; other values mean `ERROR`. In release
    /// builds, `TRACE` only adds library messages to `DEBUG`. Default: ERROR.
    #[default("ERROR".to_owned())]
    pub level: String,
    /// `common` or `json`. Default: common.
    #[default("common".to_owned())]
    pub format: String,
    /// Disables colors; they are always off with `filePath`. Default: false.
    pub(crate) no_color: bool,
    /// File to write to; reopened on SIGUSR1. Default: standard output.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) file_path: String,
    /// Size in megabytes at which the file is rotated; rotated files are timestamped. Default: 0, which means 100.
    pub(crate) max_size: i64,
    /// Days to keep rotated files. Default: 0, unlimited.
    pub max_age: i64,
    /// Number of rotated files to keep. Default: 0, unlimited.
    pub(crate) max_backups: i64,
    /// Ignored: as in Traefik, rotated files are always compressed. Default: false.
    pub compress: bool,
    /// Also sends the log to an OpenTelemetry collector. Requires `experimental.otlpLogs`.
    pub otlp: Option<Otlp>,
}

/// `accessLog`: one line for each request.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLog {
    /// File to write to; reopened on SIGUSR1. Default: standard output.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) file_path: String,
    /// `common`, `genericCLF` or `json`. The first two escape quotes, backslashes and control
    /// characters as nginx does (`\x22`). Default: common.
    #[default("common".to_owned())]
    pub format: String,
    /// Logs only requests that match at least one filter. Default: all requests.
    pub filters: Option<AccessLogFilters>,
    /// Fields to keep, drop or redact.
    pub fields: Option<AccessLogFields>,
    /// With any value, lines are buffered for up to 50 ms, and no request waits for them. Default: 0.
    pub(crate) buffering_size: i64,
    /// Also logs requests to internal routers. Default: false.
    pub(crate) add_internals: bool,
    /// With `otlp`, also writes the access log locally. Default: false.
    pub(crate) dual_output: bool,
    /// Sends the access log to an OpenTelemetry collector, with fields as attributes. Requires `experimental.otlpLogs`.
    pub otlp: Option<Otlp>,
}

/// `accessLog.filters`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogFilters {
    /// Status codes or ranges, such as `500-599`. Default: none.
    pub(crate) status_codes: Vec<String>,
    /// Requests that were retried. Default: false.
    pub retry_attempts: bool,
    /// Requests that took at least this long. Default: 0.
    pub(crate) min_duration: Duration,
}

/// `accessLog.fields`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessLogFields {
    /// `keep` or `drop` for fields that `names` does not list; `redact` also drops them. Default: keep.
    #[default("keep".to_owned())]
    pub(crate) default_mode: String,
    /// `keep` or `drop` by field name, case-insensitive; `redact` also drops the field.
    pub names: BTreeMap<String, String>,
    /// Headers to keep, drop or redact.
    pub headers: Option<AccessLogHeaders>,
    /// Query parameters to keep, drop or redact.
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
    /// `keep`, `drop` or `redact` by header name.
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
    /// Also counts requests to internal routers. Default: false.
    pub(crate) add_internals: bool,
    /// Serves Prometheus metrics at `/metrics`, with gzip on request.
    pub prometheus: Option<Prometheus>,
    /// Pushes to Datadog, over UDP or to an `address` of the form `unix://PATH`, `unixgram://PATH` or `unixstream://PATH`.
    pub datadog: Option<Datadog>,
    /// Pushes to `StatsD` over UDP. It has no labels, so series are summed.
    pub(crate) stats_d: Option<StatsD>,
    /// Pushes to `InfluxDB` 2. Without `token`, `org` and `bucket`, this backend is disabled with an error.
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
        backends.iter().find(|(used, _)| *used).map_or_default(|(_, name)| *name)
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
    /// Entry point that serves `/metrics`. Default: traefik.
    #[default("traefik".to_owned())]
    pub entry_point: String,
    /// Creates no router; route to `prometheus@internal` yourself. Default: false.
    pub manual_routing: bool,
    /// Maps extra labels to request headers; only for `*_requests_total`.
    pub(crate) header_labels: BTreeMap<String, String>,
}

/// `metrics.datadog`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Datadog {
    /// Address of the agent. Default: localhost:8125.
    #[default("localhost:8125".to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub address: String,
    /// Interval between pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Prefix of all metric names. Default: traefik.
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
    /// Address of the agent. Default: localhost:8125.
    #[default("localhost:8125".to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub address: String,
    /// Interval between pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Prefix of all metric names. Default: traefik.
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
    #[schemars(transform = Mark::Url)]
    pub address: String,
    /// Authentication token. Default: none.
    pub token: Secret,
    /// Organization. Required.
    pub org: String,
    /// Bucket. Required.
    pub bucket: String,
    /// Interval between pushes. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) push_interval: Duration,
    /// Labels on all metrics. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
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
    /// Additional resource attributes. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// Upper bounds of the duration histograms in seconds; ignored if `OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION` is
    /// `base2_exponential_bucket_histogram`. Default: 0.005 to 10.
    #[default(vec![ 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0, ])]
    pub(crate) explicit_boundaries: Vec<f64>,
    /// Interval between pushes. Default: 10 s.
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
    /// OTLP over HTTP, which is used unless `grpc` is set.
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
    /// Additional resource attributes. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// Deprecated: use `resourceAttributes`.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) global_attributes: BTreeMap<String, String>,
    /// Request headers to record, as `http.request.header.NAME`. Default: none.
    pub(crate) captured_request_headers: Vec<String>,
    /// Response headers to record, as `http.response.header.NAME`. Default: none.
    pub(crate) captured_response_headers: Vec<String>,
    /// Query parameters whose values are recorded; others are redacted. Default: none.
    pub(crate) safe_query_params: Vec<String>,
    /// Fraction of requests to trace, 0 to 1; a caller's decision in `traceparent` takes precedence. Default: 1.
    #[default(1.0)]
    pub(crate) sample_rate: f64,
    /// Also traces requests to internal routers. Default: false.
    pub(crate) add_internals: bool,
    /// The collector that spans are sent to. They are queued, up to 2048
    /// (`OTEL_BSP_MAX_QUEUE_SIZE`; more are dropped), and sent in batches of 512
    /// (`OTEL_BSP_MAX_EXPORT_BATCH_SIZE`) or every 5000 ms (`OTEL_BSP_SCHEDULE_DELAY`). A batch is
    /// sent up to five times, with a backoff of 1, 2, 4 and 8 s, or as the collector requests
    /// (`Retry-After`, `RetryInfo`; at most 30 s).
    pub otlp: Option<TracingOtlp>,
}

/// An OpenTelemetry collector of spans: `http` or `grpc`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TracingOtlp {
    /// OTLP over HTTP, which is used unless `grpc` is set.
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
    /// Additional resource attributes. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) resource_attributes: BTreeMap<String, String>,
    /// OTLP over HTTP, which is used unless `grpc` is set.
    pub http: Option<OtlpHttp>,
    /// OTLP over gRPC.
    pub grpc: Option<OtlpGrpc>,
}

/// OTLP over HTTP, which is used unless `grpc` is set.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtlpHttp {
    /// URL of the collector; without a path, `/v1/traces`, `/v1/metrics` or `/v1/logs` is used. Default: `https://localhost:4318`.
    #[default("https://localhost:4318".to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub endpoint: String,
    /// Headers to send. Default: none.
    #[schemars(transform = Mark::Headers)]
    pub headers: BTreeMap<String, String>,
    /// TLS settings for the collector.
    pub tls: Option<ClientTls>,
}

/// OTLP over gRPC.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtlpGrpc {
    /// `host:port` of the collector. Default: localhost:4317.
    #[default("localhost:4317".to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub endpoint: String,
    /// Disables TLS. Cannot be combined with `tls`. Default: false.
    pub insecure: bool,
    /// Headers to send. Default: none.
    #[schemars(transform = Mark::Headers)]
    pub headers: BTreeMap<String, String>,
    /// TLS settings for the collector.
    pub tls: Option<ClientTls>,
}
