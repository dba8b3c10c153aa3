//! The workloads, which run against the same control plane as `piecework server`.
//!
//! Only `containers` starts real containers; the others use simulated nodes or none.

mod containers;
mod footprint;
pub mod jobs;
pub mod overload;
mod watches;
mod writes;

use anyhow::bail;
use piecework::process::signals;
use tokio::sync::watch;

use crate::{
    cli::{BenchOptions, Workload},
    cluster::BenchCluster,
    report::{BenchReport, Measurement},
};

/// Runs `workload` for the requested number of rounds and reports the results.
///
/// # Errors
///
/// Fails if a round fails or is interrupted, or if the results cannot be written.
pub async fn run(workload: &Workload, options: &BenchOptions) -> anyhow::Result<()> {
    // Share one flag between rounds, so that a signal between them is not lost.
    let interrupted = signals::listen_for_shutdown()?;
    let mut report = BenchReport::default();
    for _ in 0..options.rounds.max(1) {
        report.add(run_round(workload, options, interrupted.clone()).await?);
    }
    report.print();
    match &options.json {
        Some(path) => report.write(path),
        None => Ok(()),
    }
}

/// Runs one round and cleans up even if interrupted, because the store can reach several GiB.
async fn run_round(
    workload: &Workload,
    options: &BenchOptions,
    interrupted: watch::Receiver<bool>,
) -> anyhow::Result<Vec<Measurement>> {
    let work_dir = options.work_dir.as_deref();
    let (servers, cluster, nodes) = match workload {
        Workload::Job(job) => (&job.servers, job.cluster.kubeconfig.as_deref(), job.nodes.nodes),
        Workload::Jobs { jobs, cluster } => {
            (&jobs.servers, cluster.kubeconfig.as_deref(), jobs.nodes.nodes)
        }
        Workload::Footprint(jobs) => (&jobs.servers, None, jobs.nodes.nodes),
        Workload::Writes(writes) => (&writes.servers, writes.cluster.kubeconfig.as_deref(), 0),
        Workload::Overload(overload) => (&overload.servers, None, overload.nodes.nodes),
        Workload::Watches(watches) => {
            return run_until_interrupted(interrupted, watches::run(watches, work_dir)).await;
        }
        Workload::Containers(containers) => {
            return containers::run(containers, work_dir, interrupted).await;
        }
    };
    if cluster.is_some() && options.rounds > 1 {
        bail!("--rounds cannot be used with --kubeconfig, because each round needs a new cluster");
    }
    let bench_cluster = BenchCluster::start(work_dir, servers, cluster, nodes).await?;
    let measurements = run_until_interrupted(interrupted, measure(&bench_cluster, workload)).await;
    bench_cluster.stop().await?;
    measurements
}

async fn measure(
    bench_cluster: &BenchCluster,
    workload: &Workload,
) -> anyhow::Result<Vec<Measurement>> {
    match workload {
        Workload::Job(job) => jobs::run_indexed_job(bench_cluster, job).await,
        Workload::Jobs { jobs, .. } => jobs::run_many_jobs(bench_cluster, jobs).await,
        Workload::Footprint(jobs) => footprint::run(bench_cluster, jobs).await,
        Workload::Writes(writes) => writes::run(bench_cluster, writes).await,
        Workload::Overload(overload) => overload::run(bench_cluster, overload).await,
        Workload::Watches(_) | Workload::Containers(_) => Ok(Vec::new()),
    }
}

/// Awaits `work` unless the flag is set first.
///
/// # Errors
///
/// Fails if it is interrupted, or if `work` fails.
pub async fn run_until_interrupted<T>(
    mut interrupted: watch::Receiver<bool>,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        _ = interrupted.wait_for(|interrupted| *interrupted) => bail!("interrupted"),
        result = work => result,
    }
}
