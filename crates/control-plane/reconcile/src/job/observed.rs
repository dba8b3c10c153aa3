//! What the controller reads for a sync besides the Job and its Pods.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{history::JobOutcome, items::InputChunk, sweep::Continuation};
use piecework_json::Value;

use super::conditions;

/// The input chunks that the controller has read for a Job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoadedInputs {
    /// By chunk number.
    pub chunks: BTreeMap<usize, Arc<InputChunk>>,
    /// Why a needed chunk is permanently unusable. This fails the Job.
    pub error: Option<String>,
}

/// What bounds the size of a Job's Pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SizeLimits {
    pub limit_ranges: Vec<Value>,
    pub quotas: Vec<Value>,
    /// The allocatable bytes of the largest node that suits the Job, or `None` if there is none.
    pub node_memory: Option<i64>,
    /// When they were listed.
    pub read_at: Timestamp,
}

/// What the controller found out about a Job's pending dependencies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedDependencies {
    /// By Job name. A dependency that is not listed has not finished.
    pub states: BTreeMap<String, DependencyState>,
    /// The result of [`crate::batch::dependencies::find_cycle`].
    pub cycle: Option<Vec<String>>,
}

/// The state of a Job that another one depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DependencyState {
    Unfinished,
    Complete,
    Failed,
    /// It was deleted before it finished, or its last rerun left items unfinished.
    Interrupted,
    /// Neither the Job nor a record of it exists. The server's message says if records were lost.
    Missing(String),
    /// The history, which may have the Job or a rerun of it, cannot be read at the moment.
    Unknown,
}

impl DependencyState {
    /// Returns the state of a sweep as of a Job that exists.
    pub fn from_job(job: &Job) -> Self {
        let find = |type_| conditions::find_true(job.status.as_ref()?, type_);
        let own = match (find(conditions::COMPLETE), find(conditions::FAILED)) {
            (Some(_), _) => JobOutcome::Complete,
            (_, Some(_)) => JobOutcome::Failed,
            _ => return Self::Unfinished,
        };
        Self::from_outcome(own, &Continuation::from_job(job))
    }

    /// Returns the state of a sweep as of the Job at `place`, whose own outcome is `own`.
    pub fn from_outcome(own: JobOutcome, place: &Continuation) -> Self {
        match place.combine_outcome(own) {
            JobOutcome::Complete => Self::Complete,
            JobOutcome::Failed => Self::Failed,
            JobOutcome::Interrupted => Self::Interrupted,
            JobOutcome::Active => Self::Unfinished,
        }
    }
}
