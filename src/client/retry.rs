//! Which requests a client sends again by itself when the server cannot answer now.
//!
//! In: a cluster, a policy of `kube`. Out: a client. Never: a second POST after a first that may have been stored: with a generated name
//! that would be a second Pod, or a second Job.

use http::{Method, Request, Response, StatusCode};
use kube::client::{Body, ClientBuilder, retry::RetryPolicy};
use tower::{
    BoxError,
    buffer::BufferLayer,
    retry::{Policy, RetryLayer},
};

/// Requests of one client that wait to be sent; further ones wait for a place.
const QUEUED_REQUESTS: usize = 1024;

pub fn client(mut cluster: kube::Config, policy: RetryPolicy) -> kube::Result<kube::Client> {
    cluster.default_retry = false;
    let retries = RetryLayer::new(CreatesOnce(policy));
    Ok(ClientBuilder::try_from(cluster)?.with_layer(&BufferLayer::new(QUEUED_REQUESTS)).with_layer(&retries).build())
}

#[derive(Clone)]
struct CreatesOnce(RetryPolicy);

impl<B> Policy<Request<Body>, Response<B>, BoxError> for CreatesOnce {
    type Future = tokio::time::Sleep;

    fn retry(&mut self, request: &mut Request<Body>, result: &mut Result<Response<B>, BoxError>) -> Option<Self::Future> {
        // Only 429 says that nothing was done.
        let was_not_begun = result.as_ref().is_ok_and(|response| response.status() == StatusCode::TOO_MANY_REQUESTS);
        if request.method() == Method::POST && !was_not_begun { None } else { self.0.retry(request, result) }
    }

    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        Policy::<_, Response<B>, _>::clone_request(&mut self.0, request)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_creation_is_sent_again_only_if_it_was_not_begun() {
        let rows =
            [("POST", 429, true), ("POST", 503, false), ("POST", 504, false), ("GET", 504, true), ("PUT", 503, true), ("GET", 500, false)];
        for (method, code, again) in rows {
            let mut request = Request::builder().method(method).body(Body::empty()).unwrap();
            let mut answer = Ok(Response::builder().status(code).body(()).unwrap());
            assert_eq!(CreatesOnce(RetryPolicy::default()).retry(&mut request, &mut answer).is_some(), again, "{method} {code}");
        }
    }
}
