//! Derives a new Job from a finished one.

use piecework_api::{
    extensions::{self, DependencyKind},
    items::{INPUTS_ANNOTATION, ItemIndexes, RERUN_OF_ANNOTATION},
    names::MAX_LABEL_BYTES,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use super::{command::generate_inputs_name, execution, spec::ExecutionSpec, validate::validate};
use crate::{
    batch,
    fields::{find_inputs, is_command_job, remove_fields},
};

const NAME_INFIX: &str = "-rerun-";
/// Annotations that describe how the earlier Job was created or stopped.
const STALE_ANNOTATIONS: [&str; 4] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "batch.kubernetes.io/cronjob-scheduled-timestamp",
    "cronjob.kubernetes.io/instantiate",
    extensions::CANCEL_ANNOTATION,
];

/// The part of a Job to run again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Portion {
    All,
    /// These items of an Indexed Job.
    Items(ItemIndexes),
    /// This many completions of a non-indexed Job.
    Completions(u64),
}

/// Returns the item indexes of a Job, or `None` if it is not Indexed.
pub fn list_items(job: &Value) -> Option<ItemIndexes> {
    ItemIndexes::from_job(&batch::decode(job).ok()?)
}

/// Returns what has succeeded neither in `job` nor in `reruns`, or `None` if nothing is left.
pub fn find_remaining(job: &Value, reruns: &[Value]) -> Option<Portion> {
    let jobs = reruns.iter().chain([job]);
    if let Some(items) = list_items(job) {
        let remaining = jobs.fold(items, |remaining, job| {
            let completed = job["status"]["completedIndexes"].as_str().unwrap_or_default();
            remaining.difference(&list_items(job).unwrap_or_default().select(completed))
        });
        return (!remaining.is_empty()).then_some(Portion::Items(remaining));
    }
    let succeeded: u64 = jobs.filter_map(|job| job["status"]["succeeded"].as_u64()).sum();
    match job["spec"]["completions"].as_u64() {
        Some(total) => (succeeded < total).then(|| Portion::Completions(total - succeeded)),
        // One success means that a work queue is empty.
        None => (succeeded == 0).then_some(Portion::All),
    }
}

/// Returns the UID of the Job that `job` reruns, or else its own.
pub fn find_original_uid(job: &Value) -> &str {
    let metadata = &job["metadata"];
    let original = metadata["annotations"][RERUN_OF_ANNOTATION].as_str();
    original.or(metadata["uid"].as_str()).unwrap_or_default()
}

/// Splits a Job's name into the original's name and the rerun number, which is 0 for an original.
pub fn split_name(job: &Value) -> (&str, u32) {
    let name = job["metadata"]["name"].as_str().unwrap_or_default();
    name.rsplit_once(NAME_INFIX)
        .filter(|_| job["metadata"]["annotations"][RERUN_OF_ANNOTATION].is_string())
        .and_then(|(base, number)| Some((base, number.parse().ok()?)))
        .unwrap_or((name, 0))
}

/// Returns `NAME-rerun-NUMBER`, shortened so that Pod hostnames have room for their index.
pub fn format_name(job: &Value, number: u64) -> String {
    let suffix = format!("{NAME_INFIX}{number}");
    let last_index = list_items(job).and_then(|items| items.last());
    let index_bytes = last_index.map_or(0, |index| format!("-{index}").len());
    let room = MAX_LABEL_BYTES - suffix.len() - index_bytes;
    let base: String = split_name(job).0.chars().take(room).collect();
    format!("{}{suffix}", base.trim_end_matches(['-', '.']))
}

/// Builds the new Job. It names its own inputs, whose ConfigMaps the caller must copy.
///
/// # Errors
///
/// Fails if `changes` make the Job invalid.
pub fn build(
    earlier: &Value,
    name: &str,
    portion: &Portion,
    changes: &ExecutionSpec,
    random: [u8; 5],
) -> Result<Value, Failure> {
    let mut job = copy_definition(earlier, name);
    job["metadata"]["annotations"][RERUN_OF_ANNOTATION] = find_original_uid(earlier).into();
    if let Some(inputs) = find_inputs(earlier) {
        let copy = inputs.with_name(&generate_inputs_name(name, random));
        let copy = copy.map_err(|error| Failure::usage(error.to_string()))?;
        job["metadata"]["annotations"][INPUTS_ANNOTATION] = copy.to_string().into();
    }
    match portion {
        Portion::Items(items) if list_items(earlier).as_ref() != Some(items) => {
            // Its rules count and name completions of the whole Job.
            remove_fields(&mut job, "/spec", &["successPolicy"]);
            execution::set_items(&mut job, items);
        }
        Portion::Completions(count) => job["spec"]["completions"] = json!(count),
        Portion::All | Portion::Items(_) => {}
    }
    execution::apply(&mut job, changes)?;
    if is_command_job(&job) {
        validate(&job)?;
    }
    Ok(job)
}

/// Copies a Job without its identity, generated fields, dependencies and state.
fn copy_definition(earlier: &Value, name: &str) -> Value {
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": earlier["spec"],
    });
    for field in ["labels", "annotations"] {
        if let Some(value) = earlier["metadata"].get(field) {
            job["metadata"][field] = value.clone();
        }
    }
    remove_fields(&mut job, "/spec", &["selector", "manualSelector", "suspend"]);
    for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
        remove_fields(&mut job, labels, &[JOB_NAME_LABELS, CONTROLLER_UID_LABELS].concat());
    }
    let dependencies = DependencyKind::ALL.map(DependencyKind::annotation);
    remove_fields(&mut job, "/metadata/annotations", &dependencies);
    remove_fields(&mut job, "/metadata/annotations", &STALE_ANNOTATIONS);
    extensions::restore_original_ttls(&mut job);
    job
}
