//! Selects the container attempt whose log serves a request. Error messages follow spec/api.md 4.4.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use crate::pod::spec;

/// HTTP status and message for a request that has no log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogUnavailable {
    pub code: u16,
    pub message: String,
}

/// Selects the attempt to read. `files` lists the attempts that have a log file, in ascending
/// order.
///
/// # Errors
///
/// Returns 400 if the container is unknown or has no matching attempt, and 404 if its log is
/// missing from this node.
pub fn select_attempt(
    pod: &Pod,
    container: &str,
    previous: bool,
    files: &[u32],
) -> Result<u32, LogUnavailable> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let bad_request = |message: String| Err(LogUnavailable { code: 400, message });
    if !spec::has_container(pod, container) {
        return bad_request(format!("container {container} is not valid for pod {name}"));
    }
    let container_status = pod.status.as_ref().and_then(|status| {
        spec::container_statuses(status).find(|status| status.name == container)
    });
    if previous {
        // While the container awaits a restart, its latest attempt counts as the previous one.
        let selected =
            if has_run(container_status) { files.iter().rev().nth(1) } else { files.last() };
        return match selected {
            Some(attempt) => Ok(*attempt),
            None => bad_request(format!(
                "previous terminated container {container:?} in pod {name:?} not found"
            )),
        };
    }
    if let Some(newest) = files.last() {
        return Ok(*newest);
    }
    let state = container_status.and_then(|status| status.state.as_ref());
    if state
        .and_then(|state| state.terminated.as_ref())
        .is_some_and(|terminated| terminated.container_id.is_none())
    {
        return bad_request(format!("container {container:?} in pod {name:?} is terminated"));
    }
    let reason = state.and_then(|state| state.waiting.as_ref()?.reason.clone());
    let detail = match reason.as_deref() {
        Some("ErrImagePull") => "image can't be pulled".to_owned(),
        Some("ImagePullBackOff") => "trying and failing to pull image".to_owned(),
        Some(reason) => reason.to_owned(),
        // The status is stale, or the log was lost with an old data directory or removed under disk
        // pressure.
        None if container_status.is_some_and(|status| status.container_id.is_some()) => {
            return Err(LogUnavailable {
                code: 404,
                message: format!(
                    "the log of container {container:?} in pod {name:?} is not on this node"
                ),
            });
        }
        None => "ContainerCreating".to_owned(),
    };
    bad_request(format!("container {container:?} in pod {name:?} is waiting to start: {detail}"))
}

/// Returns `true` if the container's state describes its latest attempt (running or terminated).
fn has_run(status: Option<&ContainerStatus>) -> bool {
    status
        .and_then(|status| status.state.as_ref())
        .is_some_and(|state| state.running.is_some() || state.terminated.is_some())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    /// (state of container `a`, requested container, previous, files, expected)
    type Case = (Value, &'static str, bool, &'static [u32], Result<u32, &'static str>);

    #[test]
    fn selects_attempt_or_returns_error() {
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let running = json!({"running": {}});
        let cases: Vec<Case> = vec![
            (running.clone(), "a", false, &[0], Ok(0)),
            (running.clone(), "a", false, &[0, 1, 2], Ok(2)),
            (running.clone(), "a", true, &[0, 1, 2], Ok(1)),
            (
                running.clone(),
                "a",
                true,
                &[0],
                Err("previous terminated container \"a\" in pod \"p\" not found"),
            ),
            (waiting("CrashLoopBackOff"), "a", false, &[0, 1], Ok(1)),
            (waiting("CrashLoopBackOff"), "a", true, &[0, 1], Ok(1)),
            (
                waiting("ContainerCreating"),
                "a",
                false,
                &[],
                Err("container \"a\" in pod \"p\" is waiting to start: ContainerCreating"),
            ),
            (
                waiting("ErrImagePull"),
                "a",
                false,
                &[],
                Err("container \"a\" in pod \"p\" is waiting to start: image can't be pulled"),
            ),
            (
                waiting("ImagePullBackOff"),
                "a",
                false,
                &[],
                Err(
                    "container \"a\" in pod \"p\" is waiting to start: trying and failing to pull \
                     image",
                ),
            ),
            (
                json!({"terminated": {"exitCode": 137}}),
                "a",
                false,
                &[],
                Err("container \"a\" in pod \"p\" is terminated"),
            ),
            (running, "b", false, &[0], Err("container b is not valid for pod p")),
        ];
        for (state, container, previous, files, expected) in cases {
            let pod: Pod = piecework_codec::from_value(json!({
                "metadata": {"name": "p"},
                "spec": {"containers": [{"name": "a"}]},
                "status": {
                    "containerStatuses": [{
                        "name": "a",
                        "image": "",
                        "imageID": "",
                        "ready": false,
                        "restartCount": 0,
                        "state": state,
                    }],
                },
            }))
            .unwrap();
            let actual = select_attempt(&pod, container, previous, files);
            assert_eq!(
                actual.as_ref().map_err(|error| error.message.as_str()).copied(),
                expected,
                "{state} {container} {previous} {files:?}"
            );
        }
    }
}
