//! Builds the clients of commands that a user waits for.

use std::{sync::Arc, time::Duration};

use http::Request;
use http_body_util::BodyExt;
use kube::client::{Body, retry::RetryPolicy};
use parking_lot::Mutex;
use piecework_client::untyped::describe_request_error;
use tokio::time::Instant;
use tower::BoxError;

use super::{
    print_note, retry,
    silence::{Peer, Watchdog},
    transport,
};

/// The number of retries while the server is busy, as in kubectl.
const BUSY_RETRIES: u32 = 10;
/// The initial and maximum retry delay if the server sends no `Retry-After`.
const BUSY_BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// Longer than the [`Watchdog`]'s deadline, which a caller that reconnects would otherwise restart.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A request that has gone unanswered for this long may have used a dead connection.
const SUSPICIOUS_SILENCE: Duration = Duration::from_secs(20);

/// Builds a client that gives up quickly and names the server in connection errors. kube's default
/// policy suits controllers and retries silently for minutes.
pub fn connect(config: kube::Config) -> anyhow::Result<kube::Client> {
    connect_to_process(config, None)
}

/// Like [`connect`], but can tell the user if the server's process is stopped.
pub fn connect_to_process(
    mut config: kube::Config,
    pid: Option<i32>,
) -> anyhow::Result<kube::Client> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    let url = config.cluster_url.clone();
    let peer = Peer { url: url.to_string().trim_end_matches('/').into(), pid };
    // Any response will do, and a probe must not run a credential plugin or wait for one.
    let mut anonymous = config.clone();
    anonymous.auth_info = Default::default();
    let probe = move || probe(anonymous.clone());
    let watchdog = Arc::new(Watchdog::start(peer, probe, Arc::new(print_note)));
    let namespace = config.default_namespace.clone();
    let pool = Arc::new(ConnectionPool { client: Mutex::new(build_client(&config)?), config });
    let service = tower::service_fn(move |request: Request<Body>| {
        let pool = pool.clone();
        let url = url.clone();
        let watchdog = watchdog.clone();
        async move {
            let client = pool.client.lock().clone();
            let mut pending = PendingRequest { pool, sent_at: Some(Instant::now()) };
            let response = watchdog
                .send(request, |request| client.send(request))
                .await?
                .map_err(|error| format!("{url}: {}", describe_request_error(&error)))?;
            pending.sent_at = None;
            let hear = move |frame| {
                watchdog.hear();
                frame
            };
            Ok::<_, BoxError>(response.map(|body| body.map_frame(hear)))
        }
    });
    Ok(kube::Client::new(service, namespace))
}

/// Resolves when the server has answered or refused a request on a new connection.
async fn probe(config: kube::Config) {
    if let Ok(client) = transport::build_client(config)
        && let Ok(request) = Request::get("/livez").body(Body::empty())
    {
        let _ = client.send(request).await;
    }
}

fn build_client(config: &kube::Config) -> anyhow::Result<kube::Client> {
    let [initial, max] = BUSY_BACKOFF;
    retry::build_client(config.clone(), RetryPolicy::new(initial, max, BUSY_RETRIES, true)?)
}

/// A client with its idle connections, and what is needed to replace them.
struct ConnectionPool {
    client: Mutex<kube::Client>,
    config: kube::Config,
}

/// Replaces the pool if a request is given up after a long silence. The idle connections are then
/// probably dead too, and trying each of them would take as long again.
struct PendingRequest {
    pool: Arc<ConnectionPool>,
    /// Unset once there is a response.
    sent_at: Option<Instant>,
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if self.sent_at.is_some_and(|time| time.elapsed() >= SUSPICIOUS_SILENCE)
            // Building a client needs the runtime, which is gone while the process exits.
            && tokio::runtime::Handle::try_current().is_ok()
            && let Ok(client) = build_client(&self.pool.config)
        {
            *self.pool.client.lock() = client;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_client::untyped::Failure;

    use super::*;
    use crate::client::reconnect::LocalServer;

    /// The kernel accepts the connections of a stopped server, but no TLS handshake ends.
    #[tokio::test(start_paused = true)]
    async fn a_silent_local_server_has_one_deadline_despite_reconnecting() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let mut config = kube::Config::new(url.parse().unwrap());
        config.accept_invalid_certs = true;
        config.root_cert = Some(Vec::new());
        let directory = tempfile::tempdir().unwrap();
        let client = LocalServer::DataDir(directory.path().into()).follow(connect(config).unwrap());
        for _ in 0..2 {
            let error = Failure::from(client.apiserver_version().await.unwrap_err()).to_string();
            assert!(error.ends_with("has not responded for 50 seconds"), "{error}");
        }
    }

    #[tokio::test]
    async fn refused_connection_names_the_server_and_the_cause() {
        let client = connect(kube::Config::new("http://127.0.0.1:1".parse().unwrap())).unwrap();
        assert_eq!(
            Failure::from(client.apiserver_version().await.unwrap_err()).to_string(),
            "unable to connect to the server: http://127.0.0.1:1/: tcp connect error: Connection \
             refused (os error 111)"
        );
    }
}
