//! The flags that configure Job webhooks, and the source of what those and notices report.

use clap::Args;
use k8s_openapi::api::batch::v1::Job;
use piecework_cli::commands::why::render_job;
use piecework_client::{
    clock::SystemClock,
    untyped::{ApiClient, Silent},
};
use piecework_controllers::webhook::{FailureReport, SigningKey, UrlPrefix, WebhookOptions};
use piecework_jobs::state::why::gather_for_owner;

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
            read_failure: |client, job| Box::pin(read_failure(client, job)),
            ..WebhookOptions::default()
        }
    }
}

async fn read_failure(client: kube::Client, job: Job) -> FailureReport {
    let mut snapshot = gather_for_owner(&ApiClient::new(client, Silent), &SystemClock, job).await;
    if let Some(name) = snapshot.job.metadata.namespace.clone().filter(|name| name != "default") {
        snapshot.command_arguments = vec!["-n".into(), name];
    }
    FailureReport { text: render_job(&snapshot).0, groups: snapshot.failures }
}

fn read_key(path: &str) -> anyhow::Result<SigningKey> {
    Ok(std::fs::read_to_string(path)?.parse()?)
}
