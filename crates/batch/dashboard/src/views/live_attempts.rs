//! Reads attempts from a bounded number of a Job's Pods.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::has_terminated;
use piecework_batch_api::{
    attempts::{AttemptPhase, PodItems, derive_attempts, is_bystander},
    history::{Attempt, ContainerRole},
    items::{
        COMPLETION_INDEX_ANNOTATION, ItemIndexes,
        batch::{BatchSize, slots},
    },
};
use piecework_client::{
    path::namespace_path,
    untyped::{Failure, append_query},
};
use piecework_jobs::{
    history::AttemptFilter,
    object::{
        fields::{format_selector, owns},
        requests::decode,
    },
};
use serde::Serialize;
use serde_json::json;

use super::job_ref::ResolvedJob;

/// The number of Pods that one request to the API server reads.
pub const MAX_PODS: usize = 250;
/// A field selector for the Pods that can have attempts which are not archived yet.
pub const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// The progress or result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub enum AttemptState {
    Waiting,
    Running,
    Succeeded,
    Failed,
    Stopped,
}

/// An attempt that may still be in progress, in which case its `finished_at` has no meaning.
#[derive(Clone, Debug)]
pub struct ObservedAttempt {
    pub attempt: Attempt,
    pub state: AttemptState,
}

impl ObservedAttempt {
    /// Wraps an attempt that has ended.
    pub fn from_finished(attempt: Attempt) -> Self {
        let state = match (attempt.failed, attempt.has_succeeded()) {
            (true, _) => AttemptState::Failed,
            (_, true) => AttemptState::Succeeded,
            _ => AttemptState::Stopped,
        };
        Self { attempt, state }
    }

    /// Returns whether the attempt has ended.
    pub fn is_finished(&self) -> bool {
        !matches!(self.state, AttemptState::Waiting | AttemptState::Running)
    }
}

/// The attempts of up to [`MAX_PODS`] Pods.
#[derive(Default)]
pub struct PodSample {
    pub attempts: Vec<ObservedAttempt>,
    /// Whether more Pods match.
    pub has_more: bool,
}

