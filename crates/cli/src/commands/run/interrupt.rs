//! Ctrl-C: the Jobs of the run are deleted, and we stay until their Pods are gone. Once more: they are ended at once.
//!
//! In: the created Jobs, further interrupts. Out: exit code 130. Never: returns while a Pod is there, unless a named timeout passes.

use super::{
    INTERRUPTED,
    follow::Follower,
    progress::Progress,
    submit::{Created, delete},
};
use crate::Context;
use crate::commands::delete::gone;
use crate::error::Failure;
use crate::limits::{CLEARING_UP_TIMEOUT, DELETIONS_AT_ONCE, INTERRUPT_TIMEOUT, INTERRUPTED_OUTPUT_TIMEOUT};
use crate::watcher::{Change, follow, list};
use futures::{Stream, StreamExt, future::join};
use serde_json::json;
use std::{
    collections::BTreeSet,
    convert::Infallible,
    future::pending,
    pin::{Pin, pin},
};
use tokio::time::{sleep, timeout};

pub async fn stop(
    context: &Context,
    jobs: &[Created],
    mut follower: Option<Follower>,
    mut interrupts: Pin<&mut impl Stream<Item = ()>>,
    progress: &mut Progress,
) -> u8 {
    if !jobs.is_empty() {
        let patience = jobs.iter().filter_map(|job| job.job["spec"]["template"]["spec"]["terminationGracePeriodSeconds"].as_i64()).max();
        let patience = patience.unwrap_or_default();
        progress.state(format!("interrupted: deleting the Job; its Pods have {patience} s to end (Ctrl-C ends them at once)"));
        // A finalizer of somebody else's, or a server that is silent, must not outlast the user's patience.
        let at_once = async {
            interrupts.next().await;
            let _ = timeout(CLEARING_UP_TIMEOUT, join(end_now(context, jobs), pending::<()>())).await;
        };
        let removal = async {
            tokio::select! {
                biased;
                result = remove(context, jobs) => Some(result),
                () = sleep(INTERRUPT_TIMEOUT) => None,
                () = at_once => None,
            }
        };
        let removed = tokio::select! {
            biased;
            removed = removal => removed,
            never = print_on(follower.as_mut(), progress) => match never {},
        };
        if let Some(follower) = &mut follower
            && timeout(INTERRUPTED_OUTPUT_TIMEOUT, print_rest(follower, progress)).await.is_err()
        {
            progress.note("not all logs were printed");
        }
        match removed {
            Some(Ok(())) => {}
            Some(Err(failure)) => progress.note(&format!("the Job could not be removed: {failure}")),
            None => progress.note("the Job or its Pods are still there"),
        }
    }
    progress.finish();
    progress.note("interrupted");
    INTERRUPTED
}

/// Containers say their last words while they end.
async fn print_on(follower: Option<&mut Follower>, progress: &mut Progress) -> Infallible {
    if let Some(follower) = follower {
        // If nobody reads them, the removal goes on.
        while follower.print_next(progress).await.is_ok() {}
    }
    pending().await
}

async fn print_rest(follower: &mut Follower, progress: &mut Progress) {
    while !follower.has_printed_all() && follower.print_next(progress).await.is_ok() {}
}

async fn remove(context: &Context, jobs: &[Created]) -> Result<(), Failure> {
    for job in jobs {
        match delete(context, job).await {
            Ok(()) => {}
            Err(failure) if failure.is_not_found() || failure.code() == 409 => {}
            Err(failure) => return Err(failure),
        }
    }
    for job in jobs {
        gone(context, &job.object, &job.uid, None).await?;
        pods_gone(context, job).await?;
    }
    Ok(())
}

/// Without time to end in order. What fails here ends by itself a little later.
async fn end_now(context: &Context, jobs: &[Created]) {
    for job in jobs {
        let Ok((pods, _)) = list(&context.server, &job.pods).await else { continue };
        let end = async |pod: &serde_json::Value| {
            let path = format!("/api/v1/namespaces/{}/pods/{}", job.object.namespace, pod["metadata"]["name"].as_str().unwrap_or_default());
            let _ = context.server.delete(&path, &json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0})).await;
        };
        futures::stream::iter(pods.iter().filter(|pod| job.owns(pod))).for_each_concurrent(DELETIONS_AT_ONCE, end).await;
    }
}

async fn pods_gone(context: &Context, job: &Created) -> Result<(), Failure> {
    let mut changes = pin!(follow(&context.server, &job.pods));
    let mut left: BTreeSet<String> = BTreeSet::new();
    while let Some(change) = changes.next().await {
        let uid = |pod: &serde_json::Value| pod["metadata"]["uid"].as_str().unwrap_or_default().to_string();
        match change? {
            Change::Listed(pods) => left = pods.iter().filter(|pod| job.owns(pod)).map(uid).collect(),
            Change::Changed(pod) if job.owns(&pod) => {
                left.insert(uid(&pod));
            }
            Change::Changed(pod) | Change::Deleted(pod) => {
                left.remove(&uid(&pod));
            }
        }
        if left.is_empty() {
            break;
        }
    }
    Ok(())
}
