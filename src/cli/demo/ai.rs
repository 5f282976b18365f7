//! `pontoon demo --ai`: the AI gateway in front of two sample providers, of which the first is always overloaded.

use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::peers;

/// The demo's token quota. It suffices for two of the suggested requests, so that the third is rejected.
const TOKENS_PER_MINUTE: u32 = 90;
/// The pause between two background requests.
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(1);

/// The demo's dynamic configuration: three routers that share one service. The model `limited` has a token quota, the
/// model `cached` has a cache, and any other model has neither. `urls` are those of the sample servers.
pub(super) fn document(urls: &[String]) -> Value {
    let router = |model: &str, middlewares: &[&str]| {
        json!({
            "entryPoints": ["web"],
            "rule": format!("PathPrefix(`/`) && Model(`{model}`)"),
            "service": "models",
            "middlewares": middlewares,
        })
    };
    let price = json!({"input": 3, "output": 15});
    json!({"http": {
        "routers": {
            "chat": {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "models"},
            "limited": router("limited", &["quota"]),
            "cached": router("cached", &["cache"]),
        },
        "middlewares": {
            "quota": {"plugin": {"ai-quota": {"totalTokenLimit": {"limit": TOKENS_PER_MINUTE, "period": "1m"}}}},
            "cache": {"plugin": {"semantic-cache": {"ttl": "10m"}}},
        },
        "services": {"models": {"ai": {"targets": [
            {"name": "overloaded", "model": "chat", "provider": "openai", "baseUrl": urls.first(), "price": price},
            {"name": "fallback", "provider": "anthropic", "baseUrl": urls.last(), "price": price},
        ]}}},
    }})
}

/// The status, media type and body with which a sample server responds as an AI provider. Returns `None` if the request
/// is not a model call.
#[cfg(feature = "ai")]
pub(super) fn model_response(path: &str, body: &[u8]) -> Option<(u16, &'static str, Vec<u8>)> {
    use pontoon_ai_formats::{Answer, Call, Failure, Format, Stop};
    use pontoon_base::clock;

    let format = Format::of_path(path);
    if format == Format::Custom {
        return None;
    }
    let call = Call::parse(format, body.to_vec().into()).ok()?;

    // Only a request in Anthropic's format, `Format::Messages`, succeeds. The service's first target uses OpenAI's
    // format, so it always appears overloaded.
    if format != Format::Messages {
        return Some((
            503,
            "application/json",
            Failure::new(503, "", "overloaded").body(format).to_string().into(),
        ));
    }
    let reply = Answer::saying(
        "Hello from the sample provider, which speaks Anthropic's format.",
        Stop::End,
        &call,
    );
    Some((
        200,
        if call.streams { "text/event-stream" } else { "application/json" },
        reply.write(&call, clock::coarse_seconds()).into(),
    ))
}

/// A build without the AI gateway makes no model calls.
#[cfg(not(feature = "ai"))]
pub(super) fn model_response(_: &str, _: &[u8]) -> Option<(u16, &'static str, Vec<u8>)> {
    None
}

fn chat_request(model: &str) -> Value {
    json!({"model": model, "messages": [{"role": "user", "content": "Hi"}]})
}

/// Keeps sending requests for the unlimited model until `stop`, so that the dashboard has something to show.
pub(super) async fn send_traffic(address: String, stop: CancellationToken) {
    let send = async {
        loop {
            // Errors are ignored: a request or two fail when the user kills a peer.
            drop(peers::post(&address, "/v1/chat/completions", &chat_request("chat")).await);
            tokio::time::sleep(TRAFFIC_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(send).await;
}

/// The text with `curl` commands that show the fallback, the limit and the cache. `peers` are the addresses of the
/// peers' entry points.
pub(super) fn instructions(peers: &[&str]) -> String {
    let curl_command = |model: &str, count: usize, header: &str| {
        let urls: Vec<_> =
            peers.iter().take(count).map(|peer| format!("{peer}/v1/chat/completions")).collect();
        let body = chat_request(model);
        format!(
            "curl -si {} -d '{body}' -w '\\n' | grep -iE '^(HTTP|{header}|[{{])'",
            urls.join(" ")
        )
    };
    format!(
        "
Fallback: the first target is overloaded, and one with another API format responds
  {}

A limit: {TOKENS_PER_MINUTE} tokens a minute for all three peers together; the third is rejected
  {}

A cache hit: the second peer serves the response that the first one cached
  {}

Ctrl-C stops everything.",
        curl_command("chat", 1, "x-ai-target"),
        curl_command("limited", 3, "x-ratelimit-remaining|retry-after"),
        curl_command("cached", 2, "x-cache-status"),
    )
}
