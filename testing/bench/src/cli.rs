//! `piecework bench`: the control plane under load. Everything is real, but only `containers` starts any: the others simulate nodes.
//!
//! In: how much of what. Out: a table on stdout, JSON on request. Never: a verdict; starts another house than `piecework server` does.

mod containers;
mod fleet;
mod footprint;
mod jobs;
mod overload;
mod report;
mod server;
mod watches;
mod writes;

use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, Subcommand};
use tokio::sync::watch;

use fleet::Fleet;
use piecework_node::limits::DEFAULT_MAX_PODS;
use report::{Figure, Report};

use crate::{signals, store::options::StoreOptions};

/// What to measure.
#[derive(Debug, Clone, Subcommand)]
pub enum Measurement {
    /// One Indexed Job: creation to Complete, Pods per second.
    Job(JobOptions),
    /// Many Jobs of one Pod each, submitted by several clients over TLS: Jobs per second.
    Jobs {
        #[command(flatten)]
        jobs: JobsOptions,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// The same Jobs, which are deleted afterwards: what an idle server holds before them and after.
    Footprint(JobsOptions),
    /// Durable writes of ConfigMaps through the API server over TLS: writes per second.
    Writes(WritesOptions),
    /// Clients that create objects as fast as they can: what somebody else's requests and Jobs take meanwhile.
    Overload(OverloadOptions),
    /// Many watches of Pods, each over a connection of its own, while Pods change: whether each sees every change once and in order, and
    /// what it costs.
    Watches(WatchesOptions),
    /// Real containers that run `true`: what a Job of one takes on an idle server, and how many a second a large Job gets through.
    Containers(ContainersOptions),
}

#[derive(Debug, Clone, Args)]
pub struct BenchOptions {
    #[command(subcommand)]
    pub measurement: Measurement,
    /// Also write the figures to this file as JSON.
    #[arg(long, value_name = "FILE", global = true)]
    pub json: Option<PathBuf>,
    /// Measure this many times.
    #[arg(long, default_value_t = 1, global = true)]
    pub rounds: u32,
    /// Where the measured server keeps its state: the disk under it is part of what is measured [default: the system's temporary
    /// directory].
    #[arg(long, value_name = "DIR", global = true)]
    pub work_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct JobOptions {
    #[arg(long, default_value_t = 10_000)]
    pub completions: i32,
    #[arg(long, default_value_t = 500)]
    pub parallelism: i32,
    /// Under a ResourceQuota with room for all Pods, which is charged for each.
    #[arg(long)]
    pub quota: bool,
    /// Behind so many Pods of another Job that wait for a node which does not exist.
    #[arg(long, value_name = "PODS", conflicts_with = "quota")]
    pub behind: Option<u32>,
    #[command(flatten)]
    pub cluster: ClusterOptions,
    #[command(flatten)]
    pub nodes: NodesOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct JobsOptions {
    #[arg(long, default_value_t = 10_000)]
    pub jobs: u32,
    /// Clients that create Jobs at the same time, each over a connection of its own.
    #[arg(long, default_value_t = 16)]
    pub clients: u32,
    #[command(flatten)]
    pub nodes: NodesOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct WritesOptions {
    #[arg(long, default_value_t = 20_000)]
    pub writes: u32,
    /// Clients that write at the same time.
    #[arg(long, default_value_t = 64)]
    pub clients: u32,
    /// Bytes of each object's data.
    #[arg(long, default_value_t = 2048)]
    pub bytes: usize,
    #[command(flatten)]
    pub cluster: ClusterOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct OverloadOptions {
    #[arg(long, default_value_t = 50)]
    pub clients: u32,
    /// Requests that each client has under way at the same time.
    #[arg(long, default_value_t = 10)]
    pub requests: u32,
    /// Each client sends all of them over one connection of HTTP/2, as those written in Go do; otherwise each has its own.
    #[arg(long)]
    pub http2: bool,
    /// What the clients ask for.
    #[arg(long, value_enum, default_value = "config-maps")]
    pub flood: overload::Flood,
    #[arg(long, default_value_t = 60)]
    pub seconds: u32,
    #[command(flatten)]
    pub nodes: NodesOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct WatchesOptions {
    /// Watches of all Pods of a namespace.
    #[arg(long, default_value_t = 1000)]
    pub watches: usize,
    /// Changes per second.
    #[arg(long, default_value_t = 200)]
    pub rate: u32,
    /// For how long Pods change.
    #[arg(long, default_value_t = 10)]
    pub seconds: u32,
    /// Pods that change in turn.
    #[arg(long, default_value_t = 100)]
    pub pods: u32,
    /// The program whose server is measured [default: this one].
    #[arg(long, value_name = "PIECEWORK")]
    pub program: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct ContainersOptions {
    /// From the data directory, else from its registry. The default is this machine's root filesystem.
    #[arg(long, default_value = piecework_images::host::NAME)]
    pub image: String,
    /// Of the large Job.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    pub containers: u32,
    /// How many of them run at a time.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub parallelism: u32,
    /// Jobs of one container, one after the other.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub single_jobs: u32,
    /// Containers of another Job that sleep while the large one runs; the image must have `sleep`.
    #[arg(long, value_name = "CONTAINERS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(..i64::from(DEFAULT_MAX_PODS)))]
    pub beside: u16,
    /// Where images are kept, and without --work-dir where the measured server works [default: as for `server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct ServersOptions {
    /// Servers that share the store; one of them runs the controllers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub servers: u32,
    #[command(flatten)]
    pub store: StoreOptions,
}

#[derive(Debug, Clone, Args)]
pub struct ClusterOptions {
    /// Measure this cluster's control plane, whoever made it, instead of starting a server. It must have no Nodes, and keeps what the
    /// measurement creates: take one that you will throw away.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["servers", "store", "store_limit", "memory_limit"])]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, Args)]
pub struct NodesOptions {
    /// Simulated nodes, each with a real agent whose containers end at once.
    #[arg(long, default_value_t = 4)]
    pub nodes: u32,
}

pub async fn main(options: BenchOptions) -> anyhow::Result<()> {
    // One for all rounds: a signal between two of them would be lost.
    let interrupted = signals::shutdown()?;
    let mut report = Report::default();
    for _ in 0..options.rounds.max(1) {
        report.add(round(&options, interrupted.clone()).await?);
    }
    report.print();
    match &options.json {
        Some(path) => report.write(path),
        None => Ok(()),
    }
}

/// Also one that is interrupted leaves nothing: a store can have some GiB by then.
async fn round(options: &BenchOptions, interrupted: watch::Receiver<bool>) -> anyhow::Result<Vec<Figure>> {
    let work_dir = options.work_dir.as_deref();
    let (servers, cluster, nodes) = match &options.measurement {
        Measurement::Job(job) => (&job.servers, job.cluster.kubeconfig.as_deref(), job.nodes.nodes),
        Measurement::Jobs { jobs, cluster } => (&jobs.servers, cluster.kubeconfig.as_deref(), jobs.nodes.nodes),
        Measurement::Footprint(jobs) => (&jobs.servers, None, jobs.nodes.nodes),
        Measurement::Writes(writes) => (&writes.servers, writes.cluster.kubeconfig.as_deref(), 0),
        Measurement::Overload(overload) => (&overload.servers, None, overload.nodes.nodes),
        Measurement::Watches(watches) => return until(interrupted, watches::run(watches, work_dir)).await,
        Measurement::Containers(containers) => return containers::run(containers, work_dir, interrupted).await,
    };
    if cluster.is_some() && options.rounds > 1 {
        bail!("--rounds: each round needs a new cluster, so with --kubeconfig there is only one");
    }
    let fleet = Fleet::start(work_dir, servers, cluster, nodes).await?;
    let figures = until(interrupted, measure(&fleet, &options.measurement)).await;
    fleet.stop().await?;
    figures
}

async fn measure(fleet: &Fleet, measurement: &Measurement) -> anyhow::Result<Vec<Figure>> {
    match measurement {
        Measurement::Job(job) => jobs::one(fleet, job).await,
        Measurement::Jobs { jobs, .. } => jobs::many(fleet, jobs).await,
        Measurement::Footprint(jobs) => footprint::run(fleet, jobs).await,
        Measurement::Writes(writes) => writes::run(fleet, writes).await,
        Measurement::Overload(overload) => overload::run(fleet, overload).await,
        Measurement::Watches(_) | Measurement::Containers(_) => Ok(Vec::new()),
    }
}

async fn until<T>(mut interrupted: watch::Receiver<bool>, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        _ = interrupted.wait_for(|interrupted| *interrupted) => bail!("interrupted"),
        done = work => done,
    }
}
