//! Builds the clients of commands that a user waits for.

use std::time::Duration;

use kube::client::retry::RetryPolicy;
use piecework_telemetry::format_error_chain;
use tower::BoxError;

use super::retry;

/// The number of retries while the server is busy, as in kubectl.
const BUSY_RETRIES: u32 = 10;
/// The initial and maximum retry delay if the server sends no `Retry-After`.
const BUSY_BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// Builds a client that gives up quickly and names the server in connection errors. kube's default
/// policy suits controllers and retries silently for minutes.
pub fn connect(config: kube::Config) -> anyhow::Result<kube::Client> {
    let [initial, max] = BUSY_BACKOFF;
    let url = config.cluster_url.clone();
    let namespace = config.default_namespace.clone();
    let client = retry::build_client(config, RetryPolicy::new(initial, max, BUSY_RETRIES, true)?)?;
    let service = tower::service_fn(move |request| {
        let client = client.clone();
        let url = url.clone();
        async move {
            client.send(request).await.map_err(|error| {
                let cause = std::error::Error::source(&error).unwrap_or(&error);
                BoxError::from(format!("{url}: {}", format_error_chain(cause)))
            })
        }
    });
    Ok(kube::Client::new(service, namespace))
}
