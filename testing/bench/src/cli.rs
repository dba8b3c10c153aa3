//! Defines the command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use piecework::cli::store::StoreOptions;
use piecework_agent::limits::DEFAULT_MAX_PODS;

use crate::{compare::Comparison, suites::Suite, workloads::overload};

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
    /// Compare a piecework binary with other tools, or with another piecework binary.
    ///
    /// Adds to target/bench/results.json, or --json. Needs the source checkout and
    /// `scripts/setup bench`.
    Compare(CompareOptions),
    #[command(flatten)]
    Workload(Box<Workload>),
    /// Run a fixed set of benchmarks and write target/bench/NAME.json.
    ///
    /// Needs the source checkout and `scripts/setup bench-suites`. The environment variables
    /// BENCH_ROUNDS, BENCH_LONG_ROUNDS and BENCH_CONTAINERS set the sizes.
    Suite { name: Suite },
}

/// The workload to run.
#[derive(Debug, Clone, Subcommand)]
pub enum Workload {
    /// Measure the duration and Pod throughput of one Indexed Job.
    Job(JobOptions),
    /// Measure the throughput of single-Pod Jobs submitted by concurrent clients.
    Jobs {
        #[command(flatten)]
        jobs: JobsOptions,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Measure idle resource usage before and after running and deleting many Jobs.
    Footprint(JobsOptions),
    /// Measure the throughput of durable ConfigMap writes through the API server.
    Writes(WritesOptions),
    /// Flood the server with requests and measure the latency for another client.
    Overload(OverloadOptions),
    /// Measure the cost of many concurrent Pod watches and verify event delivery.
    Watches(WatchesOptions),
    /// Measure the latency and throughput of real containers that run `true`.
    Containers(ContainersOptions),
}

#[derive(Debug, Clone, Args)]
pub struct BenchOptions {
    /// Also write the results to this file as JSON.
    #[arg(long, value_name = "FILE", global = true)]
    pub json: Option<PathBuf>,
    /// Number of times to run the workload.
    #[arg(long, default_value_t = 1, global = true)]
    pub rounds: u32,
    /// Directory for server data; its disk affects the results [default: the system's temporary
    /// directory].
    #[arg(long, value_name = "DIR", global = true)]
    pub work_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct CompareOptions {
    /// The piecework binary to measure [default: $PIECEWORK_PROGRAM, or the one next to this
    /// binary].
    #[arg(long, value_name = "PATH")]
    pub program: Option<PathBuf>,
    /// The commit that the binary was built from [default: that of the source checkout].
    #[arg(long)]
    pub commit: Option<String>,
    /// Run the same workloads on this piecework binary instead of their usual references.
    #[arg(long, value_name = "PATH")]
    pub baseline: Option<PathBuf>,
    /// What to call --baseline in the results, such as "release build".
    #[arg(long, value_name = "NAME", default_value = "baseline")]
    pub baseline_name: String,
    /// Run only these comparisons.
    #[arg(long, value_name = "NAME[,NAME...]", value_delimiter = ',')]
    pub only: Vec<Comparison>,
    /// Number of alternating pairs of trials in each comparison.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub pairs: u32,
    /// Multiply the numbers of tasks, Pods, Jobs and nodes by this factor, such as 0.1.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    pub scale: f64,
}

#[derive(Debug, Clone, Args)]
pub struct JobOptions {
    /// Number of Pods to complete.
    #[arg(long, default_value_t = 10_000)]
    pub completions: i32,
    /// Maximum number of Pods to run at once.
    #[arg(long, default_value_t = 500)]
    pub parallelism: i32,
    /// Run the Job under a ResourceQuota that is large enough for all its Pods.
    #[arg(long)]
    pub quota: bool,
    /// Queue this many unschedulable Pods ahead of the Job.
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
    /// Number of Jobs to create.
    #[arg(long, default_value_t = 10_000)]
    pub jobs: u32,
    /// Number of concurrent clients, each with its own connection.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    #[command(flatten)]
    pub nodes: NodesOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct WritesOptions {
    /// Total number of writes.
    #[arg(long, default_value_t = 20_000)]
    pub writes: u32,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// Data size of each object, in bytes.
    #[arg(long, default_value_t = 2048)]
    pub bytes: usize,
    #[command(flatten)]
    pub cluster: ClusterOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct OverloadOptions {
    /// Number of flooding clients.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// Number of concurrent requests per client.
    #[arg(long, default_value_t = 10)]
    pub requests: u32,
    /// Use one HTTP/2 connection per client, as Go clients do, instead of one connection per
    /// concurrent request.
    #[arg(long)]
    pub http2: bool,
    /// Type of requests to send.
    #[arg(long, value_enum, default_value = "config-maps")]
    pub flood: overload::Flood,
    /// Duration of the flood, in seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u32,
    #[command(flatten)]
    pub nodes: NodesOptions,
    #[command(flatten)]
    pub servers: ServersOptions,
}

#[derive(Debug, Clone, Args)]
pub struct WatchesOptions {
    /// Number of concurrent watches on all Pods in a namespace.
    #[arg(long, default_value_t = 1000)]
    pub watches: usize,
    /// Pod updates per second.
    #[arg(long, default_value_t = 200)]
    pub rate: u32,
    /// Duration of the updates, in seconds.
    #[arg(long, default_value_t = 10)]
    pub seconds: u32,
    /// Number of Pods to update.
    #[arg(long, default_value_t = 100)]
    pub pods: u32,
    /// The piecework binary to measure [default: $PIECEWORK_PROGRAM, or the one next to this
    /// binary].
    #[arg(long, value_name = "PATH")]
    pub program: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct ContainersOptions {
    /// Image to run, pulled if missing. The default is the host's root filesystem.
    #[arg(long, default_value = piecework_images::host::NAME)]
    pub image: String,
    /// Number of containers in the throughput test.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    pub containers: u32,
    /// Number of containers to run at once.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub parallelism: u32,
    /// Number of sequential single-container Jobs in the latency test.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub single_jobs: u32,
    /// Number of idle containers to run during the throughput test; the image must contain `sleep`.
    #[arg(long, value_name = "CONTAINERS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(..i64::from(DEFAULT_MAX_PODS)))]
    pub beside: u16,
    /// Do not archive attempts. Compare with the default to measure the cost of the history.
    #[arg(long)]
    pub no_history: bool,
    /// Directory for images, and for server data unless --work-dir is set [default: same as
    /// `piecework server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct ServersOptions {
    /// Number of servers that share the store; one of them runs the controllers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub servers: u32,
    #[command(flatten)]
    pub store: StoreOptions,
}

#[derive(Debug, Clone, Args)]
pub struct ClusterOptions {
    /// Benchmark an existing cluster instead of starting a server. Use a disposable cluster without
    /// Nodes; created objects are not cleaned up.
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["servers", "store", "store_limit", "memory_limit"]
    )]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, Args)]
pub struct NodesOptions {
    /// Number of simulated nodes, each a real agent whose containers exit immediately.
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
