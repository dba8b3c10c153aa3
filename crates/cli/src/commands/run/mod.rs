//! The `piecework run` command: submits a manifest and streams the logs of its Jobs.
//!
//! Logs go to stdout and progress to stderr. The exit code is [`COMPLETE`], [`FAILED`],
//! [`REJECTED`] or [`INTERRUPTED`]. Interrupting a run deletes its Jobs.

mod follow;
mod interrupt;
mod logs;
mod outcome;
mod printer;
mod progress;
mod submit;
mod ttl;

use std::pin::{Pin, pin};

use futures::{Stream, StreamExt, stream};
use progress::Progress;

use crate::{Context, error::Failure, limits::INTERRUPTED_OUTPUT_TIMEOUT};

/// All Jobs completed.
pub const COMPLETE: u8 = 0;
/// A Job failed, or the server could not be reached.
pub const FAILED: u8 = 1;
/// The manifest is unreadable or was rejected.
pub const REJECTED: u8 = 2;
/// The run was interrupted (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct RunRequest {
    /// A manifest's path, or `-` for standard input.
    pub file: String,
    /// The namespace for objects that do not specify one.
    pub namespace: String,
    /// Set if the server exists only for this run. Namespaces used by the manifest are then created
    /// automatically.
    pub is_ephemeral_server: bool,
}

/// Runs the manifest to completion and returns the exit code.
///
/// The first item of `interrupts` stops the run gracefully, and the second forces it.
pub async fn run(
    client: kube::Client,
    request: RunRequest,
    interrupts: impl Stream<Item = ()>,
) -> u8 {
    run_boxed(client, request, Box::pin(interrupts)).await
}

/// Boxed so that the future is compiled in this crate instead of in each caller.
#[inline(never)]
fn run_boxed(
    client: kube::Client,
    request: RunRequest,
    interrupts: futures::stream::LocalBoxStream<'_, ()>,
) -> futures::future::LocalBoxFuture<'_, u8> {
    Box::pin(async move { run_with_context(&Context::new(client), request, interrupts).await })
}

/// Like [`run`], with an explicit context.
pub(crate) async fn run_with_context(
    context: &Context,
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
    let code = submit_and_follow(context, &request, interrupts.as_mut(), &mut progress).await;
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
    request: &RunRequest,
    mut interrupts: Pin<&mut impl Stream<Item = ()>>,
    progress: &mut Progress,
) -> u8 {
    let mut jobs = Vec::new();
    match submit::submit(context, request, &mut jobs, progress, interrupts.next()).await.transpose()
    {
        None => return interrupt::stop(context, &jobs, None, interrupts, progress).await,
        Some(Ok(())) => {}
        Some(Err(error)) => {
            submit::roll_back(context, &jobs).await;
            progress.print_note(&error.message);
            return error.exit_code;
        }
    }
    let mut follower = follow::JobFollower::new(context, &jobs);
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
            ttl::restore(context, request, &jobs, progress).await;
            match drained {
                None => {
                    follower.report(progress);
                    progress.print_note("interrupted before all logs were printed");
                    INTERRUPTED
                }
                Some(Err(failure)) if !matches!(failure, Failure::ClosedPipe) => {
                    report_failure(progress, &failure)
                }
                Some(_) => follower.report(progress),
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
