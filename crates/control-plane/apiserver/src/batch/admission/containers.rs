//! Rejects workloads whose containers the server's only node could never start.

use piecework_batch_api::{
    extensions::COMMAND_ANNOTATION,
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION},
    host_process,
    items::batch::BATCH_ANNOTATION,
};
use piecework_json::Value;

use crate::{
    admission::AdmissionReview,
    error::ApiResult,
    strategy::{KindStrategy, PodSecurity},
};

/// The annotations of a Job whose containers start the runner.
const RUNNER_ANNOTATIONS: [&str; 4] =
    [COMMAND_ANNOTATION, BATCH_ANNOTATION, UPLOAD_ANNOTATION, COLLECT_ANNOTATION];

/// The containers that a server rejects, with the message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerRefusal {
    /// All but host processes.
    All(String),
    /// Those of commands, batches and Jobs that transfer files.
    WithRunner(String),
}

/// Checks a Pod or a Pod template. Unchanged containers pass, so that an older workload can still
/// be suspended, cancelled and deleted.
pub(crate) fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    let Some(refusal) = review.admission.container_refusal.get() else { return Ok(()) };
    let template = match KindStrategy::for_kind(review.kind).pod_security {
        Some(PodSecurity::Pod) => "",
        Some(PodSecurity::Template(pointer)) => pointer,
        Some(PodSecurity::NamespaceLabels) | None => return Ok(()),
    };
    // Validation rejects a mixture of host processes and containers.
    let image = format!("{template}/spec/containers/0/image");
    let is_container = object.pointer(&image).is_some_and(|image| *image != host_process::IMAGE);
    if !is_container || !review.changes(object, &image) {
        return Ok(());
    }
    let job = object.pointer("/spec/jobTemplate").unwrap_or(object);
    let has_annotation = |key: &str| !job["metadata"]["annotations"][key].is_null();
    let uses_runner = RUNNER_ANNOTATIONS.into_iter().any(has_annotation);
    match refusal {
        ContainerRefusal::WithRunner(_) if !uses_runner => Ok(()),
        ContainerRefusal::All(message) | ContainerRefusal::WithRunner(message) => {
            Err(review.forbid(message))
        }
    }
}
