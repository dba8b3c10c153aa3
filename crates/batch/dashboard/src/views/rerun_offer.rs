//! Decides whether the dashboard can rerun a Job, or has to offer a command.

use std::ffi::OsStr;

use futures::{StreamExt, TryStreamExt};
use piecework_batch_api::variables::list_secrets;
use piecework_client::untyped::ApiClient;
use piecework_explain::{JobSnapshot, JobState, text::quote};
use piecework_jobs::{
    command::{caller::Caller, host, notice, passed_variables},
    history::HistoryClient,
    object::fields::{reads_stdin, uses_work_directory},
};

use super::job_row::JobRow;

/// Returns whether a rerun needs input, variables or credentials that only a terminal has. `caller`
/// is the shell that has started the dashboard.
pub fn needs_terminal(snapshot: &JobSnapshot, caller: Option<&Caller>) -> bool {
    let job = &snapshot.job;
    let has_variables = |caller: &Caller| {
        (host::find_secret(job).is_none() || host::runs_as(job, caller))
            && (notice::find_secret(job).is_none() || notice::find_own(job, caller).is_some())
            && passed_variables::list_names(job)
                .all(|name| caller.variables.contains_key(OsStr::new(name)))
    };
    // Without a history, files travel through the user's bucket.
    reads_stdin(job)
        || (uses_work_directory(job) && snapshot.record.is_none())
        || !(list_secrets(job).is_empty() || caller.is_some_and(has_variables))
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
