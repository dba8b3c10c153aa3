//! The members of an etcd cluster: one is used until it fails, then the next.
//!
//! In: requests. Out: answers, or a failure that says whether the request may have reached a member. Never: tries a request twice by itself
//! that is not a read.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::uri::PathAndQuery;
use piecework_telemetry::{append_sources, format_error_chain};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::options::{
    ATTEMPT_TIMEOUT, CONNECT_TIMEOUT, EtcdOptions, FIRST_PAUSE, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, LONGEST_PAUSE, MESSAGE_BYTES,
    PAGE_BYTES,
};
use super::proto::{self, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::error::Error;

/// etcd's words for a revision that is gone.
const COMPACTED: &str = "required revision has been compacted";
/// And for one that it has not given out, or not since it was set back.
const FUTURE: &str = "required revision is a future revision";

/// Why one member gave no answer.
#[derive(Debug)]
pub(super) enum Failed {
    /// Nobody took the request.
    NotSent(String),
    /// The request may have been carried out.
    Unknown(String),
    /// The revision asked for is gone.
    Compacted,
    /// Another try would end alike.
    Refused(Error),
}

pub(super) struct Endpoints {
    channels: Vec<Channel>,
    names: String,
    current: AtomicUsize,
    has_certificate: bool,
    /// Most bytes of one answer of a watch.
    watch_bytes: usize,
    /// Why nothing may be sent any more.
    given_up: OnceLock<String>,
}

/// `http` without certificates is for members on this machine; everything else has TLS.
fn endpoint(url: &str, options: &EtcdOptions) -> Result<Endpoint, Error> {
    let wrong = |why: &str| Error::InvalidOptions(format!("etcd endpoint {url:?}: {why}"));
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| wrong("is not a URL like https://10.0.0.1:2379"))?;
    let (scheme, host) = (endpoint.uri().scheme_str().unwrap_or_default().to_owned(), endpoint.uri().host().unwrap_or_default().to_owned());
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
            let loopback = host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
            if loopback { Ok(endpoint) } else { Err(wrong("http is allowed on loopback only: use https")) }
        }
        "https" => {
            let ca = options.tls.ca.as_ref().ok_or_else(|| wrong("https needs the CA certificate of etcd (--etcd-ca)"))?;
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
            if let Some((certificate, key)) = &options.tls.client {
                tls = tls.identity(Identity::from_pem(certificate, key));
            }
            endpoint.tls_config(tls).map_err(|error| wrong(&format_error_chain(&error)))
        }
        _ => Err(wrong("must begin with https:// (or http:// on loopback)")),
    }
}

fn failed(status: &Status) -> Failed {
    let message = append_sources(status.message().to_owned(), std::error::Error::source(status));
    if message.contains(COMPACTED) || message.contains(FUTURE) {
        return Failed::Compacted;
    }
    match status.code() {
        Code::ResourceExhausted if message.contains("too many requests") => Failed::NotSent(message),
        // A member that is still joining; from etcd 3.6 on with this code.
        Code::FailedPrecondition if message.contains("not supported for learner") => Failed::NotSent(message),
        Code::ResourceExhausted if message.contains("larger than max") => Failed::Refused(Error::TooLarge(message)),
        Code::InvalidArgument | Code::OutOfRange if message.contains("too large") => Failed::Refused(Error::TooLarge(message)),
        Code::InvalidArgument
        | Code::OutOfRange
        | Code::FailedPrecondition
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::Unimplemented => Failed::Refused(Error::Backend(format!("etcd: {message}"))),
        _ => {
            let mut source = std::error::Error::source(status);
            while let Some(cause) = source {
                if cause.is::<tonic::ConnectError>() {
                    return Failed::NotSent(message);
                }
                source = cause.source();
            }
            Failed::Unknown(message)
        }
    }
}

/// A member that has lost its cluster says so instead of answering from what it had.
fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Grows from try to try.
#[derive(Debug)]
pub(super) struct Pause(Duration);

impl Pause {
    pub(super) fn new() -> Self {
        Pause(FIRST_PAUSE)
    }

    pub(super) async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(LONGEST_PAUSE);
    }
}

