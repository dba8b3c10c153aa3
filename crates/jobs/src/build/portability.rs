//! Keeps a Job that needs piecework from computing something else on Kubernetes.

use piecework_api::{
    backoff_curve::{BASE_ANNOTATION, CAP_ANNOTATION},
    extensions::{AGENT_ANNOTATIONS, GUARD_PROGRAM, PREFIX, PROGRAM_ANNOTATION},
    items::RERUN_OF_ANNOTATION,
};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use super::command::find_flag;
use crate::fields::{has_terminal, is_command_job, main_container, push, uses_host};

/// Ignoring these does not change what runs.
const ADVISORY: [&str; 4] =
    [BASE_ANNOTATION, CAP_ANNOTATION, PROGRAM_ANNOTATION, RERUN_OF_ANNOTATION];

/// Lists the options or annotations of `job` that Kubernetes would ignore.
pub fn list_extensions(job: &Value) -> Vec<&str> {
    if job["spec"]["managedBy"].as_str().is_some_and(|name| name.starts_with(PREFIX)) {
        return Vec::new();
    }
    (job["metadata"]["annotations"].as_object().into_iter())
        .flat_map(|annotations| annotations.keys().map(String::as_str))
        .filter(|key| key.starts_with(PREFIX) && !ADVISORY.contains(key))
        // These only refine standard fields, which still apply.
        .filter(|key| !AGENT_ANNOTATIONS.contains(key))
        .map(|key| find_flag(key).filter(|_| is_command_job(job)).unwrap_or(key))
        .chain(uses_host(job).then_some("--host"))
        .chain(has_terminal(job).then_some("--tty"))
        .collect()
}

/// Adds an init container that cannot start. Only piecework's Job controller leaves it out.
pub fn add_guard(job: &mut Value) {
    let guard = json!({
        "name": "needs-piecework",
        "image": main_container(job)["image"],
        "imagePullPolicy": "IfNotPresent",
        "command": [GUARD_PROGRAM],
    });
    let containers = &mut job["spec"]["template"]["spec"]["initContainers"];
    if containers.as_array().into_iter().flatten().all(|other| other["command"][0] != GUARD_PROGRAM)
    {
        push(containers, guard);
    }
}

/// Rejects extensions on a server whose Job controller does not know them.
///
/// # Errors
///
/// Fails with the options that would be ignored.
pub fn check_portable(job: &Value) -> Result<(), Failure> {
    let ignored = list_extensions(job);
    if ignored.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "this is not a piecework server, so it would ignore {}; remove that, or choose another \
         server with --kubeconfig",
        ignored.join(", ")
    )))
}
