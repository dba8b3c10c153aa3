//! Ctrl-C: the Jobs of the run are deleted, and we stay until their Pods are gone. Once more: they are ended at once.
//!
//! In: the created Jobs, further interrupts. Out: exit code 130. Never: returns while a Pod is there, unless the named timeout passes.

use super::{
    INTERRUPTED,
    follow::Follower,
    progress::Progress,
    submit::{Created, delete},
};
use crate::{
    Context,
    failure::Failure,
    limits::{DELETIONS_AT_ONCE, INTERRUPT_TIMEOUT},
    verbs::delete::gone,
    watching::{Change, follow, list},
};
use futures::{Stream, StreamExt};
use serde_json::json;
use std::{
    collections::BTreeSet,
    pin::{Pin, pin},
};

pub async fn stop(
    context: &Context,
    jobs: &[Created],
    follower: Option<Follower>,
    mut interrupts: Pin<&mut impl Stream<Item = ()>>,
    progress: &mut Progress,
) -> u8 {
    if !jobs.is_empty() {
        let patience = jobs.iter().filter_map(|job| job.job["spec"]["template"]["spec"]["terminationGracePeriodSeconds"].as_i64()).max();
        let patience = patience.unwrap_or_default();
        progress.state(format!("interrupted: deleting the Job; its Pods have {patience} s to end (Ctrl-C ends them at once)"));
        let mut follower = follower;
        let mut removal = pin!(tokio::time::timeout(INTERRUPT_TIMEOUT, remove(context, jobs)));
        // Containers say their last words while they end.
        let result = loop {
            let said = async {
                let Some(logs) = &mut follower else { return std::future::pending().await };
                progress.room().await?;
                let item = logs.next_item().await;
                logs.item(item, progress);
                Ok::<(), Failure>(())
            };
            tokio::select! {
                biased;
                result = removal.as_mut() => break result,
                _ = interrupts.next() => end_now(context, jobs).await,
                printed = said => {
                    if printed.is_err() {
                        // Nobody reads them; the removal goes on.
                        follower = None;
                    }
                }
            }
        };
        match result {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => progress.note(&format!("the Job could not be removed: {failure}")),
            Err(_) => progress.note(&format!("the Job's Pods are still there after {} s", INTERRUPT_TIMEOUT.as_secs())),
        }
    }
    progress.finish();
    progress.note("interrupted");
    INTERRUPTED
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
