//! What a server holds when it has nothing to do: before any work, and after many finished Jobs were deleted.
//!
//! In: a fleet that has just started. Out: resident memory, processor time, the store's size. Never: a figure while a Job or a Pod is left.

use std::time::Duration;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    api::{DeleteParams, ListParams},
};
use piecework_store::HISTORY_AGE;
use tokio::time::{Instant, sleep};

use super::jobs;
use crate::{
    cli::JobsOptions,
    cluster::Fleet,
    report::Figure,
    usage::{own_cpu_time, own_memory_mib},
};

/// After so long without work a server counts as idle.
const REST: Duration = Duration::from_secs(60);
/// From the end of a new server's first rest until that of its third, by when it has renewed its watches and done all else that it does now
/// and then. The code for that is in memory from then on, Jobs or none: 1 or 2 MiB.
const SETTLING: Duration = Duration::from_secs(120);
/// One after the other. In the first a server frees what the Jobs took, and in the third their history; in the others it has nothing to do.
const PAUSES: [(Duration, &str); 4] = [
    (REST, "a minute later"),
    (REST, "two minutes later"),
    (HISTORY_AGE.saturating_sub(REST), "when their history is forgotten"),
    (REST, "a minute after that"),
];
/// Jobs that one request deletes.
const DELETED_AT_ONCE: u32 = 2000;

pub async fn run(fleet: &Fleet, options: &JobsOptions) -> anyhow::Result<Vec<Figure>> {
    let what = format!("{} finished Jobs deleted", options.jobs);
    let before = Idle::after(REST).await;
    let settled = Idle::after(SETTLING).await;
    let mut figures = jobs::many(fleet, options).await?;
    let begun = Instant::now();
    delete_all(fleet.client().await?).await?;
    figures.push(Figure::new(format!("{what}: until their Pods are gone"), begun.elapsed().as_secs_f64(), "s"));
    figures.extend(before.figures(&what, "before them, server and simulated nodes"));
    figures.extend(settled.figures(&what, "before them, three minutes old"));
    for (pause, when) in PAUSES {
        let after = Idle::after(pause).await;
        figures.extend(after.figures(&what, when));
        for (idle, then) in [(&before, "before them"), (&settled, "before them, three minutes old")] {
            figures.push(Figure::new(format!("{what}: RSS {when} / {then}"), after.memory / idle.memory, "x"));
            figures.push(Figure::new(format!("{what}: processor {when} / {then}"), after.processor / idle.processor, "x"));
        }
        figures.extend(fleet.store_mebibytes().map(|size| Figure::new(format!("{what}: the store's file {when}"), size, "MiB")));
    }
    Ok(figures)
}

/// This process after a time without requests.
struct Idle {
    /// Percent of one core in that time.
    processor: f64,
    /// MiB.
    memory: f64,
    /// The kernel maps more of the program's code on one day than on another.
    anonymous_memory: f64,
}

impl Idle {
    async fn after(pause: Duration) -> Self {
        let before = own_cpu_time();
        sleep(pause).await;
        let processor = own_cpu_time().saturating_sub(before).div_duration_f64(pause) * 100.0;
        Idle { processor, memory: own_memory_mib("VmRSS"), anonymous_memory: own_memory_mib("RssAnon") }
    }

    fn figures(&self, what: &str, when: &str) -> [Figure; 3] {
        [
            Figure::new(format!("{what}: RSS {when}"), self.memory, "MiB"),
            Figure::new(format!("{what}: anonymous memory {when}"), self.anonymous_memory, "MiB"),
            Figure::new(format!("{what}: processor, up to the figures {when}"), self.processor, "% of a core"),
        ]
    }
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
