//! The comparisons that `make bench` runs.
//!
//! Each consists of pairs of trials: one of the subject and one of its reference, in alternating
//! order. Every trial runs piecework in its own processes and verifies the outcome.

mod backlog;
mod containers;
mod control_plane;
mod images;
mod queue;
mod results;
mod scripts;
mod shell;
mod testbed;
mod upload;
mod versions;

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use piecework_fixture::repository;
use tokio::time::Instant;

use self::{
    images::LargeImage,
    queue::Queue,
    results::{Baseline, Conditions, Metric, Results, count_cores, format_header},
    scripts::Script,
    testbed::Testbed,
    versions::{Tool, describe_checkout, hash_file},
};
use crate::{
    cli::{BenchOptions, CompareOptions},
    server::find_binary,
};

/// A workload and the reference that it is measured against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Comparison {
    /// 1,000 tiny host items with no tuning, against GNU parallel and xargs.
    Items,
    /// The same with `--max-fails`, `--line-buffer`, `--memory` or `--upload`, against no option.
    Options,
    /// 1,000 host items of one second, 200 at a time, against xargs and GNU parallel.
    Slots,
    /// 60 host items that collect a file, with a new or unchanged upload of 100 MB, against three
    /// files.
    Collect,
    /// One host item that collects 10,000 empty files, against creating them and rsync.
    CollectMany,
    /// 1,000 host items that each collect a file, against xargs.
    CollectEach,
    /// Starting 100 host items at once and stopping them, against GNU parallel.
    Stop,
    /// Ten tiny host items, against GNU parallel.
    TenItems,
    /// 200 `submit`s to a personal server, against task-spooler.
    Submit,
    /// The memory and idle CPU use of a personal server after 2,000 Jobs, against a new one.
    Idle,
    /// `results --dir` of 20,000 items, against `cp -r`.
    ResultsDir,
    /// 4,000 tiny and 48 slow host items, against xargs.
    Uneven,
    /// 119 MB of text and 400 MiB of random bytes into a pipe, against GNU parallel.
    Output,
    /// One host command from start to exit, against GNU parallel.
    Startup,
    /// Resuming 100,000 finished host items with 10 new ones, and reading their results.
    Resume,
    /// `why`, `queue`, `history`, `get` and the dashboard with 20,000 waiting Jobs, against 200.
    Queue,
    /// One container from start to exit, against Podman (needs root).
    Container,
    /// 500 tiny items with a container each, against xargs (needs root).
    ContainerItems,
    /// A manifest that prints 5,000,000 lines, against Podman (needs root).
    Lines,
    /// A Job beside a Deployment that ignores SIGTERM, against the Job alone (needs root).
    Service,
    /// Importing and running an archive of 300 MB, against Podman (needs root).
    Import,
    /// Pulling and running an image of 1.4 GB, against containerd and Podman (needs root).
    Pull,
    /// 20,000 tiny tasks in batches, against HyperQueue (needs root).
    Tasks,
    /// 500 Pods that write files and use the network (needs root).
    Pods,
    /// 20,000 waiting Jobs: memory, and drain rate against 500 Jobs.
    Backlog,
    /// The server's CPU time for 5,000 completions on 1,000 nodes, against 4 nodes.
    Nodes,
    /// 3,000 completions on etcd.
    Etcd,
    /// 1,000 completions, against the control plane of Kubernetes.
    ControlPlane,
    /// Uploading 10,000 files against rsync, and again after one has changed.
    Upload,
}

/// One half of a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Subject,
    Reference,
}

/// The values that one trial has measured.
type Sample = Vec<(Metric, f64)>;

impl Comparison {
    fn name(self) -> String {
        self.to_possible_value().expect("no variant is hidden").get_name().to_owned()
    }

