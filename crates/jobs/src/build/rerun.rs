//! Derives a new Job from a finished one.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use kube::{ResourceExt, core::ObjectMeta};
use piecework_api::{
    extensions::{self, DependencyKind},
    gang::min_count,
    items::{INPUTS_ANNOTATION, ItemIndexes, RERUN_OF_ANNOTATION},
    names::MAX_LABEL_BYTES,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
};
use piecework_client::untyped::Failure;
use piecework_reconcile::job::conditions::{COMPLETE, find_true};

use super::{
    command::generate_inputs_name, execution, gang, portability, spec::ExecutionSpec,
    validate::validate,
};
use crate::{
    access::{find_annotation, job_spec, job_spec_mut, job_status, remove_keys, set_annotation},
    fields::{find_inputs, is_command_job},
};

/// Repeats the annotation, by which Jobs cannot be selected.
pub const RERUN_OF_LABEL: &str = RERUN_OF_ANNOTATION;
const NAME_INFIX: &str = "-rerun-";
/// Annotations that describe how the earlier Job was created or stopped. Its submitter and account
/// stay, for the server to check and replace.
const STALE_ANNOTATIONS: [&str; 5] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "batch.kubernetes.io/cronjob-scheduled-timestamp",
    "cronjob.kubernetes.io/instantiate",
    extensions::CANCEL_ANNOTATION,
    extensions::ORIGINAL_DEADLINE_ANNOTATION,
];
/// Labels and annotations that tie a Job or its Pods to one admission by Kueue.
const KUEUE_ADMISSION_KEYS: [&str; 5] = [
    "kueue.x-k8s.io/cluster-queue-name",
    "kueue.x-k8s.io/local-queue-name",
    "kueue.x-k8s.io/podset",
    "kueue.x-k8s.io/prebuilt-workload-name",
    "kueue.x-k8s.io/workload",
];

/// The part of a Job to run again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Portion {
    All,
    /// These items of an Indexed Job.
    Items(ItemIndexes),
    /// This many completions of a non-indexed Job.
    Completions(i32),
}

/// Returns what has succeeded neither in `job` nor in `reruns`, or `None` if nothing is left.
/// A gang remains as a whole until one of them is complete.
pub fn find_remaining(job: &Job, reruns: &[Job]) -> Option<Portion> {
    let mut jobs = reruns.iter().chain([job]);
    if is_gang(job) {
        return jobs
            .all(|job| find_true(job_status(job), COMPLETE).is_none())
            .then_some(Portion::All);
    }
    if let Some(items) = ItemIndexes::from_job(job) {
        let remaining = jobs.fold(items, |rest, job| rest.difference(&ItemIndexes::completed(job)));
        return (!remaining.is_empty()).then_some(Portion::Items(remaining));
    }
    let succeeded = jobs.filter_map(|job| job_status(job).succeeded).fold(0, i32::saturating_add);
    match job_spec(job).completions {
        Some(total) => (succeeded < total).then(|| Portion::Completions(total - succeeded)),
        // One success means that a work queue is empty.
        None => (succeeded == 0).then_some(Portion::All),
    }
}

/// Selects `items` of `job`, whatever their outcome.
///
/// # Errors
///
/// Fails if the Job lacks one of them, or cannot run them on their own.
pub fn select_items(job: &Job, items: &ItemIndexes) -> Result<Portion, Failure> {
    let problem = match ItemIndexes::from_job(job) {
        _ if is_gang(job) => "is a gang, whose members only run together; remove --index".into(),
        None => "is not an Indexed Job; remove --index".into(),
        Some(all) => match items.iter().find(|index| !all.contains(*index)) {
            Some(index) => format!("has no item {index}; choose from {all}"),
            None => return Ok(Portion::Items(items.clone())),
        },
    };
    Err(Failure::usage(format!("job/{} {problem}", job.name_any())))
}

fn is_gang(job: &Job) -> bool {
    min_count(job_spec(job)).is_some() || gang::uses_gang(job)
}

/// Returns the UID of the Job that `job` reruns, or else its own.
pub fn find_original_uid(job: &Job) -> &str {
    find_annotation(job, RERUN_OF_ANNOTATION).or(job.metadata.uid.as_deref()).unwrap_or_default()
}

