//! Measures memory per watch, event throughput and delivery lag with many Pod watches.
//!
//! The run fails if any watch misses, repeats or reorders an event.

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
    report::Measurement,
    server::{ServerProcess, find_binary},
};

/// The number of clients that update Pods.
const WRITERS: u32 = 8;
/// The number of watches started before yielding.
const CONNECT_BATCH_SIZE: usize = 50;
/// How long a watch may go without an event before the run fails.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The Pod whose creation ends a watch.
const SENTINEL_POD: &str = "last";

/// Starts a server, opens the watches and updates Pods at the configured rate.
///
/// # Errors
///
/// Fails if the server does not start, a request fails, or a watch times out or misses, repeats or
/// reorders an event.
pub async fn run(
    options: &WatchesOptions,
    work_dir: Option<&Path>,
) -> anyhow::Result<Vec<Measurement>> {
    // Each connection needs a file descriptor here and in the server, which inherits the limit.
    let (_, hard_limit) =
        nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE)?;
    nix::sys::resource::setrlimit(
        nix::sys::resource::Resource::RLIMIT_NOFILE,
        hard_limit,
        hard_limit,
    )?;
    let binary = options.program.clone().map_or_else(find_binary, Ok)?;
    let work_dir = work_dir.map_or_else(std::env::temp_dir, Path::to_owned);
    let directory = tempfile::TempDir::with_prefix_in("piecework-bench-", work_dir)
        .context("failed to create the work directory")?;
    // Without controllers and an agent, every write comes from this workload.
    let server = ServerProcess::start(
        &binary,
        &directory.path().join("state"),
        &["--no-agent", "--no-controllers"],
    )?;
    let pods: Api<Pod> = Api::default_namespaced(server.connect().await?);
    for number in 0..options.pods {
        pods.create(&PostParams::default(), &pod(&format!("pod-{number}"))?).await?;
    }
    let start_version = pods
        .list(&ListParams::default().limit(1))
        .await?
        .metadata
        .resource_version
        .context("the list has no resourceVersion")?;
    let baseline_rss = server.read_memory_mib("VmRSS");
    let anonymous_before = server.read_memory_mib("RssAnon");
    let connected = Arc::new(Barrier::new(options.watches + 1));
    let mut watches = JoinSet::new();
    for number in 0..options.watches {
        if number % CONNECT_BATCH_SIZE == 0 {
            tokio::task::yield_now().await;
        }
        watches.spawn(watch(server.connect().await?, start_version.clone(), connected.clone()));
    }
    timeout(EVENT_TIMEOUT * 2, connected.wait())
        .await
        .context("timed out waiting for all watches to connect")?;
    let anonymous_growth = server.read_memory_mib("RssAnon") - anonymous_before;
    let idle_rss = server.read_memory_mib("VmRSS");

    let start = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(
            Api::default_namespaced(server.connect().await?),
            options.clone(),
            writer,
        ));
    }
    let mut expected = BTreeSet::new();
    while let Some(versions) = writers.join_next().await {
        expected.extend(versions.context("a writer task panicked")??);
    }
    let write_seconds = start.elapsed().as_secs_f64();
    let last = pods.create(&PostParams::default(), &pod(SENTINEL_POD)?).await?;
    expected.insert(last.metadata.resource_version.as_deref().unwrap_or_default().parse()?);
    let acknowledged = Instant::now();
    let expected: Vec<u64> = expected.into_iter().collect();
    while let Some(seen) = watches.join_next().await {
        let seen = seen.context("a watch task panicked")??;
        if seen != expected {
            let first = seen.iter().zip(&expected).position(|(seen, expected)| seen != expected);
            bail!(
                "a watch received {} events, expected {}; first mismatch at index {first:?}",
                seen.len(),
                expected.len()
            );
        }
    }
    let lag = acknowledged.elapsed();
    let events = expected.len() * options.watches;
    let label = format!("{} watches of Pods, {} changes", options.watches, expected.len());
    let per_watch = |mebibytes: f64| mebibytes.max(0.0) * 1024.0 / options.watches as f64;
    Ok(vec![
        Measurement::new(
            format!("{label}: changes"),
            expected.len() as f64 / write_seconds,
            "writes/s",
        ),
        Measurement::new(
            format!("{label}: events delivered, each once and in order"),
            events as f64 / (start.elapsed().as_secs_f64()),
            "events/s",
        ),
        Measurement::new(
            format!("{label}: delivery lag of the last event"),
            lag.as_secs_f64() * 1000.0,
            "ms",
        ),
        Measurement::new(
            format!("{label}: server RSS per idle watch"),
            per_watch(idle_rss - baseline_rss),
            "KiB",
        ),
        Measurement::new(
            format!("{label}: server anonymous memory per idle watch"),
            per_watch(anonymous_growth),
            "KiB",
        ),
        Measurement::new(
            format!("{label}: server RSS per watch at its peak"),
            per_watch(server.read_memory_mib("VmHWM") - baseline_rss),
            "KiB",
        ),
    ])
}

