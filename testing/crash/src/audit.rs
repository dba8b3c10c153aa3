//! Audits a finished Job against the evidence files and logs that its containers wrote.
//!
//! Each check returns the first violated invariant. Only a container whose shim was killed may lose
//! its exit status.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ContainerStateTerminated, Pod},
};

use crate::workload::{self, JobShape};

/// The finalizer on Pods that their Job has not counted yet.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The label by which a Job selects its Pods.
pub const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
/// The termination reason of a container whose exit status was not recorded.
const LOST_REASON: &str = "ContainerStatusUnknown";

/// The starts and exit codes that the containers of one Pod recorded.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Evidence {
    /// The number of container starts.
    pub starts: usize,
    /// The exit code of each run that reached the end of its script, in order.
    pub exit_codes: Vec<i32>,
}

/// Returns the evidence directory of the Job with UID `job`.
pub fn job_evidence_directory(evidence: &Path, shape: JobShape, job: &str) -> PathBuf {
    evidence.join(format!("{shape:?}-{job}"))
}

/// Reads a Job's evidence directory, keyed by Pod UID.
///
/// # Errors
///
/// Fails if a file cannot be read or holds an invalid exit code.
pub fn read_evidence(directory: &Path) -> Result<BTreeMap<String, Evidence>> {
    let mut by_uid: BTreeMap<String, Evidence> = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        let uid = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("starts") => {
                by_uid.entry(uid).or_default().starts = fs::read_to_string(&path)?.lines().count()
            }
            Some("ends") => {
                by_uid.entry(uid).or_default().exit_codes =
                    fs::read_to_string(&path)?.lines().map(str::parse).collect::<Result<_, _>>()?
            }
            _ => {}
        }
    }
    Ok(by_uid)
}

/// Returns whether the Job is Complete or Failed.
pub fn is_finished(job: &Job) -> bool {
    has_condition(job, "Complete") || has_condition(job, "Failed")
}

/// Returns whether the Job is suspended and has no active or terminating Pods.
pub fn is_fully_suspended(job: &Job) -> bool {
    let running = job
        .status
        .as_ref()
        .map(|status| status.active.unwrap_or(0) + status.terminating.unwrap_or(0));
    has_condition(job, "Suspended") && running == Some(0)
}

fn has_condition(job: &Job, condition_type: &str) -> bool {
    let conditions =
        job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions
        .iter()
        .any(|condition| condition.type_ == condition_type && condition.status == "True")
}

/// Checks the Job's outcome. `lost` counts the Pods whose shim was killed; each may add one
/// failure.
///
/// # Errors
///
/// Fails if the condition or the Pod counts are not those expected for `shape`.
pub fn check_outcome(job: &Job, shape: JobShape, lost: i32) -> Result<()> {
    let (condition, successes, failures) = match shape {
        JobShape::Plain => ("Complete", 4..=4, 0..=lost),
        // Two lost containers exhaust the backoff limit of an index.
        JobShape::Indexed => ("Failed", 3 - lost / 2..=3, 2..=2 + lost),
        JobShape::Retried => ("Complete", 2..=2, 1..=1 + lost),
        JobShape::Restarted => ("Complete", 1..=1, 0..=lost),
        JobShape::Batched | JobShape::Command => anyhow::bail!("this Job is audited by its items"),
        JobShape::Endless => anyhow::bail!("an endless Job finished"),
    };
    let status = job.status.clone().unwrap_or_default();
    let is_expected = has_condition(job, condition)
        && successes.contains(&status.succeeded.unwrap_or(0))
        && failures.contains(&status.failed.unwrap_or(0));
    ensure!(
        is_expected,
        "expected {condition} with {successes:?} successes and {failures:?} failures"
    );
    Ok(())
}

