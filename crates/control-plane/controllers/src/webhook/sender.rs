//! Sends signed webhook requests.

use std::fmt::Debug;

use futures::future::BoxFuture;
use piecework_telemetry::format_error_chain;
use reqwest::{Client, Url, redirect::Policy};
use tokio::sync::OnceCell;

/// One signed delivery attempt.
#[derive(Debug, Clone)]
pub struct WebhookRequest {
    pub url: Url,
    /// The `webhook-id` header.
    pub id: String,
    /// The `webhook-timestamp` header, in seconds since the Unix epoch.
    pub timestamp: i64,
    /// The `webhook-signature` header.
    pub signature: String,
    /// The JSON payload.
    pub body: String,
}

/// The transport for webhooks, which the simulation replaces.
pub trait WebhookSender: Debug + Send + Sync {
    /// Posts the request and returns the HTTP status code, or the reason why there was no response.
    /// The caller enforces the timeout.
    fn send(&self, request: WebhookRequest) -> BoxFuture<'_, Result<u16, String>>;
}

/// Connects directly and trusts the host's CAs. Follows no redirect and reads no response body.
#[derive(Debug, Default)]
pub struct HttpSender {
    /// Built on first use, because loading the CAs would slow down every start.
    client: OnceCell<Client>,
}

impl WebhookSender for HttpSender {
    fn send(&self, request: WebhookRequest) -> BoxFuture<'_, Result<u16, String>> {
        Box::pin(async move {
            let client = self.client.get_or_try_init(build_client).await;
            let response = client
                .map_err(|error| format!("cannot create an HTTP client: {error}"))?
                .post(request.url)
                .header("content-type", "application/json")
                .header("webhook-id", request.id)
                .header("webhook-timestamp", request.timestamp)
                .header("webhook-signature", request.signature)
                .body(request.body)
                .send()
                .await
                // The URL may contain a token.
                .map_err(|error| format_error_chain(&error.without_url()))?;
            Ok(response.status().as_u16())
        })
    }
}

async fn build_client() -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
    let tls = tokio::task::spawn_blocking(piecework_tls::load_host_config).await??;
    Ok(Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .no_proxy()
        .user_agent(concat!("piecework/", env!("CARGO_PKG_VERSION")))
        .build()?)
}
