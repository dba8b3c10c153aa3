//! A retry policy that does not duplicate creates.
//!
//! A POST that may have been applied is not retried, because with `generateName` that would create
//! a second Pod or Job.

use http::{Method, Request, Response, StatusCode};
use kube::client::{Body, retry::RetryPolicy};
use tower::{
    BoxError,
    retry::{Policy, Retry},
};

/// Builds a client that retries according to `policy`, but retries a POST only after a 429.
pub fn build_client(config: kube::Config, policy: RetryPolicy) -> anyhow::Result<kube::Client> {
    let client = super::transport::build_client(config)?;
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        // The outer client unwraps a boxed `kube::Error`.
        async move { client.send(request).await.map_err(BoxError::from) }
    });
    Ok(kube::Client::new(Retry::new(SafeRetryPolicy(policy), service), namespace))
}

#[derive(Clone)]
struct SafeRetryPolicy(RetryPolicy);

impl<B> Policy<Request<Body>, Response<B>, BoxError> for SafeRetryPolicy {
    type Future = tokio::time::Sleep;

    fn retry(
        &mut self,
        request: &mut Request<Body>,
        result: &mut Result<Response<B>, BoxError>,
    ) -> Option<Self::Future> {
        // Only 429 guarantees that the request had no effect.
        let was_throttled = result
            .as_ref()
            .is_ok_and(|response| response.status() == StatusCode::TOO_MANY_REQUESTS);
        if request.method() == Method::POST && !was_throttled {
            None
        } else {
            self.0.retry(request, result)
        }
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
    async fn retries_post_only_after_429() {
        let rows = [
            ("POST", 429, true),
            ("POST", 503, false),
            ("POST", 504, false),
            ("GET", 504, true),
            ("PUT", 503, true),
            ("GET", 500, false),
        ];
        for (method, code, should_retry) in rows {
            let mut request = Request::builder().method(method).body(Body::empty()).unwrap();
            let mut response = Ok(Response::builder().status(code).body(()).unwrap());
            assert_eq!(
                SafeRetryPolicy(RetryPolicy::default())
                    .retry(&mut request, &mut response)
                    .is_some(),
                should_retry,
                "{method} {code}"
            );
        }
    }
}
