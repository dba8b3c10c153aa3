//! Concurrency limits, timeouts and credential checks for clients of a shared API server.

use std::{sync::Arc, time::Duration};

use http::{Request, Response};
use kube::{Client, client::Body};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tower::BoxError;

/// Maximum in-flight requests. By default upstream queues 300 per user and rejects the rest,
/// including watches and Lease renewals.
pub const MAX_IN_FLIGHT_REQUESTS: usize = 100;
/// Timeout for a complete response, above upstream's own 60 s. Without it, a dead host would block
/// a Job's sync forever.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// How often the credentials are checked.
pub const CREDENTIAL_CHECK_PERIOD: Duration = Duration::from_secs(60);
/// Consecutive 401 responses after which credentials count as invalid. This leaves time for a token
/// file to be reloaded.
pub const MAX_CREDENTIAL_FAILURES: u32 = 3;

/// Wraps `client` with [`MAX_IN_FLIGHT_REQUESTS`] and [`RESPONSE_TIMEOUT`]. For watches, only the
/// response headers have a timeout.
pub fn with_limits(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT_REQUESTS));
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let permits = Arc::clone(&permits);
        async move {
            // Watches bypass the limit, or they could repeatedly time out behind thousands of
            // creates.
            let permit =
                if is_watch(&request) { None } else { Some(permits.acquire_owned().await?) };
            let response = async {
                let (head, body) = client.send(request).await?.into_parts();
                let body =
                    if permit.is_some() { Body::from(body.collect_bytes().await?) } else { body };
                Ok::<_, kube::Error>(Response::from_parts(head, body))
            };
            match timeout(RESPONSE_TIMEOUT, response).await {
                Ok(response) => response.map_err(BoxError::from),
                Err(_) => Err(BoxError::from(format!(
                    "request timed out after {}s",
                    RESPONSE_TIMEOUT.as_secs()
                ))),
            }
        }
    });
    Client::new(service, namespace)
}

/// Waits until the server persistently rejects the client's credentials. Some credentials from exec
/// plugins are never refreshed.
pub async fn wait_until_unauthorized(client: &Client) {
    let mut failures = 0;
    while failures < MAX_CREDENTIAL_FAILURES {
        sleep(CREDENTIAL_CHECK_PERIOD).await;
        match timeout(RESPONSE_TIMEOUT, client.apiserver_version()).await {
            Ok(Err(kube::Error::Api(status))) if status.code == 401 => failures += 1,
            _ => failures = 0,
        }
    }
}

/// Returns `true` for a watch request.
pub fn is_watch(request: &Request<Body>) -> bool {
    request
        .uri()
        .query()
        .is_some_and(|query| query.split('&').any(|parameter| parameter.starts_with("watch=")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use futures::future::join_all;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;
    use crate::{
        Api,
        fake_server::{FakeServer, Fault},
        metadata_only::create,
        patch::is_transient,
    };

    /// Sends one request more than the limit, and all but the last one hang.
    #[tokio::test(start_paused = true)]
    async fn timeout_releases_permit() {
        let server = FakeServer::default();
        (0..MAX_IN_FLIGHT_REQUESTS).for_each(|_| server.fail_next("create", Fault::Hang));
        let api: Api<Pod> = Api::namespaced(with_limits(server.client()), "ns");
        let pod: Pod =
            piecework_codec::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}}))
                .unwrap();
        let api = &api;
        let pod = &pod;
        let start = Instant::now();
        let requests = (0..=MAX_IN_FLIGHT_REQUESTS).map(|_| async move {
            let response = create(api, "tester", pod).await;
            (response, start.elapsed())
        });
        let (created, lost): (Vec<_>, Vec<_>) =
            join_all(requests).await.into_iter().partition(|(response, _)| response.is_ok());
        assert_eq!((created.len(), lost.len()), (1, MAX_IN_FLIGHT_REQUESTS));
        assert!(
            created[0].1 >= RESPONSE_TIMEOUT,
            "the request should have been queued: {:?}",
            created[0].1
        );
        assert!(
            lost.iter().all(|(response, _)| response.as_ref().is_err_and(is_transient)),
            "timeouts should be retryable"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_response_body_times_out() {
        let silent = || StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, !>>());
        let server = tower::service_fn(move |_: Request<Body>| async move {
            Ok::<_, !>(Response::new(silent()))
        });
        let api: Api<Pod> = Api::namespaced(with_limits(Client::new(server, "ns")), "ns");
        assert!(is_transient(
            &timeout(2 * RESPONSE_TIMEOUT, api.get("p")).await.unwrap().unwrap_err()
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn counts_only_consecutive_unauthorized_responses() {
        let mut codes = [401, 401, 503, 401, 401, 401].into_iter();
        let server = tower::service_fn(move |_: Request<Body>| {
            std::future::ready(
                Response::builder().status(codes.next().unwrap()).body(Body::empty()),
            )
        });
        let start = Instant::now();
        wait_until_unauthorized(&Client::new(server, "ns")).await;
        assert_eq!(start.elapsed(), 6 * CREDENTIAL_CHECK_PERIOD);
    }
}
