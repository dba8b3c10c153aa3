//! Many watches of Pods while Pods change.
//!
//! In: how many of each. Out: memory per watch, events per second, and how long the last event takes to reach everybody. Never: a figure of
//! a run in which a watch missed an event, saw one twice or out of order: that is an error.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use futures::{AsyncBufReadExt, TryStreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    api::{ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;
use tokio::{
    sync::Barrier,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, timeout},
};

use crate::{
    cli::WatchesOptions,
    report::Figure,
    server::{Server, find_binary},
};

/// Clients that change Pods.
const WRITERS: u32 = 8;
/// Watches that connect at the same time.
const CONNECTING: usize = 50;
/// How long a watch may be silent before it counts as lost.
const SILENCE: Duration = Duration::from_secs(60);
/// The Pod whose creation ends a watch.
const LAST: &str = "last";

pub async fn run(options: &WatchesOptions, work_dir: Option<&Path>) -> anyhow::Result<Vec<Figure>> {
    // A connection is a file, here and in the server, which inherits the limit.
    let (_, most) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE)?;
    nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE, most, most)?;
    let binary = options.program.clone().map_or_else(find_binary, Ok)?;
    let work_dir = work_dir.map_or_else(std::env::temp_dir, Path::to_owned);
    let directory = tempfile::TempDir::with_prefix_in("piecework-bench-", work_dir).context("failed to create the work directory")?;
    // Without controllers and an agent, every write comes from this workload.
    let server = Server::start(&binary, &directory.path().join("state"), &["--no-agent", "--no-controllers"])?;
    let pods: Api<Pod> = Api::default_namespaced(server.client().await?);
    for number in 0..options.pods {
        pods.create(&PostParams::default(), &pod(&format!("pod-{number}"))?).await?;
    }
    let begin = pods.list(&ListParams::default().limit(1)).await?.metadata.resource_version.context("a list without a version")?;
    let without = server.memory_mib("VmRSS");
    let anonymous_before = server.memory_mib("RssAnon");
    let connected = Arc::new(Barrier::new(options.watches + 1));
    let mut watches = JoinSet::new();
    for number in 0..options.watches {
        if number % CONNECTING == 0 {
            tokio::task::yield_now().await;
        }
        watches.spawn(watch(server.client().await?, begin.clone(), connected.clone()));
    }
    timeout(SILENCE * 2, connected.wait()).await.context("not all watches were answered")?;
    let anonymous_growth = server.memory_mib("RssAnon") - anonymous_before;
    let idle = server.memory_mib("VmRSS");

    let began = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(Api::default_namespaced(server.client().await?), options.clone(), writer));
    }
    let mut expected = BTreeSet::new();
    while let Some(written) = writers.join_next().await {
        expected.extend(written.context("a writer")??);
    }
    let wrote = began.elapsed().as_secs_f64();
    let last = pods.create(&PostParams::default(), &pod(LAST)?).await?;
    expected.insert(last.metadata.resource_version.as_deref().unwrap_or_default().parse()?);
    let acknowledged = Instant::now();
    let expected: Vec<u64> = expected.into_iter().collect();
    while let Some(seen) = watches.join_next().await {
        let seen = seen.context("a watch")??;
        if seen != expected {
            let first = seen.iter().zip(&expected).position(|(seen, expected)| seen != expected);
            bail!("a watch saw {} events instead of {}; the first that differs is {first:?}", seen.len(), expected.len());
        }
    }
    let lag = acknowledged.elapsed();
    let events = expected.len() * options.watches;
    let what = format!("{} watches of Pods, {} changes", options.watches, expected.len());
    let per_watch = |mebibytes: f64| mebibytes.max(0.0) * 1024.0 / options.watches as f64;
    Ok(vec![
        Figure::new(format!("{what}: changes"), expected.len() as f64 / wrote, "writes/s"),
        Figure::new(
            format!("{what}: events delivered, each once and in order"),
            events as f64 / (began.elapsed().as_secs_f64()),
            "events/s",
        ),
        Figure::new(format!("{what}: the last event, from acknowledged to seen by all"), lag.as_secs_f64() * 1000.0, "ms"),
        Figure::new(format!("{what}: server RSS per idle watch"), per_watch(idle - without), "KiB"),
        Figure::new(format!("{what}: server anonymous memory per idle watch"), per_watch(anonymous_growth), "KiB"),
        Figure::new(format!("{what}: server RSS per watch at its peak"), per_watch(server.memory_mib("VmHWM") - without), "KiB"),
    ])
}

fn pod(name: &str) -> anyhow::Result<Pod> {
    let container = json!({"name": "main", "image": "bench.piecework.dev/empty:1", "command": ["true"]});
    Ok(serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"containers": [container]}}))?)
}

/// The versions of all events in the order in which they came, up to the last Pod's.
async fn watch(client: kube::Client, begin: String, connected: Arc<Barrier>) -> anyhow::Result<Vec<u64>> {
    let request = http::Request::get(format!("/api/v1/namespaces/default/pods?watch=true&resourceVersion={begin}")).body(Vec::new())?;
    let mut lines = Box::pin(client.request_stream(request).await?).lines();
    connected.wait().await;
    let mut seen = Vec::new();
    loop {
        let line = timeout(SILENCE, lines.try_next()).await.with_context(|| format!("a watch is silent after {} events", seen.len()))??;
        let line = line.with_context(|| format!("a watch ended after {} events", seen.len()))?;
        seen.push(version(&line).with_context(|| format!("not an event of a Pod: {line}"))?);
        if line.contains(&format!("\"name\":\"{LAST}\"")) {
            return Ok(seen);
        }
    }
}

/// Found, not parsed: a thousand watches share the machine with the server that they measure.
fn version(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("\"resourceVersion\":\"")?;
    rest.split_once('"')?.0.parse().ok()
}

/// Changes its share of the Pods at its share of the rate. Out: the versions that were acknowledged.
async fn write(pods: Api<Pod>, options: WatchesOptions, writer: u32) -> anyhow::Result<Vec<u64>> {
    let mut ticks = tokio::time::interval(Duration::from_secs_f64(f64::from(WRITERS) / f64::from(options.rate.max(1))));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let total = options.rate * options.seconds;
    let mut versions = Vec::new();
    for number in (writer..total).step_by(WRITERS as usize) {
        ticks.tick().await;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {"bench.piecework.dev/number": number.to_string()}}}));
        let changed = pods.patch(&format!("pod-{}", number % options.pods.max(1)), &PatchParams::default(), &patch).await?;
        versions.push(changed.metadata.resource_version.as_deref().unwrap_or_default().parse()?);
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found() {
        assert_eq!(version(r#"{"type":"MODIFIED","object":{"metadata":{"resourceVersion":"17"}}}"#), Some(17));
        assert_eq!(version("{}"), None);
    }
}
