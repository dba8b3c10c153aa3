//! A Job that has ended, compared with what its containers left behind.
//!
//! In: the Job, its Pods, their logs, their evidence, the Pods whose shims were killed. Out: the first law that is broken.
//! Never: excuses anything but the container of a killed shim.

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

use crate::workload::{self, Shape};

/// A Pod that its Job has not counted yet has this finalizer.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The label by which a Job selects its Pods.
pub const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
/// What a container is called whose end nobody could record.
const LOST: &str = "ContainerStatusUnknown";

/// What the containers of one Pod wrote: how often one began, and the codes of those that came to their end.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Evidence {
    pub starts: usize,
    pub ends: Vec<i32>,
}

pub fn directory(evidence: &Path, shape: Shape, job: &str) -> PathBuf {
    evidence.join(format!("{shape:?}-{job}"))
}

/// By uid of the Pod.
pub fn evidence(directory: &Path) -> Result<BTreeMap<String, Evidence>> {
    let mut found: BTreeMap<String, Evidence> = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        let uid = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("starts") => found.entry(uid).or_default().starts = fs::read_to_string(&path)?.lines().count(),
            Some("ends") => {
                found.entry(uid).or_default().ends = fs::read_to_string(&path)?.lines().map(str::parse).collect::<Result<_, _>>()?
            }
            _ => {}
        }
    }
    Ok(found)
}

pub fn has_ended(job: &Job) -> bool {
    is(job, "Complete") || is(job, "Failed")
}

/// Whether it is suspended, and none of its Pods runs any more.
pub fn rests(job: &Job) -> bool {
    let running = job.status.as_ref().map(|status| status.active.unwrap_or(0) + status.terminating.unwrap_or(0));
    is(job, "Suspended") && running == Some(0)
}

fn is(job: &Job, what: &str) -> bool {
    let conditions = job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == what && condition.status == "True")
}

/// It has ended as its shape must. `lost`: how many of its Pods had a shim that was killed; each may be one more failure.
pub fn outcome(job: &Job, shape: Shape, lost: i32) -> Result<()> {
    let (condition, successes, failures) = match shape {
        Shape::Plain => ("Complete", 4..=4, 0..=lost),
        // Two losses use up the tries of an index.
        Shape::Indexed => ("Failed", 3 - lost / 2..=3, 2..=2 + lost),
        Shape::Retried => ("Complete", 2..=2, 1..=1 + lost),
        Shape::Restarted => ("Complete", 1..=1, 0..=lost),
        Shape::Endless => anyhow::bail!("it has ended"),
    };
    let status = job.status.clone().unwrap_or_default();
    let is_right =
        is(job, condition) && successes.contains(&status.succeeded.unwrap_or(0)) && failures.contains(&status.failed.unwrap_or(0));
    ensure!(is_right, "it should be {condition}, with {successes:?} successes and {failures:?} failures");
    Ok(())
}

/// Every Pod is there, has ended and is counted once.
pub fn count(job: &Job, pods: &[Pod], evidence: &BTreeMap<String, Evidence>) -> Result<()> {
    let status = job.status.clone().unwrap_or_default();
    let in_phase =
        |phase: &str| pods.iter().filter(|pod| pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some(phase)).count();
    let (succeeded, failed) = (in_phase("Succeeded"), in_phase("Failed"));
    ensure!(succeeded + failed == pods.len(), "the Job has ended, and not all of its Pods have");
    let counted = (status.succeeded.unwrap_or(0), status.failed.unwrap_or(0));
    ensure!(
        counted == (succeeded as i32, failed as i32),
        "{counted:?} Pods were counted as succeeded and failed, ({succeeded}, {failed}) are there"
    );
    let waiting = pods.iter().filter(|pod| pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING)).count();
    ensure!(waiting == 0, "{waiting} Pods have the tracking finalizer, and the Job has ended");
    let there: BTreeSet<&str> = pods.iter().filter_map(|pod| pod.metadata.uid.as_deref()).collect();
    for uid in evidence.keys().filter(|uid| !there.contains(uid.as_str())) {
        // `first` leaves directories of other names, which are no Pods.
        ensure!(evidence[uid].starts == 0, "Pod {uid} ran, and is not there");
    }
    Ok(())
}

/// The container of one ended Pod. `killed`: its shim was, at least once.
pub fn container(pod: &Pod, shape: Shape, evidence: &Evidence, killed: bool, log: &str) -> Result<()> {
    let status = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref()?.first());
    let Some(status) = status else { anyhow::bail!("the Pod has ended without a container") };
    let restarts = status.restart_count as usize;
    let terminated = |state: &Option<k8s_openapi::api::core::v1::ContainerState>| state.as_ref().and_then(|state| state.terminated.clone());
    let Some(ended) = terminated(&status.state) else { anyhow::bail!("the Pod has ended and its container has not") };
    ensure!(evidence.starts <= restarts + 1, "{} starts and {restarts} restarts", evidence.starts);
    ensure!(shape == Shape::Restarted || restarts == 0, "{restarts} restarts of a container that is never restarted");
    let is_lost = |ended: &ContainerStateTerminated| ended.reason.as_deref() == Some(LOST);
    ensure!(killed || !is_lost(&ended), "its end was lost, and nobody killed its shim");
    if !killed {
        let codes: &[i32] = if shape == Shape::Restarted { &[1, 0] } else { &[ended.exit_code] };
        ensure!(evidence.ends == codes && evidence.starts == codes.len(), "{evidence:?}, not {codes:?}");
    }
    if !is_lost(&ended) {
        ensure!(
            evidence.ends.last() == Some(&ended.exit_code),
            "the container ended with {:?}, its status says {}",
            evidence.ends,
            ended.exit_code
        );
        let variables = pod.spec.as_ref().and_then(|spec| spec.containers.first()?.env.as_ref());
        let lines =
            variables.into_iter().flatten().find(|variable| variable.name == "LINES").and_then(|variable| variable.value.as_deref());
        let wanted = workload::log(lines.unwrap_or_default().parse()?);
        ensure!(
            log == wanted,
            "its log has {} lines, not {}: {:?} ...",
            log.lines().count(),
            wanted.lines().count(),
            log.chars().take(200).collect::<String>()
        );
    }
    Ok(())
}

/// At the end of everything, also for Jobs that were deleted while they ran: no container that is never restarted has started twice.
pub fn starts(evidence_directory: &Path) -> Result<()> {
    for entry in fs::read_dir(evidence_directory)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{:?}-", Shape::Restarted))) {
            continue;
        }
        for (uid, evidence) in evidence(&path)? {
            ensure!(evidence.starts <= 1 && evidence.ends.len() <= 1, "Pod {uid} of {}: {evidence:?}", path.display());
        }
    }
    Ok(())
}
