//! Derives from a Pod's status the attempts whose logs its node has.

use piecework_api::{
    history::{Attempt, ContainerRole},
    items::{COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION},
};
use serde_json::Value;

use crate::history::{AttemptFilter, never_ran};

/// An attempt that can be read through `pods/log`.
pub struct LiveAttempt {
    pub attempt: Attempt,
    /// Whether its container has been started again since.
    pub is_previous: bool,
    pub is_running: bool,
}

/// Returns the started attempts of `pod` that match `filter`.
pub fn list_attempts(pod: &Value, filter: &AttemptFilter) -> Vec<LiveAttempt> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let statuses = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .flat_map(|list| pod["status"][list].as_array().into_iter().flatten());
    let mut attempts = Vec::new();
    for status in statuses {
        let restarts = status["restartCount"].as_u64().and_then(|count| count.try_into().ok());
        let identity = identify(pod, &status["name"]);
        // While a container waits to restart, `lastState` describes its latest attempt.
        let states = [&status["state"], &status["lastState"]]
            .into_iter()
            .filter_map(|state| state.get("terminated").or(state.get("running")))
            .filter(|state| !never_ran(state));
        let numbered: Vec<_> = states.zip((0..=restarts.unwrap_or(0)).rev()).enumerate().collect();
        for (age, (state, restart)) in numbered.into_iter().rev() {
            let exit_code = state["exitCode"].as_i64().and_then(|code| code.try_into().ok());
            let attempt = Attempt {
                restart,
                started_at: text(&state["startedAt"]).parse().ok(),
                finished_at: text(&state["finishedAt"]).parse().unwrap_or_default(),
                exit_code,
                reason: text(&state["reason"]),
                failed: exit_code.is_some_and(|code| code != 0)
                    && identity.container_role != ContainerRole::Sidecar,
                ..identity.clone()
            };
            attempts.push(LiveAttempt {
                attempt,
                is_previous: age > 0,
                is_running: exit_code.is_none(),
            });
        }
    }
    attempts.retain(|LiveAttempt { attempt, .. }| {
        (attempt.failed || !filter.failed)
            && filter.index.is_none_or(|index| attempt.index == Some(index))
            && filter.container.as_ref().is_none_or(|name| attempt.container == *name)
    });
    attempts
}

/// Returns the fields that all attempts of the container with this `name` share.
pub fn identify(pod: &Value, name: &Value) -> Attempt {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let annotation = |key: &str| pod["metadata"]["annotations"][key].as_str();
    let index = annotation(INDEX_ANNOTATION).or(annotation(COMPLETION_INDEX_ANNOTATION));
    Attempt {
        index: index.and_then(|index| index.parse().ok()),
        input: annotation(INPUT_ANNOTATION).map(str::to_owned),
        pod: text(&pod["metadata"]["name"]),
        pod_uid: text(&pod["metadata"]["uid"]),
        container: text(name),
        container_role: find_role(pod, name),
        node: text(&pod["spec"]["nodeName"]),
        created_at: text(&pod["metadata"]["creationTimestamp"]).parse().unwrap_or_default(),
        accepted_at: text(&pod["status"]["startTime"]).parse().ok(),
        ..Attempt::default()
    }
}

fn find_role(pod: &Value, name: &Value) -> ContainerRole {
    let mut containers = pod["spec"]["initContainers"].as_array().into_iter().flatten();
    match containers.find(|container| container["name"] == *name) {
        Some(container) if container["restartPolicy"] == "Always" => ContainerRole::Sidecar,
        Some(_) => ContainerRole::Init,
        None => ContainerRole::Main,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_restarts() {
        for (state, expected) in
            [("waiting", vec![(2, false)]), ("running", vec![(1, true), (2, false)])]
        {
            let pod = json!({"status": {"containerStatuses": [{
                "restartCount": 2,
                "state": {state: {}},
                "lastState": {"terminated": {"exitCode": 1}},
            }]}});
            let attempts = list_attempts(&pod, &AttemptFilter::default());
            let found = attempts.iter().map(|live| (live.attempt.restart, live.is_previous));
            assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    }
}
