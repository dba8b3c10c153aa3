//! The fields that describe a Job in the JSON of every command (docs/reference/json.md).

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    history::{JobOutcome, JobRecord},
    sweep::{COMMAND_LINE_ANNOTATION, DIRECTORY_ANNOTATION, SweepStatus, find_original_uid},
};
use piecework_explain::JobState;
use serde::Serialize;

/// A Job together with its reruns.
#[derive(Debug, Clone, Serialize)]
pub struct JobSummary {
    pub name: String,
    pub namespace: String,
    /// The UID of the original Job.
    pub uid: String,
    pub state: JobState,
    /// `None` for a work queue.
    pub items: Option<u64>,
    pub succeeded: u64,
    pub failed: u64,
    /// `None` for a manifest, as is `directory`.
    pub command: Option<String>,
    pub directory: Option<String>,
}

impl JobSummary {
    /// Reads the newest run of a sweep, whose own outcome is `outcome`.
    pub fn from_job(job: &Job, outcome: JobOutcome) -> Self {
        let status = SweepStatus::from_job(job, outcome);
        let state = JobState::from_job(job, status.outcome);
        Self {
            command: job.annotations().get(COMMAND_LINE_ANNOTATION).cloned(),
            directory: job.annotations().get(DIRECTORY_ANNOTATION).cloned(),
            ..Self::new(status, state, &job.namespace().unwrap_or_default(), find_original_uid(job))
        }
    }

    /// Reads the record of the newest run of a sweep.
    pub fn from_record(record: &JobRecord) -> Self {
        let uid = record.rerun_of.as_ref().unwrap_or(&record.metadata.uid);
        let status = SweepStatus::from_record(record);
        let state = JobState::from_record(record, status.outcome);
        Self {
            command: record.command.clone(),
            directory: record.directory.clone(),
            ..Self::new(status, state, &record.metadata.namespace, uid)
        }
    }

    fn new(status: SweepStatus, state: JobState, namespace: &str, uid: &str) -> Self {
        let SweepStatus { name, items, succeeded, failed, .. } = status;
        let namespace = namespace.into();
        let uid = uid.into();
        Self {
            name,
            namespace,
            uid,
            state,
            items,
            succeeded,
            failed,
            command: None,
            directory: None,
        }
    }
}
