//! Runs many seeds in parallel, and shrinks a failing seed to the faults that it needs.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use crate::{SimulationReport, faults::InjectedFault, fixture::Fixture, simulate};

/// The maximum number of simulations spent on shrinking.
pub const MAX_SHRINK_RUNS: usize = 60;

/// Returns the seeds in `seeds.txt`, each of which once exposed a bug.
pub fn regression_seeds() -> Vec<u64> {
    let lines = include_str!("../seeds.txt").lines();
    lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .collect()
}

/// Simulates all seeds on one thread per CPU, and calls `on_report` in completion order.
pub fn simulate_all(
    fixture: &Arc<Fixture>,
    seeds: &[u64],
    on_report: impl FnMut(SimulationReport) + Send,
) {
    let on_report = Mutex::new(on_report);
    let next = AtomicUsize::new(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let report = simulate(fixture, *seed, None);
                    let mut on_report = on_report.lock();
                    (*on_report)(report);
                }
            });
        }
    });
}

/// Disables ever smaller chunks of the faults while the same invariant is still violated. Returns
/// the smallest failing report.
pub fn shrink(fixture: &Arc<Fixture>, report: SimulationReport) -> SimulationReport {
    let Some(invariant) = report.violation.as_ref().map(|violation| violation.invariant) else {
        return report;
    };
    let mut best = report;
    let mut runs = 0;
    let mut parts = 1;
    loop {
        let faults = best.faults.clone();
        let size = faults.len().div_ceil(parts).max(1);
        let mut smaller = None;
        for chunk in faults.chunks(size) {
            if runs >= MAX_SHRINK_RUNS {
                return best;
            }
            runs += 1;
            let disabled: BTreeSet<&str> = chunk.iter().map(|fault| fault.id.as_str()).collect();
            let enabled = faults
                .iter()
                .filter(|fault| !disabled.contains(fault.id.as_str()))
                .map(|fault: &InjectedFault| fault.id.clone())
                .collect();
            let candidate = simulate(fixture, best.seed, Some(Arc::new(enabled)));
            if candidate
                .violation
                .as_ref()
                .is_some_and(|violation| violation.invariant == invariant)
                && candidate.faults.len() < faults.len()
            {
                smaller = Some(candidate);
                break;
            }
        }
        match smaller {
            Some(report) => {
                best = report;
                parts = parts.saturating_sub(1).max(2);
            }
            None if size <= 1 => return best,
            None => parts = (parts * 2).min(faults.len()),
        }
        if best.faults.is_empty() {
            return best;
        }
    }
}
