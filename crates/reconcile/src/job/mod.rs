//! One reconciliation of a Job (spec/jobs.md section 4; the seed where it says more).
//!
//! In: the Job and its Pods as the caches show them, what is known in memory, the time. Out: a `Plan`. Never: I/O, a clock, randomness,
//! logging, a `Result`. One file per concern, and one per policy: indexed, per_index, failure_policy, success_policy, replacement, suspend.

pub mod backoff;
pub mod claim;
pub mod coalescing;
pub mod conditions;
pub mod count;
pub mod creation;
pub mod failure_policy;
pub mod index_set;
pub mod indexed;
pub mod memory;
pub mod orphan;
pub mod outcome;
pub mod per_index;
pub mod plan;
pub mod pod_summary;
pub mod pods;
pub mod replacement;
pub mod scaling;
mod snapshot;
pub mod status;
pub mod success_policy;
pub mod supported;
pub mod suspend;
mod sync;
pub mod template;

#[cfg(test)]
mod disruption_tests;
#[cfg(test)]
mod index_audit;
#[cfg(test)]
mod indexed_scenario_tests;
#[cfg(test)]
mod invariant_tests;
#[cfg(test)]
mod parallelism_tests;
#[cfg(test)]
mod pod_termination_tests;
#[cfg(test)]
mod scenario_tests;
#[cfg(test)]
mod test_cluster;

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
pub use memory::{Fact, Known, Settings};
pub use plan::{Event, Plan, Problem, Stage, StatusWrite};
use std::sync::Arc;
use sync::Sync;

/// The value of `spec.managedBy` that means the built-in controller (4.14).
pub const OWN_MANAGER: &str = "kubernetes.io/job-controller";

/// Whether this controller is the one to handle the Job.
pub fn managed(job: &Job, settings: &Settings) -> bool {
    match job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref()) {
        None => settings.unmanaged,
        Some(manager) => manager == settings.managed_by,
    }
}

/// What to do about `job` now. `pods`: at least the Pods it controls and the ones without a controller that its selector matches, each
/// once; more do no harm.
pub fn reconcile(job: &Job, pods: &[Arc<Pod>], known: &Known, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(spec) = job.spec.as_ref() else { return plan };
    if !managed(job, &known.settings) || conditions::finished(job) {
        return plan;
    }
    if spec.completion_mode.as_deref().is_some_and(|mode| mode != "NonIndexed") && !indexed::indexed(spec) {
        plan.tell(true, "UnknownCompletionMode", "Skipped Job sync because completion mode is unknown");
        return plan;
    }
    plan.problems = supported::problems(spec);
    if !plan.problems.is_empty() {
        return plan;
    }
    if let Some(until) = known.waits_until(job, now) {
        plan.requeue(until);
        return plan;
    }
    let claim = claim::claim(job, spec, pods, known);
    if !claim.release.is_empty() {
        plan.stages.push(Stage::ReleasePods(claim.release));
    }
    if !claim.adopt.is_empty() {
        plan.stages.push(Stage::AdoptPods(claim.adopt));
    }
    if !claim.free.is_empty() {
        plan.stages.push(Stage::RemoveFinalizers(claim.free));
    }
    Sync::new(job, spec, &claim.mine, known, now, plan).run()
}
