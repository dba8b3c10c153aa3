//! `cargo xtask sim`: runs many simulation seeds.
//!
//! Prints the throughput and fault counts. For a failure it prints the seed, the violated
//! invariant, a shrunk list of faults and the last events.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use anyhow::Result;
use clap::Args;
use piecework_sim::{SimulationReport, faults::FaultKind, fixture::Fixture, search};

/// The number of journal lines printed for a failure.
const LAST_EVENTS: usize = 60;
/// The number of failures reported in detail. The rest show only the seed and the violation.
const MAX_DETAILED_FAILURES: usize = 5;

#[derive(Args)]
pub struct Options {
    /// Number of seeds to run.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seeds: u64,
    /// First seed; those from 10000000000 have batches [default: the regression seeds, then 1].
    #[arg(long = "seed", value_name = "SEED")]
    first: Option<u64>,
    /// Print the full journal and do not shrink failures.
    #[arg(long)]
    journal: bool,
}

#[derive(Default)]
struct Totals {
    simulations: usize,
    jobs: usize,
    pods: usize,
    requests: u64,
    faults: BTreeMap<FaultKind, usize>,
    failed: Vec<SimulationReport>,
}

/// Runs `cargo xtask sim`. Exits the process with code 1 if any seed violates an invariant.
pub fn main(options: Options) -> Result<()> {
    if let Ok(filter) = std::env::var("RUST_LOG") {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .without_time()
            .init();
    }
    let fixture = Arc::new(Fixture::new().map_err(anyhow::Error::msg)?);
    let first = options.first.unwrap_or(1);
    // Run the regression seeds first, unless `--seed` is given.
    let regression = if options.first.is_none() { search::regression_seeds() } else { Vec::new() };
    let seeds: Vec<u64> = regression.into_iter().chain(first..first + options.seeds).collect();
    #[allow(clippy::disallowed_methods)] // Throughput is measured in real time.
    let start = Instant::now();
    let mut totals = Totals::default();
    search::simulate_all(&fixture, &seeds, |report| {
        if options.journal {
            println!("seed {}\n{}", report.seed, report.journal.join("\n"));
        }
        totals.add(report);
    });
    let seconds = start.elapsed().as_secs_f64();
    print_totals(&totals, seconds);
    if totals.failed.is_empty() {
        return Ok(());
    }
    let mut failed = totals.failed;
    failed.sort_by_key(|report| report.seed);
    let count = failed.len();
    for (number, report) in failed.into_iter().enumerate() {
        if let Some(violation) = &report.violation {
            println!("\nseed {}: {}: {}", report.seed, violation.invariant, violation.details);
        }
        // With `--journal`, every event has already been printed.
        if number < MAX_DETAILED_FAILURES && !options.journal {
            shrink_and_print(&fixture, report);
        }
    }
    println!("\n{count} of {} seeds violate an invariant", seeds.len());
    drop(fixture);
    std::process::exit(1)
}

impl Totals {
    fn add(&mut self, report: SimulationReport) {
        self.simulations += 1;
        self.jobs += report.jobs;
        self.pods += report.pods;
        self.requests += report.requests;
        for fault in &report.faults {
            *self.faults.entry(fault.kind).or_default() += 1;
        }
        if let Some(violation) = &report.violation {
            eprintln!("seed {}: {}", report.seed, violation.invariant);
            self.failed.push(report);
        }
    }
}

fn print_totals(totals: &Totals, seconds: f64) {
    println!(
        "{} seeds in {seconds:.1} s: {:.1} seeds/s; {} Jobs, {} Pods, {} requests; {} failed",
        totals.simulations,
        totals.simulations as f64 / seconds,
        totals.jobs,
        totals.pods,
        totals.requests,
        totals.failed.len()
    );
    for (kind, count) in &totals.faults {
        println!("{count:>8} {kind}");
    }
}

fn shrink_and_print(fixture: &Arc<Fixture>, report: SimulationReport) {
    let total = report.faults.len();
    let report = search::shrink(fixture, report);
    println!("needs {} of its {total} faults:", report.faults.len());
    for fault in &report.faults {
        println!("  {fault}");
    }
    println!("the last events with these faults:");
    for line in &report.journal[report.journal.len().saturating_sub(LAST_EVENTS)..] {
        println!("  {line}");
    }
}
