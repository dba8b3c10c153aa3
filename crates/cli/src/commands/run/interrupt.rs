//! Ctrl-C handling for `piecework run`.
//!
//! The first interrupt deletes the Jobs and waits for their Pods to terminate. A second one
//! force-deletes the Pods. Both waits have a timeout.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    future::pending,
    pin::{Pin, pin},
    time::Duration,
};

use futures::{Stream, StreamExt, future::join};
use nix::sys::signal::Signal;
use piecework_api::extensions::STOP_SIGNAL_ANNOTATION;
use piecework_client::untyped::{
    Failure, append_query,
    object::wait_for_deletion,
    watcher::{Change, follow, list},
};
use piecework_jobs::{
    access::pod_spec,
    fields::is_command_job,
    limits::CLEANUP_TIMEOUT,
    submit::created::{CreatedJob, delete},
};
use piecework_manifests::error::INTERRUPTED;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{follow::JobFollower, progress::Progress};
use crate::{
    Context,
    limits::{INTERRUPT_TIMEOUT, INTERRUPTED_OUTPUT_TIMEOUT, MAX_CONCURRENT_DELETES},
};

/// Deletes `jobs`, printing logs while their Pods terminate, and returns [`INTERRUPTED`].
/// Commands are stopped with `signal`, if one has caused this.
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
        progress.set_status(format!(
            "interrupted: deleting the Job; \
             waiting up to {grace_period}s for its Pods to exit (press Ctrl-C again to force)"
        ));
        // Bound the wait, in case of a third-party finalizer or an unresponsive server.
        let force_stop = async {
            interrupts.next().await;
            let _ =
                timeout(CLEANUP_TIMEOUT, join(force_delete_pods(context, jobs), pending::<()>()))
                    .await;
        };
        let max_wait =
            INTERRUPT_TIMEOUT.saturating_add(Duration::from_secs(grace_period.unsigned_abs()));
        let removal = async {
            tokio::select! {
                biased;
                result = delete_jobs_and_wait(context, jobs, signal) => Some(result),
                () = sleep(max_wait) => None,
                () = force_stop => None,
            }
        };
        let removed = tokio::select! {
            biased;
            removed = removal => removed,
            never = keep_printing(follower.as_mut(), progress) => match never {},
        };
        if let Some(follower) = &mut follower
            && timeout(INTERRUPTED_OUTPUT_TIMEOUT, print_remaining(follower, progress))
                .await
                .is_err()
        {
            progress.print_note("not all logs were printed");
        }
        match removed {
            Some(Ok(())) => {}
            Some(Err(failure)) => {
                progress.print_note(&format!("failed to delete the Job: {failure}"))
            }
            None => progress.print_note("timed out waiting for the Job and its Pods to be deleted"),
        }
    }
    progress.finish();
    progress.print_note("interrupted");
    if let Some(follower) = follower.filter(|_| signal.is_some()) {
        follower.suggest_reruns(progress).await;
    }
    INTERRUPTED
}

/// Prints the logs that containers write during shutdown.
async fn keep_printing(follower: Option<&mut JobFollower>, progress: &mut Progress) -> Infallible {
    if let Some(follower) = follower {
        // A closed stdout must not stop the deletion.
        while follower.print_next(progress).await.is_ok() {}
    }
    pending().await
}

async fn print_remaining(follower: &mut JobFollower, progress: &mut Progress) {
    while !follower.has_printed_all() && follower.print_next(progress).await.is_ok() {}
}

/// Asks the nodes to stop a command with `signal`. If that fails, it gets its usual stop signal.
async fn request_signal(context: &Context, job: &CreatedJob, signal: Signal) {
    let unfinished =
        [("fieldSelector", "status.phase!=Succeeded,status.phase!=Failed,spec.nodeName!=")];
    let Ok((pods, _)) = list(&context.client, &append_query(&job.pods_path, &unfinished)).await
    else {
        return;
    };
    let patch = json!({"metadata": {"annotations": {STOP_SIGNAL_ANNOTATION: signal.as_str()}}});
    let annotate = async |pod| drop(context.client.merge_patch(&job.pod_path(pod), &patch).await);
    futures::stream::iter(pods.iter().filter(|pod| job.owns(pod)))
        .for_each_concurrent(MAX_CONCURRENT_DELETES, annotate)
        .await;
}

async fn delete_jobs_and_wait(
    context: &Context,
    jobs: &[CreatedJob],
    signal: Option<Signal>,
) -> Result<(), Failure> {
    for job in jobs {
        if let Some(signal) = signal.filter(|_| is_command_job(&job.job)) {
            request_signal(context, job, signal).await;
        }
        match delete(&context.client, job).await {
            Ok(()) => {}
            Err(failure) if failure.is_not_found() || failure.code() == 409 => {}
            Err(failure) => return Err(failure),
        }
    }
    for job in jobs {
        wait_for_deletion(&context.client, &job.object, &job.uid).await?;
        wait_for_pod_deletion(context, job).await?;
    }
    Ok(())
}

/// Deletes the Pods without a grace period. Errors are ignored, because graceful deletion is
/// already under way.
async fn force_delete_pods(context: &Context, jobs: &[CreatedJob]) {
    for job in jobs {
        let Ok((pods, _)) = list(&context.client, &job.pods_path).await else { continue };
        let force_delete = async |pod: &serde_json::Value| {
            let path = job.pod_path(pod);
            let _ = context
                .client
                .delete(
                    &path,
                    &json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0}),
                )
                .await;
        };
        futures::stream::iter(pods.iter().filter(|pod| job.owns(pod)))
            .for_each_concurrent(MAX_CONCURRENT_DELETES, force_delete)
            .await;
    }
}

async fn wait_for_pod_deletion(context: &Context, job: &CreatedJob) -> Result<(), Failure> {
    let mut changes = pin!(follow(&context.client, &job.pods_path));
    let mut remaining: BTreeSet<String> = BTreeSet::new();
    while let Some(change) = changes.next().await {
        let uid = |pod: &serde_json::Value| {
            pod["metadata"]["uid"].as_str().unwrap_or_default().to_string()
        };
        match change? {
            Change::Listed(pods) => {
                remaining = pods.iter().filter(|pod| job.owns(pod)).map(uid).collect()
            }
            Change::Changed(pod) if job.owns(&pod) => {
                remaining.insert(uid(&pod));
            }
            Change::Changed(pod) | Change::Deleted(pod) => {
                remaining.remove(&uid(&pod));
            }
        }
        if remaining.is_empty() {
            break;
        }
    }
    Ok(())
}
