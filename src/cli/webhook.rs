//! The flags that configure Job webhooks.

use clap::Args;
use piecework_controllers::webhook::{InvalidKey, SigningKey, UrlPrefix, WebhookOptions};

#[derive(Debug, Clone, Args)]
pub struct WebhookFlags {
    /// Allow Job webhooks to URLs with this scheme, host, port and leading path segments
    /// (repeatable; by default none are allowed).
    #[arg(long, value_name = "URL-PREFIX")]
    pub webhook_allow: Vec<UrlPrefix>,
    /// File with the key (whsec_BASE64) that signs the webhooks of Jobs that name no Secret.
    #[arg(long, value_name = "FILE", value_parser = read_key, requires = "webhook_allow")]
    pub webhook_secret_file: Option<SigningKey>,
}

impl WebhookFlags {
    /// Returns the configuration of the webhook controller.
    pub fn to_options(&self) -> WebhookOptions {
        WebhookOptions {
            allowed: self.webhook_allow.clone(),
            default_key: self.webhook_secret_file.clone(),
            ..WebhookOptions::default()
        }
    }
}

fn read_key(path: &str) -> Result<SigningKey, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: InvalidKey| error.to_string())
}