fn pod(name: &str) -> anyhow::Result<Pod> {
    let container =
        json!({"name": "main", "image": "bench.piecework.dev/empty:1", "command": ["true"]});
    Ok(serde_json::from_value(
        json!({"metadata": {"name": name}, "spec": {"containers": [container]}}),
    )?)
}

/// Returns the resource versions of all events in order, up to the sentinel Pod.
async fn watch(
    client: kube::Client,
    start_version: String,
    connected: Arc<Barrier>,
) -> anyhow::Result<Vec<u64>> {
    let request = http::Request::get(format!(
        "/api/v1/namespaces/default/pods?watch=true&resourceVersion={start_version}"
    ))
    .body(Vec::new())?;
    let mut lines = Box::pin(client.request_stream(request).await?).lines();
    connected.wait().await;
    let mut seen = Vec::new();
    loop {
        let line = timeout(EVENT_TIMEOUT, lines.try_next())
            .await
            .with_context(|| format!("a watch timed out after {} events", seen.len()))??;
        let line = line.with_context(|| format!("a watch ended after {} events", seen.len()))?;
        seen.push(extract_version(&line).with_context(|| format!("invalid Pod event: {line}"))?);
        if line.contains(&format!("\"name\":\"{SENTINEL_POD}\"")) {
            return Ok(seen);
        }
    }
}

/// Extracts the resource version of an event. Uses a substring search instead of parsing JSON,
/// because the watches share the CPU with the server.
fn extract_version(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("\"resourceVersion\":\"")?;
    rest.split_once('"')?.0.parse().ok()
}

/// Performs one writer's share of the updates and returns the acknowledged resource versions.
async fn write(pods: Api<Pod>, options: WatchesOptions, writer: u32) -> anyhow::Result<Vec<u64>> {
    let mut ticks = tokio::time::interval(Duration::from_secs_f64(
        f64::from(WRITERS) / f64::from(options.rate.max(1)),
    ));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let total = options.rate * options.seconds;
    let mut versions = Vec::new();
    for number in (writer..total).step_by(WRITERS as usize) {
        ticks.tick().await;
        let patch = Patch::Merge(json!({
            "metadata": {"annotations": {"bench.piecework.dev/number": number.to_string()}},
        }));
        let changed = pods
            .patch(
                &format!("pod-{}", number % options.pods.max(1)),
                &PatchParams::default(),
                &patch,
            )
            .await?;
        versions.push(changed.metadata.resource_version.as_deref().unwrap_or_default().parse()?);
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_resource_version() {
        assert_eq!(
            extract_version(
                r#"{"type":"MODIFIED","object":{"metadata":{"resourceVersion":"17"}}}"#
            ),
            Some(17)
        );
        assert_eq!(extract_version("{}"), None);
    }
}
