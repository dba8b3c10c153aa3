//! A client that follows a local server across restarts.

use std::{path::PathBuf, sync::Arc};

use piecework_telemetry::format_error_chain;
use tokio::sync::Mutex;
use tower::BoxError;

use super::{interactive::connect, kubeconfig::load_config};

/// Wraps `client` so that it reloads the kubeconfig in `data_dir` after a connection error, since
/// the server may have moved to another port. The failed request is not repeated.
///
/// Other kubeconfigs are never reloaded: their current context may now name another cluster.
pub fn follow_server(client: kube::Client, data_dir: PathBuf) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let current = Arc::new(Mutex::new(client));
    let service = tower::service_fn(move |request| {
        let (current, kubeconfig) = (current.clone(), data_dir.join("kubeconfig"));
        async move {
            let client = current.lock().await.clone();
            let error = match client.send(request).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if let Ok(client) = load_config(&kubeconfig).await.and_then(connect) {
                *current.lock().await = client;
            }
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            Err(BoxError::from(format_error_chain(cause)))
        }
    });
    kube::Client::new(service, namespace)
}