/// Splits a Job's name into the original's name and the rerun number, which is 0 for an original.
pub fn split_name(job: &Job) -> (&str, u32) {
    let name = job.metadata.name.as_deref().unwrap_or_default();
    name.rsplit_once(NAME_INFIX)
        .filter(|_| find_annotation(job, RERUN_OF_ANNOTATION).is_some())
        .and_then(|(base, number)| Some((base, number.parse().ok()?)))
        .unwrap_or((name, 0))
}

/// Returns `NAME-rerun-NUMBER`, shortened so that Pod hostnames have room for their index.
pub fn format_name(job: &Job, number: u64) -> String {
    let suffix = format!("{NAME_INFIX}{number}");
    let last_index = ItemIndexes::from_job(job).and_then(|items| items.last());
    let index_bytes = last_index.map_or(0, |index| format!("-{index}").len());
    let room = MAX_LABEL_BYTES - suffix.len() - index_bytes;
    let base: String = split_name(job).0.chars().take(room).collect();
    format!("{}{suffix}", base.trim_end_matches(['-', '.']))
}

/// Builds the new Job. It names its own inputs, whose ConfigMaps the caller must copy.
///
/// # Errors
///
/// Fails if `changes` make the Job invalid, or if its Pods would not find each other.
pub fn build(
    earlier: &Job,
    name: &str,
    portion: &Portion,
    changes: &ExecutionSpec,
    random: [u8; 5],
) -> Result<Job, Failure> {
    let mut job = copy_definition(earlier, name);
    set_annotation(&mut job, RERUN_OF_ANNOTATION, find_original_uid(earlier));
    job.labels_mut().insert(RERUN_OF_LABEL.into(), find_original_uid(earlier).into());
    portability::restore(&mut job);
    if let Some(inputs) = find_inputs(earlier) {
        let copy = inputs.with_name(&generate_inputs_name(name, random));
        let copy = copy.map_err(|error| Failure::usage(error.to_string()))?;
        set_annotation(&mut job, INPUTS_ANNOTATION, copy.to_string());
    }
    if let Some(items) = ItemIndexes::from_job(earlier).filter(|_| is_command_job(earlier)) {
        // With the earlier `--max-fails`, the same items would stop the Job before the rest ran.
        job_spec_mut(&mut job).max_failed_indexes = None;
        execution::set_items(&mut job, &items)?;
    }
    match portion {
        Portion::Items(items) if ItemIndexes::from_job(earlier).as_ref() != Some(items) => {
            // Its rules count and name completions of the whole Job.
            job_spec_mut(&mut job).success_policy = None;
            execution::set_items(&mut job, items)?;
        }
        Portion::Completions(count) => job_spec_mut(&mut job).completions = Some(*count),
        Portion::All | Portion::Items(_) => {}
    }
    if gang::uses_gang(&job) {
        gang::check_execution(changes)?;
    }
    execution::apply(&mut job, changes)?;
    gang::rename_members(&mut job, &earlier.name_any())?;
    if is_command_job(&job) {
        validate(&job)?;
    }
    Ok(job)
}

/// Copies a Job without its identity, generated fields, dependencies and state.
fn copy_definition(earlier: &Job, name: &str) -> Job {
    let mut metadata = ObjectMeta {
        name: Some(name.into()),
        labels: earlier.metadata.labels.clone(),
        annotations: earlier.metadata.annotations.clone(),
        ..ObjectMeta::default()
    };
    let mut spec = JobSpec {
        selector: None,
        manual_selector: None,
        suspend: None,
        ..job_spec(earlier).clone()
    };
    if extensions::is_cancelled_by_deadline(earlier) {
        let original = find_annotation(earlier, extensions::ORIGINAL_DEADLINE_ANNOTATION);
        spec.active_deadline_seconds = original.and_then(|seconds| seconds.parse().ok());
    }
    for metadata in spec.template.metadata.iter_mut().chain([&mut metadata]) {
        remove_keys(&mut metadata.labels, &[JOB_NAME_LABELS, CONTROLLER_UID_LABELS].concat());
        remove_keys(&mut metadata.labels, &KUEUE_ADMISSION_KEYS);
        remove_keys(&mut metadata.annotations, &KUEUE_ADMISSION_KEYS);
    }
    remove_keys(&mut metadata.annotations, &DependencyKind::ALL.map(DependencyKind::annotation));
    remove_keys(&mut metadata.annotations, &STALE_ANNOTATIONS);
    Job { metadata, spec: Some(spec), status: None }
}
