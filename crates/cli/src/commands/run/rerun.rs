//! The options of `rerun`.

use std::path::PathBuf;

use clap::Args;
use futures::future::LocalBoxFuture;
use piecework_api::items::ItemIndexes;
use piecework_jobs::{
    collect::collects_files,
    history::parse_job,
    rerun::{RerunSpec, find_job},
};
use piecework_manifests::{error::RunError, rerun::prepare, workload::Workload};

use super::RunRequest;
use crate::{
    Context,
    job_options::{ExecutionOptions, parse_upload},
};

/// What to run again, and with which changes.
#[derive(Debug, Clone, Args)]
pub struct RerunSelection {
    /// The Job, as NAME or job/NAME. It may have been deleted.
    #[arg(value_parser = parse_job)]
    pub job: String,
    /// Run only the items that have not succeeded in the Job or its reruns.
    #[arg(long, help_heading = "Items")]
    pub failed: bool,
    /// Run exactly these items, such as 3,7-9, even if they have succeeded.
    #[arg(long, value_name = "INDEXES", conflicts_with = "failed", help_heading = "Items")]
    pub index: Option<ItemIndexes>,
    /// Run the current version of this image [default: the version that the Job ran].
    #[arg(long)]
    pub image: Option<String>,
    /// Apply the Secrets, ConfigMaps, claims and other objects in this manifest first, skipping its
    /// Jobs and CronJobs; may be repeated.
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<String>,
    /// Take a new snapshot of this directory [default: use the Job's snapshot again].
    #[arg(long, value_name = "DIR", value_parser = parse_upload)]
    pub upload: Option<PathBuf>,
    #[command(flatten)]
    pub changes: ExecutionOptions,
}

/// Builds the rerun with [`prepare`]. Prints a message and returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the Job is unknown or unfinished, or if something that it needs is unavailable.
pub fn prepare_rerun<'a>(
    client: kube::Client,
    selection: &'a RerunSelection,
    request: &'a mut RunRequest,
) -> LocalBoxFuture<'a, Result<Option<Workload>, RunError>> {
    Box::pin(async move {
        let RerunSelection { job, failed, index, image, filename, upload, changes } =
            selection.clone();
        let spec =
            RerunSpec { job, failed_only: failed, indexes: index, image, changes: changes.into() };
        let client = Context::new(client).client;
        let workload = prepare(&client, &spec, filename, upload, &mut request.submit)
            .await
            .map_err(|failure| {
                let hint = request.not_found_hint.as_ref().filter(|_| failure.is_not_found());
                let mut error = RunError::from(failure);
                error.message.extend(hint.map(|hint| format!("\n{hint}")));
                error
            })?;
        // A killed run may not have delivered the results of all items that succeeded.
        if failed || spec.indexes.is_some() {
            let namespace = &request.submit.namespace;
            let reader = request.server_flags.suggest_results(&client, namespace, &spec.job);
            let earlier = find_job(&client.silence(), namespace, &spec.job).await?;
            let note = match collects_files(&earlier) {
                true => format!("to get the output and files of all items: {reader} --dir DIR"),
                false => format!("to get the output of all items: {reader}"),
            };
            match workload {
                Some(_) => request.final_note = Some(note),
                None => client.report(&note),
            }
        }
        Ok(workload)
    })
}
