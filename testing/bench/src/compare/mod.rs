//! The comparisons that `make bench` runs.
//!
//! Each consists of pairs of trials: one of the subject and one of its reference, in alternating
//! order. Every trial starts a new server in its own process and verifies the outcome.

mod backlog;
mod containers;
mod control_plane;
mod results;
mod testbed;
mod upload;

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use piecework_fixture::{has_kubernetes, repository};
use tokio::time::Instant;

use self::{
    results::{Metric, Results},
    testbed::Testbed,
};
use crate::cli::{BenchOptions, CompareOptions};

/// A workload and the reference that it is measured against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Comparison {
    /// 20,000 tiny tasks in batches, against HyperQueue (needs root).
    Tasks,
    /// 500 Pods that write files and use the network, against --baseline (needs root).
    Pods,
    /// 20,000 waiting Jobs: memory against --baseline, and drain rate against 500 Jobs.
    Backlog,
    /// The server's CPU time for 5,000 completions on 1,000 nodes, against 4 nodes.
    Nodes,
    /// 3,000 completions on etcd, against --baseline.
    Etcd,
    /// 1,000 completions, against the control plane of Kubernetes.
    Kubernetes,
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
        format!("{self:?}").to_lowercase()
    }

    /// Returns what this host lacks to run the comparison.
    fn find_missing_requirement(self) -> Option<&'static str> {
        match self {
            Self::Tasks | Self::Pods if !piecework::data_dir::is_root() => Some("root"),
            Self::Tasks if !containers::find_hyperqueue_python().exists() => {
                Some("HyperQueue (run scripts/setup bench)")
            }
            Self::Kubernetes if !has_kubernetes() => Some("Kubernetes (run scripts/kubernetes)"),
            Self::Upload if !upload::has_rsync() => Some("rsync (run scripts/setup bench)"),
            _ => None,
        }
    }

    async fn run_trial(self, testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
        match self {
            Self::Tasks => containers::measure_tasks(testbed, side).await,
            Self::Pods => containers::measure_pods(testbed, side).await,
            Self::Backlog => backlog::measure(testbed, side).await,
            Self::Nodes => control_plane::measure_nodes(testbed, side).await,
            Self::Upload => upload::measure(testbed, side).await,
            Self::Etcd => control_plane::measure_etcd(testbed, side).await,
            Self::Kubernetes => control_plane::measure_kubernetes(testbed, side).await,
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
    let testbed = Testbed::new(options, common.work_dir.clone())?;
    // Other systems inherit this setting, and must run with the host's default.
    let _ = nix::sys::prctl::set_thp_disable(false);
    let path = match &common.json {
        Some(path) => path.clone(),
        None => {
            let directory = repository().join("target/bench");
            fs::create_dir_all(&directory)?;
            directory.join("compare.json")
        }
    };
    let mut results = Results::new(options.scale);
    let mut failed = Vec::new();
    for &comparison in Comparison::value_variants() {
        let is_requested = options.only.contains(&comparison);
        if testbed.is_interrupted() || !(is_requested || options.only.is_empty()) {
            continue;
        }
        let name = comparison.name();
        if let Some(requirement) = comparison.find_missing_requirement() {
            results.add_problem(format!("{name} was skipped: it needs {requirement}"));
            failed.extend(is_requested.then_some(name));
        } else if let Err(error) =
            run_pairs(comparison, &testbed, options.pairs, &mut results, &path).await
        {
            eprintln!("{name} failed: {error:#}");
            results.add_problem(format!("{name} failed: {error:#}"));
            failed.push(name);
        }
    }
    println!("\n{results}");
    results.write(&path)?;
    println!("wrote {}", path.display());
    ensure!(!testbed.is_interrupted(), "interrupted");
    ensure!(failed.is_empty(), "these comparisons did not finish: {}", failed.join(", "));
    Ok(())
}

async fn run_pairs(
    comparison: Comparison,
    testbed: &Testbed,
    pairs: u32,
    results: &mut Results,
    path: &Path,
) -> anyhow::Result<()> {
    let mut order = [Side::Subject, Side::Reference];
    for pair in 1..=pairs {
        for side in order {
            ensure!(!testbed.is_interrupted(), "interrupted");
            let label = format!("{} {pair}/{pairs}, {side:?}", comparison.name()).to_lowercase();
            let start = Instant::now();
            let sample = comparison.run_trial(testbed, side).await.context(label.clone())?;
            for (metric, value) in sample {
                println!("{label} ({:.0?}): {value:.2} {}", start.elapsed(), metric.unit);
                results.add(metric, side, value);
            }
        }
        results.write(path)?;
        // Neither side always inherits the other's dirty pages and kernel cleanup.
        order.reverse();
    }
    Ok(())
}
