//! A gRPC client that fails over between the members of an etcd cluster.
//!
//! Errors distinguish requests that were not sent from those with an unknown outcome. Only
//! `Endpoints::read` retries, so its requests must be idempotent.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::uri::PathAndQuery;
use piecework_telemetry::{append_sources, format_error_chain};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    metadata::MetadataValue,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};
use tonic_prost::ProstCodec;

use super::{
    options::{
        ATTEMPT_TIMEOUT, CONNECT_TIMEOUT, EtcdOptions, INITIAL_BACKOFF, KEEP_ALIVE_INTERVAL,
        KEEP_ALIVE_TIMEOUT, MAX_BACKOFF, MAX_MESSAGE_BYTES, PAGE_BYTES,
    },
    proto::{self, WatchCreateRequest, WatchRequest, WatchResponse},
};
use crate::error::Error;

/// etcd's error message for a compacted revision.
const COMPACTED_MESSAGE: &str = "required revision has been compacted";
/// etcd's error message for a revision that it has not reached, for example after a restore.
const FUTURE_REVISION_MESSAGE: &str = "required revision is a future revision";

/// The failure of one request to one member.
#[derive(Debug)]
pub(super) enum CallError {
    /// The request was not accepted, so it is safe to retry.
    NotSent(String),
    /// The request may have been applied.
    Unknown(String),
    /// The requested revision is not available.
    Compacted,
    /// A permanent error that a retry would not fix.
    Rejected(Error),
}

/// One lazily connected channel per etcd member. Requests go to the current member until it fails.
pub(super) struct Endpoints {
    channels: Vec<Channel>,
    joined_urls: String,
    current_index: AtomicUsize,
    has_certificate: bool,
    /// The maximum size of a watch response.
    max_watch_bytes: usize,
    /// Once set, all calls fail with this message.
    disabled_reason: OnceLock<String>,
}

/// Parses an endpoint URL. TLS is required except on loopback.
fn parse_endpoint(url: &str, options: &EtcdOptions) -> Result<Endpoint, Error> {
    let invalid = |reason: &str| Error::InvalidOptions(format!("etcd endpoint {url:?}: {reason}"));
    let endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|_| invalid("is not a URL like https://10.0.0.1:2379"))?;
    let scheme = endpoint.uri().scheme_str().unwrap_or_default().to_owned();
    let host = endpoint.uri().host().unwrap_or_default().to_owned();
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .http2_adaptive_window(true)
        .tcp_nodelay(true);
    match &*scheme {
        "http" => {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let loopback = host == "localhost"
                || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
            if loopback {
                Ok(endpoint)
            } else {
                Err(invalid("http is allowed on loopback only: use https"))
            }
        }
        "https" => {
            let ca = options
                .tls
                .ca
                .as_ref()
                .ok_or_else(|| invalid("https needs the CA certificate of etcd (--etcd-ca)"))?;
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
            if let Some((certificate, key)) = &options.tls.client {
                tls = tls.identity(Identity::from_pem(certificate, key));
            }
            endpoint.tls_config(tls).map_err(|error| invalid(&format_error_chain(&error)))
        }
        _ => Err(invalid("must begin with https:// (or http:// on loopback)")),
    }
}

fn classify_status(status: &Status) -> CallError {
    let message = append_sources(status.message().to_owned(), std::error::Error::source(status));
    if message.contains(COMPACTED_MESSAGE) || message.contains(FUTURE_REVISION_MESSAGE) {
        return CallError::Compacted;
    }
    match status.code() {
        Code::ResourceExhausted if message.contains("too many requests") => {
            CallError::NotSent(message)
        }
        // The member is still joining. etcd 3.6 and later use this code.
        Code::FailedPrecondition if message.contains("not supported for learner") => {
            CallError::NotSent(message)
        }
        Code::ResourceExhausted if message.contains("larger than max") => {
            CallError::Rejected(Error::TooLarge(message))
        }
        Code::InvalidArgument | Code::OutOfRange if message.contains("too large") => {
            CallError::Rejected(Error::TooLarge(message))
        }
        Code::InvalidArgument if message.contains("too many operations") => {
            CallError::Rejected(Error::TooLarge(message))
        }
        Code::InvalidArgument
        | Code::OutOfRange
        | Code::FailedPrecondition
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::Unimplemented => CallError::Rejected(Error::Backend(format!("etcd: {message}"))),
        _ => {
            let mut source = std::error::Error::source(status);
            while let Some(cause) = source {
                if cause.is::<tonic::ConnectError>() {
                    return CallError::NotSent(message);
                }
                source = cause.source();
            }
            CallError::Unknown(message)
        }
    }
}

