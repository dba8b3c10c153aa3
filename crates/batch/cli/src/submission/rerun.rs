//! The options of `rerun`.

use clap::{Arg, Args, builder::Resettable};
use futures::future::LocalBoxFuture;
use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::Failure;
use piecework_jobs::{
    names::{self, Access, JobName, Resolved},
    results::collect::stores_files,
    submit::rerun::{RerunSpec, check_owner, plan},
    suggestion::suggest,
    sweep::{ItemSelection, Sweep},
};
use piecework_manifests::{error::RunError, rerun::read_again};

use super::{RunRequest, Workload};
use crate::{Context, job_options::CommandOptions};

/// What to run again, and with which changes.
#[derive(Debug, Clone, Args)]
#[command(mut_args = describe_as_change)]
pub struct RerunSelection {
    /// The Job, as NAME or job/NAME. It may have been deleted.
    #[arg(value_parser = JobName::parse)]
    pub job: JobName,
    /// What `job` means, unless only the server that will run it can tell.
    #[arg(skip)]
    pub resolved: Option<Resolved>,
    /// Run only the items that have not succeeded in the Job or its reruns.
    #[arg(long, help_heading = "Items")]
    pub failed: bool,
    /// Run exactly these items, such as 3,7-9, even if they have succeeded.
    #[arg(long, value_name = "INDEXES", conflicts_with = "failed", help_heading = "Items")]
    pub index: Option<ItemIndexes>,

    /// Apply the Secrets, ConfigMaps, claims and other objects in this manifest first, and use its
    /// version of the Job if that was edited; may be repeated.
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<String>,

    #[command(flatten)]
    pub changes: CommandOptions,
}

/// Replaces the help of the options whose defaults differ from those of a new Job.
fn describe_as_change(option: Arg) -> Arg {
    let help = match option.get_id().as_str() {
        "resume" => return option.hide(true),
        "stale" => return option.requires(Resettable::Reset),
        "command" => "Run this instead. One word replaces the script of a Job with --shell",
        "name" => "Start a separate Job of this name, and leave the earlier one as it is",
        "image" => "Run the current version of this image [default: the version that the Job ran]",
        "upload" => "Take a new snapshot of this directory [default: use the Job's snapshot again]",
        _ => return option,
    };
    option.help(help)
}

/// Builds the rerun with [`plan`]. Prints a message and returns `None` if no item is left.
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
        let RerunSelection { job, resolved, failed, index, filename, changes } = selection.clone();
        if changes.resume {
            return Err(RunError::rejected("--resume is for `run` and `submit`; use --failed"));
        }
        let selection = match index {
            Some(indexes) => ItemSelection::Indexes(indexes),
            None if failed => ItemSelection::Unsuccessful,
            None => ItemSelection::All,
        };
        let context = Context::new(client, request.output.open_terminal());
        let client = context.for_server(&request.server_flags).client;
        let finding = async {
            let job = match resolved {
                Some(job) => job,
                None => {
                    names::resolve(&client, &request.submit.namespace, &job, Access::Outcome)
                        .await?
                }
            };
            let job = job.require_job(&client).await?;
            let sweep = Sweep::open(&client, &job).await?;
            let named = sweep.newest.clone();
            let sweep = sweep.advance().await?;
            if named.command_line() != sweep.newest.command_line() {
                let name = sweep.name();
                return Err(Failure::usage(format!(
                    "job/{name} has since been rerun with another command; write {name} to repeat \
                     that one, and add the command that you want after --"
                )));
            }
            Ok(sweep)
        };
        let sweep = finding.await.map_err(|failure| {
            let hint = request.not_found_hint.as_ref().filter(|_| failure.is_not_found());
            let mut error = RunError::from(failure);
            error.message.extend(hint.map(|hint| format!("\n{hint}")));
            error
        })?;
        let spec = RerunSpec { selection, changes: changes.into() };
        check_owner(&sweep, &spec, &mut request.submit).await?;
        let is_temporary = request.submit.is_ephemeral_server;
        let (companions, edited) =
            read_again(&sweep, filename, is_temporary, spec.changes.stale).await?;
        let supplied = Vec::from_iter(companions.objects().cloned().chain(edited));
        let planned = plan(&sweep, &spec, &supplied, &request.submit).await?;
        let workload = planned.map(|plan| Workload::new(plan, companions));
        // A killed run may not have delivered the results of all items that succeeded.
        if spec.selection != ItemSelection::All && spec.changes.name.is_none() {
            let namespace = &request.submit.namespace;
            let name = if job.is_uid() { job.text() } else { sweep.name() };
            let reader = suggest(&client, namespace, &["results", name]);
            let note = match stores_files(&sweep.newest.job) {
                true => format!("to get the output and files of all items: {reader} --dir DIR"),
                false => format!("to get the output of all items: {reader}"),
            };
            match workload {
                Some(_) => request.final_note = Some(note),
                None => client.inform(&note),
            }
        }
        Ok(workload)
    })
}
