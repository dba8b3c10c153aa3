//! The options of `rerun`.

use std::path::PathBuf;

use clap::Args;
use futures::future::LocalBoxFuture;
use piecework_jobs::{history::parse_job, rerun::RerunSpec};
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
    #[arg(long)]
    pub failed: bool,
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
        let RerunSelection { job, failed, image, filename, upload, changes } = selection.clone();
        let spec = RerunSpec { job, failed_only: failed, image, changes: changes.into() };
        prepare(&Context::new(client).client, &spec, filename, upload, &mut request.submit)
            .await
            .map_err(|failure| {
                let hint = request.not_found_hint.as_ref().filter(|_| failure.is_not_found());
                let mut error = RunError::from(failure);
                error.message.extend(hint.map(|hint| format!("\n{hint}")));
                error
            })
    })
}