/// Builds a request that a member without a leader rejects, instead of serving stale data.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Exponential backoff between retries.
#[derive(Debug)]
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) fn new() -> Self {
        Backoff(INITIAL_BACKOFF)
    }

    pub(super) async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(MAX_BACKOFF);
    }
}

impl Endpoints {
    pub(super) fn new(options: &EtcdOptions) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::InvalidOptions("no etcd endpoints were specified".into()));
        }
        let channels = options
            .endpoints
            .iter()
            .map(|url| Ok(parse_endpoint(url, options)?.connect_lazy()))
            .collect::<Result<Vec<_>, Error>>()?;
        let joined_urls = options.endpoints.join(",");
        let has_certificate = options.tls.client.is_some();
        let max_watch_bytes = options.history_bytes.clamp(PAGE_BYTES, MAX_MESSAGE_BYTES);
        Ok(Endpoints {
            channels,
            max_watch_bytes,
            joined_urls,
            current_index: AtomicUsize::new(0),
            has_certificate,
            disabled_reason: OnceLock::new(),
        })
    }

    /// Makes all further calls fail with `reason`.
    pub(super) fn disable(&self, reason: String) {
        self.disabled_reason.get_or_init(|| reason);
    }

    /// Returns the comma-separated endpoint URLs for error messages.
    pub(super) fn names(&self) -> &str {
        &self.joined_urls
    }

    pub(super) fn len(&self) -> usize {
        self.channels.len()
    }

    fn current_member(&self) -> (usize, Grpc<Channel>) {
        let index = self.current_index.load(Ordering::Relaxed) % self.channels.len();
        let grpc =
            Grpc::new(self.channels[index].clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        (index, grpc)
    }

    /// Switches from member `index` to the next one, unless another task already has.
    pub(super) fn fail_over(&self, index: usize) {
        let next = (index + 1) % self.channels.len();
        let _ =
            self.current_index.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Sends one request to the current member, and fails over on a transient error.
    pub(super) async fn call<Q, A>(&self, path: &'static str, message: Q) -> Result<A, CallError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        if let Some(reason) = self.disabled_reason.get() {
            return Err(CallError::Rejected(Error::Unavailable(reason.clone())));
        }
        let (index, mut grpc) = self.current_member();
        let attempt = async {
            grpc.ready().await.map_err(|error| CallError::NotSent(format_error_chain(&error)))?;
            let response = grpc
                .unary(
                    require_leader(message),
                    PathAndQuery::from_static(path),
                    ProstCodec::<Q, A>::default(),
                )
                .await;
            response.map(tonic::Response::into_inner).map_err(|status| classify_status(&status))
        };
        let outcome = timeout(ATTEMPT_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(CallError::Unknown("request timed out".into())));
        if let Err(CallError::NotSent(_) | CallError::Unknown(_)) = &outcome {
            self.fail_over(index);
        }
        outcome
    }

    /// Retries an idempotent request until `deadline` has elapsed. Returns `None` if the requested
    /// revision is not available.
    pub(super) async fn read<Q, A>(
        &self,
        path: &'static str,
        message: Q,
        deadline: Duration,
    ) -> Result<Option<A>, Error>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let start = Instant::now();
        let mut backoff = Backoff::new();
        let mut attempts = 0;
        loop {
            match self.call(path, message.clone()).await {
                Ok(response) => return Ok(Some(response)),
                Err(CallError::Compacted) => return Ok(None),
                Err(CallError::Rejected(error)) => return Err(error),
                Err(CallError::NotSent(reason) | CallError::Unknown(reason))
                    if start.elapsed() >= deadline =>
                {
                    let connection_closed = self.has_certificate
                        && ["connection closed", "broken pipe"]
                            .iter()
                            .any(|fragment| reason.contains(fragment));
                    let hint = if connection_closed {
                        " (has --etcd-cert expired? check the etcd log for certificate errors)"
                    } else {
                        ""
                    };
                    return Err(Error::Unavailable(format!(
                        "etcd at {}: {reason}{hint}",
                        self.joined_urls
                    )));
                }
                Err(_) => {
                    attempts += 1;
                    if attempts % self.channels.len() == 0 {
                        backoff.wait().await;
                    }
                }
            }
        }
    }

    /// Opens a watch on the current member. Returns the member's index, for `fail_over`, and the
    /// response stream.
    pub(super) async fn watch(
        &self,
        create: WatchCreateRequest,
    ) -> Result<(usize, Streaming<WatchResponse>), CallError> {
        let (index, grpc) = self.current_member();
        let mut grpc = grpc.max_decoding_message_size(self.max_watch_bytes);
        // The request stream stays open: closing it would end the watch.
        let requests = tokio_stream::once(WatchRequest { create_request: Some(create) })
            .chain(tokio_stream::pending());
        let attempt = async {
            grpc.ready().await.map_err(|error| CallError::NotSent(format_error_chain(&error)))?;
            let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
            let responses = grpc
                .streaming(require_leader(requests), PathAndQuery::from_static(proto::WATCH), codec)
                .await;
            responses.map(tonic::Response::into_inner).map_err(|status| classify_status(&status))
        };
        let outcome = timeout(ATTEMPT_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(CallError::Unknown("request timed out".into())));
        match outcome {
            Ok(responses) => Ok((index, responses)),
            Err(failure) => {
                self.fail_over(index);
                Err(failure)
            }
        }
    }
}

