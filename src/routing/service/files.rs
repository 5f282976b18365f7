//! The service `files`: maps a request to a file below a root.

mod conditions;
mod locality;
mod store;

use std::any::Any;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use ::http::header::{ALLOW, CACHE_CONTROL, CONTENT_ENCODING, LOCATION, VARY};
use ::http::{HeaderMap, HeaderValue, Method, StatusCode};
use async_trait::async_trait;
use pontoon_http::{
    Handler, ProxyError, Reason, Request, Response, accept_encoding, path, plain_text,
};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::store::{File, Resolved, Root};
use super::{BuildError, HealthCheckDisabled, Service};

/// Content codings with the suffixes of their files, best first.
const CODINGS: [(&str, &str); 3] = [("br", "br"), ("zstd", "zst"), ("gzip", "gz")];

/// `files`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceFiles")]
pub struct Files {
    /// The directory, on each peer. Nothing outside it is served, and no name that begins with a dot except `.well-known`.
    /// Required. Pontoon extension.
    pub root: String,
    /// Files that stand for a directory; the first that exists is served. Directories are never listed. Default: `index.html`.
    /// Pontoon extension.
    #[default(vec!["index.html".to_owned()])]
    pub index: Vec<String>,
    /// File below `root` that is served, with status 200, for paths without a file, as single-page applications need. Default:
    /// none, 404. Pontoon extension.
    pub fallback: String,
    /// Serves `FILE.br`, `FILE.zst` or `FILE.gz` in place of `FILE` to clients that accept it: `true` for all three, or some of
    /// `br`, `zstd` and `gzip`. Default: none. Pontoon extension.
    pub precompressed: Vec<String>,
}

pub(super) struct Site {
    root: Arc<Root>,
    index: Vec<PathBuf>,
    fallback: Option<PathBuf>,
    codings: Vec<(&'static str, &'static str)>,
    warnings: Vec<String>,
}

/// A file with the name that it was found under.
struct SelectedFile {
    name: PathBuf,
    file: Arc<File>,
}

impl Site {
    pub(super) fn new(options: &Files) -> Result<Self, BuildError> {
        if options.root.is_empty() {
            return Err(BuildError::option("files.root", "must name a directory"));
        }
        let below = |option: &'static str, name: &String| {
            let path = relative(name.as_bytes()).filter(|path| path.file_name().is_some());
            path.ok_or_else(|| {
                BuildError::option(
                    option,
                    format!("`{name}` must be a file below `root`, and no dotfile"),
                )
            })
        };
        let mut codings = Vec::new();
        for name in &options.precompressed {
            match (
                pontoon_config::value::boolean(name),
                CODINGS.iter().find(|(coding, _)| coding == name),
            ) {
                (Some(is_on), _) => codings.extend(CODINGS.iter().filter(|_| is_on)),
                (None, Some(coding)) => codings.push(*coding),
                (None, None) => {
                    return Err(BuildError::option(
                        "files.precompressed",
                        format!("`{name}` is not `true`, `br`, `zstd` or `gzip`"),
                    ));
                }
            }
        }
        let root = Path::new(&options.root);
        let missing = (!root.is_dir()).then(|| {
            format!("option `files.root`: `{}` is not a directory on this peer", options.root)
        });
        Ok(Self {
            root: Arc::new(Root::new(root)),
            index: options
                .index
                .iter()
                .map(|name| below("files.index", name))
                .collect::<Result<_, _>>()?,
            fallback: (!options.fallback.is_empty())
                .then(|| below("files.fallback", &options.fallback))
                .transpose()?,
            codings,
            warnings: missing.into_iter().collect(),
        })
    }

    async fn find_first(
        &self,
        names: impl Iterator<Item = PathBuf>,
    ) -> Result<Option<SelectedFile>, ProxyError> {
        for name in names {
            if let Resolved::File(file) = self.root.find(&name).await? {
                return Ok(Some(SelectedFile { name, file }));
            }
        }
        Ok(None)
    }

    /// The compressed copy that the client likes best, with its coding.
    async fn compressed(
        &self,
        name: &Path,
        headers: &HeaderMap,
    ) -> Result<Option<(Arc<File>, &'static str)>, ProxyError> {
        let weight = |coding: &str| {
            accept_encoding::items(headers)
                .find(|(name, _)| name.eq_ignore_ascii_case(coding))
                .map_or(0.0, |(_, it)| it)
        };
        let mut accepted: Vec<_> =
            self.codings.iter().filter(|(coding, _)| weight(coding) > 0.0).collect();
        accepted.sort_by(|(one, _), (other, _)| weight(other).total_cmp(&weight(one)));
        for (coding, suffix) in accepted {
            if let Resolved::File(file) = self.root.find(&name.with_added_extension(suffix)).await?
            {
                return Ok(Some((file, coding)));
            }
        }
        Ok(None)
    }

    async fn serve(
        &self,
        chosen: SelectedFile,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Response, ProxyError> {
        let SelectedFile { name, file } = chosen;
        if self.codings.is_empty() {
            return Ok(conditions::respond(&file, &file.media_type, method, headers));
        }
        let compressed = self.compressed(&name, headers).await?;
        let sent = compressed.as_ref().map_or(&file, |(copy, _)| copy);
        let mut response = conditions::respond(sent, &file.media_type, method, headers);
        if let Some((_, coding)) = compressed.filter(|_| response.status().is_success()) {
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static(coding));
        }
        response.headers_mut().insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        Ok(response)
    }
}