impl Endpoints {
    pub(super) fn new(options: &EtcdOptions) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::InvalidOptions("no etcd endpoint is named".into()));
        }
        let channels = options.endpoints.iter().map(|url| Ok(endpoint(url, options)?.connect_lazy())).collect::<Result<Vec<_>, Error>>()?;
        let (names, has_certificate) = (options.endpoints.join(","), options.tls.client.is_some());
        let watch_bytes = options.history_bytes.clamp(PAGE_BYTES, MESSAGE_BYTES);
        Ok(Endpoints { channels, watch_bytes, names, current: AtomicUsize::new(0), has_certificate, given_up: OnceLock::new() })
    }

    /// Every further call fails with these words.
    pub(super) fn give_up(&self, why: String) {
        self.given_up.get_or_init(|| why);
    }

    /// For messages.
    pub(super) fn names(&self) -> &str {
        &self.names
    }

    pub(super) fn len(&self) -> usize {
        self.channels.len()
    }

    fn member(&self) -> (usize, Grpc<Channel>) {
        let number = self.current.load(Ordering::Relaxed) % self.channels.len();
        let grpc = Grpc::new(self.channels[number].clone()).max_decoding_message_size(MESSAGE_BYTES);
        (number, grpc)
    }

    /// Uses the next member from now on, unless somebody has moved on already.
    pub(super) fn leave(&self, number: usize) {
        let next = (number + 1) % self.channels.len();
        let _ = self.current.compare_exchange(number, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// One try at the present member; a member that fails is left.
    pub(super) async fn call<Q, A>(&self, path: &'static str, message: Q) -> Result<A, Failed>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        if let Some(why) = self.given_up.get() {
            return Err(Failed::Refused(Error::Unavailable(why.clone())));
        }
        let (number, mut grpc) = self.member();
        let attempt = async {
            grpc.ready().await.map_err(|error| Failed::NotSent(format_error_chain(&error)))?;
            let answer = grpc.unary(request(message), PathAndQuery::from_static(path), ProstCodec::<Q, A>::default()).await;
            answer.map(tonic::Response::into_inner).map_err(|status| failed(&status))
        };
        let outcome = timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or_else(|_| Err(Failed::Unknown("no answer in time".into())));
        if let Err(Failed::NotSent(_) | Failed::Unknown(_)) = &outcome {
            self.leave(number);
        }
        outcome
    }

    /// Tries a read until somebody answers or `deadline` has passed. None: the revision asked for is gone.
    pub(super) async fn read<Q, A>(&self, path: &'static str, message: Q, deadline: Duration) -> Result<Option<A>, Error>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let begun = Instant::now();
        let mut pause = Pause::new();
        let mut tries = 0;
        loop {
            match self.call(path, message.clone()).await {
                Ok(answer) => return Ok(Some(answer)),
                Err(Failed::Compacted) => return Ok(None),
                Err(Failed::Refused(error)) => return Err(error),
                Err(Failed::NotSent(why) | Failed::Unknown(why)) if begun.elapsed() >= deadline => {
                    let hung_up = self.has_certificate && ["connection closed", "broken pipe"].iter().any(|words| why.contains(words));
                    let hint = if hung_up { " (has --etcd-cert expired? etcd says why it refuses one only in its own log)" } else { "" };
                    return Err(Error::Unavailable(format!("etcd at {}: {why}{hint}", self.names)));
                }
                Err(_) => {
                    tries += 1;
                    if tries % self.channels.len() == 0 {
                        pause.wait().await;
                    }
                }
            }
        }
    }

    /// Opens a watch at the present member. Out: its number (to leave it) and the answers.
    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Result<(usize, Streaming<WatchResponse>), Failed> {
        let (number, grpc) = self.member();
        let mut grpc = grpc.max_decoding_message_size(self.watch_bytes);
        // The request stream stays open: closing it would end the watch.
        let requests = tokio_stream::once(WatchRequest { create_request: Some(create) }).chain(tokio_stream::pending());
        let attempt = async {
            grpc.ready().await.map_err(|error| Failed::NotSent(format_error_chain(&error)))?;
            let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
            let answers = grpc.streaming(request(requests), PathAndQuery::from_static(proto::WATCH), codec).await;
            answers.map(tonic::Response::into_inner).map_err(|status| failed(&status))
        };
        let outcome = timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or_else(|_| Err(Failed::Unknown("no answer in time".into())));
        match outcome {
            Ok(answers) => Ok((number, answers)),
            Err(failure) => {
                self.leave(number);
                Err(failure)
            }
        }
    }
}

/// A stream that ended with this.
pub(super) fn ended(status: &Status) -> Failed {
    failed(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        // (endpoint, whether a CA is given, words of the refusal)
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
        for (url, ca, refused) in rows {
            let mut options = EtcdOptions::new(vec![url.into()], "test".into());
            options.tls.ca = ca.then(String::new);
            match (endpoint(url, &options), refused) {
                (Ok(_), None) => {}
                (Err(error), Some(words)) => assert!(error.to_string().contains(words), "{url}: {error}"),
                (outcome, _) => panic!("{url}: {:?}", outcome.map(drop)),
            }
        }
    }

    #[test]
    fn failures_say_what_may_have_happened() {
        // (status, what it means)
        type Row = (Status, fn(&Failed) -> bool);
        let rows: [Row; 8] = [
            (Status::failed_precondition("etcdserver: rpc not supported for learner"), |failed| matches!(failed, Failed::NotSent(_))),
            (Status::resource_exhausted("grpc: received message larger than max (2 vs. 1)"), |failed| {
                matches!(failed, Failed::Refused(Error::TooLarge(_)))
            }),
            (Status::unavailable("etcdserver: leader changed"), |failed| matches!(failed, Failed::Unknown(_))),
            (Status::resource_exhausted("etcdserver: too many requests"), |failed| matches!(failed, Failed::NotSent(_))),
            (Status::resource_exhausted("etcdserver: mvcc: database space exceeded"), |failed| {
                matches!(failed, Failed::Refused(Error::Backend(_)))
            }),
            (Status::invalid_argument("etcdserver: request is too large"), |failed| matches!(failed, Failed::Refused(Error::TooLarge(_)))),
            (Status::out_of_range("etcdserver: mvcc: required revision has been compacted"), |failed| matches!(failed, Failed::Compacted)),
            (Status::unknown("h2 protocol error"), |failed| matches!(failed, Failed::Unknown(_))),
        ];
        for (status, holds) in rows {
            assert!(holds(&failed(&status)), "{status}");
        }
    }
}
