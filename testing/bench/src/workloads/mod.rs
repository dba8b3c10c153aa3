//! The workloads, which run against the same control plane as `piecework server`.
//!
//! Only `containers` starts real containers; the others use simulated nodes or none.

mod containers;
mod footprint;
mod jobs;
pub mod overload;
mod watches;
mod writes;

use anyhow::bail;
use piecework::process::signals;
use tokio::sync::watch;

use crate::{
    cli::{BenchOptions, Workload},
    cluster::Fleet,
    report::{Figure, Report},
};

/// Runs `workload` for the requested number of rounds and reports the results.
pub async fn run(workload: &Workload, options: &BenchOptions) -> anyhow::Result<()> {
    // One for all rounds: a signal between two of them would be lost.
    let interrupted = signals::shutdown()?;
    let mut report = Report::default();
    for _ in 0..options.rounds.max(1) {
        report.add(run_round(workload, options, interrupted.clone()).await?);
    }
    report.print();
    match &options.json {
        Some(path) => report.write(path),
        None => Ok(()),
    }
}

/// Also one that is interrupted leaves nothing: a store can have some GiB by then.
async fn run_round(workload: &Workload, options: &BenchOptions, interrupted: watch::Receiver<bool>) -> anyhow::Result<Vec<Figure>> {
    let work_dir = options.work_dir.as_deref();
    let (servers, cluster, nodes) = match workload {
        Workload::Job(job) => (&job.servers, job.cluster.kubeconfig.as_deref(), job.nodes.nodes),
        Workload::Jobs { jobs, cluster } => (&jobs.servers, cluster.kubeconfig.as_deref(), jobs.nodes.nodes),
        Workload::Footprint(jobs) => (&jobs.servers, None, jobs.nodes.nodes),
        Workload::Writes(writes) => (&writes.servers, writes.cluster.kubeconfig.as_deref(), 0),
        Workload::Overload(overload) => (&overload.servers, None, overload.nodes.nodes),
        Workload::Watches(watches) => return until(interrupted, watches::run(watches, work_dir)).await,
        Workload::Containers(containers) => return containers::run(containers, work_dir, interrupted).await,
    };
    if cluster.is_some() && options.rounds > 1 {
        bail!("--rounds: each round needs a new cluster, so with --kubeconfig there is only one");
    }
    let fleet = Fleet::start(work_dir, servers, cluster, nodes).await?;
    let figures = until(interrupted, measure(&fleet, workload)).await;
    fleet.stop().await?;
    figures
}

async fn measure(fleet: &Fleet, workload: &Workload) -> anyhow::Result<Vec<Figure>> {
    match workload {
        Workload::Job(job) => jobs::one(fleet, job).await,
        Workload::Jobs { jobs, .. } => jobs::many(fleet, jobs).await,
        Workload::Footprint(jobs) => footprint::run(fleet, jobs).await,
        Workload::Writes(writes) => writes::run(fleet, writes).await,
        Workload::Overload(overload) => overload::run(fleet, overload).await,
        Workload::Watches(_) | Workload::Containers(_) => Ok(Vec::new()),
    }
}

async fn until<T>(mut interrupted: watch::Receiver<bool>, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        _ = interrupted.wait_for(|interrupted| *interrupted) => bail!("interrupted"),
        done = work => done,
    }
}
