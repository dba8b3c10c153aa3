//! Runs the Job, footprint and overload workloads on simulated nodes.
//!
//! Each workload gets its own process, so that its peak RSS is independent of the others.

use crate::{report::ReportRow, usage};

/// One round of these takes about three minutes.
const SHORT_WORKLOADS: [&[&str]; 6] = [
    &["job", "--completions=10000"],
    &["job", "--completions=100000"],
    &["job", "--completions=10000", "--quota"],
    &["jobs", "--jobs=10000"],
    &["job", "--completions=1000", "--parallelism=8"],
    &["job", "--completions=1000", "--parallelism=8", "--behind=5000"],
];
/// One round of these takes about 45 minutes, so `BENCH_LONG_ROUNDS` sets their count separately.
const LONG_WORKLOADS: [&[&str]; 11] = [
    &["job", "--completions=1000000"],
    &["footprint", "--jobs=100000", "--nodes=1"],
    &["overload"],
    &["overload", "--flood=jobs"],
    &["overload", "--flood=lists"],
    // Fill the store, open thousands of connections, and overflow the request queue.
    &["overload", "--store-limit=128Mi"],
    &["overload", "--requests=100"],
    &["overload", "--requests=250", "--http2"],
    // Floods that neither the concurrency limits nor the store limit restrict.
    &["overload", "--requests=250", "--http2", "--flood=reads", "--seconds=15"],
    &["overload", "--requests=250", "--http2", "--flood=watches", "--seconds=15"],
    &[
        "overload",
        "--requests=1",
        "--clients=2",
        "--flood=large-pods",
        "--memory-limit=1Gi",
        "--seconds=30",
    ],
];

/// Runs every workload and returns the results, with the ratios of large to small Jobs.
pub fn run() -> Vec<ReportRow> {
    let rounds = super::read_env_setting("BENCH_ROUNDS", 5);
    let short = (0..rounds).flat_map(|_| SHORT_WORKLOADS);
    let long =
        (0..super::read_env_setting("BENCH_LONG_ROUNDS", rounds)).flat_map(|_| LONG_WORKLOADS);
    let mut rows = Vec::<ReportRow>::new();
    let mut load = ReportRow::load_average();
    for arguments in short.chain(long) {
        load.values.push(usage::read_load_average());
        println!("piecework-bench {}, at load {}", arguments.join(" "), usage::read_load_average());
        for row in super::run_workload(arguments) {
            // Print immediately, so that a later failure does not lose an hour of results.
            println!("    {}: {:.2?} {}", row.name, row.values, row.unit);
            row.add_to(&mut rows);
        }
    }
    let find_row = |completions: u32, metric: &str| {
        let name = format!("one Indexed Job, {completions} completions, parallelism 500: {metric}");
        rows.iter().find(|row| row.name == name)
    };
    let mut ratios = Vec::from_iter(
        find_row(100_000, "rate")
            .zip(find_row(10_000, "rate"))
            .map(|(large, small)| large.ratio_to(small)),
    );
    let cost = "CPU time per Pod";
    ratios.extend(
        find_row(1_000_000, cost)
            .zip(find_row(10_000, cost))
            .map(|(large, small)| large.ratio_to_median(small)),
    );
    rows.extend(ratios.into_iter().chain([load]));
    rows
}
