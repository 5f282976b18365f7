//! Logs at OpenTelemetry collectors, and rotated files.

use std::io::Read as _;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::LogRecord;
use prost::Message as _;

use super::{dynamic, hex, startup};
use crate::support::collector::{Collector, Message};
use crate::support::running::{Running, echo, eventually, get};

/// A file that was rotated long ago.
const OLD: &str = "proxy-2001-02-03T04-05-06.000000000.log.gz";

const SOON: &[(&str, &str)] = &[("OTEL_BLRP_SCHEDULE_DELAY", "30")];

fn records(messages: &[Message]) -> Vec<LogRecord> {
    let requests = messages.iter().map(|message| {
        ExportLogsServiceRequest::decode(&*message.body).expect("a message of records")
    });
    let all = requests.flat_map(|request| request.resource_logs).flat_map(|one| one.scope_logs);
    all.flat_map(|one| one.log_records).collect()
}

/// Whether the records come from where the options say: from the service `edge` in the region `north`.
fn is_from_north(messages: &[Message]) -> bool {
    let request = ExportLogsServiceRequest::decode(&*messages[0].body).unwrap();
    let resource = request.resource_logs[0].resource.clone().unwrap();
    let is = |key: &str, text: &str| {
        let found = resource.attributes.iter().find(|one| one.key == key);
        let value = found.and_then(|one| one.value.clone()).and_then(|value| value.value);
        value == Some(Value::StringValue(text.to_owned()))
    };
    is("region", "north") && is("service.name", "edge")
}

fn attribute(record: &LogRecord, key: &str) -> Option<Value> {
    let found = record.attributes.iter().find(|one| one.key == key)?;
    found.value.as_ref()?.value.clone()
}

/// `accessLog.otlp`, `dualOutput`; `experimental.otlpLogs`.
#[tokio::test]
async fn lines_of_the_access_log_go_to_a_collector() {
    let (_backend, server) = echo("one", "http").await;
    let (only, both) = (Collector::http(0).await, Collector::grpc().await);
    let headers = "headers: {x-key: secret}";
    for (collector, otlp, dual) in [
        (&only, format!("http: {{endpoint: 'http://{}', {headers}}}", only.address), false),
        (&both, format!("grpc: {{endpoint: '{}', insecure: true, {headers}}}", both.address), true),
    ] {
        let options = format!(
            "
experimental: {{otlpLogs: true}}
tracing: {{sampleRate: 0, otlp: {{http: {{endpoint: 'http://127.0.0.1:9'}}}}}}
accessLog:
  filePath: access.log
  dualOutput: {dual}
  fields: {{names: {{ClientAddr: drop}}, headers: {{names: {{X-Backend: keep}}}}}}
  otlp: {{serviceName: edge, resourceAttributes: {{region: north}}, {otlp}}}
"
        );
        let folder = Running::prepare(&startup(&options), &[("app.yml", &dynamic(&server))]);
        let running = Running::start_with(folder, SOON).await;
        running.until("/line", |answer| answer.status == 200).await;
        let wanted = |record: &LogRecord| {
            attribute(record, "DownstreamStatus") == Some(Value::IntValue(200))
        };
        let find = |messages: &[Message]| records(messages).into_iter().find(wanted);
        let record = collector.until("the record", find).await;
        assert!(is_from_north(&collector.messages()));
        assert_eq!(collector.messages()[0].header("x-key").as_deref(), Some("secret"));
        let text = |key: &str| match attribute(&record, key) {
            Some(Value::StringValue(text)) => text,
            other => panic!("{key}: {other:?}"),
        };
        assert_eq!((record.severity_number, text("RequestPath").as_str()), (9, "/line"));
        // It was empty, and most collectors show and search nothing else.
        match record.body.as_ref().and_then(|body| body.value.as_ref()) {
            Some(Value::StringValue(line)) => {
                assert!(line.contains("\"GET /line HTTP/1.1\" 200 "), "{line}");
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(
            (text("RouterName").as_str(), text("RequestMethod").as_str()),
            ("app@file", "GET")
        );
        assert_eq!(text("downstream_X-Backend"), "one");
        assert!(matches!(attribute(&record, "Duration"), Some(Value::IntValue(_))));
        assert_eq!(attribute(&record, "ClientAddr"), None, "dropped");
        assert_eq!(text("TraceId"), hex(&record.trace_id));
        let file = running.path("access.log");
        if dual {
            eventually("the line", || async {
                std::fs::read_to_string(&file).ok().filter(|text| text.contains("/line"))
            })
            .await;
        } else {
            assert!(!file.exists(), "lines go to the collector only");
        }
    }
}

/// `log.otlp`; lines also go to normal output.
#[tokio::test]
async fn what_the_program_says_goes_to_a_collector_too() {
    let (http, grpc) = (Collector::http(0).await, Collector::grpc().await);
    let method = "/opentelemetry.proto.collector.logs.v1.LogsService/Export";
    for (collector, way, path) in [
        (&http, format!("http: {{endpoint: 'http://{}/custom'", http.address), "/custom"),
        (&grpc, format!("grpc: {{insecure: true, endpoint: '{}'", grpc.address), method),
    ] {
        let options = format!(
            "
experimental: {{otlpLogs: true}}
log:
  level: INFO
  otlp:
    serviceName: edge
    resourceAttributes: {{region: north}}
    {way}, headers: {{x-key: secret}}}}
"
        );
        let folder = Running::prepare(&startup(&options), &[]);
        let running = Running::start_with(folder, SOON).await;
        let says = |record: &LogRecord| {
            let body = record.body.clone().and_then(|body| body.value);
            body == Some(Value::StringValue("listening".to_owned()))
        };
        let find = |messages: &[Message]| records(messages).into_iter().find(says);
        let record = collector.until("the record", find).await;
        assert_eq!(record.severity_number, 9);
        assert_eq!(attribute(&record, "entry_point"), Some(Value::StringValue("web".to_owned())));
        assert_eq!(collector.messages()[0].path, path);
        assert_eq!(collector.messages()[0].header("x-key").as_deref(), Some("secret"));
        assert!(is_from_north(&collector.messages()));
        running.logged("listening").await;
    }
}

