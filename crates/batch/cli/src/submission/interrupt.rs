//! Ctrl-C handling for `piecework run`.
//!
//! The first interrupt deletes the Jobs, or cancels them on Kubernetes, and waits for their Pods to
//! terminate. A second one force-deletes the Pods. Both waits have a timeout.

use std::{future::pending, pin::Pin, time::Duration};

use futures::{Stream, StreamExt, future::join};
use nix::sys::signal::Signal;
use piecework_batch_api::attempts::is_command;
use piecework_client::untyped::Reporter;
use piecework_explain::text::count;
use piecework_jobs::{
    limits::CLEANUP_TIMEOUT,
    object::access::pod_spec,
    submit::{
        created::CreatedJob,
        stop::{force_delete_pods, stop_jobs_and_wait},
    },
};
use piecework_manifests::error::{CLOSED_PIPE, INTERRUPTED};
use tokio::time::{sleep, timeout};

use super::{follow::JobFollower, progress::Progress};
use crate::{
    Context,
    limits::{INTERRUPT_TIMEOUT, INTERRUPTED_OUTPUT_TIMEOUT},
};

/// Stops `jobs`, printing logs while their Pods terminate, and returns [`INTERRUPTED`].
/// Commands are stopped with `signal`. Without one, stdout was closed: only problems are
/// reported, and the result is [`CLOSED_PIPE`].
pub async fn stop(
    context: &Context,
    jobs: &[CreatedJob],
    mut follower: Option<JobFollower>,
    signal: Option<Signal>,
    mut interrupts: Pin<&mut impl Stream<Item = Signal>>,
    progress: &mut Progress,
) -> u8 {
    if !jobs.is_empty() {
        let grace_period =
            jobs.iter().filter_map(|job| pod_spec(&job.job).termination_grace_period_seconds).max();
        let grace_period = grace_period.unwrap_or_default();
        let are_commands = jobs.iter().all(|job| is_command(&job.job.metadata));
        let parts = if are_commands { "items" } else { "Pods" };
        if signal.is_some() {
            progress.inform(&format!(
                "stopping the Job; its {parts} have {grace_period}s to exit (press Ctrl-C again to \
                 force)"
            ));
        }
        // Bound the wait, in case of a third-party finalizer or an unresponsive server.
        let force_stop = async {
            interrupts.next().await;
            let _ = timeout(
                CLEANUP_TIMEOUT,
                join(force_delete_pods(&context.client, jobs), pending::<()>()),
            )
            .await;
        };
        let max_wait =
            INTERRUPT_TIMEOUT.saturating_add(Duration::from_secs(grace_period.unsigned_abs()));
        let signal = signal.map(Signal::as_str);
        let removal = async {
            tokio::select! {
                biased;
                result = stop_jobs_and_wait(&context.client, jobs, signal) => Some(result),
                () = sleep(max_wait) => None,
                () = force_stop => None,
            }
        };
        let removed = tokio::select! {
            biased;
            removed = removal => removed,
            never = keep_printing(follower.as_mut(), progress) => never,
        };
        if let Some(follower) = follower.as_mut().filter(|_| signal.is_some()) {
            let printing = follower.print_remaining(progress);
            if timeout(INTERRUPTED_OUTPUT_TIMEOUT, printing).await.is_err() {
                let reader = follower.suggest_reader();
                progress.print_note(&format!("not all logs were printed; try `{reader}`"));
            }
        }
        if let Some(follower) = &mut follower {
            follower.salvage_files(interrupts.next(), progress).await;
            follower.report_files(progress);
        }
        match removed {
            Some(Ok(())) => {}
            Some(Err(failure)) => progress.warn(&format!("failed to stop the Job: {failure}")),
            None => progress.print_note(&format!("timed out waiting for the {parts} to exit")),
        }
    }
    progress.finish();
    if signal.is_none() {
        return CLOSED_PIPE;
    }
    progress.print_note("interrupted");
    if let Some(follower) = follower {
        let stopped = &follower.stopped_items;
        if !stopped.is_empty() {
            // All are named, because each may have left a partial file.
            let items = count(stopped.len() as u64, "running item");
            progress.print_note(&format!("stopped {items}:\n  {}", stopped.join("\n  ")));
        }
        follower.suggest_reruns(progress).await;
    }
    INTERRUPTED
}

/// Prints the logs that containers write during shutdown.
async fn keep_printing(follower: Option<&mut JobFollower>, progress: &mut Progress) -> ! {
    if let Some(follower) = follower {
        // A closed stdout must not stop the deletion.
        let _ = follower.print_remaining(progress).await;
    }
    pending().await
}
