//! Builds the clients of commands that a user waits for.

use std::{sync::Arc, time::Duration};

use kube::client::retry::RetryPolicy;
use parking_lot::Mutex;
use piecework_client::untyped::describe_request_error;
use tokio::time::Instant;
use tower::BoxError;

use super::retry;

/// The number of retries while the server is busy, as in kubectl.
const BUSY_RETRIES: u32 = 10;
/// The initial and maximum retry delay if the server sends no `Retry-After`.
const BUSY_BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// A request that has gone unanswered for this long may have used a dead connection.
const SUSPICIOUS_SILENCE: Duration = Duration::from_secs(20);

/// Builds a client that gives up quickly and names the server in connection errors. kube's default
/// policy suits controllers and retries silently for minutes.
pub fn connect(config: kube::Config) -> anyhow::Result<kube::Client> {
    let url = config.cluster_url.clone();
    let namespace = config.default_namespace.clone();
    let pool = Arc::new(ConnectionPool { client: Mutex::new(build_client(&config)?), config });
    let service = tower::service_fn(move |request| {
        let pool = pool.clone();
        let url = url.clone();
        async move {
            let client = pool.client.lock().clone();
            let mut pending = PendingRequest { pool, sent_at: Some(Instant::now()) };
            let response = client
                .send(request)
                .await
                .map_err(|error| format!("{url}: {}", describe_request_error(&error)))?;
            pending.sent_at = None;
            Ok::<_, BoxError>(response)
        }
    });
    Ok(kube::Client::new(service, namespace))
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