/// `path` without empty segments; `None` if it has one that is hidden or leads elsewhere.
fn relative(path: &[u8]) -> Option<PathBuf> {
    let segments = path.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
    segments
        .map(|segment| {
            (!is_hidden(segment) && !segment.contains(&0))
                .then(|| Component::Normal(OsStr::from_bytes(segment)))
        })
        .collect()
}

fn is_hidden(name: &[u8]) -> bool {
    name.starts_with(b".") && name != b".well-known"
}

fn not_found() -> Response {
    let mut response = plain_text(StatusCode::NOT_FOUND, "404 page not found\n");
    response.extensions_mut().insert(Reason("there is no such file".into()));
    response
}

/// The location is relative, so that it is right behind `stripPrefix` and cannot name another host.
fn add_slash(uri: &::http::Uri) -> Response {
    let (last, query) = (
        uri.path().rsplit('/').next().unwrap_or_default(),
        uri.query().map(|query| format!("?{query}")),
    );
    let mut response = plain_text(StatusCode::MOVED_PERMANENTLY, "Moved Permanently\n");
    response.headers_mut().extend(
        HeaderValue::try_from(format!("./{last}/{}", query.unwrap_or_default()))
            .map(|value| (LOCATION, value)),
    );
    response
}

#[async_trait]
impl Handler for Site {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let (head, ..) = request.into_parts();
        if head.method != Method::GET && head.method != Method::HEAD {
            let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return Ok(response);
        }
        let path = head.uri.path();
        // Routers take an encoded slash for part of a name: as a separator it would lead past the guards of another router.
        let hides_slash = path.contains("%2f") || path.contains("%2F");
        let Some(name) =
            path::decode(path).filter(|_| !hides_slash).and_then(|path| relative(&path))
        else {
            return Ok(not_found());
        };
        let chosen = match self.root.find(&name).await? {
            Resolved::File(file) if !path.ends_with('/') => Some(SelectedFile { name, file }),
            Resolved::Directory => {
                match self.find_first(self.index.iter().map(|index| name.join(index))).await? {
                    Some(_) if !path.ends_with('/') && !path.is_empty() => {
                        return Ok(add_slash(&head.uri));
                    }
                    index => index,
                }
            }
            Resolved::File(_) | Resolved::Missing => None,
        };
        if let Some(chosen) = chosen {
            return self.serve(chosen, &head.method, &head.headers).await;
        }
        let Some(fallback) = self.find_first(self.fallback.iter().cloned()).await? else {
            return Ok(not_found());
        };
        let mut response = self.serve(fallback, &head.method, &head.headers).await?;
        // A cache must not keep it under the name of a file that is deployed a moment later.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(response)
    }

    fn reads_forwarded(&self) -> bool {
        false
    }
}

impl Service for Site {
    fn up(&self) -> bool {
        true
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        Ok(())
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
