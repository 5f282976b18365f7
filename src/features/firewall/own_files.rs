//! Takes from a middleware's options the files that its directives name. The file provider has read them.

use pontoon_middleware::plugin::config::FILES;
use pontoon_waf::OwnFile;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct Published {
    from: String,
    name: String,
    path: String,
    text: Option<String>,
    #[serde(default)]
    error: String,
}

/// `None` unless the middleware of this qualified name is the file provider's: whoever can write a label or use the API
/// must not get at the files of a peer.
pub(super) fn take(options: &mut Value, middleware: &str) -> Result<Option<Vec<OwnFile>>, String> {
    let published = options.as_object_mut().and_then(|members| members.remove(FILES));
    if !middleware.ends_with("@file") {
        return Ok(None);
    }
    let files: Vec<Published> =
        serde_json::from_value(published.unwrap_or(Value::Array(Vec::new()))).map_err(|error| {
            format!("`{FILES}` is set by the file provider: remove it ({error})")
        })?;
    let own = |Published { from, name, path, text, error }| OwnFile {
        from,
        name,
        path,
        content: text.ok_or(error),
    };
    Ok(Some(files.into_iter().map(own).collect()))
}