/// `log.filePath`, `maxSize`, `compress`, which changes nothing, and what says how long rotated files are kept.
#[tokio::test]
async fn the_log_is_rotated_and_packed() {
    for kept in ["maxBackups: 1", "maxAge: 1"] {
        is_rotated_and_packed(kept).await;
    }
}

async fn is_rotated_and_packed(kept: &str) {
    let (_backend, server) = echo("one", "http").await;
    let options = format!(
        "log: {{level: DEBUG, format: json, filePath: logs/proxy.log, maxSize: 1, compress: false, {kept}}}"
    );
    let folder = Running::prepare(&startup(&options), &[("app.yml", &dynamic(&server))]);
    std::fs::create_dir_all(folder.path().join("logs")).unwrap();
    let old = folder.path().join("logs").join(OLD);
    let two_days_ago = std::time::SystemTime::now() - Duration::from_hours(48);
    std::fs::File::create(&old).unwrap().set_modified(two_days_ago).unwrap();
    // Just below a megabyte.
    let line = "x".repeat(1023) + "\n";
    std::fs::write(folder.path().join("logs/proxy.log"), line.repeat(1023)).unwrap();
    let running = Running::start_in(folder).await;
    running.until("/", |answer| answer.status == 200).await;
    let packed = eventually("a packed file", || async {
        // Each is worth a line.
        drop(get(running.address("web"), "/%zz").await);
        let files = std::fs::read_dir(running.path("logs")).unwrap();
        let mut names = files.map(|file| file.unwrap().path());
        names.find(|path| {
            path.extension().is_some_and(|extension| extension == "gz") && !path.ends_with(OLD)
        })
    })
    .await;
    eventually("the end of the old one", || async { (!old.exists()).then_some(()) }).await;
    let mut text = String::new();
    let file = std::fs::File::open(packed).unwrap();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
    assert!(text.starts_with("xxx"));
    let now = std::fs::read_to_string(running.path("logs/proxy.log")).unwrap();
    assert!(now.lines().all(|line| line.starts_with('{')), "JSON lines");
}
