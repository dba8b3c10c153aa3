//! Evaluates a Job's Pod failure policy against a failed Pod (spec/jobs.md 4.9.3).
//!
//! Rules with an unknown action are skipped, as are `FailIndex` rules without
//! `backoffLimitPerIndex`.

use k8s_openapi::api::{
    batch::v1::{
        JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
    },
    core::v1::Pod,
};
use piecework_api::{
    gang,
    pod::{condition, has_overrun_backfill},
};
use piecework_batch_api::attempts::is_interrupted;

use super::pods;
use crate::batch::oom_kill;

/// The action to take for a failed Pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureAction {
    /// Count the failure. This is the default when no rule matches.
    Count,
    /// Do not count the failure towards any limit.
    Ignore,
    /// Fail the Pod's index without further retries.
    FailIndex,
    /// Fail the Job with this message.
    FailJob(String),
}

/// Returns the action of the first rule that matches `pod`. OOM retries, released gangs, evicted
/// backfill and interrupted commands are ignored, whatever the rules say.
pub fn evaluate(spec: &JobSpec, pod: &Pod) -> FailureAction {
    if oom_kill::is_retried(spec, pod)
        || gang::is_released(pod)
        || has_overrun_backfill(pod)
        || is_interrupted(pod)
    {
        return FailureAction::Ignore;
    }
    let Some(policy) = spec.pod_failure_policy.as_ref() else { return FailureAction::Count };
    for (index, rule) in policy.rules.iter().enumerate() {
        let exit = rule
            .on_exit_codes
            .as_ref()
            .and_then(|requirement| find_matching_exit(requirement, pod));
        let condition =
            find_matching_condition(rule.on_pod_conditions.as_deref().unwrap_or_default(), pod);
        if exit.is_none() && condition.is_none() {
            continue;
        }
        match rule.action.as_str() {
            "Count" => return FailureAction::Count,
            "Ignore" => return FailureAction::Ignore,
            "FailIndex" if spec.backoff_limit_per_index.is_some() => {
                return FailureAction::FailIndex;
            }
            "FailJob" => {
                return FailureAction::FailJob(format_fail_job_message(
                    pod, index, exit, condition,
                ));
            }
            _ => {}
        }
    }
    FailureAction::Count
}

/// Returns whether the Pod was ended from outside and the policy ignores that (spec/jobs.md 4.7.1).
///
/// Such a Pod is replaced without back-off. Other ignored failures keep theirs: no limit applies to
/// them, so a program that always fails, or a node that rejects every Pod, would cause a tight
/// loop. An OOM retry counts as a disruption, since the memory cap limits it.
/// Interrupted commands have their own delay and limit.
pub fn is_ignored_disruption(spec: &JobSpec, pod: &Pod) -> bool {
    if is_interrupted(pod) {
        return true;
    }
    let disrupted = pods::is_deleting(pod)
        || oom_kill::is_retried(spec, pod)
        || condition(pod, "DisruptionTarget").is_some_and(|target| target.status == "True");
    disrupted && evaluate(spec, pod) == FailureAction::Ignore && !pods::was_rejected(pod)
}

/// Formats the message for the `FailJob` rule at index `rule`.
fn format_fail_job_message(
    pod: &Pod,
    rule: usize,
    exit: Option<(&str, i32)>,
    condition: Option<&str>,
) -> String {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    match exit {
        Some((container, code)) => {
            format!(
                "Container {container} for pod {namespace}/{name} failed with exit code {code} \
                 matching FailJob rule at index {rule}"
            )
        }
        None => {
            let condition = condition.unwrap_or_default();
            format!(
                "Pod {namespace}/{name} has condition {condition} matching FailJob rule at index \
                 {rule}"
            )
        }
    }
}

/// Finds the first container with a matching non-zero exit code, checking init containers last.
fn find_matching_exit<'a>(
    requirement: &PodFailurePolicyOnExitCodesRequirement,
    pod: &'a Pod,
) -> Option<(&'a str, i32)> {
    let status = pod.status.as_ref()?;
    let app = status.container_statuses.iter().flatten();
    app.chain(status.init_container_statuses.iter().flatten())
        .filter(|container| {
            requirement.container_name.as_ref().is_none_or(|name| *name == container.name)
        })
        .filter_map(|container| {
            Some((
                container.name.as_str(),
                container.state.as_ref()?.terminated.as_ref()?.exit_code,
            ))
        })
        .find(|(_, code)| match requirement.operator.as_str() {
            "In" => *code != 0 && requirement.values.contains(code),
            "NotIn" => *code != 0 && !requirement.values.contains(code),
            _ => false,
        })
}

