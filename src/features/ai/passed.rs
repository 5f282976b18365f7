//! The endpoints that are passed to providers untranslated. They are recognized by the end of the path, so that a gateway may have any prefix.

use ::http::Method;
use pontoon_ai_formats::{Format, GeminiMethod, gemini_call};

/// It summarizes a conversation of the Responses API, so it belongs to that conversation's account.
pub(crate) const COMPACT: &str = "/responses/compact";
pub(crate) const COUNT_TOKENS: &str = "/messages/count_tokens";
/// Their requests name a model.
const MODEL_ENDPOINTS: [&str; 11] = [
    "/images/generations",
    "/images/edits",
    "/images/variations",
    "/audio/speech",
    "/audio/transcriptions",
    "/audio/translations",
    "/rerank",
    "/moderations",
    COMPACT,
    "/fim/completions",
    "/completions",
];
/// They hold objects that belong to the provider's account.
pub(crate) const COLLECTIONS: [&str; 4] = ["/messages/batches", "/batches", "/files", RESPONSES];
pub(crate) const RESPONSES: &str = "/responses";

/// Among a request's extensions: a budget applies to it.
#[derive(Clone, Copy)]
pub(crate) struct Restricted;

/// Among a request's extensions: its model was not checked, so it must not run one after a middleware has changed its path.
#[derive(Clone, Copy)]
pub(crate) struct ObjectsOnly;

/// The path below a provider's base URL.
pub(crate) fn model_endpoint(path: &str) -> Option<&'static str> {
    let path = path.trim_end_matches('/');
    MODEL_ENDPOINTS
        .into_iter()
        .find(|end| path.ends_with(end) && !path.ends_with(Format::Chat.path()))
}

/// Whether the endpoint uses the model that a request names. Others may ignore that name.
pub(crate) fn calls_model(method: &Method, path: &str) -> bool {
    *method == Method::POST
        && (Format::of_path(path) != Format::Custom
            || model_endpoint(path).is_some()
            || counts_tokens(path))
}

/// Anthropic's and Gemini's endpoints for that, which cost nothing.
pub(crate) fn counts_tokens(path: &str) -> bool {
    path.trim_end_matches('/').ends_with(COUNT_TOKENS)
        || matches!(gemini_call(path), Some((_, GeminiMethod::CountTokens)))
}

/// Whether `id` can be a segment of a provider's path.
pub(crate) fn is_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// The path below a provider's base URL: a collection, one of its objects, or an operation on that.
pub(crate) fn account_endpoint<'a>(method: &Method, path: &'a str) -> Option<&'a str> {
    // Their files are not those of the account.
    if ["/vector_stores/", "/containers/", "/agents/environments/"]
        .iter()
        .any(|it| path.contains(it))
    {
        return None;
    }
    COLLECTIONS.into_iter().find_map(|collection| {
        let below = path.get(path.rfind(collection)?..)?;
        let segments: Vec<_> = below.strip_prefix(collection)?.split('/').collect();
        let is_known = match (method.as_str(), segments.as_slice()) {
            ("GET" | "DELETE", ["", id]) | ("GET", ["", id, "input_items"])
                if collection == RESPONSES =>
            {
                id.starts_with("resp_") && is_id(id)
            }
            _ if collection == RESPONSES => false,
            ("GET" | "POST", [""]) => true,
            ("GET" | "DELETE", ["", id])
            | ("GET", ["", id, "content" | "results"])
            | ("POST", ["", id, "cancel"]) => is_id(id),
            _ => false,
        };
        is_known.then_some(below)
    })
}

pub(crate) fn creates_batch(method: &Method, path: &str) -> bool {
    *method == Method::POST && path.trim_end_matches('/').ends_with("/batches")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_paths_reach_an_account() {
        for (method, path, below) in [
            (Method::POST, "/files/v1/files", Some("/files")),
            (Method::GET, "/v1/files/file-1/content", Some("/files/file-1/content")),
            (Method::POST, "/v1/messages/batches/b_1/cancel", Some("/messages/batches/b_1/cancel")),
            (Method::DELETE, "/v1/files", None),
            (Method::GET, "/v1/files/../content", None),
            (Method::GET, "/v1/files/a?b", None),
            (Method::GET, "/v1/filesystem", None),
            (Method::POST, "/v1/fine_tuning/jobs", None),
        ] {
            assert_eq!(account_endpoint(&method, path), below, "{method} {path}");
        }
    }

    #[test]
    fn only_posts_to_known_endpoints_call_a_model() {
        for path in [
            "/v1/chat/completions",
            "/v1/audio/speech",
            "/v1/messages/count_tokens/",
            "/v1beta/models/m:generateContent",
        ] {
            assert!(calls_model(&Method::POST, path), "{path}");
            assert!(!calls_model(&Method::DELETE, path), "{path}");
        }
        for path in ["/v1/batches/b/cancel", "/v1/files", "/v1/fine_tuning/jobs"] {
            assert!(!calls_model(&Method::POST, path), "{path}");
        }
    }
}
