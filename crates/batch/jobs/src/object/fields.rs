//! Reads and edits the fields by which a Job records how it was built.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{EnvVar, Pod},
};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION},
    items::{INPUTS_ANNOTATION, Inputs, batch::BATCH_ANNOTATION},
    variables::UNREADABLE_INPUT_VARIABLE,
};
use piecework_client::{
    path::namespace_path,
    untyped::{Failure, append_query},
};
use piecework_codec::Codec;
use serde_json::{Value, json};

use crate::object::access::{
    find_annotation, job_spec, main_container, main_container_mut, pod_spec, remove_annotations,
    set_variable,
};

/// The Node label by which `--here` selects its node.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// With the value [`MANAGER`], lets a selector find the objects that commands have created.
pub(crate) const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
pub(crate) const MANAGER: &str = "piecework";
/// The name of the volume that `--here` adds.
pub(crate) const HERE_VOLUME: &str = "here";

/// Returns whether `object` is a batch Job.
pub fn is_job(object: &Value) -> bool {
    object["kind"] == "Job"
        && object["apiVersion"].as_str().is_some_and(|v| v.starts_with("batch/"))
}

/// Returns whether `job` is a command as the options build it. Its manifest can have been edited.
pub fn is_plain_command(job: &Job) -> bool {
    let spec = job_spec(job);
    let pod = pod_spec(job);
    is_command(&job.metadata)
        && (spec.completion_mode.as_deref() == Some("Indexed")
            || matches!(spec.completions, Some(0 | 1)))
        && pod.restart_policy.as_deref() == Some("Never")
        && pod.containers.len() == 1
}

/// Returns the path of the list of the Job's Pods.
pub fn build_pods_path(job: &Job) -> String {
    let selector = format_selector(&json!(job_spec(job).selector)).unwrap_or_default();
    let pods = namespace_path::<Pod>(&job.namespace().unwrap_or_default());
    append_query(&pods, &[("labelSelector", &selector)])
}

/// Returns whether `job` owns `pod`. A manual selector can match the Pods of other Jobs.
pub fn owns(job: &Job, pod: &Pod) -> bool {
    pod.owner_references().iter().any(|owner| Some(&owner.uid) == job.metadata.uid.as_ref())
}

/// Returns whether each Pod of the Job runs a batch of items.
pub fn uses_batches(job: &Job) -> bool {
    find_annotation(job, BATCH_ANNOTATION).is_some()
}

/// Returns whether a command Job was built with `--here`.
pub fn uses_here(job: &Job) -> bool {
    pod_spec(job).volumes.iter().flatten().next().is_some_and(|volume| volume.name == HERE_VOLUME)
}

/// Returns whether a command Job was built with `--host`.
pub fn uses_host(job: &Job) -> bool {
    is_command(&job.metadata)
        && main_container(job).image.as_deref() == Some(piecework_batch_api::host_process::IMAGE)
}

/// Returns whether the Job's items start with a snapshot.
pub fn uses_upload(job: &Job) -> bool {
    find_annotation(job, UPLOAD_ANNOTATION).is_some()
}

/// Returns whether each item has its own directory, as with `--upload` or `--collect`.
pub fn uses_work_directory(job: &Job) -> bool {
    uses_upload(job) || find_annotation(job, COLLECT_ANNOTATION).is_some()
}

/// Returns whether a command Job has only one item.
pub fn is_single_command(job: &Job) -> bool {
    is_command(&job.metadata) && job_spec(job).completions == Some(1)
}

/// Returns how often a command's item runs again after a failure.
pub fn count_retries(job: &Job) -> u32 {
    let spec = job_spec(job);
    spec.backoff_limit_per_index.or(spec.backoff_limit).unwrap_or(0).unsigned_abs()
}

/// Returns whether a failed item can run again, as with `--retries` or `--max-memory`.
pub fn has_retries(job: &Job) -> bool {
    count_retries(job) > 0
        || find_annotation(job, piecework_batch_api::extensions::OOM_MEMORY_CAP_ANNOTATION)
            .is_some()
}

/// Returns whether a command Job reads the standard input of the process that follows it.
pub fn reads_stdin(job: &Job) -> bool {
    is_single_command(job) && main_container(job).stdin == Some(true)
}

/// Returns whether a command Job was built with `--tty`.
pub fn has_terminal(job: &Job) -> bool {
    reads_stdin(job) && main_container(job).tty == Some(true)
}

/// Makes a single command read standard input, optionally through a terminal.
pub fn open_stdin(job: &mut Job, tty: bool) {
    // A batch has no standard input, and a single item needs no batch.
    remove_annotations(job, &[BATCH_ANNOTATION]);
    set_variable(job, UNREADABLE_INPUT_VARIABLE, None);
    let container = main_container_mut(job);
    container.stdin = Some(true);
    container.stdin_once = Some(true);
    if tty {
        container.tty = Some(true);
    }
}

/// Makes the items of a command fail to read standard input, instead of finding it empty.
pub fn make_stdin_unreadable(job: &mut Job) {
    set_variable(job, UNREADABLE_INPUT_VARIABLE, Some("true".into()));
}

/// Returns a command's program, unless it depends on the item or comes from the image.
pub fn find_program(job: &Job) -> Option<String> {
    unescape(main_container(job).command.as_ref()?.first().filter(|_| is_command(&job.metadata))?)
}

/// Returns the location of the Job's input lines, if it has any.
pub fn find_inputs(job: &Job) -> Option<Inputs> {
    Inputs::parse(find_annotation(job, INPUTS_ANNOTATION)?).ok()
}

/// Converts a typed object to JSON.
pub fn encode(object: &impl Codec) -> Result<Value, Failure> {
    let value = piecework_codec::to_value(object);
    value.map(|value| json!(value)).map_err(|error| Failure::usage(error.to_string()))
}

/// Protects `text` from the expansion of `$(NAME)` and `$$` in arguments and variables.
pub fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

/// Reverses [`escape`]. Returns `None` if `text` refers to a variable.
pub fn unescape(text: &str) -> Option<String> {
    (!text.replace("$$", "").contains("$(")).then(|| text.replace("$$", "$"))
}

/// Returns whether the text of `variable` includes a value of the item, as for `--env A=out/{}`.
pub(crate) fn refers_to_item(variable: &EnvVar) -> bool {
    variable.value.as_ref().is_some_and(|text| text.replace("$$", "").contains("$(PIECEWORK_IN"))
}

/// Formats a `LabelSelector` as a query value. Returns `None` if it is empty or invalid.
pub fn format_selector(selector: &Value) -> Option<String> {
    let mut terms: Vec<String> = selector["matchLabels"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default()))
        .collect();
    for expression in selector["matchExpressions"].as_array().into_iter().flatten() {
        let key = expression["key"].as_str()?;
        let values: Vec<&str> = expression["values"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        terms.push(match expression["operator"].as_str()? {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_string(),
            "DoesNotExist" => format!("!{key}"),
            _ => return None,
        });
    }
    (!terms.is_empty()).then(|| terms.join(","))
}
