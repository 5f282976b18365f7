//! Lines of the access log, its filters and its file.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::http::{HeaderValue, Uri};
use pontoon_config::value;
use time::UtcOffset;

use super::fields::Fields;
use super::line::{Format, Line};
use super::{AccessLog, Filter, Options, range};
use crate::options::{AccessLogFields, AccessLogFilters, AccessLogHeaders, AccessLogQuery};
use crate::testing::{Sample, nowhere};
use crate::trace::Ids;

fn line(sample: &Sample, options: &AccessLogFields, format: Format) -> String {
    let fields = Fields::new(Some(options));
    let mut out = Vec::new();
    sample.summary(|summary| {
        Line {
            summary,
            fields: &fields,
            count: 7,
            now: Duration::new(1_700_000_000, 512_000_000),
            offset: UtcOffset::from_hms(2, 0, 0).unwrap(),
        }
        .write(format, &mut out);
    });
    String::from_utf8(out).unwrap()
}

fn keeping_headers(mode: &str) -> AccessLogFields {
    AccessLogFields {
        headers: Some(AccessLogHeaders { default_mode: mode.to_owned(), names: BTreeMap::new() }),
        ..AccessLogFields::default()
    }
}

#[test]
fn common_line() {
    assert_eq!(
        line(&Sample::default(), &AccessLogFields::default(), Format::Common),
        "192.0.2.7 - - [14/Nov/2023:22:13:20 +0000] \"GET /a?b=c HTTP/1.1\" 200 5 \"-\" \"-\" 7 \
         \"web@file\" \"http://10.0.0.1:80\" 12ms\n"
    );
}

/// `TraceId`, `SpanId`, `trace_id`, `span_id`.
#[test]
fn traces_are_named_where_there_are_any() {
    let ids = Ids { trace: [0xab; 16], span: [1; 8], sampled: false };
    let sample = Sample { trace: Some(ids), ..Sample::default() };
    let text = line(&sample, &AccessLogFields::default(), Format::Json);
    let object: serde_json::Value = serde_json::from_str(&text).unwrap();
    for (field, value) in [
        ("TraceId", "ab".repeat(16)),
        ("trace_id", "ab".repeat(16)),
        ("SpanId", "01".repeat(8)),
        ("span_id", "01".repeat(8)),
    ] {
        assert_eq!(object[field], value, "{field}");
    }
    let mut sorted: Vec<&String> = object.as_object().unwrap().keys().collect();
    let written = sorted.clone();
    sorted.sort();
    assert_eq!(written, sorted, "members stand in the order of their names");
    let none = line(&Sample::default(), &AccessLogFields::default(), Format::Json);
    assert!(!none.contains("race"), "{none}");
}

#[test]
fn generic_line_ends_behind_the_user_agent() {
    assert_eq!(
        line(&Sample::default(), &keeping_headers("keep"), Format::Generic),
        "192.0.2.7 - - [14/Nov/2023:22:13:20 +0000] \"GET /a?b=c HTTP/1.1\" 200 5 \"-\" \
         \"curl \\x228\\x22\"\n"
    );
}

#[test]
fn common_line_without_router_and_fields() {
    let sample = Sample { router: None, server_url: None, ..Sample::default() };
    let mut options = AccessLogFields { default_mode: "drop".to_owned(), ..Default::default() };
    options.names.insert("requestmethod".to_owned(), "keep".to_owned());
    options.names.insert("StartLocal".to_owned(), "keep".to_owned());
    assert_eq!(
        line(&sample, &options, Format::Common),
        "- - - [15/Nov/2023:00:13:20 +0200] \"GET - -\" - - \"-\" \"-\" - \"-\" \"-\" 0ms\n"
    );
}

#[test]
fn json_line() {
    assert_eq!(
        line(&Sample::default(), &keeping_headers("redact"), Format::Json),
        "{\"ClientAddr\":\"192.0.2.7:4711\",\"ClientHost\":\"192.0.2.7\",\"ClientPort\":\"4711\",\
         \"ClientUsername\":\"-\",\"DownstreamContentSize\":5,\"DownstreamStatus\":200,\
         \"Duration\":12000000,\"OriginDuration\":10000000,\"OriginStatus\":200,\
         \"Overhead\":2000000,\"RequestAddr\":\"example.org:8080\",\"RequestContentSize\":3,\
         \"RequestCount\":7,\"RequestHost\":\"example.org\",\"RequestMethod\":\"GET\",\
         \"RequestPath\":\"/a?b=c\",\"RequestPort\":\"8080\",\"RequestProtocol\":\"HTTP/1.1\",\
         \"RequestScheme\":\"http\",\"RetryAttempts\":0,\"RouterName\":\"web@file\",\
         \"ServiceAddr\":\"10.0.0.1:80\",\"ServiceName\":\"app@file\",\
         \"ServiceURL\":\"http://10.0.0.1:80\",\
         \"StartLocal\":\"2023-11-15T00:13:20.5+02:00\",\
         \"StartUTC\":\"2023-11-14T22:13:20.5Z\",\"entryPointName\":\"web\",\"level\":\"info\",\
         \"msg\":\"\",\"request_User-Agent\":\"REDACTED\",\"time\":\"2023-11-15T00:13:20+02:00\"}\n"
    );
}

