//! Reconciles a Job (spec/jobs.md section 4, supplemented by the Jobs page).
//!
//! [`reconcile`] is a pure, infallible function from the cached Job, its Pods, the [`TrackedState`]
//! and the current time to a [`Plan`].
//!
//! A sync first determines which Pods belong to the Job (`claim`) and whether the Job has succeeded
//! or failed (`outcome`). If it has, the active Pods are deleted. Otherwise Pods are created or
//! deleted to match the parallelism (`scaling`). Finished Pods are counted exactly once (`count`).
//! Each Job policy has its own submodule. Bare section numbers in comments refer to spec/jobs.md.

pub mod backoff;
pub mod claim;
pub mod coalescing;
pub mod conditions;
pub mod count;
pub mod creation;
pub mod failure_policy;
pub mod indexed;
pub mod observed;
pub mod orphan;
pub mod outcome;
pub mod per_index;
pub mod placement;
pub mod plan;
pub mod pod_summary;
pub mod pods;
pub mod replacement;
pub mod scaling;
pub(crate) mod snapshot;
pub mod state;
pub mod status;
pub mod success_policy;
pub mod supported;
pub mod suspend;
pub(crate) mod sync;
pub mod template;

#[cfg(test)]
mod disruption_tests;
#[cfg(test)]
pub(crate) mod extension_tests;
#[cfg(test)]
mod gang_tests;
#[cfg(test)]
mod index_audit;
#[cfg(test)]
mod indexed_scenario_tests;
#[cfg(test)]
pub(crate) mod interruption_tests;
#[cfg(test)]
mod invariant_tests;
#[cfg(test)]
mod parallelism_tests;
#[cfg(test)]
mod pod_termination_tests;
#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod scenario_tests;
#[cfg(test)]
mod steering_tests;
#[cfg(test)]
pub(crate) mod test_cluster;

use std::sync::Arc;

pub use crate::batch::batches::ItemLedger;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
pub use plan::{Event, Plan, Stage, StatusWrite, UnsupportedField};
pub use state::{Observation, Settings, TrackedState};
use sync::JobSync;

/// The value of `spec.managedBy` that means the built-in controller (4.14).
pub const BUILTIN_MANAGER: &str = "kubernetes.io/job-controller";

/// Returns whether this controller manages the Job.
pub fn is_managed(job: &Job, settings: &Settings) -> bool {
    match job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref()) {
        None => settings.handles_unmanaged_jobs,
        Some(manager) => manager == settings.managed_by,
    }
}

/// Computes the plan for `job` at `now`.
///
/// `pods` must include, without duplicates, every Pod the Job controls and every orphan that
/// matches its selector. Other Pods are ignored.
pub fn reconcile(job: &Job, pods: &[Arc<Pod>], state: &TrackedState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(spec) = job.spec.as_ref() else { return plan };
    if !is_managed(job, &state.settings) || conditions::is_finished(job) {
        return plan;
    }
    if spec.completion_mode.as_deref().is_some_and(|mode| mode != "NonIndexed")
        && !pods::is_indexed(spec)
    {
        plan.push_event(
            true,
            "UnknownCompletionMode",
            "Skipped Job sync because completion mode is unknown",
        );
        return plan;
    }
    plan.problems = supported::find_unsupported_fields(spec, &state.settings);
    if !plan.problems.is_empty() {
        return plan;
    }
    // Otherwise the Job could finish and be removed before its webhook or notice is sent.
    if crate::batch::webhook::needs_finalizer(job) || crate::batch::notice::needs_finalizer(job) {
        return plan;
    }
    if let Some(until) = state.postponed_until(job, now) {
        plan.requeue(until);
        return plan;
    }
    let claim = claim::claim_pods(job, spec, pods, state);
    if !claim.release.is_empty() {
        plan.stages.push(Stage::ReleasePods(claim.release));
    }
    if !claim.adopt.is_empty() {
        plan.stages.push(Stage::AdoptPods(claim.adopt));
    }
    if !claim.untrack.is_empty() {
        plan.stages.push(Stage::RemoveFinalizers(claim.untrack));
    }
    JobSync::new(job, spec, &claim.owned, state, now, plan).run()
}
