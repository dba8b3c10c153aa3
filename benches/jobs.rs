//! Jobs on simulated nodes (`cargo bench --bench jobs`): large ones, many, what they leave behind, and a server under too much load.
//!
//! In: the release binary built by `cargo bench`; each measurement is one `piecework bench`. Out: a report (`support`). Never: a verdict;
//! two measurements in one process, whose peak of memory would be that of the larger.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "../tests/fixture/mod.rs"]
mod fixture;
mod support;

use support::Row;

/// Measured in every round.
const SHORT: [&[&str]; 5] = [
    &["job", "--completions=10000"],
    &["job", "--completions=10000", "--quota"],
    &["jobs", "--jobs=10000"],
    &["job", "--completions=1000", "--parallelism=8"],
    &["job", "--completions=1000", "--parallelism=8", "--behind=5000"],
];
/// Measured once: each takes minutes.
const LONG: [&[&str]; 12] = [
    &["job", "--completions=100000"],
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

fn main() {
    let rounds = (0..support::setting("BENCH_ROUNDS", 5)).flat_map(|_| SHORT);
    let mut rows: Vec<Row> = Vec::new();
    for arguments in rounds.chain(LONG) {
        println!("piecework bench {}, at load {}", arguments.join(" "), support::load());
        for measured in support::piecework_bench(arguments) {
            // At once: a later one that fails must not take an hour of figures with it.
            println!("    {}: {:.2?} {}", measured.name, measured.values, measured.unit);
            match rows.iter_mut().find(|row| row.name == measured.name) {
                Some(row) => row.values.extend(measured.values),
                None => rows.push(measured),
            }
        }
    }
    support::report("jobs", "Jobs on simulated nodes: durable, over the real API", &rows);
}
