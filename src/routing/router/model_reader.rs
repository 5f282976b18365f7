//! How routing gets the value that the matcher `Model` compares. The AI gateway supplies the function.

use futures_util::future::BoxFuture;
use pontoon_http::{ProxyError, Request};

type Read = for<'a> fn(&'a mut Request) -> BoxFuture<'a, Result<String, ProxyError>>;

/// Reads the name of the model from the body of a request, which keeps its body. The default finds no model.
#[derive(Debug, Clone, Copy, Default)]
pub struct ModelReader(Option<Read>);

impl ModelReader {
    pub const fn new(read: Read) -> Self {
        Self(Some(read))
    }

    /// Empty if the request names no model.
    pub async fn read(self, request: &mut Request) -> Result<String, ProxyError> {
        match self.0 {
            Some(read) => read(request).await,
            None => Ok(String::new()),
        }
    }
}
