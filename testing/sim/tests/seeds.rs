//! Runs a fixed set of seeds and checks determinism.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use piecework_sim::{FIRST_BATCH_SEED, SimulationReport, fixture::Fixture, search, simulate};

/// Uses the production allocator, since allocation takes a quarter of a simulation's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of consecutive seeds that `make mutants` runs. Twenty reach every kind of added Job.
const SEEDS: u64 = 20;

fn fixture() -> Arc<Fixture> {
    Arc::new(Fixture::new().unwrap())
}

/// Simulates the seeds and asserts that no invariant was violated.
fn check_invariants(seeds: impl IntoIterator<Item = u64>) -> Vec<SimulationReport> {
    let fixture = fixture();
    let mut runs = 0;
    let mut faults = 0;
    let mut pods = 0;
    let mut violations = Vec::new();
    let mut reports = Vec::new();
    for seed in seeds {
        let report = simulate(&fixture, seed, None);
        runs += 1;
        faults += report.faults.len();
        pods += report.pods;
        if let Some(violation) = &report.violation {
            let tail = report.journal.len().saturating_sub(40);
            violations
                .push(format!("seed {seed}: {violation:?}\n{}", report.journal[tail..].join("\n")));
        }
        reports.push(report);
    }
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(
        faults > 5 * runs && pods > runs / 2,
        "{runs} runs had only {faults} faults and {pods} Pods"
    );
    reports
}

#[test]
fn odd_seeds_uphold_all_invariants() {
    let reports = check_invariants((1..=SEEDS).step_by(2));
    assert!(reports.iter().any(|report| report.verified_results > 0));
}

#[test]
fn even_seeds_uphold_all_invariants() {
    let reports = check_invariants((2..=SEEDS).step_by(2));
    assert!(reports.iter().any(|report| report.verified_results > 0));
}

#[test]
fn regression_seeds_uphold_all_invariants() {
    check_invariants(
        search::regression_seeds().into_iter().filter(|seed| !(1..=SEEDS).contains(seed)),
    );
}

#[test]
fn batch_seeds_uphold_all_invariants() {
    let reports = check_invariants((FIRST_BATCH_SEED..).take(12));
    let succeeded: usize = reports.iter().map(|report| report.succeeded_items).sum();
    let failed: usize = reports.iter().map(|report| report.failed_items).sum();
    assert!(succeeded > 60 && failed > 12, "only {succeeded} items succeeded and {failed} failed");
}

#[test]
fn command_seeds_uphold_all_invariants() {
    let reports = check_invariants((1001..).step_by(20).take(16));
    assert!(reports.iter().any(|report| report.max_running_items > 1));
}

/// Two runs of a seed produce the same journal, including every revision, value, fault and
/// timestamp.
#[test]
fn simulation_is_deterministic() {
    check_determinism(&[1, 2, 3, 4, 5, 7, 8, 11, FIRST_BATCH_SEED + 1]);
}

fn check_determinism(seeds: &[u64]) {
    let fixture = fixture();
    let mut compared = 0;
    for &seed in seeds {
        let first = simulate(&fixture, seed, None);
        let second = simulate(&fixture, seed, None);
        for (number, (left, right)) in first.journal.iter().zip(&second.journal).enumerate() {
            assert_eq!(left, right, "seed {seed}, line {number}");
        }
        assert_eq!(first.journal.len(), second.journal.len(), "seed {seed}");
        assert_eq!(first.faults, second.faults, "seed {seed}");
        compared += first.journal.len();
    }
    assert!(compared > 55 * seeds.len(), "only {compared} lines were compared");
}

/// The part that `make test` runs.
mod smoke {
    use super::{FIRST_BATCH_SEED, check_determinism, check_invariants};

    #[test]
    fn a_seed_of_each_range_upholds_all_invariants() {
        check_invariants([1, FIRST_BATCH_SEED]);
    }

    #[test]
    fn a_seed_is_deterministic() {
        check_determinism(&[2]);
    }
}

/// Further seeds, which `make mutants` leaves out. `cargo xtask sim` runs any number.
mod extended {
    use super::{SEEDS, check_invariants};

    const LAST_SEED: u64 = 200;

    #[test]
    fn odd_seeds_uphold_all_invariants() {
        check_invariants((SEEDS + 1..=LAST_SEED).step_by(2));
    }

    #[test]
    fn even_seeds_uphold_all_invariants() {
        check_invariants((SEEDS + 2..=LAST_SEED).step_by(2));
    }
}
