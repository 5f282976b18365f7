//! The endpoints that are passed to providers untranslated. They are recognized by the end of the path, so that a gateway may have any prefix.

use ::http::Method;
use pontoon_ai_formats::Format;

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
const COLLECTIONS: [&str; 3] = ["/messages/batches", "/batches", "/files"];

/// Among a request's extensions: a budget, or a key's list of models, applies to it.
#[derive(Clone, Copy)]
pub(crate) struct Restricted;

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
            || path.trim_end_matches('/').ends_with(COUNT_TOKENS))
}

pub(crate) fn is_collection(below: &str) -> bool {
    COLLECTIONS.contains(&below)
}

/// The path below a provider's base URL: a collection, one of its objects, or an operation on that.
pub(crate) fn account_endpoint<'a>(method: &Method, path: &'a str) -> Option<&'a str> {
    let is_id = |id: &str| {
        !id.is_empty()
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    COLLECTIONS.into_iter().find_map(|collection| {
        let below = path.get(path.rfind(collection)?..)?;
        let segments: Vec<_> = below.strip_prefix(collection)?.split('/').collect();
        let is_known = match (method.as_str(), segments.as_slice()) {
            ("GET" | "POST", [""]) => true,
            ("GET" | "DELETE", ["", id])
            | ("GET", ["", id, "content" | "results"])
            | ("POST", ["", id, "cancel"]) => is_id(id),
            _ => false,
        };
        is_known.then_some(below)
    })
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
