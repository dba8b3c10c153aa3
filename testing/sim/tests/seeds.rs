//! Seeds in the test suite, and that a seed is a replay. (Not beside the code: there the simulation would be compiled without
//! optimisation.)
//!
//! In: seeds. Out: assertions. Never: a measure of real time.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use piecework_sim::{fixture::Fixture, search, simulate};

/// As in the binary: a quarter of a simulation's time is allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds of every test run, beside the kept ones.
const SEEDS: u64 = 200;

fn fixture() -> Arc<Fixture> {
    Arc::new(Fixture::new().unwrap())
}

/// Simulates the seeds and asserts that no invariant was violated.
fn check_invariants(seeds: impl IntoIterator<Item = u64>) {
    let fixture = fixture();
    let (mut runs, mut faults, mut pods, mut violations) = (0, 0, 0, Vec::new());
    for seed in seeds {
        let report = simulate(&fixture, seed, None);
        runs += 1;
        faults += report.faults.len();
        pods += report.pods;
        if let Some(violation) = &report.violation {
            let tail = report.journal.len().saturating_sub(40);
            violations.push(format!("seed {seed}: {violation:?}\n{}", report.journal[tail..].join("\n")));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(faults > 5 * runs && pods > runs / 2, "{runs} runs had only {faults} faults and {pods} Pods");
}

#[test]
fn odd_seeds_uphold_all_invariants() {
    check_invariants((1..=SEEDS).step_by(2));
}

#[test]
fn even_seeds_uphold_all_invariants() {
    check_invariants((2..=SEEDS).step_by(2));
}

#[test]
fn regression_seeds_uphold_all_invariants() {
    check_invariants(search::kept_seeds().into_iter().filter(|seed| !(1..=SEEDS).contains(seed)));
}

/// A seed whose run has crashes, faults and Pods gives the same journal twice: every revision with its key and value, every fault, every
/// time.
#[test]
fn a_seed_is_a_replay() {
    let fixture = fixture();
    let mut compared = 0;
    for seed in [1, 2, 3, 5, 8] {
        let (first, second) = (simulate(&fixture, seed, None), simulate(&fixture, seed, None));
        for (number, (one, other)) in first.journal.iter().zip(&second.journal).enumerate() {
            assert_eq!(one, other, "seed {seed}, line {number}");
        }
        assert_eq!(first.journal.len(), second.journal.len(), "seed {seed}");
        assert_eq!(first.faults, second.faults, "seed {seed}");
        compared += first.journal.len();
    }
    assert!(compared > 500, "{compared} lines compare nothing");
}
