//! Reads the beginning of a request's body for inspection, and leaves the request whole.

use pontoon_http::held::{self, Lease, Prefix, Purpose};
use pontoon_http::{ProxyError, Request};

pub(crate) async fn beginning(request: &mut Request, limit: usize) -> Result<Prefix, ProxyError> {
    let lease = Lease::new(request.exchange(), Purpose::Required);
    held::read(request.parts_mut().1, limit, lease).await.map_err(held::Error::of_client)
}
