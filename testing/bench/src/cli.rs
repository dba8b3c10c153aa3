//! Defines the command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use piecework::cli::store::StoreOptions;
use piecework_node::limits::DEFAULT_MAX_PODS;

use crate::{suites::Suite, workloads::overload};

/// Benchmark the piecework control plane, with simulated nodes or real containers.
#[derive(Debug, Parser)]
#[command(name = "piecework-bench", version, propagate_version = true)]
pub struct Arguments {
    /// Log more to stderr; may be repeated.
    #[arg(short, long, action = clap::ArgAction::Count, global = true)]
    pub verbose: u8,
    #[command(flatten)]
    pub options: BenchOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Workload(Box<Workload>),
    /// Run a fixed set of benchmarks and write target/bench/NAME.json.
    ///
    /// Needs the source checkout and `scripts/setup bench`. The environment variables BENCH_ROUNDS,
    /// BENCH_LONG_ROUNDS and BENCH_CONTAINERS set the sizes.
    Suite { name: Suite },
}

/// What to measure.
#[derive(Debug, Clone, Subcommand)]
pub enum Workload {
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
    /// The piecework binary to measure [default: $PIECEWORK_PROGRAM, or the one next to this binary].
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
    /// Where images are kept, and without --work-dir where the measured server works [default: as for `piecework server`].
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn command_line_is_consistent() {
        super::Arguments::command().debug_assert();
    }
}
