//! One `grpc.health.v1.Health/Check` call to a container.
//!
//! In: host, port, service. Out: whether it serves. Never: TLS (the API says gRPC probes are plain text); a streaming call.
//!
//! The two messages have one field each, so they are written by hand: request `service = 1` (string), response `status = 1` (enum, 1 is
//! SERVING).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request, rt::Executor};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode;
use tokio::task::JoinSet;

use super::http::Purpose;
use super::{Answered, Failure, authority, tcp};
use crate::limits::{GRPC_CONNECT_RETRY, PROBE_BODY_BYTES};

/// Length prefix of a gRPC message: a flag byte and four bytes of length.
const PREFIX_BYTES: usize = 5;
/// Names of `HealthCheckResponse.ServingStatus`, by number.
const STATUSES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
/// Names of gRPC's own status codes, by number, as upstream's client writes them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const UNIMPLEMENTED: usize = 12;

/// For tasks that end with the probe. Left alone they wait until the container has read all that is for it, which it need never do.
#[derive(Clone)]
struct Scoped(Weak<Mutex<JoinSet<()>>>);

impl<F: Future + Send + 'static> Executor<F> for Scoped {
    fn execute(&self, task: F) {
        if let Some(tasks) = self.0.upgrade() {
            tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn(async { drop(task.await) });
        }
    }
}

/// Success when the service is SERVING. `connected` becomes true on the way; until then it tries again, without end: the caller limits the
/// time.
pub async fn check(host: &str, port: u16, service: &str, connected: &AtomicBool) -> Answered {
    let place = authority(host, port);
    let stream = loop {
        match tcp::connect(host, port).await {
            Ok(stream) => break stream,
            Err(broken @ Failure::Broken(_)) => return Err(broken),
            Err(Failure::Answered(_)) => tokio::time::sleep(GRPC_CONNECT_RETRY).await,
        }
    };
    connected.store(true, Ordering::Relaxed);
    let answered = |error: &dyn std::fmt::Display| Failure::Answered(format!("error: health rpc probe failed: {error}"));
    let tasks = Arc::default();
    let executor = Scoped(Arc::downgrade(&tasks));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(executor.clone(), TokioIo::new(stream)).await.map_err(|error| answered(&error))?;
    executor.execute(connection);
    let request = Request::post(format!("http://{place}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", Purpose::Probe.agent())
        .body(Full::new(request(service)))
        .map_err(|error| Failure::Broken(error.to_string()))?;
    let response = sender.send_request(request).await.map_err(|error| answered(&error))?;
    let headers = response.headers().clone();
    let collected = Limited::new(response.into_body(), PROBE_BODY_BYTES).collect().await.map_err(|error| answered(&error))?;
    // An answer without a message has its status among the headers.
    let ended = collected.trailers().and_then(outcome).or_else(|| outcome(&headers));
    match ended {
        Some((0, _)) => {}
        Some((UNIMPLEMENTED, why)) => {
            let text = "error: this server does not implement the grpc health protocol (grpc.health.v1.Health)";
            return Err(Failure::Answered(format!("{text}: {why}")));
        }
        Some((code, why)) => {
            let name = CODES.get(code).map_or_else(|| format!("Code({code})"), |name| (*name).to_owned());
            return Err(answered(&format!("rpc error: code = {name} desc = {why}")));
        }
        None => return Err(answered(&"no status")),
    }
    match status(&collected.to_bytes()) {
        Some(1) => Ok("service healthy".into()),
        Some(number) => {
            let name = usize::try_from(number).ok().and_then(|number| STATUSES.get(number)).copied().unwrap_or("UNKNOWN");
            Err(Failure::Answered(format!("service unhealthy (responded with {name:?})")))
        }
        None => Err(answered(&"unreadable response")),
    }
}

/// Status code and message of a call.
fn outcome(headers: &HeaderMap) -> Option<(usize, String)> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
    let message = headers.get("grpc-message").map(|text| percent_decode(text.as_bytes()).decode_utf8_lossy().into_owned());
    Some((code, message.unwrap_or_default()))
}

/// A length-prefixed `HealthCheckRequest`.
fn request(service: &str) -> Bytes {
    let mut message = BytesMut::new();
    if !service.is_empty() {
        message.extend_from_slice(&[0x0a]);
        let mut length = service.len();
        while length >= 0x80 {
            message.extend_from_slice(&[length as u8 | 0x80]);
            length >>= 7;
        }
        message.extend_from_slice(&[length as u8]);
        message.extend_from_slice(service.as_bytes());
    }
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    framed.extend_from_slice(&[0]);
    framed.extend_from_slice(&u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes());
    framed.extend_from_slice(&message);
    framed.freeze()
}

/// The status in a length-prefixed `HealthCheckResponse`; 0 when the field is left out, as protobuf does with zeros.
fn status(framed: &[u8]) -> Option<u64> {
    let message = framed.get(PREFIX_BYTES..).filter(|_| framed[0] == 0)?;
    match message {
        [] => Some(0),
        [0x08, value, ..] if *value < 0x80 => Some(u64::from(*value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use hyper::header::{HeaderName, HeaderValue};
    use hyper_util::rt::TokioExecutor;

    use super::*;

    #[tokio::test]
    async fn an_answer_without_end_is_not_read() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let endless = hyper::service::service_fn(|_| async {
                let frames = futures::stream::repeat_with(|| Ok::<_, std::io::Error>(hyper::body::Frame::data(Bytes::from(vec![0; 1024]))));
                Ok::<_, std::io::Error>(hyper::Response::new(http_body_util::StreamBody::new(frames)))
            });
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, endless).await
        });
        let answered = check("127.0.0.1", port, "", &AtomicBool::new(false)).await;
        assert!(matches!(&answered, Err(Failure::Answered(why)) if why.contains("length limit")), "{answered:?}");
    }

    #[test]
    fn outcomes() {
        let headers = |entries: &[(&'static str, &'static str)]| -> HeaderMap {
            entries.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
        };
        let cases = [
            (vec![], None),
            (vec![("grpc-status", "0")], Some((0, ""))),
            (vec![("grpc-status", "5"), ("grpc-message", "unknown service")], Some((5, "unknown service"))),
            (vec![("grpc-status", "2"), ("grpc-message", "50%25 %C3%A9")], Some((2, "50% é"))),
        ];
        for (entries, wanted) in cases {
            assert_eq!(outcome(&headers(&entries)), wanted.map(|(code, text)| (code, text.to_owned())), "{entries:?}");
        }
    }

    #[test]
    fn messages() {
        assert_eq!(request("").as_ref(), [0, 0, 0, 0, 0]);
        assert_eq!(request("ab").as_ref(), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        let long = request(&"x".repeat(200));
        assert_eq!(long[..8], [0, 0, 0, 0, 203, 0x0a, 0xc8, 1]);
        let cases: [(&[u8], Option<u64>); 5] = [
            (&[0, 0, 0, 0, 0], Some(0)),
            (&[0, 0, 0, 0, 2, 8, 1], Some(1)),
            (&[0, 0, 0, 0, 2, 8, 2], Some(2)),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[0, 0], None),
        ];
        for (bytes, wanted) in cases {
            assert_eq!(status(bytes), wanted, "{bytes:?}");
        }
    }
}
