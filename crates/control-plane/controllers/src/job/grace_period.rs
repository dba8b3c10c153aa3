//! Gives the objects that a new Job refers to time to appear, since `kubectl apply` may create them
//! after the Job.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;

use crate::{limits::REFERENCE_GRACE_PERIOD, worker::duration_until};

/// Returns the rest of the Job's grace period, or `None` if it is over.
pub fn compute_remaining(job: &Job, now: Timestamp) -> Option<Duration> {
    let end =
        job.metadata.creation_timestamp.as_ref()?.0.checked_add(REFERENCE_GRACE_PERIOD).ok()?;
    (now < end).then(|| duration_until(end, now))
}
