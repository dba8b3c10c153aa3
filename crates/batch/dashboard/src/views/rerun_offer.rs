//! Decides whether the dashboard can rerun a Job, or has to offer a command.

use futures::{StreamExt, TryStreamExt};
use piecework_client::{path::escape, untyped::ApiClient};
use piecework_explain::{JobSnapshot, JobState, text::quote};
use piecework_jobs::{
    build::{host, notice},
    fields::{reads_stdin, uses_host, uses_work_directory},
    history::HistoryClient,
};

use super::{job_row::JobRow, namespaces::build_path};

/// Returns whether a rerun needs input, variables or credentials that only a terminal has.
pub async fn needs_terminal(client: &ApiClient, snapshot: &JobSnapshot) -> bool {
    let job = &snapshot.job;
    // Without a history, files travel through the user's bucket.
    if reads_stdin(job) || (uses_work_directory(job) && snapshot.record.is_none()) {
        return true;
    }
    let own = host::find_secret(job).filter(|_| uses_host(job)).map(str::to_owned);
    let Some(secret) = own.or_else(|| notice::find_secret(job)) else { return false };
    let secrets = build_path("/api/v1", job.metadata.namespace.as_deref(), "secrets");
    let path = format!("{secrets}/{}", escape(&secret));
    snapshot.is_archived || client.get(&path).await.is_err()
}

/// Formats a `piecework rerun` that means this Job in any directory.
pub async fn format_command(client: &ApiClient, snapshot: &JobSnapshot, row: &JobRow) -> String {
    let selector = format!("metadata.name={}", row.name);
    let mut namesakes = Vec::new();
    if let Ok(Some(history)) = HistoryClient::discover(client).await {
        let records = history.list(Some(&row.namespace), "", &selector);
        namesakes = records.take(2).try_collect().await.unwrap_or_default();
    }
    let is_unique = matches!(&namesakes[..], [only] if only.metadata.uid == row.original_uid);
    let reference = if is_unique { &row.name } else { &row.uid };
    let mut words = vec![format!("piecework rerun {}", quote(reference))];
    words.extend((row.state != JobState::Complete).then(|| "--failed".to_owned()));
    words.extend(snapshot.command_arguments.iter().map(|word| quote(word)));
    words.join(" ")
}
