//! A client of an API server that serves others, too: so many requests at a time, and none that waits for ever.
//!
//! In: a client of that server. Out: one that goes through it. Never: a limit on a watch that has begun; another request than it was given.

use std::{sync::Arc, time::Duration};

use http::{Request, Response};
use kube::{Client, client::Body};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tower::BoxError;

/// Requests under way at one time. By default upstream lets 300 of one user wait and refuses more; then this user's watches, and its Lease,
/// would be refused as well.
pub const REQUESTS_AT_ONCE: usize = 100;
/// How long the server may take for its whole answer; upstream gives up after 60 s. A server whose machine is lost says nothing more, and
/// a Job that waits for it would never be looked at again.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
/// How often the server is asked whether it still knows who asks.
pub const CREDENTIAL_CHECK_PERIOD: Duration = Duration::from_secs(60);
/// So many times in a row it must say no: a token that is read from a file is read again meanwhile.
pub const CREDENTIAL_REFUSALS: u32 = 3;

pub fn considerate(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let places = Arc::new(Semaphore::new(REQUESTS_AT_ONCE));
    let service = tower::service_fn(move |request: Request<Body>| {
        let (client, places) = (client.clone(), Arc::clone(&places));
        async move {
            // A watch that waited behind thousands of creations would count as failed, and would then wait again.
            let place = if is_watch(&request) { None } else { Some(places.acquire_owned().await?) };
            let answer = async {
                let (head, body) = client.send(request).await?.into_parts();
                let body = if place.is_some() { Body::from(body.collect_bytes().await?) } else { body };
                Ok::<_, kube::Error>(Response::from_parts(head, body))
            };
            match timeout(ANSWER_TIMEOUT, answer).await {
                Ok(answer) => answer.map_err(BoxError::from),
                Err(_) => Err(BoxError::from(format!("no answer after {} s", ANSWER_TIMEOUT.as_secs()))),
            }
        }
    });
    Client::new(service, namespace)
}

/// Comes back when the server has stopped accepting the client's credentials. Some of a plugin's are never asked for again.
pub async fn unauthorized(client: &Client) {
    let mut refusals = 0;
    while refusals < CREDENTIAL_REFUSALS {
        sleep(CREDENTIAL_CHECK_PERIOD).await;
        match timeout(ANSWER_TIMEOUT, client.apiserver_version()).await {
            Ok(Err(kube::Error::Api(status))) if status.code == 401 => refusals += 1,
            _ => refusals = 0,
        }
    }
}

/// Whether its answer goes on for as long as the server likes.
pub fn is_watch(request: &Request<Body>) -> bool {
    request.uri().query().is_some_and(|query| query.split('&').any(|parameter| parameter.starts_with("watch=")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::convert::Infallible;

    use crate::Api;
    use bytes::Bytes;
    use futures::future::join_all;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;
    use crate::{
        fake_server::{FakeServer, Fault},
        metadata_only::create,
        patch::is_transient,
    };

    /// One request more than may be under way, and the server answers none but the last that it gets.
    #[tokio::test(start_paused = true)]
    async fn the_next_one_gets_the_place_of_a_lost_one() {
        let server = FakeServer::default();
        (0..REQUESTS_AT_ONCE).for_each(|_| server.fail_next("create", Fault::Hang));
        let api: Api<Pod> = Api::namespaced(considerate(server.client()), "ns");
        let pod: Pod = piecework_codec::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}})).unwrap();
        let (api, pod, begun) = (&api, &pod, Instant::now());
        let requests = (0..=REQUESTS_AT_ONCE).map(|_| async move {
            let answer = create(api, "tester", pod).await;
            (answer, begun.elapsed())
        });
        let (created, lost): (Vec<_>, Vec<_>) = join_all(requests).await.into_iter().partition(|(answer, _)| answer.is_ok());
        assert_eq!((created.len(), lost.len()), (1, REQUESTS_AT_ONCE));
        assert!(created[0].1 >= ANSWER_TIMEOUT, "it had to wait: {:?}", created[0].1);
        assert!(lost.iter().all(|(answer, _)| answer.as_ref().is_err_and(is_transient)), "they are tried again");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_breaks_off_silently_ends() {
        let silent = || StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Infallible>>());
        let server = tower::service_fn(move |_: Request<Body>| async move { Ok::<_, Infallible>(Response::new(silent())) });
        let api: Api<Pod> = Api::namespaced(considerate(Client::new(server, "ns")), "ns");
        assert!(is_transient(&timeout(2 * ANSWER_TIMEOUT, api.get("p")).await.unwrap().unwrap_err()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_refusals_of_credentials_count() {
        let mut codes = [401, 401, 503, 401, 401, 401].into_iter();
        let server = tower::service_fn(move |_: Request<Body>| {
            std::future::ready(Response::builder().status(codes.next().unwrap()).body(Body::empty()))
        });
        let begun = Instant::now();
        unauthorized(&Client::new(server, "ns")).await;
        assert_eq!(begun.elapsed(), 6 * CREDENTIAL_CHECK_PERIOD);
    }
}
