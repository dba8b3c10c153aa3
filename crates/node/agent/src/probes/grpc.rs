//! gRPC probes: one plaintext `grpc.health.v1.Health/Check` call.
//!
//! The container is untrusted, so the response is limited to [`PROBE_BODY_BYTES`] and no task
//! outlives the probe. Failure messages match the kubelet's.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, Response, Uri,
    body::{Frame, Incoming},
    header::{HeaderMap, HeaderValue, USER_AGENT},
    rt::Executor,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::{Code, Status, body::Body};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::{HandlerError, HandlerResult, format_authority, http::HandlerPurpose, tcp};
use crate::limits::{GRPC_CONNECT_RETRY, PROBE_BODY_BYTES};

/// The response headers and trailers that a health check needs. Containers are untrusted, so
/// nothing else reaches the gRPC client.
const ALLOWED_HEADERS: [&str; 4] = ["content-type", "grpc-encoding", "grpc-message", "grpc-status"];

/// An executor whose tasks are aborted with the probe. Otherwise they could wait forever for the
/// container to read pending data.
#[derive(Clone)]
struct ScopedExecutor(Weak<Mutex<JoinSet<()>>>);

impl<F: Future + Send + 'static> Executor<F> for ScopedExecutor {
    fn execute(&self, task: F) {
        if let Some(tasks) = self.0.upgrade() {
            tasks.lock().spawn(async { drop(task.await) });
        }
    }
}

/// Checks that `service` is SERVING. Connecting is retried indefinitely, so the caller must apply a
/// timeout; `connected` is set once it succeeds.
///
/// # Errors
///
/// Fails if the RPC fails or reports another status.
pub async fn check(host: &str, port: u16, service: &str, connected: &AtomicBool) -> HandlerResult {
    let stream = loop {
        match tcp::connect(host, port).await {
            Ok(stream) => break stream,
            Err(internal @ HandlerError::Internal(_)) => return Err(internal),
            Err(HandlerError::Unhealthy(_)) => tokio::time::sleep(GRPC_CONNECT_RETRY).await,
        }
    };
    connected.store(true, Ordering::Relaxed);
    let tasks = Arc::default();
    let executor = ScopedExecutor(Arc::downgrade(&tasks));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(executor.clone(), TokioIo::new(stream))
            .await
            .map_err(to_failure)?;
    executor.execute(connection);

    let origin = Uri::try_from(format!("http://{}", format_authority(host, port)))
        .map_err(|error| HandlerError::Internal(error.to_string()))?;
    let user_agent = HeaderValue::try_from(HandlerPurpose::Probe.user_agent())
        .map_err(|error| HandlerError::Internal(error.to_string()))?;
    let transport = tower::service_fn(move |mut request: Request<Body>| {
        request.headers_mut().insert(USER_AGENT, user_agent.clone());
        let response = sender.send_request(request);
        async move { response.await.map(sanitize_response) }
    });
    let mut client =
        HealthClient::with_origin(transport, origin).max_decoding_message_size(PROBE_BODY_BYTES);
    let response = client
        .check(HealthCheckRequest { service: service.to_owned() })
        .await
        .map_err(describe_status)?;
    match response.get_ref().status() {
        ServingStatus::Serving => Ok("service healthy".into()),
        status => Err(HandlerError::Unhealthy(format!(
            "service unhealthy (responded with {:?})",
            status.as_str_name()
        ))),
    }
}