/// Returns the attempts that match `filter`. `field_selector` applies unless it names a Pod.
pub async fn sample_pods(
    job: &ResolvedJob,
    filter: &AttemptFilter,
    field_selector: &str,
) -> Result<PodSample, Failure> {
    let mut selector = json!(job.run.job.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
    // The Pod of a batch has only the label of its first item.
    if let Some(index) = filter.index
        && BatchSize::from_job(&job.run.job).is_none()
    {
        let position = ItemIndexes::from_job(&job.run.job).and_then(|all| all.position(index));
        let Some(position) = position else { return Ok(PodSample::default()) };
        selector["matchLabels"][COMPLETION_INDEX_ANNOTATION] = position.0.to_string().into();
    }
    let name = filter.pod.as_ref().map(|name| format!("metadata.name={name}"));
    let path = append_query(
        &namespace_path::<Pod>(&job.sweep.reader.namespace),
        &[
            ("labelSelector", &format_selector(&selector).unwrap_or_default()),
            ("fieldSelector", name.as_deref().unwrap_or(field_selector)),
            ("limit", &MAX_PODS.to_string()),
        ],
    );
    let page = job.sweep.reader.client.get(&path).await?;
    let pods = page["items"].as_array().into_iter().flatten().map(decode);
    let pods: Vec<Pod> = pods.collect::<Result<_, _>>()?;
    let attempts = pods
        .iter()
        .filter(|pod| owns(&job.run.job, pod))
        .flat_map(list_attempts)
        .filter(|observed| !is_bystander(&job.run.job, &observed.attempt))
        .filter(|observed| filter.index.is_none() || observed.attempt.index == filter.index);
    Ok(PodSample {
        attempts: attempts.filter(|observed| observed.attempt.failed || !filter.failed).collect(),
        has_more: page["metadata"]["continue"].as_str().is_some_and(|token| !token.is_empty()),
    })
}

/// Includes the next attempt of each waiting container, up to the first unfinished init container.
fn list_attempts(pod: &Pod) -> Vec<ObservedAttempt> {
    let mut attempts = Vec::new();
    let mut unstarted = Vec::new();
    let mut is_blocked = false;
    for found in derive_attempts(pod) {
        let phase = found.phase;
        let Attempt { container_role, exit_code, .. } = found.attempt;
        if found.has_started() {
            let finished = ObservedAttempt::from_finished(found.attempt);
            let state = if exit_code.is_none() { AttemptState::Running } else { finished.state };
            attempts.push(ObservedAttempt { state, ..finished });
        } else if !is_blocked {
            unstarted.push(found.resolve_reason(pod));
        }
        is_blocked |= container_role == ContainerRole::Init
            && phase != AttemptPhase::Previous
            && exit_code != Some(0);
    }
    if has_terminated(pod) {
        // A Pod that ended before anything ran gets one attempt, as in the history.
        unstarted.truncate(usize::from(attempts.is_empty()));
        attempts.extend(unstarted.into_iter().map(|attempt| {
            let finished_at = attempt.accepted_at.unwrap_or(attempt.created_at);
            ObservedAttempt::from_finished(Attempt {
                failed: !attempt.interrupted,
                finished_at,
                ..attempt
            })
        }));
    } else {
        let state = AttemptState::Waiting;
        attempts.extend(unstarted.into_iter().map(|attempt| ObservedAttempt { attempt, state }));
    }
    let Some(items) = PodItems::from_pod(pod) else { return attempts };
    // The container's state describes only its current items. The history has the others.
    let delay = slots::estimate_start_delay(pod);
    let split = |ObservedAttempt { mut attempt, state }| {
        if attempt.container != items.container {
            return vec![ObservedAttempt { attempt, state }];
        }
        attempt.started_at = attempt.started_at.and_then(|start| start.checked_add(delay).ok());
        let current = items.build_current(&attempt).into_iter();
        current.map(|attempt| ObservedAttempt { attempt, state }).collect()
    };
    attempts.into_iter().flat_map(split).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn summarize(status: Value) -> Vec<String> {
        let spec = json!({"initContainers": [{"name": "init"}], "containers": [{"name": "main"}]});
        let pod = json!({"metadata": {"uid": "u"}, "spec": spec, "status": status});
        let describe = |ObservedAttempt { attempt, state }| {
            format!("{} {state:?} {}", attempt.id(), attempt.reason)
        };
        list_attempts(&decode(&pod).unwrap()).into_iter().map(describe).collect()
    }

    #[test]
    fn a_pod_that_never_ran_has_one_attempt() {
        let condition =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        let pending = json!({"conditions": [condition]});
        assert_eq!(summarize(pending), ["u.init.0 Waiting Unschedulable"]);
        let rejected = json!({"phase": "Failed", "reason": "OutOfcpu"});
        assert_eq!(summarize(rejected), ["u.init.0 Failed OutOfcpu"]);
    }

    #[test]
    fn a_batch_shows_its_running_item() {
        let progress = "succeeded=4-5 running=6";
        let pod = json!({
            "metadata": {"uid": "u", "annotations": {"piecework.dev/batch-indexes": "4-9"}},
            "spec": {"containers": [{"name": "main"}]},
            "status": {
                "conditions": [{"type": "piecework.dev/BatchProgress", "message": progress}],
                "containerStatuses": [{"name": "main", "state": {"running": {}}}],
            },
        });
        let ids = Vec::from_iter(
            list_attempts(&decode(&pod).unwrap()).iter().map(|observed| observed.attempt.id()),
        );
        assert_eq!(ids, ["u.main.0.6"]);
    }

    #[test]
    fn a_waiting_restart_has_the_next_number() {
        let status = json!({
            "initContainerStatuses": [{"name": "init", "state": {"terminated": {"exitCode": 0}}}],
            "containerStatuses": [{
                "name": "main",
                "restartCount": 1,
                "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"exitCode": 1, "reason": "Error"}},
            }],
        });
        assert_eq!(
            summarize(status)[1..],
            ["u.main.1 Failed Error", "u.main.2 Waiting CrashLoopBackOff"]
        );
    }
}
