//! A bearer token for the API, from a file that is rotated externally.
//!
//! `kube` would reject a file that ends with a line break.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::AUTHORIZATION;
use ::http::{HeaderValue, Request};
use parking_lot::Mutex;
use pontoon_base::waits::capped;
use pontoon_config::encoding::read_text;
use tokio::time::Instant;

/// The file is reread after this time, as in Kubernetes' own clients.
const KEPT_MAX: Duration = Duration::from_mins(1);

/// The file and its cached token.
#[derive(Clone)]
pub(super) struct TokenFile {
    path: Arc<PathBuf>,
    last: Arc<Mutex<(HeaderValue, Instant)>>,
}

impl TokenFile {
    /// `fallback` is used until the file can be read.
    pub(super) fn new(path: PathBuf, fallback: Option<HeaderValue>) -> Result<Self, String> {
        let last = (read(&path).or_else(|error| fallback.ok_or(error))?, Instant::now());
        Ok(Self { path: path.into(), last: Arc::new(last.into()) })
    }

    /// The request with the token in it. What was read last counts for as long as there is nothing better.
    pub(super) fn show<B>(&self, mut request: Request<B>) -> Request<B> {
        let mut last = self.last.lock();
        if last.1.elapsed() > capped(KEPT_MAX) {
            let header = read(&self.path).unwrap_or_else(|_missing| last.0.clone());
            *last = (header, Instant::now());
        }
        request.headers_mut().insert(AUTHORIZATION, last.0.clone());
        request
    }
}

/// People end a file with a line break, which no header may have.
fn read(path: &PathBuf) -> Result<HeaderValue, String> {
    let about = |problem: &dyn std::fmt::Display| format!("token `{}`: {problem}", path.display());
    let text = read_text(path).map_err(|error| about(&error))?;
    let token = text.trim();
    if token.is_empty() {
        return Err(about(&"the file is empty"));
    }
    let header = HeaderValue::try_from(format!("Bearer {token}"));
    let mut header = header.map_err(|_invalid| about(&"the file holds no token"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_ends_before_the_line_break() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        for (text, shown) in [("abc\n", Some("Bearer abc")), ("\n", None), ("a\nb", None)] {
            std::fs::write(&path, text).unwrap();
            let request =
                TokenFile::new(path.clone(), None).map(|token| token.show(Request::new(())));
            let header = request.map(|request| request.headers()[AUTHORIZATION].clone());
            assert_eq!(header.ok().as_ref().map(|one| one.to_str().unwrap()), shown, "{text:?}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "\u{feff}abc\r\n").unwrap();
        assert_eq!(read(&path).unwrap(), "Bearer abc");
    }
}
