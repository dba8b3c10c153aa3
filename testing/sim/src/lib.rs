//! Deterministic simulation of the whole control plane (development only).
//!
//! The store, API server, controllers, scheduler and agents run on one thread with a paused clock
//! and injected faults. All randomness comes from the seed, so a seed always reproduces the same
//! journal and the same invariant violation.
//!
//! [`simulate`] runs a generated workload under faults, then stops the faults and waits for the
//! cluster to become quiescent, while [`audit`] checks every store revision. [`search`] runs many
//! seeds and shrinks a failure to the faults that it needs.

pub mod audit;
mod clock;
mod cluster;
mod devices;
mod disk;
pub mod faults;
pub mod fixture;
mod host;
mod journal;
mod ledger;
pub mod linearizability;
mod network;
pub mod random;
mod readers;
mod runner;
pub mod search;
mod simulation;
mod users;
mod webhooks;
mod workload;

#[cfg(test)]
mod backlog_tests;

use std::{collections::BTreeSet, panic::AssertUnwindSafe, sync::Arc};

use audit::Violation;
use faults::{Faults, InjectedFault};
use fixture::Fixture;
use futures::FutureExt;
use journal::Journal;
use simulation::Simulation;
pub use simulation::{QUIET_PERIOD, SETTLE_TIMEOUT};
pub use workload::FIRST_BATCH_SEED;

/// The result of one simulation.
#[derive(Debug)]
pub struct SimulationReport {
    pub seed: u64,
    pub faults: Vec<InjectedFault>,
    pub journal: Vec<String>,
    /// The first violated invariant, if any.
    pub violation: Option<Violation>,
    /// Number of Jobs ever stored.
    pub jobs: usize,
    /// Number of Pods ever stored.
    pub pods: usize,
    /// Number of attempts that batches reported as succeeded.
    pub succeeded_items: usize,
    /// Number of attempts that batches reported as failed.
    pub failed_items: usize,
    /// The most items that one Pod ran at once.
    pub max_running_items: usize,
    /// Number of commands' successes whose output was compared with the ledger.
    pub verified_results: usize,
    /// The last audited store revision.
    pub revisions: u64,
    /// Number of requests sent by controllers and agents.
    pub requests: u64,
}

/// Builds a single-threaded runtime whose clock advances only when all tasks are idle.
fn build_runtime() -> tokio::runtime::Runtime {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    // No work should run on other threads. If any does, its results are picked up only when the
    // runtime is otherwise idle.
    let runtime = runtime
        .enable_all()
        .start_paused(true)
        .max_blocking_threads(1)
        .global_queue_interval(u32::MAX)
        .build();
    runtime.expect("failed to build the tokio runtime")
}

/// Simulates one seed. If `allowed` is set, only faults with those IDs are injected.
///
/// # Panics
///
/// Panics if the tokio runtime cannot be built.
pub fn simulate(
    fixture: &Arc<Fixture>,
    seed: u64,
    allowed: Option<Arc<BTreeSet<String>>>,
) -> SimulationReport {
    let runtime = build_runtime();
    let journal = Journal::default();
    let report = runtime.block_on(async {
        let faults = Faults::new(seed, allowed);
        let mut report = SimulationReport {
            seed,
            faults: Vec::new(),
            journal: Vec::new(),
            violation: None,
            jobs: 0,
            pods: 0,
            succeeded_items: 0,
            failed_items: 0,
            max_running_items: 0,
            verified_results: 0,
            revisions: 0,
            requests: 0,
        };
        match Simulation::new(seed, Arc::clone(fixture), faults, journal.clone()) {
            Err(violation) => report.violation = Some(violation),
            Ok(mut simulation) => {
                let outcome = AssertUnwindSafe(simulation.run()).catch_unwind().await;
                let panicked =
                    Err(Violation { invariant: "nothing panics", details: "see stderr".into() });
                report.violation = outcome.unwrap_or(panicked).err();
                report.faults = simulation.take_faults();
                (report.jobs, report.pods) = simulation.audit.count_jobs_and_pods();
                (report.succeeded_items, report.failed_items) =
                    simulation.audit.count_item_results();
                report.max_running_items = simulation.audit.max_running_items;
                report.verified_results = simulation.verified_results;
                report.revisions = simulation.audit.revision;
                report.requests = simulation.request_count();
                if report.violation.is_some() {
                    for line in simulation.audit.summarize_jobs() {
                        journal.record_untimed(line);
                    }
                }
            }
        }
        report
    });
    drop(runtime);
    SimulationReport { journal: journal.take(), ..report }
}
