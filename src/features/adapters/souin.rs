//! The common options of `darkweak/souin`, as a spelling of `plugin.httpCache`.
//!
//! An option that could keep a response from a client who must not get it is rejected; others that have no equivalent cause a warning.

use pontoon_config::value::Duration;
use pontoon_middleware::{BuildError, Shared};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Adapter, Context};

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Options {
    default_cache: Cache,
    urls: Option<Value>,
    cache_keys: Option<Value>,
    api: Option<Value>,
}

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
struct Cache {
    #[default(Duration::from_secs(120))]
    ttl: Duration,
    stale: Duration,
    allowed_http_verbs: Vec<String>,
    allowed_additional_status_codes: Vec<u16>,
    default_cache_control: String,
    headers: Vec<String>,
    key: Key,
    regex: Regex,
    mode: String,
    #[serde(alias = "max_cachable_body_bytes")]
    max_cacheable_body_bytes: u64,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Key {
    headers: Vec<String>,
    /// Keys are never shown.
    #[serde(rename = "hide")]
    _hide: bool,
    template: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Regex {
    exclude: String,
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let Options { default_cache: cache, urls, cache_keys, api } =
        context.options(&["log_level"])?;
    for (option, is_set) in [
        ("urls", urls.is_some()),
        ("cache_keys", cache_keys.is_some()),
        ("default_cache.key.template", !cache.key.template.is_empty()),
    ] {
        if is_set {
            return Err(BuildError::option(
                option,
                "not supported: give those paths a router with a `plugin.httpCache` of their own",
            ));
        }
    }
    if !matches!(&*cache.mode, "" | "strict" | "bypass_request") {
        return Err(BuildError::option(
            "default_cache.mode",
            "only `strict` and `bypass_request` are supported: `private` and `no-store` always hold",
        ));
    }
    if api.is_some() {
        context.warn("`api` is ignored: purge with `POST /api/cache/purge`, and see the metrics `pontoon_cache_*`");
    }
    if cache
        .allowed_http_verbs
        .iter()
        .any(|verb| !["GET", "HEAD"].contains(&&*verb.to_ascii_uppercase()))
    {
        context.warn("`allowed_http_verbs`: only GET and HEAD are cached");
    }
    if !cache.allowed_additional_status_codes.is_empty() {
        context.warn("`allowed_additional_status_codes`: such responses are stored only if they state a lifetime");
    }
    let control = cache.default_cache_control.to_ascii_lowercase();
    let stated = |name: &str| {
        control
            .split(',')
            .find_map(|item| item.trim().strip_prefix(name)?.parse().ok())
            .map(Duration::from_secs)
    };
    let is_forbidden =
        ["no-store", "no-cache", "private"].iter().any(|word| control.contains(word));
    let default_ttl = stated("s-maxage=").or_else(|| stated("max-age=")).unwrap_or(cache.ttl);
    let native = json!({
        "maxTtl": "144h",
        "defaultTtl": if is_forbidden { Duration::default() } else { default_ttl },
        "maxStale": cache.stale,
        "staleIfError": cache.stale,
        "varyHeaders": ([cache.headers, cache.key.headers].concat()),
        "excludedPaths": Vec::from_iter(Some(cache.regex.exclude).filter(|pattern| !pattern.is_empty())),
        "ignoreClientDirectives": cache.mode == "bypass_request",
        "maxObjectSize": cache.max_cacheable_body_bytes.min(16 << 20).to_string(),
    });
    context.delegate("httpCache", &native)
}
