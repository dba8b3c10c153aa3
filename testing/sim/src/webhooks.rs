//! A simulated webhook destination. For the path `/N`, the first N requests of each message fail.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use piecework_controllers::webhook::{WebhookOptions, WebhookRequest, WebhookSender};

/// The only destination that the simulated operator allows.
pub const ALLOWED_PREFIX: &str = "https://hooks.example/";
const KEY: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Records every request and whether it was accepted. It outlives controller crashes.
#[derive(Debug, Default)]
pub struct WebhookReceiver(Mutex<Vec<(WebhookRequest, bool)>>);

impl WebhookReceiver {
    /// Returns controller options that deliver to this receiver.
    pub fn to_options(self: &Arc<Self>) -> WebhookOptions {
        WebhookOptions {
            allowed: ALLOWED_PREFIX.parse().into_iter().collect(),
            default_key: KEY.parse().ok(),
            sender: self.clone(),
            ..WebhookOptions::default()
        }
    }

    /// Returns the requests so far, each with `true` if it was accepted.
    pub fn requests(&self) -> Vec<(WebhookRequest, bool)> {
        self.0.lock().clone()
    }
}

impl WebhookSender for WebhookReceiver {
    fn send(&self, request: WebhookRequest) -> BoxFuture<'_, Result<u16, String>> {
        let mut requests = self.0.lock();
        let earlier = requests.iter().filter(|(other, _)| other.id == request.id).count();
        let accepts = earlier >= request.url.path().trim_matches('/').parse().unwrap_or(0);
        requests.push((request, accepts));
        Box::pin(async move {
            match earlier {
                _ if accepts => Ok(204),
                0 => Ok(503),
                1 => Err("connection refused".into()),
                _ => std::future::pending().await,
            }
        })
    }
}
