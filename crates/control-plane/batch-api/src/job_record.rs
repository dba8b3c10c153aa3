//! Builds the record of a Job from its stored form, on a server or in the reader of a bucket.

use jiff::Timestamp;
use piecework_api::{custom_owner::CustomOwner, meta, owner::GroupKind};
use piecework_json::Value;

use crate::{
    extensions::{COMMAND_ANNOTATION, restore_original_ttls},
    history::{JobOutcome, JobRecord, JobTotals, RecordMetadata},
    items::{ItemIndexes, ItemRules, RERUN_OF_ANNOTATION, batch::BATCH_ANNOTATION},
    sweep::{COMMAND_LINE_ANNOTATION, Continuation, DIRECTORY_ANNOTATION, SWEEP_ANNOTATION},
    usage::find_submitter,
};

/// Returns how and when a Job finished.
pub fn find_outcome(job: &Value) -> (JobOutcome, Option<Timestamp>) {
    for (type_, outcome) in [("Complete", JobOutcome::Complete), ("Failed", JobOutcome::Failed)] {
        if let Some(condition) = find_true_condition(job, type_) {
            return (outcome, parse_time(&condition["lastTransitionTime"]));
        }
    }
    (JobOutcome::Active, None)
}

/// Returns a copy of an object without its `managedFields`.
pub fn strip_managed_fields(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    object
}

/// Builds the record of a Job that exists, with its manifest.
pub fn build_record(job: &Value) -> JobRecord {
    let mut manifest = (&strip_managed_fields(job)).into();
    restore_original_ttls(&mut manifest);
    JobRecord { job: Some(manifest), ..build_summary(job) }
}

/// Builds a record without its manifest.
pub fn build_summary(job: &Value) -> JobRecord {
    let metadata = &job["metadata"];
    let (outcome, finished_at) = find_outcome(job);
    let find_annotation = |key: &str| metadata["annotations"][key].as_str();
    let sweep = find_annotation(SWEEP_ANNOTATION).and_then(|text| Continuation::parse(text).ok());
    let is_active = outcome == JobOutcome::Active;
    JobRecord {
        metadata: RecordMetadata {
            name: meta::name(job).to_owned(),
            namespace: meta::namespace(job).to_owned(),
            uid: meta::uid(job).to_owned(),
            creation_timestamp: parse_time(&metadata["creationTimestamp"]).unwrap_or_default(),
            labels: piecework_json::from_value(&metadata["labels"]).unwrap_or_default(),
        },
        outcome,
        is_suspended: is_active && job["spec"]["suspend"] == true,
        is_waiting: is_active && job["status"]["ready"].as_u64().unwrap_or(0) == 0,
        finished_at,
        rerun_of: find_annotation(RERUN_OF_ANNOTATION).map(str::to_owned),
        sweep: sweep.map(|continuation| Continuation { indexes: None, ..continuation }),
        command: find_annotation(COMMAND_LINE_ANNOTATION).map(str::to_owned),
        directory: find_annotation(DIRECTORY_ANNOTATION).map(str::to_owned),
        cron_job: meta::controller(job)
            .filter(|owner| GroupKind::CRON_JOB.matches_json(owner))
            .and_then(|owner| owner["name"].as_str().map(str::to_owned)),
        submitter: find_submitter(job).map(str::to_owned),
        controller: CustomOwner::from_object(job),
        failure_reason: find_true_condition(job, "Failed")
            .and_then(|condition| condition["reason"].as_str().map(str::to_owned)),
        failed_items: job["spec"]["backoffLimitPerIndex"].as_u64().map(|_| {
            let failed = job["status"]["failedIndexes"].as_str().unwrap_or_default();
            ItemIndexes::parse(failed).unwrap_or_default().len()
        }),
        // Decoding is slow, and most Jobs have neither annotation.
        succeeds_once: find_annotation(COMMAND_ANNOTATION)
            .or(find_annotation(BATCH_ANNOTATION))
            .is_some()
            && piecework_codec::from_value(job).is_ok_and(|job| ItemRules::succeeds_once(&job)),
        totals: JobTotals {
            items: job["spec"]["completions"].as_u64(),
            succeeded_items: job["status"]["succeeded"].as_u64().unwrap_or_default(),
            ..JobTotals::default()
        },
        ..JobRecord::default()
    }
}

fn find_true_condition<'a>(job: &'a Value, type_: &str) -> Option<&'a Value> {
    let conditions = job["status"]["conditions"].as_array()?;
    conditions.iter().find(|condition| condition["type"] == type_ && condition["status"] == "True")
}

fn parse_time(time: &Value) -> Option<Timestamp> {
    time.as_str()?.parse().ok()
}
