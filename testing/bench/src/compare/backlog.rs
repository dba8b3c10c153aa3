//! Measures the memory that waiting Jobs take, and the rate at which they drain.
//!
//! The Jobs queue up while the nodes are cordoned. The nodes then run only a few Pods at a time, so
//! that the rest keep waiting for capacity.

use std::{collections::BTreeSet, ops::Range};

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Node, Pod},
};
use kube::{
    Api,
    api::{ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    Sample, Side,
    results::Metric,
    testbed::{POLL_INTERVAL, Testbed, wait_until_idle},
};
use crate::{
    nodes::format_node_name,
    server::ServerProcess,
    workloads::jobs::{build_job, is_complete, watch_until_done},
};

const LARGE_BACKLOG: u32 = 20_000;
const SMALL_BACKLOG: u32 = 500;
/// The small backlog is filled and drained this many times. The same total number of Jobs is
/// drained from the large one.
const REFILLS: u32 = 6;
pub const NODES: u32 = 4;
pub const PODS_PER_NODE: u32 = 8;
const CONCURRENT_CREATES: usize = 32;

const MEMORY: Metric =
    Metric { name: "20,000 waiting Jobs: anonymous memory", unit: "MiB", against: "" };
const DRAIN_RATE: Metric =
    Metric { name: "20,000 waiting Jobs: drain rate", unit: "Jobs/s", against: "500 Jobs" };

/// Measures a large backlog. The reference is the drain rate of a small one.
pub(super) async fn measure(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    // A rate needs at least two completions.
    let small = testbed.scale(SMALL_BACKLOG).max(2);
    let large = testbed.scale(LARGE_BACKLOG).max(small * REFILLS);
    let mut sample = Sample::new();
    if side == Side::Subject {
        run_on_new_cluster(testbed, async |backlog| {
            backlog.fill(0..large).await?;
            sample.push((MEMORY, backlog.server.read_memory_mib("RssAnon")));
            sample.push((DRAIN_RATE, 1.0 / backlog.drain(small * REFILLS).await?));
            Ok(())
        })
        .await?;
    } else {
        run_on_new_cluster(testbed, async |backlog| {
            let mut intervals = 0.0;
            for refill in 0..REFILLS {
                backlog.fill(refill * small..(refill + 1) * small).await?;
                intervals += backlog.drain(small).await?;
            }
            sample.push((DRAIN_RATE, f64::from(REFILLS) / intervals));
            Ok(())
        })
        .await?;
    }
    Ok(sample)
}

async fn run_on_new_cluster(
    testbed: &Testbed,
    work: impl AsyncFnOnce(&Backlog) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let server = testbed.start_server(&["--no-agent"])?;
    let backlog = Backlog::connect(&server.process).await?;
    let nodes = server.connect_nodes(NODES).await?;
    testbed.run_with_nodes(nodes, PODS_PER_NODE, work(&backlog)).await
}

/// The waiting Jobs of one server.
pub(super) struct Backlog<'a> {
    server: &'a ServerProcess,
    jobs: Api<Job>,
    pods: Api<Pod>,
    nodes: Api<Node>,
}

impl<'a> Backlog<'a> {
    /// Connects to the server's default namespace.
    pub async fn connect(server: &'a ServerProcess) -> anyhow::Result<Self> {
        let client = server.connect().await?;
        Ok(Backlog {
            server,
            jobs: Api::default_namespaced(client.clone()),
            pods: Api::default_namespaced(client.clone()),
            nodes: Api::all(client),
        })
    }

    async fn fill(&self, numbers: Range<u32>) -> anyhow::Result<()> {
        self.set_cordoned(true).await?;
        self.create_jobs(numbers).await
    }

    /// Creates the Jobs `waiting-NUMBER`. Returns when each has a Pod and the server is idle.
    pub async fn create_jobs(&self, numbers: Range<u32>) -> anyhow::Result<()> {
        let total = self.count_pods().await? + i64::from(numbers.end - numbers.start);
        let create = |number: u32| async move {
            let job = build_job(&format!("waiting-{number}"), 1, 1, "NonIndexed")?;
            self.jobs.create(&PostParams::default(), &job).await?;
            anyhow::Ok(())
        };
        stream::iter(numbers).map(Ok).try_for_each_concurrent(CONCURRENT_CREATES, create).await?;
        while self.count_pods().await? < total {
            sleep(POLL_INTERVAL).await;
        }
        wait_until_idle(&[self.server.pid()]).await;
        let pods = self.count_pods().await?;
        ensure!(pods == total, "expected {total} Pods, but found {pods}");
        Ok(())
    }

    /// Uncordons the nodes until `count` Jobs have completed, and returns the mean seconds between
    /// two completions.
    async fn drain(&self, count: u32) -> anyhow::Result<f64> {
        let list = self.jobs.list_metadata(&ListParams::default().limit(1)).await?;
        let version = list.metadata.resource_version.unwrap_or_default();
        let mut complete = BTreeSet::new();
        let mut times = Vec::new();
        let mut record = |job: &Job| {
            let is_new = is_complete(job)? && complete.insert(job.metadata.name.clone());
            times.extend(is_new.then(Instant::now));
            Ok(is_new)
        };
        futures::future::try_join(
            watch_until_done(&self.jobs, version, count as usize, &mut record),
            self.set_cordoned(false),
        )
        .await?;
        // The nodes are not full at the start and the end, which would penalize a small backlog.
        let first = times.len() / 10;
        let last = times.len() - 1 - first;
        Ok((times[last] - times[first]).as_secs_f64() / (last - first) as f64)
    }

    /// Lists only one Pod, so that counting does not affect the server's memory.
    async fn count_pods(&self) -> anyhow::Result<i64> {
        let list = self.pods.list_metadata(&ListParams::default().limit(1)).await?;
        Ok(list.items.len() as i64 + list.metadata.remaining_item_count.unwrap_or(0))
    }

    async fn set_cordoned(&self, is_cordoned: bool) -> anyhow::Result<()> {
        let patch = Patch::Merge(json!({"spec": {"unschedulable": is_cordoned}}));
        for name in (0..NODES).map(format_node_name) {
            self.nodes.patch(&name, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }
}