#[test]
fn a_body_that_was_compressed_has_a_ratio() {
    let json = |origin_bytes| {
        let sample = Sample { origin_bytes, ..Sample::default() };
        line(&sample, &AccessLogFields::default(), Format::Json)
    };
    assert!(json(Some(12)).contains("\"GzipRatio\":2.4,\"OriginContentSize\":12,"));
    assert!(json(Some(5)).contains("\"Duration\":12000000,\"OriginContentSize\":5,"));
    assert!(!json(None).contains("OriginContentSize"));
}

/// As in Traefik's `TestAccessLogJSONFrontendRedirect`: `ServiceName` was that of the router.
#[test]
fn an_answer_of_the_proxy_itself_names_no_service() {
    let sample = Sample { server_url: None, status: 401, ..Sample::default() };
    let text = line(&sample, &AccessLogFields::default(), Format::Json);
    let object: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((object.get("ServiceName"), object.get("ServiceURL")), (None, None));
    assert_eq!(object["RouterName"], "web@file");
    assert_eq!(
        (object["OriginContentSize"].as_u64(), object["GzipRatio"].as_u64()),
        (Some(0), Some(0))
    );
}

#[test]
fn queries_are_redacted_or_dropped() {
    let options = |mode: &str| AccessLogFields {
        query_parameters: Some(AccessLogQuery { default_mode: mode.to_owned() }),
        ..Default::default()
    };
    let uri = Uri::from_static("/a?token=secret&flag");
    let sample = Sample { uri, ..Sample::default() };
    let line = |mode| line(&sample, &options(mode), Format::Generic);
    assert!(line("redact").contains("\"GET /a?token=REDACTED&flag HTTP/1.1\""));
    assert!(line("drop").contains("\"GET /a HTTP/1.1\""));
}

/// Where `defaultMode` left the field out, `redact` brought the client's address into the log.
#[test]
fn what_is_to_be_hidden_is_never_written_in_clear() {
    let with = |default: &str, names: &[(&str, &str)]| AccessLogFields {
        default_mode: default.to_owned(),
        names: names.iter().map(|(name, mode)| ((*name).to_owned(), (*mode).to_owned())).collect(),
        ..AccessLogFields::default()
    };
    let shows = |options: &AccessLogFields| {
        let text = line(&Sample::default(), options, Format::Json);
        text.contains("\"ClientHost\"")
    };
    for (default, names, shown) in [
        ("drop", &[("ClientHost", "redact")][..], false),
        ("keep", &[("ClientHost", "redact")], false),
        ("keep", &[("clienthost", "Redacted")], false),
        ("keep", &[("ClientHost", "dorp")], false),
        ("keep", &[("ClientHost", "keep"), ("clientHost", "drop")], false),
        ("redact", &[], false),
        ("redact", &[("ClientHost", "keep")], true),
        ("drop", &[("ClientHost", "visible")], false),
        ("keep", &[("ClientHost", "visible")], true),
        ("drop", &[("ClientHost", "KEEP")], true),
        ("drop", &[], false),
        ("loud", &[], true),
    ] {
        assert_eq!(shows(&with(default, names)), shown, "{default} {names:?}");
    }
}

#[test]
fn misspelt_modes_of_headers_and_queries_hide_too() {
    let headers = |default: &str, mode: &str| AccessLogFields {
        headers: Some(AccessLogHeaders {
            default_mode: default.to_owned(),
            names: [("user-AGENT".to_owned(), mode.to_owned())].into(),
        }),
        query_parameters: Some(AccessLogQuery { default_mode: mode.to_owned() }),
        ..AccessLogFields::default()
    };
    for (default, mode) in [("keep", "redcat"), ("keep", "REDACT"), ("keep", "dropp")] {
        let text = line(&Sample::default(), &headers(default, mode), Format::Json);
        assert!(!text.contains("curl") && !text.contains("b=c"), "{mode}: {text}");
    }
    let text = line(&Sample::default(), &headers("loud", ""), Format::Json);
    assert!(!text.contains("curl"), "an unknown default is the standard one: {text}");
}