fn filter_headers(headers: &HeaderMap) -> HeaderMap {
    let allowed = headers.iter().filter(|(name, _)| ALLOWED_HEADERS.contains(&name.as_str()));
    allowed.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Filters the headers and limits the whole body, since tonic limits only single messages.
fn sanitize_response(mut response: Response<Incoming>) -> Response<Body> {
    *response.headers_mut() = filter_headers(response.headers());
    response.map(|body| {
        Body::new(Limited::new(body, PROBE_BODY_BYTES).map_frame(
            |frame| match frame.into_trailers() {
                Ok(trailers) => Frame::trailers(filter_headers(&trailers)),
                Err(data) => data,
            },
        ))
    })
}

fn describe_status(status: Status) -> HandlerError {
    let message = status.message();
    match status.code() {
        Code::Unimplemented => HandlerError::Unhealthy(format!(
            "error: this server does not implement the grpc health protocol \
             (grpc.health.v1.Health): {message}"
        )),
        // The only error code that grpc-go spells differently.
        Code::Cancelled => to_failure(format!("rpc error: code = Canceled desc = {message}")),
        code => to_failure(format!("rpc error: code = {code:?} desc = {message}")),
    }
}

fn to_failure(error: impl std::fmt::Display) -> HandlerError {
    HandlerError::Unhealthy(format!("error: health rpc probe failed: {error}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use hyper::header::{HeaderMap, HeaderName};
    use hyper_util::rt::TokioExecutor;

    use super::*;

    #[tokio::test]
    async fn rejects_unbounded_response() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let endless = hyper::service::service_fn(|_| async {
                let frames = futures::stream::repeat_with(|| {
                    Ok::<_, std::io::Error>(hyper::body::Frame::data(Bytes::from(vec![0; 1024])))
                });
                Ok::<_, std::io::Error>(hyper::Response::new(http_body_util::StreamBody::new(
                    frames,
                )))
            });
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(stream, endless)
                .await
        });
        let result = check("127.0.0.1", port, "", &AtomicBool::new(false)).await;
        assert!(
            matches!(&result, Err(HandlerError::Unhealthy(message)) if message.contains("length limit")),
            "{result:?}"
        );
    }

    /// Probes a server that sends `body` and `trailers`, or a trailers-only response if `body` is
    /// empty.
    async fn probe(
        body: &'static [u8],
        trailers: &[(&'static str, &'static str)],
    ) -> HandlerResult {
        let trailers: HeaderMap = trailers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let trailers = trailers.clone();
            async move {
                assert_eq!(
                    request.into_body().collect().await?.to_bytes().as_ref(),
                    b"\0\0\0\0\x04\x0a\x02ab"
                );
                let mut response = Response::new(Body::empty());
                if body.is_empty() {
                    *response.headers_mut() = trailers;
                } else {
                    let frames = [Frame::data(Bytes::from(body)), Frame::trailers(trailers)]
                        .map(Ok::<_, Status>);
                    *response.body_mut() =
                        Body::new(http_body_util::StreamBody::new(futures::stream::iter(frames)));
                }
                Ok::<_, hyper::Error>(response)
            }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(stream, service)
                .await
        });
        check("127.0.0.1", port, "ab", &AtomicBool::new(false)).await
    }

    const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

    #[tokio::test]
    async fn reports_errors_like_the_kubelet() {
        for (code, message, expected) in [
            ("1", "stop", "rpc error: code = Canceled desc = stop"),
            ("2", "50%25 %C3%A9", "rpc error: code = Unknown desc = 50% é"),
            ("5", "unknown service", "rpc error: code = NotFound desc = unknown service"),
            ("12", "no", "(grpc.health.v1.Health): no"),
        ] {
            let failure =
                probe(&[], &[("grpc-status", code), ("grpc-message", message)]).await.unwrap_err();
            assert!(failure.message().ends_with(expected), "{failure:?}");
        }
    }

    #[tokio::test]
    async fn succeeds_only_when_serving() {
        let ok = [("grpc-status", "0")];
        assert_eq!(probe(SERVING, &ok).await.unwrap(), "service healthy");
        for (body, status) in
            [(&[0_u8, 0, 0, 0, 0][..], "UNKNOWN"), (&[0, 0, 0, 0, 2, 8, 2], "NOT_SERVING")]
        {
            assert_eq!(
                probe(body, &ok).await.unwrap_err().message(),
                format!("service unhealthy (responded with {status:?})")
            );
        }
        assert!(probe(&[1, 0, 0, 0, 2, 8, 1], &ok).await.is_err(), "compressed");
        assert!(probe(&[0, 0], &ok).await.is_err(), "truncated");
        assert!(probe(SERVING, &[("other", "0")]).await.is_err(), "no status");
    }

    #[test]
    fn drops_headers_that_are_not_needed() {
        let response =
            Response::builder().header("grpc-status", "0").header("x-trace", "1").body(()).unwrap();
        assert_eq!(filter_headers(response.headers()).keys().collect::<Vec<_>>(), ["grpc-status"]);
    }

    #[tokio::test]
    async fn reads_the_status_from_headers_or_trailers() {
        for body in [SERVING, &[]] {
            let failure = probe(body, &[("grpc-status", "5")]).await.unwrap_err();
            assert!(failure.message().contains("NotFound"), "{failure:?}");
        }
    }
}
