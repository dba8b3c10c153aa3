//! Holds a Job until the Jobs that it depends on have finished (spec/extensions.md).
//!
//! The `DependenciesPartlyMet` condition lists the dependencies that are met while others are not.
//! They are never examined again, so they can be deleted or recreated.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use piecework_batch_api::extensions::{
    DEPENDENCIES_MET_CONDITION, DEPENDENCIES_PARTLY_MET_CONDITION, Dependency, DependencyKind,
    JobExtensions, reason,
};

use crate::job::{
    conditions,
    observed::{DependencyState, ObservedDependencies},
    outcome::{self, JobOutcome},
};

/// The most Jobs that one search for a cycle visits.
pub const MAX_CYCLE_SEARCH_JOBS: usize = 10_000;

/// Whether a Job's dependencies allow it to start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    Waiting,
    Never(JobOutcome),
}

/// Returns the dependencies that the Job still waits for.
pub fn find_pending(job: &Job) -> Vec<Dependency> {
    let is_decided = || job.status.as_ref().and_then(outcome::from_conditions).is_some();
    let unmet = find_unmet(job);
    if unmet.is_empty() || is_decided() { Vec::new() } else { unmet }
}

/// Returns the dependencies that the status does not show as satisfied.
pub fn find_unmet(job: &Job) -> Vec<Dependency> {
    let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let condition = conditions.find(|condition| condition.type_ == DEPENDENCIES_MET_CONDITION);
    let has_dependencies = job.metadata.annotations.as_ref().is_some_and(|annotations| {
        DependencyKind::ALL.iter().any(|kind| annotations.contains_key(kind.annotation()))
    });
    if !has_dependencies || condition.is_some_and(|condition| condition.status == "True") {
        return Vec::new();
    }
    let mut dependencies = JobExtensions::from_job(job).dependencies;
    let partly_met = (job.status.as_ref())
        .and_then(|status| conditions::find_true(status, DEPENDENCIES_PARTLY_MET_CONDITION));
    if let Some(names) = partly_met.and_then(|condition| condition.message.as_deref()) {
        dependencies.retain(|dependency| names.split(',').all(|name| name != dependency.name));
    }
    dependencies
}

/// Returns the shortest chain of waiting Jobs that starts and ends with the Job called `name`.
pub fn find_cycle(name: &str, get_job: impl Fn(&str) -> Option<Arc<Job>>) -> Option<Vec<String>> {
    let mut reached_from: BTreeMap<String, String> = BTreeMap::new();
    let mut queue = VecDeque::from([name.to_owned()]);
    while !reached_from.contains_key(name) {
        let current = queue.pop_front().filter(|_| reached_from.len() < MAX_CYCLE_SEARCH_JOBS)?;
        let Some(job) = get_job(&current) else { continue };
        // A member that has already failed stays in the cycle, so that all members fail alike.
        let dependencies = match job.status.as_ref().and_then(outcome::from_conditions) {
            Some(JobOutcome::Failure { reason, .. }) if reason == reason::DEPENDENCY_CYCLE => {
                find_unmet(&job)
            }
            _ => find_pending(&job),
        };
        for dependency in dependencies {
            reached_from.entry(dependency.name).or_insert_with_key(|next| {
                queue.push_back(next.clone());
                current.clone()
            });
        }
    }
    let mut cycle = vec![name.to_owned()];
    while cycle.len() == 1 || cycle.last()? != name {
        cycle.push(reached_from.get(cycle.last()?)?.clone());
    }
    cycle.reverse();
    Some(cycle)
}

/// Decides whether the Job may start, and updates its condition in `status`.
pub(crate) fn update(
    job: &Job,
    observed: &ObservedDependencies,
    status: &mut JobStatus,
    now: Timestamp,
) -> Readiness {
    let pending = find_pending(job);
    if pending.is_empty() {
        return Readiness::Ready;
    }
    let mut waiting = Vec::new();
    let mut failed = Vec::new();
    let mut missing = Vec::new();
    let mut waiting_reason = "WaitingForDependencies";
    for Dependency { name, kind } in &pending {
        let describe = |problem: &str| (name.as_str(), problem.to_owned());
        match (observed.states.get(name).unwrap_or(&DependencyState::Unfinished), kind) {
            (DependencyState::Failed, DependencyKind::Success) => failed.push(describe("failed")),
            (DependencyState::Complete, DependencyKind::Failure) => {
                failed.push(describe("succeeded, but this Job runs only after its failure"));
            }
            (DependencyState::Complete | DependencyState::Failed, _) => continue,
            (DependencyState::Interrupted, _) => {
                missing.push(describe("was interrupted before it finished"));
            }
            (DependencyState::Missing(detail), _) => {
                missing.push(describe(&format!("does not exist (history: {detail})")));
            }
            (DependencyState::Unknown, _) => waiting_reason = "HistoryUnavailable",
            (DependencyState::Unfinished, _) => {}
        }
        waiting.push(name.as_str());
    }
    record_met(job, &waiting, status, now);
    let mut set_condition = |value: &str, reason: &str, message: &str| {
        conditions::set(status, DEPENDENCIES_MET_CONDITION, value, reason, message, now);
    };
    let (reason, message) = if let Some(cycle) = &observed.cycle {
        (reason::DEPENDENCY_CYCLE, format!("Jobs wait for each other: {}", cycle.join(" -> ")))
    } else if !failed.is_empty() {
        (reason::DEPENDENCY_FAILED, format_problems(&failed))
    } else if !missing.is_empty() {
        (reason::DEPENDENCY_MISSING, format_problems(&missing))
    } else if waiting.is_empty() {
        set_condition("True", "DependenciesMet", "All dependencies have finished");
        return Readiness::Ready;
    } else {
        set_condition(
            "False",
            waiting_reason,
            &format!("Waiting for Jobs: {}", waiting.join(", ")),
        );
        return Readiness::Waiting;
    };
    set_condition("False", reason, &message);
    Readiness::Never(JobOutcome::failure(reason, &message))
}

fn record_met(job: &Job, unmet: &[&str], status: &mut JobStatus, now: Timestamp) {
    let all = JobExtensions::from_job(job).dependencies;
    let names = all.iter().map(|dependency| dependency.name.as_str());
    let met = Vec::from_iter(names.filter(|name| !unmet.contains(name)));
    if !met.is_empty() && !unmet.is_empty() {
        let names = met.join(",");
        conditions::set(
            status,
            DEPENDENCIES_PARTLY_MET_CONDITION,
            "True",
            "PartlyMet",
            &names,
            now,
        );
    } else if let Some(all) = &mut status.conditions {
        all.retain(|condition| condition.type_ != DEPENDENCIES_PARTLY_MET_CONDITION);
    }
}

fn format_problems(problems: &[(&str, String)]) -> String {
    let parts = problems.iter().map(|(name, problem)| format!("Dependency {name} {problem}"));
    Vec::from_iter(parts).join("; ")
}

/// Returns the message that names the Jobs for which this one still waits.
pub fn find_unmet_dependencies(job: &Job) -> Option<&str> {
    let unmet = job.status.as_ref()?.conditions.iter().flatten().find(|condition| {
        condition.type_ == DEPENDENCIES_MET_CONDITION && condition.status == "False"
    })?;
    Some(unmet.message.as_deref().unwrap_or_default())
}