    /// Returns the versions of the tools that the comparison runs, or fails if it cannot run here.
    async fn check_requirements(self, has_baseline: bool) -> anyhow::Result<Vec<String>> {
        let needs_root = matches!(
            self,
            Self::Container
                | Self::ContainerItems
                | Self::Lines
                | Self::Service
                | Self::Import
                | Self::Pull
                | Self::Tasks
                | Self::Pods
        );
        ensure!(!needs_root || piecework::data_dir::is_root(), "it needs root");
        let tools: &[Tool] = match self {
            Self::Etcd => &[Tool::Etcd],
            Self::Queue => &[Tool::Time],
            Self::Pull => &[Tool::Registry, Tool::Skopeo, Tool::Containerd, Tool::Podman],
            Self::Import => &[Tool::Skopeo, Tool::Podman],
            _ if has_baseline => &[],
            Self::Container | Self::Lines => &[Tool::Podman],
            Self::Items | Self::Slots | Self::Uneven => &[Tool::Parallel, Tool::Xargs],
            Self::Output | Self::Startup | Self::Stop | Self::TenItems => &[Tool::Parallel],
            Self::CollectEach | Self::ContainerItems => &[Tool::Xargs],
            Self::Submit => &[Tool::TaskSpooler],
            Self::Tasks => &[Tool::HyperQueue],
            Self::ControlPlane => &[Tool::Kubernetes, Tool::Etcd],
            Self::Upload | Self::CollectMany => &[Tool::Rsync],
            Self::Options | Self::Collect | Self::Resume | Self::Idle | Self::ResultsDir => &[],
            Self::Service | Self::Pods | Self::Backlog | Self::Nodes => &[],
        };
        futures::future::try_join_all(tools.iter().map(|tool| tool.read_version())).await
    }
}

/// Runs the trials of one side of a comparison.
struct Contender<'a> {
    testbed: &'a Testbed,
    /// Whose workload to run. A baseline runs that of the subject.
    workload: Side,
    queue: Option<Queue>,
    image: Option<LargeImage>,
}

impl Contender<'_> {
    async fn run_trial(&mut self, comparison: Comparison) -> anyhow::Result<Sample> {
        let testbed = self.testbed;
        let side = self.workload;
        ensure!(!testbed.is_interrupted(), "interrupted");
        match comparison {
            Comparison::Items => shell::measure_items(testbed, side).await,
            Comparison::Options => shell::measure_options(testbed, side).await,
            Comparison::Slots => shell::measure_slots(testbed, side).await,
            Comparison::Collect => shell::measure_collect(testbed, side).await,
            Comparison::Uneven => shell::measure_uneven(testbed, side).await,
            Comparison::Output => shell::measure_output(testbed, side).await,
            Comparison::Startup => shell::measure_startup(testbed, side).await,
            Comparison::Queue => {
                let queue = match self.queue.take() {
                    Some(queue) => queue,
                    None => testbed.supervise(Queue::fill(testbed, side)).await?,
                };
                testbed.supervise(self.queue.insert(queue).measure(testbed)).await
            }
            Comparison::Container => images::measure_start(testbed, side).await,
            Comparison::Pull => {
                let image = match self.image.take() {
                    Some(image) => image,
                    None => testbed.supervise(LargeImage::publish(testbed)).await?,
                };
                testbed.supervise(self.image.insert(image).measure(testbed, side)).await
            }
            Comparison::Resume | Comparison::Pods | Comparison::Etcd if side == Side::Reference => {
                Ok(Sample::new())
            }
            Comparison::Resume => shell::measure_resume(testbed).await,
            Comparison::Tasks => containers::measure_tasks(testbed, side).await,
            Comparison::Pods => containers::measure_pods(testbed).await,
            Comparison::Backlog => backlog::measure(testbed, side).await,
            Comparison::Nodes => control_plane::measure_nodes(testbed, side).await,
            Comparison::Upload => upload::measure(testbed, side).await,
            Comparison::Etcd => control_plane::measure_etcd(testbed).await,
            Comparison::ControlPlane => control_plane::measure_kubernetes(testbed, side).await,
            _ => {
                let script = Script::find(comparison).context("it has no trial")?;
                script.measure(&comparison.name(), testbed, side).await
            }
        }
    }
}

