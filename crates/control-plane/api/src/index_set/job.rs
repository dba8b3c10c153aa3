//! Reads a Job's item indexes.

use k8s_openapi::api::batch::v1::Job;

use super::IndexSet;
use crate::reserved::INDEXES_ANNOTATION;

impl IndexSet {
    /// Returns all item indexes of a Job, or `None` if it is not Indexed or its annotation is
    /// invalid.
    pub fn from_job(job: &Job) -> Option<Self> {
        let spec = job.spec.as_ref()?;
        spec.completion_mode.as_ref().filter(|mode| *mode == "Indexed")?;
        match job.metadata.annotations.as_ref().and_then(|all| all.get(INDEXES_ANNOTATION)) {
            Some(text) => Self::parse(text).ok(),
            None => Some(Self::from_count(spec.completions?.try_into().ok()?)),
        }
    }

    /// Returns the items that correspond to a Job's `status.completedIndexes`.
    pub fn completed(job: &Job) -> Self {
        let positions = job.status.as_ref().and_then(|status| status.completed_indexes.as_deref());
        Self::from_job(job).unwrap_or_default().select(positions.unwrap_or_default())
    }

    /// Returns the items that correspond to a Job's `status.failedIndexes`.
    pub fn failed(job: &Job) -> Self {
        let positions = job.status.as_ref().and_then(|status| status.failed_indexes.as_deref());
        Self::from_job(job).unwrap_or_default().select(positions.unwrap_or_default())
    }
}