fn find_matching_condition<'a>(
    patterns: &[PodFailurePolicyOnPodConditionsPattern],
    pod: &'a Pod,
) -> Option<&'a str> {
    let conditions = pod.status.as_ref()?.conditions.as_deref().unwrap_or_default();
    let matches = |pattern: &PodFailurePolicyOnPodConditionsPattern, type_: &str, status: &str| {
        pattern.type_ == type_ && pattern.status.as_deref().unwrap_or("True") == status
    };
    conditions
        .iter()
        .find(|condition| {
            patterns.iter().any(|pattern| matches(pattern, &condition.type_, &condition.status))
        })
        .map(|condition| condition.type_.as_str())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn first_matching_rule_decides() {
        let exit = |action: &str, operator: &str, values: &[i32]| {
            json!({
                "action": action,
                "onExitCodes": {"operator": operator, "values": values},
            })
        };
        let disrupted = |action: &str| {
            json!({
                "action": action,
                "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
            })
        };
        const FAIL: &str =
            "Container main for pod ns/p failed with exit code 42 matching FailJob rule at index";
        // (rules, expected for a Pod that ended with 42 and was disrupted)
        let rows = [
            (json!([]), FailureAction::Count),
            (json!([exit("Ignore", "In", &[1, 42])]), FailureAction::Ignore),
            (json!([exit("Ignore", "In", &[1])]), FailureAction::Count),
            (json!([exit("FailJob", "NotIn", &[1])]), FailureAction::FailJob(format!("{FAIL} 0"))),
            (json!([exit("Ignore", "NotIn", &[42])]), FailureAction::Count),
            (json!([exit("Ignore", "Near", &[42])]), FailureAction::Count),
            (
                json!([exit("Explode", "In", &[42]), exit("FailJob", "In", &[42])]),
                FailureAction::FailJob(format!("{FAIL} 1")),
            ),
            (
                json!([exit("Count", "In", &[42]), exit("FailJob", "In", &[42])]),
                FailureAction::Count,
            ),
            (json!([disrupted("Ignore"), exit("FailJob", "In", &[42])]), FailureAction::Ignore),
            (
                json!([disrupted("FailJob")]),
                FailureAction::FailJob(
                    "Pod ns/p has condition DisruptionTarget matching FailJob rule at index 0"
                        .into(),
                ),
            ),
        ];
        let pod: Pod = piecework_codec::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns"},
            "status": {
                "phase": "Failed",
                "conditions": [
                    {"type": "Ready", "status": "False"},
                    {"type": "DisruptionTarget", "status": "True"}
                ],
                "containerStatuses": [
                    {
                        "name": "side",
                        "image": "",
                        "imageID": "",
                        "ready": false,
                        "restartCount": 0,
                        "state": {"terminated": {"exitCode": 0}},
                    },
                    {
                        "name": "main",
                        "image": "",
                        "imageID": "",
                        "ready": false,
                        "restartCount": 0,
                        "state": {"terminated": {"exitCode": 42}},
                    }
                ],
            },
        }))
        .unwrap();
        for (rules, expected) in rows {
            let policy = serde_json::from_value(json!({"rules": rules})).unwrap();
            let spec = JobSpec { pod_failure_policy: Some(policy), ..JobSpec::default() };
            assert_eq!(evaluate(&spec, &pod), expected, "{rules}");
        }
    }

    #[test]
    fn a_container_name_restricts_the_rule() {
        let rule = |name: &str| {
            json!({
                "rules": [{
                    "action": "Ignore",
                    "onExitCodes": {"containerName": name, "operator": "In", "values": [1]},
                }],
            })
        };
        let pod: Pod = piecework_codec::from_value(json!({
            "status": {
                "initContainerStatuses": [{
                    "name": "prepare",
                    "image": "",
                    "imageID": "",
                    "ready": false,
                    "restartCount": 0,
                    "state": {"terminated": {"exitCode": 1}},
                }],
            },
        }))
        .unwrap();
        for (name, expected) in [("prepare", FailureAction::Ignore), ("main", FailureAction::Count)]
        {
            let policy = serde_json::from_value(rule(name)).unwrap();
            let spec = JobSpec { pod_failure_policy: Some(policy), ..JobSpec::default() };
            assert_eq!(evaluate(&spec, &pod), expected, "{name}");
        }
    }
}
