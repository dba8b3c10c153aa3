//! Runs the Job, footprint and overload workloads on simulated nodes.
//!
//! Each workload gets its own process, so that its peak RSS is independent of the others.

use crate::{report::Row, usage};

/// A round of these takes some three minutes.
const SHORT: [&[&str]; 6] = [
    &["job", "--completions=10000"],
    &["job", "--completions=100000"],
    &["job", "--completions=10000", "--quota"],
    &["jobs", "--jobs=10000"],
    &["job", "--completions=1000", "--parallelism=8"],
    &["job", "--completions=1000", "--parallelism=8", "--behind=5000"],
];
/// And of these three quarters of an hour, so `BENCH_LONG_ROUNDS` may ask for fewer.
const LONG: [&[&str]; 11] = [
    &["job", "--completions=1000000"],
    &["footprint", "--jobs=100000", "--nodes=1"],
    &["overload"],
    &["overload", "--flood=jobs"],
    &["overload", "--flood=lists"],
    // Until the store is full, over thousands of connections, and with more requests than may wait.
    &["overload", "--store-limit=128Mi"],
    &["overload", "--requests=100"],
    &["overload", "--requests=250", "--http2"],
    // What no seat and no limit of the store holds back.
    &["overload", "--requests=250", "--http2", "--flood=reads", "--seconds=15"],
    &["overload", "--requests=250", "--http2", "--flood=watches", "--seconds=15"],
    &["overload", "--requests=1", "--clients=2", "--flood=large-pods", "--memory-limit=1Gi", "--seconds=30"],
];

pub fn run() -> Vec<Row> {
    let rounds = super::setting("BENCH_ROUNDS", 5);
    let short = (0..rounds).flat_map(|_| SHORT);
    let long = (0..super::setting("BENCH_LONG_ROUNDS", rounds)).flat_map(|_| LONG);
    let (mut rows, mut load) = (Vec::<Row>::new(), Row::of_load());
    for arguments in short.chain(long) {
        load.values.push(usage::load_average());
        println!("piecework-bench {}, at load {}", arguments.join(" "), usage::load_average());
        for measured in super::piecework_bench(arguments) {
            // At once: a later one that fails must not take an hour of figures with it.
            println!("    {}: {:.2?} {}", measured.name, measured.values, measured.unit);
            measured.add_to(&mut rows);
        }
    }
    let of = |completions: u32, what: &str| {
        let name = format!("one Indexed Job, {completions} completions, parallelism 500: {what}");
        rows.iter().find(|row| row.name == name)
    };
    let mut ratios = Vec::from_iter(of(100_000, "rate").zip(of(10_000, "rate")).map(|(large, small)| large.times(small)));
    let cost = "processor time for each Pod";
    ratios.extend(of(1_000_000, cost).zip(of(10_000, cost)).map(|(large, small)| large.times_median(small)));
    rows.extend(ratios.into_iter().chain([load]));
    rows
}
