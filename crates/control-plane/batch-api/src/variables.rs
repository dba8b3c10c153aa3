//! The variables of a command. A caller's own travel in Secrets, so that neither the Job nor its
//! record holds their values.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Container, EnvVar},
};

use crate::{extensions::Notice, host_process::CALLER_VARIABLE};

/// Starts the key of each variable that `--env NAME` passes on. The variable's name follows.
pub const PASSED_KEY_PREFIX: &str = "piecework-env.";
/// Set if the caller has piped input that cannot reach the items. Reading theirs then fails, as under
/// `nohup`, instead of giving the result for no input.
pub const UNREADABLE_INPUT_VARIABLE: &str = "PIECEWORK_UNREADABLE_INPUT";

/// Returns what the names of the Secrets that are created for a Job start with.
pub fn format_secret_prefix(job_name: &str) -> String {
    let prefix = format!("{job_name}-env-");
    piecework_api::text::truncate(&prefix, piecework_api::names::GENERATED_BASE_BYTES).into()
}

/// Returns whether `--env NAME` passes `variable` on.
pub fn is_passed(variable: &EnvVar) -> bool {
    let reference = variable.value_from.as_ref().and_then(|from| from.secret_key_ref.as_ref());
    reference.is_some_and(|it| it.key.strip_prefix(PASSED_KEY_PREFIX) == Some(&variable.name))
}

/// Returns the names of the Secrets with the variables of `job` and of its notice.
pub fn list_secrets(job: &Job) -> Vec<String> {
    let pod = job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    let containers = pod.into_iter().flat_map(|pod| &pod.containers);
    let variables = containers.flat_map(|container| container.env.iter().flatten());
    let own = variables.filter(|variable| variable.name == CALLER_VARIABLE || is_passed(variable));
    let mut names = Vec::from_iter(
        own.filter_map(|it| Some(it.value_from.as_ref()?.secret_key_ref.as_ref()?.name.clone())),
    );
    names.extend(Notice::from_job(job).and_then(|notice| notice.secret));
    names.sort();
    names.dedup();
    names
}

/// Returns whether the container has [`UNREADABLE_INPUT_VARIABLE`].
pub fn has_unreadable_input(container: &Container) -> bool {
    container.env.iter().flatten().any(|variable| variable.name == UNREADABLE_INPUT_VARIABLE)
}