/// They were missing: alerts on the status of gRPC calls had nothing to look at.
#[test]
fn trailers_are_told_among_the_headers() {
    let map = |name: &'static str, value| {
        ::http::HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_static(value))])
    };
    let response = Some((map("x-be", "h2"), map("grpc-status", "0")));
    let sample = Sample { response, ..Sample::default() };
    let text = line(&sample, &keeping_headers("keep"), Format::Json);
    for side in ["downstream", "origin"] {
        let expected = format!("\"{side}_Trailer:Grpc-Status\":\"0\",\"{side}_X-Be\":\"h2\",");
        assert!(text.contains(&expected), "{text}");
    }
}

#[test]
fn passwords_of_servers_are_not_told() {
    for (url, shown) in [
        ("http://ann:secret@10.0.0.1:80/a@b", "http://10.0.0.1:80/a@b"),
        ("http://10.0.0.1:80/a@b", "http://10.0.0.1:80/a@b"),
    ] {
        let sample = Sample { server_url: Some(url.into()), ..Sample::default() };
        for format in [Format::Json, Format::Common] {
            let text = line(&sample, &AccessLogFields::default(), format);
            assert!(text.contains(&format!("\"{shown}\"")), "{text}");
        }
    }
}

#[test]
fn what_clients_send_cannot_end_a_line() {
    let sample = Sample {
        username: Some("eve\n- \"x\"".to_owned()),
        forwarded_client: "203.0.113.9".parse().ok(),
        ..Sample::default()
    };
    let line = line(&sample, &AccessLogFields::default(), Format::Common);
    assert!(line.starts_with("203.0.113.9 - eve\\x0A- \\x22x\\x22 ["), "{line}");
    assert_eq!(line.lines().count(), 1);
}

#[test]
fn one_filter_is_enough() {
    let passes = |filters: &AccessLogFilters, change: fn(&mut Sample)| {
        let mut sample = Sample::default();
        change(&mut sample);
        let filter = Filter::new(Some(filters));
        let mut passed = false;
        sample.summary(|summary| passed = filter.passes(summary));
        passed
    };
    assert!(passes(&AccessLogFilters::default(), |_| {}));
    let filters = AccessLogFilters {
        status_codes: vec!["404".to_owned(), "500-599".to_owned()],
        retry_attempts: true,
        min_duration: value::Duration::from_millis(50),
    };
    assert!(!passes(&filters, |_| {}));
    assert!(passes(&filters, |sample| sample.status = 404));
    assert!(passes(&filters, |sample| sample.status = 599));
    assert!(passes(&filters, |sample| sample.retry_attempts = 1));
    assert!(passes(&filters, |sample| sample.duration = Duration::from_millis(51)));
}

#[test]
fn wrong_ranges_are_refused() {
    for text in ["", "x", "500-", "599-500", "70000"] {
        assert_eq!(range(text), None, "{text}");
    }
}

/// The program did not start with one.
#[test]
fn a_wrong_range_leaves_the_other_filters() {
    let status_codes = vec!["404".to_owned(), "5xx".to_owned()];
    let filters = AccessLogFilters { status_codes, retry_attempts: true, ..Default::default() };
    let filter = Filter::new(Some(&filters));
    assert!(filter.statuses.is_empty() && filter.retried);
}

#[test]
fn lines_reach_the_file_and_follow_its_name() {
    let folder = tempfile::tempdir().unwrap();
    let (path, moved) = (folder.path().join("access.log"), folder.path().join("moved"));
    let options = Options { file_path: path.to_str().unwrap().to_owned(), ..Options::default() };
    let log = AccessLog::start(&options, nowhere, &mut Vec::new()).unwrap().0;
    Sample::default().summary(|summary| log.finished(summary));
    let internal = Sample { internal: true, ..Sample::default() };
    internal.summary(|summary| log.finished(summary));
    std::fs::rename(&path, &moved).unwrap();
    log.reopen();
    // Lines that are still waiting go to the old file; the new one appears after that.
    while !path.exists() {
        std::thread::yield_now();
    }
    for _ in 0..1000 {
        Sample::default().summary(|summary| log.finished(summary));
    }
    log.end();
    super::join(log.take_thread());
    assert_eq!(std::fs::read_to_string(moved).unwrap().lines().count(), 1);
    assert_eq!(std::fs::read_to_string(path).unwrap().lines().count(), 1000);
    assert_eq!(log.dropped().unwrap().load(Ordering::Relaxed), 0);
}

#[test]
fn each_field_finds_its_own_name() {
    for (field, name) in &super::fields::FIELDS {
        assert_eq!(field.name().before_text(), format!(",\"{}\":\"", name.text).as_bytes());
    }
}