/// Checks the Pod accounting of a finished Job.
///
/// # Errors
///
/// Fails unless every Pod still exists, has finished and was counted exactly once.
pub fn check_pod_counts(
    job: &Job,
    pods: &[Pod],
    evidence: &BTreeMap<String, Evidence>,
) -> Result<()> {
    let status = job.status.clone().unwrap_or_default();
    let count_in_phase = |phase: &str| {
        pods.iter()
            .filter(|pod| {
                pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some(phase)
            })
            .count()
    };
    let succeeded = count_in_phase("Succeeded");
    let failed = count_in_phase("Failed");
    ensure!(succeeded + failed == pods.len(), "the Job finished before all of its Pods");
    let counted = (status.succeeded.unwrap_or(0), status.failed.unwrap_or(0));
    ensure!(
        counted == (succeeded as i32, failed as i32),
        "the Job counted {counted:?} succeeded and failed Pods, but ({succeeded}, {failed}) exist"
    );
    let tracked = pods
        .iter()
        .filter(|pod| {
            pod.metadata
                .finalizers
                .iter()
                .flatten()
                .any(|finalizer| finalizer == TRACKING_FINALIZER)
        })
        .count();
    ensure!(tracked == 0, "{tracked} Pods of the finished Job still have the tracking finalizer");
    let existing: BTreeSet<&str> =
        pods.iter().filter_map(|pod| pod.metadata.uid.as_deref()).collect();
    for uid in evidence.keys().filter(|uid| !existing.contains(uid.as_str())) {
        // The script's `first` function creates entries that do not belong to a Pod.
        ensure!(evidence[uid].starts == 0, "Pod {uid} ran but no longer exists");
    }
    Ok(())
}

/// Checks the container of a finished Pod. `killed` means that its shim was killed at least once.
///
/// # Errors
///
/// Fails if the container's status or log contradicts the evidence.
pub fn check_container(
    pod: &Pod,
    shape: JobShape,
    evidence: &Evidence,
    killed: bool,
    log: &str,
) -> Result<()> {
    let status = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref()?.first());
    let Some(status) = status else { anyhow::bail!("the finished Pod has no container status") };
    let restarts = status.restart_count as usize;
    let terminated = |state: &Option<k8s_openapi::api::core::v1::ContainerState>| {
        state.as_ref().and_then(|state| state.terminated.clone())
    };
    let Some(termination) = terminated(&status.state) else {
        anyhow::bail!("the Pod finished but its container has not terminated")
    };
    ensure!(evidence.starts <= restarts + 1, "{} starts and {restarts} restarts", evidence.starts);
    ensure!(
        shape == JobShape::Restarted || restarts == 0,
        "{restarts} restarts despite restartPolicy Never"
    );
    let is_lost =
        |termination: &ContainerStateTerminated| termination.reason.as_deref() == Some(LOST_REASON);
    ensure!(
        killed || !is_lost(&termination),
        "the exit status was lost although the shim was not killed"
    );
    if !killed {
        let codes: &[i32] =
            if shape == JobShape::Restarted { &[1, 0] } else { &[termination.exit_code] };
        ensure!(
            evidence.exit_codes == codes && evidence.starts == codes.len(),
            "expected exit codes {codes:?}, got {evidence:?}"
        );
    }
    if !is_lost(&termination) {
        ensure!(
            evidence.exit_codes.last() == Some(&termination.exit_code),
            "the container exited with {:?}, but its status reports {}",
            evidence.exit_codes,
            termination.exit_code
        );
        let variables = pod.spec.as_ref().and_then(|spec| spec.containers.first()?.env.as_ref());
        let lines = variables
            .into_iter()
            .flatten()
            .find(|variable| variable.name == "LINES")
            .and_then(|variable| variable.value.as_deref());
        let expected = workload::expected_log(lines.unwrap_or_default().parse()?);
        ensure!(
            log == expected,
            "the log has {} lines, expected {}: {:?} ...",
            log.lines().count(),
            expected.lines().count(),
            log.chars().take(200).collect::<String>()
        );
    }
    Ok(())
}

/// Checks all evidence at the end of a run, including that of Jobs deleted while running.
///
/// # Errors
///
/// Fails if a container with `restartPolicy: Never` started twice, or the evidence is unreadable.
pub fn check_started_at_most_once(evidence_directory: &Path) -> Result<()> {
    for entry in fs::read_dir(evidence_directory)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| {
            name.to_string_lossy().starts_with(&format!("{:?}-", JobShape::Restarted))
        }) {
            continue;
        }
        for (uid, evidence) in read_evidence(&path)? {
            ensure!(
                evidence.starts <= 1 && evidence.exit_codes.len() <= 1,
                "Pod {uid} of {}: {evidence:?}",
                path.display()
            );
        }
    }
    Ok(())
}
