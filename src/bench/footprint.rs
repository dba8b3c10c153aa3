//! What a server holds when it has nothing to do: before any work, and after many finished Jobs were deleted.
//!
//! In: a fleet that has just started. Out: resident memory, the store's size. Never: a figure while a Job or a Pod is left.

use std::time::Duration;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    api::{DeleteParams, ListParams},
};
use piecework_store::HISTORY_AGE;
use tokio::time::{Instant, sleep};

use super::{
    JobsOptions,
    fleet::Fleet,
    jobs,
    report::{Figure, resident_mebibytes},
};

/// After so long without work a server counts as idle.
const REST: Duration = Duration::from_secs(60);
/// Jobs that one request deletes.
const DELETED_AT_ONCE: u32 = 2000;

pub async fn run(fleet: &Fleet, options: &JobsOptions) -> anyhow::Result<Vec<Figure>> {
    sleep(REST).await;
    let what = format!("{} finished Jobs deleted", options.jobs);
    let before = memory(&what, "before them, server and simulated nodes");
    let mut figures = jobs::many(fleet, options).await?;
    let begun = Instant::now();
    delete_all(fleet.client().await?).await?;
    let deleted = begun.elapsed();
    figures.push(Figure::new(format!("{what}: until their Pods are gone"), deleted.as_secs_f64(), "s"));
    figures.extend(before);
    for (pause, when) in [(REST, "a minute later"), (HISTORY_AGE, "when their history is forgotten")] {
        sleep(pause).await;
        figures.extend(memory(&what, when));
        figures.extend(fleet.store_mebibytes().map(|size| Figure::new(format!("{what}: the store's file {when}"), size, "MiB")));
    }
    Ok(figures)
}

/// All of it, and without the program's code, of which the kernel maps more on one day than on another.
fn memory(what: &str, when: &str) -> [Figure; 2] {
    // This thread was the clients', and is none of those that do this by themselves.
    crate::allocator::collect();
    [("memory", "VmRSS"), ("memory without code", "RssAnon")]
        .map(|(name, field)| Figure::new(format!("{what}: {name} {when}"), resident_mebibytes(field), "MiB"))
}

async fn delete_all(client: kube::Client) -> anyhow::Result<()> {
    let (jobs, pods) = (Api::<Job>::default_namespaced(client.clone()), Api::<Pod>::default_namespaced(client));
    let (one, some) = (ListParams::default().limit(1), ListParams::default().limit(DELETED_AT_ONCE));
    while !jobs.list_metadata(&one).await?.items.is_empty() {
        // kube leaves the limit out of a deletion.
        let mut request = kube::core::Request::new(jobs.resource_url()).list(&some)?;
        *request.method_mut() = http::Method::DELETE;
        *request.body_mut() = serde_json::to_vec(&DeleteParams::background())?;
        jobs.clone().into_client().request_text(request).await?;
    }
    while !pods.list_metadata(&one).await?.items.is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