/// Classifies the status that ended a watch stream.
pub(super) fn classify_stream_error(status: &Status) -> CallError {
    classify_status(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_endpoints() {
        // (endpoint, whether a CA is set, expected error)
        let rows = [
            ("http://127.0.0.1:2379", false, None),
            ("http://[::1]:2379", false, None),
            ("http://localhost:2379", false, None),
            ("http://10.0.0.1:2379", false, Some("loopback only")),
            ("https://10.0.0.1:2379", false, Some("--etcd-ca")),
            ("127.0.0.1:2379", false, Some("must begin with https://")),
            ("ftp://127.0.0.1:2379", false, Some("must begin with https://")),
            ("http://exa mple", false, Some("is not a URL")),
        ];
        for (url, ca, expected_error) in rows {
            let mut options = EtcdOptions::new(vec![url.into()], "test".into());
            options.tls.ca = ca.then(String::new);
            match (parse_endpoint(url, &options), expected_error) {
                (Ok(_), None) => {}
                (Err(error), Some(fragment)) => {
                    assert!(error.to_string().contains(fragment), "{url}: {error}")
                }
                (outcome, _) => panic!("{url}: {:?}", outcome.map(drop)),
            }
        }
    }

    #[test]
    fn classifies_grpc_statuses() {
        // (status, expected classification)
        type Row = (Status, fn(&CallError) -> bool);
        let rows: [Row; 8] = [
            (Status::failed_precondition("etcdserver: rpc not supported for learner"), |error| {
                matches!(error, CallError::NotSent(_))
            }),
            (
                Status::resource_exhausted("grpc: received message larger than max (2 vs. 1)"),
                |error| matches!(error, CallError::Rejected(Error::TooLarge(_))),
            ),
            (Status::unavailable("etcdserver: leader changed"), |error| {
                matches!(error, CallError::Unknown(_))
            }),
            (Status::resource_exhausted("etcdserver: too many requests"), |error| {
                matches!(error, CallError::NotSent(_))
            }),
            (Status::resource_exhausted("etcdserver: mvcc: database space exceeded"), |error| {
                matches!(error, CallError::Rejected(Error::Backend(_)))
            }),
            (Status::invalid_argument("etcdserver: request is too large"), |error| {
                matches!(error, CallError::Rejected(Error::TooLarge(_)))
            }),
            (
                Status::out_of_range("etcdserver: mvcc: required revision has been compacted"),
                |error| matches!(error, CallError::Compacted),
            ),
            (Status::unknown("h2 protocol error"), |error| matches!(error, CallError::Unknown(_))),
        ];
        for (status, is_expected) in rows {
            assert!(is_expected(&classify_status(&status)), "{status}");
        }
    }
}
