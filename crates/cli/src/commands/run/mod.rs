//! The client side of `run`, `submit` and `rerun`: creates Jobs and streams their output.
//!
//! Only the containers' stdout goes to stdout. The exit code is [`COMPLETE`], [`FAILED`],
//! [`REJECTED`] or [`INTERRUPTED`]. Interrupting a run deletes its Jobs.

mod bar;
mod dependencies;
mod follow;
mod inputs;
mod interrupt;
mod line_writer;
mod log_reader;
mod logs;
mod outcome;
mod preflight;
mod printer;
mod progress;
mod rerun;
mod submit;
mod ttl;
mod webhooks;
mod workload;

use std::{
    pin::{Pin, pin},
    sync::{Arc, OnceLock},
};

use futures::{Stream, StreamExt, stream};
use progress::Progress;
pub use rerun::{RerunSelection, prepare_rerun, recount_successes};
pub use submit::RunError;
pub use workload::{ManifestFormat, Workload};

use crate::{
    Context, ServerFlags, error::Failure, job::rerun::find_original_uid,
    limits::INTERRUPTED_OUTPUT_TIMEOUT,
};

/// All Jobs completed.
pub const COMPLETE: u8 = 0;
/// A Job failed, some output is missing, or the server could not be reached.
pub const FAILED: u8 = 1;
/// The manifest is unreadable or was rejected.
pub const REJECTED: u8 = 2;
/// The run was interrupted (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// The parameters of a run.
#[derive(Debug, Clone, Default)]
pub struct RunRequest {
    /// The namespace for objects that do not specify one.
    pub namespace: String,
    /// Set if the server exists only for this run. Namespaces used by the manifest are then created
    /// automatically.
    pub is_ephemeral_server: bool,
    /// The address of a running server, for messages.
    pub server_url: Option<String>,
    /// Repeated in suggested commands.
    pub server_flags: ServerFlags,
    /// Where else to look if the Job to rerun is not found.
    pub not_found_hint: Option<String>,
    /// Print the names of the Jobs instead of following them.
    pub detach: bool,
    /// Start each line of output with its source.
    pub prefix: bool,
    /// Receives the UID of each created Job, or of its original if it is a rerun.
    pub original_uids: Arc<OnceLock<Vec<String>>>,
}

/// Creates the workload, follows it unless `request.detach` is set, and returns the exit code.
///
/// The first item of `interrupts` stops the run gracefully, and the second forces it.
#[inline(never)]
pub fn run(
    client: kube::Client,
    workload: Workload,
    request: RunRequest,
    interrupts: stream::LocalBoxStream<'_, ()>,
) -> futures::future::LocalBoxFuture<'_, u8> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(
        async move { run_with_context(&Context::new(client), workload, request, interrupts).await },
    )
}

/// Like [`run`], with an explicit context.
pub(crate) async fn run_with_context(
    context: &Context,
    workload: Workload,
    request: RunRequest,
    interrupts: impl Stream<Item = ()>,
) -> u8 {
    // The end of the stream must not count as an interrupt.
    let mut interrupts = pin!(interrupts.chain(stream::pending()));
    let Ok(mut progress) = Progress::start(&context.terminal)
        .inspect_err(|failure| context.terminal.write_stderr_line(&failure.to_string()))
    else {
        return FAILED;
    };
    let code =
        submit_and_follow(context, workload, &request, interrupts.as_mut(), &mut progress).await;
    progress.finish();
    tokio::select! {
        biased;
        // A successful run has already flushed and checked its output.
        _ = progress.flush() => code,
        _ = interrupts.next() => INTERRUPTED,
        () = tokio::time::sleep(INTERRUPTED_OUTPUT_TIMEOUT), if code == INTERRUPTED => code,
    }
}

async fn submit_and_follow(
    context: &Context,
    workload: Workload,
    request: &RunRequest,
    mut interrupts: Pin<&mut impl Stream<Item = ()>>,
    progress: &mut Progress,
) -> u8 {
    let mut submission = submit::Submission::new(context, request, progress);
    match submission.submit(workload, interrupts.next()).await.transpose() {
        None => {
            submission.delete_inputs().await;
            let jobs = submission.jobs;
            return interrupt::stop(context, &jobs, None, interrupts, progress).await;
        }
        Some(Ok(())) => {}
        Some(Err(error)) => {
            submission.roll_back().await;
            progress.print_note(&error.message);
            return error.exit_code;
        }
    }
    let jobs = submission.jobs;
    let uids = jobs.iter().map(|created| find_original_uid(&created.job).to_owned());
    request.original_uids.get_or_init(|| uids.collect());
    if request.detach {
        for job in &jobs {
            progress.write_output(format!("{}\n", job.object.name).into_bytes());
        }
        return match progress.flush().await {
            Ok(()) | Err(Failure::ClosedPipe) => COMPLETE,
            Err(failure) => report_failure(progress, &failure),
        };
    }
    let mut follower = follow::JobFollower::new(context, request, &jobs);
    let followed = tokio::select! {
        biased;
        _ = interrupts.next() => None,
        result = follower.follow_until_finished(progress) => Some(result),
    };
    match followed {
        None => interrupt::stop(context, &jobs, Some(follower), interrupts, progress).await,
        Some(Ok(())) => {
            let drained = tokio::select! {
                biased;
                _ = interrupts.next() => None,
                result = follower.drain(progress) => Some(result),
            };
            let code = match drained {
                None => {
                    follower.report(context, progress).await;
                    progress.print_note("interrupted before all logs were printed");
                    INTERRUPTED
                }
                Some(Err(failure)) if !matches!(failure, Failure::ClosedPipe) => {
                    report_failure(progress, &failure)
                }
                Some(_) => follower.report(context, progress).await,
            };
            ttl::restore(context, request, &jobs, progress).await;
            if !request.is_ephemeral_server || code == INTERRUPTED {
                return code;
            }
            tokio::select! {
                biased;
                _ = interrupts.next() => INTERRUPTED,
                () = webhooks::wait_for_delivery(context, &jobs, progress) => code,
            }
        }
        // Stop on a broken pipe, like other programs in a pipeline.
        Some(Err(Failure::ClosedPipe)) => {
            interrupt::stop(context, &jobs, Some(follower), interrupts, progress).await;
            FAILED
        }
        Some(Err(failure)) => {
            ttl::restore(context, request, &jobs, progress).await;
            report_failure(progress, &failure)
        }
    }
}

fn report_failure(progress: &Progress, failure: &Failure) -> u8 {
    progress.finish();
    progress.print_note(&failure.to_string());
    FAILED
}
