//! Keeps a Job that needs piecework from computing something else on Kubernetes.

use k8s_openapi::api::{batch::v1::Job, core::v1::Container};
use piecework_api::{
    backoff_curve::{BASE_ANNOTATION, CAP_ANNOTATION},
    extensions::{
        AGENT_ANNOTATIONS, GUARD_PROGRAM, PREFIX, PROGRAM_ANNOTATION, SUBMITTER_ANNOTATION,
    },
    files::UPLOAD_DIRECTORY_ANNOTATION,
    items::{PARAMETERS_ANNOTATION, RERUN_OF_ANNOTATION},
};
use piecework_client::untyped::Failure;

use super::command::find_flag;
use crate::{
    access::{job_spec, main_container, pod_spec_mut},
    fields::{has_terminal, is_command_job, uses_host},
};

/// Ignoring these does not change what runs.
const ADVISORY: [&str; 6] = [
    BASE_ANNOTATION,
    CAP_ANNOTATION,
    PROGRAM_ANNOTATION,
    RERUN_OF_ANNOTATION,
    SUBMITTER_ANNOTATION,
    UPLOAD_DIRECTORY_ANNOTATION,
];

/// Lists the options or annotations of `job` that Kubernetes would ignore.
pub fn list_extensions(job: &Job) -> Vec<&str> {
    if job_spec(job).managed_by.as_ref().is_some_and(|name| name.starts_with(PREFIX)) {
        return Vec::new();
    }
    job.metadata
        .annotations
        .iter()
        .flat_map(|annotations| annotations.keys().map(String::as_str))
        .filter(|key| key.starts_with(PREFIX) && !ADVISORY.contains(key))
        // These only refine standard fields, which still apply.
        .filter(|key| !AGENT_ANNOTATIONS.contains(key))
        // The same options set the inputs.
        .filter(|key| *key != PARAMETERS_ANNOTATION)
        .map(|key| find_flag(key).filter(|_| is_command_job(job)).unwrap_or(key))
        .chain(uses_host(job).then_some("--host"))
        .chain(has_terminal(job).then_some("--tty"))
        .collect()
}

/// Adds an init container that cannot start. Only piecework's Job controller leaves it out.
pub fn add_guard(job: &mut Job) {
    let guard = Container {
        name: "needs-piecework".into(),
        image: main_container(job).image.clone(),
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(vec![GUARD_PROGRAM.into()]),
        ..Container::default()
    };
    let containers = pod_spec_mut(job).init_containers.get_or_insert_default();
    if containers
        .iter()
        .filter_map(|other| other.command.as_ref()?.first())
        .all(|program| program != GUARD_PROGRAM)
    {
        containers.push(guard);
    }
}

/// Rejects extensions on a server whose Job controller does not know them.
///
/// # Errors
///
/// Fails with the options that would be ignored.
pub fn check_portable(job: &Job) -> Result<(), Failure> {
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