/// Runs the selected comparisons, saves the results after each pair and prints a table.
///
/// # Errors
///
/// Fails if an option is invalid or the run is interrupted. If a comparison fails, the others still
/// run before an error is returned.
pub async fn run(options: &CompareOptions, common: &BenchOptions) -> anyhow::Result<()> {
    ensure!(common.rounds == 1, "--rounds does not apply to comparisons: use --pairs");
    let create_testbed = |path: &Path| Testbed::new(path, options.scale, common.work_dir.clone());
    let testbed = create_testbed(&options.program.clone().map_or_else(find_binary, Ok)?)?;
    let baseline = options.baseline.as_deref().map(create_testbed).transpose()?;
    let conditions = read_conditions(options, &testbed.program).await?;
    let reference = match &baseline {
        Some(baseline) => (baseline, Side::Subject),
        None => (&testbed, Side::Reference),
    };
    // Other systems inherit this setting, and must run with the host's default.
    let _ = nix::sys::prctl::set_thp_disable(false);
    let path = match &common.json {
        Some(path) => path.clone(),
        None => {
            let directory = repository().join("target/bench");
            fs::create_dir_all(&directory)?;
            directory.join("results.json")
        }
    };
    let mut table = format_header();
    let mut failed = Vec::new();
    for &comparison in Comparison::value_variants() {
        let is_requested = options.only.contains(&comparison);
        if testbed.is_interrupted() || !(is_requested || options.only.is_empty()) {
            continue;
        }
        let name = comparison.name();
        let tools = match comparison.check_requirements(baseline.is_some()).await {
            Ok(tools) => tools,
            Err(error) => {
                table += &format!("{name} was skipped: {error}\n");
                failed.extend(is_requested.then_some(name));
                continue;
            }
        };
        let mut results = Results::new(name.clone(), Conditions { tools, ..conditions.clone() });
        let mut contenders = [(&testbed, Side::Subject), reference]
            .map(|(testbed, workload)| Contender { testbed, workload, queue: None, image: None });
        let outcome = run_pairs(comparison, &mut contenders, options.pairs, &mut results, &path);
        if let Err(error) = outcome.await {
            eprintln!("{name} failed: {error:#}");
            results.error = Some(format!("{error:#}"));
            failed.push(name);
        }
        for queue in contenders.into_iter().filter_map(|contender| contender.queue) {
            queue.nodes.stop().await?;
        }
        results.save(&path)?;
        table += &results.to_string();
    }
    println!("\n{table}\nresults at scale {} are in {}", options.scale, path.display());
    ensure!(!testbed.is_interrupted(), "interrupted");
    ensure!(failed.is_empty(), "these comparisons did not finish: {}", failed.join(", "));
    Ok(())
}

async fn read_conditions(options: &CompareOptions, program: &Path) -> anyhow::Result<Conditions> {
    let name = options.baseline_name.clone();
    Ok(Conditions {
        commit: options.commit.clone().or(describe_checkout().await),
        sha256: hash_file(program).await?,
        baseline: match &options.baseline {
            Some(path) => Some(Baseline { name, sha256: hash_file(path).await? }),
            None => None,
        },
        tools: Vec::new(),
        cores: count_cores(),
        scale: options.scale,
    })
}

async fn run_pairs(
    comparison: Comparison,
    [subject, reference]: &mut [Contender<'_>; 2],
    pairs: u32,
    results: &mut Results,
    path: &Path,
) -> anyhow::Result<()> {
    let mut order = [(Side::Subject, subject), (Side::Reference, reference)];
    for pair in 1..=pairs {
        for (side, contender) in &mut order {
            let label = format!("{} {pair}/{pairs}, {side:?}", comparison.name()).to_lowercase();
            let start = Instant::now();
            let sample = Box::pin(contender.run_trial(comparison)).await.context(label.clone())?;
            for (Metric { name, unit, .. }, value) in &sample {
                println!("{label} ({:.0?}): {name}: {value:.2} {unit}", start.elapsed());
            }
            results.add(*side, sample);
        }
        results.save(path)?;
        // Neither side always inherits the other's dirty pages and kernel cleanup.
        order.reverse();
    }
    Ok(())
}
