//! Makes items of the Pods of a manifest without indexes.

use std::sync::Arc;

use piecework_batch_api::items::{ItemOutcome, ItemRow};

use crate::{
    object::access::{job_spec, job_status},
    sweep::{SweepJob, SweepRun},
};

/// The Pod that stands for a completion. It is `None` if only the Job's status knows of it.
pub(super) type Completion = Option<(Arc<SweepJob>, ItemRow)>;

/// Takes the row of each Job of a sweep, oldest first. Returns the number of completions that the
/// sweep needs, and its newest successes followed by its newest other Pods.
pub(super) fn number_completions(
    newest: &SweepRun,
    rows: Vec<(Arc<SweepJob>, ItemRow)>,
) -> (u32, Vec<Completion>) {
    let mut successes = Vec::new();
    let mut others = Vec::new();
    let mut last_succeeded = 1;
    for (job, row) in rows {
        let pods = job.source.rules.split_by_pod(row.attempts).into_iter();
        let (mut succeeded, unsuccessful): (Vec<_>, Vec<_>) = pods
            .map(|pod| (job.clone(), pod))
            .partition(|(_, pod)| pod.outcome == ItemOutcome::Succeeded);
        others.extend(unsuccessful.into_iter().map(Some));
        // The status decides how many Pods have succeeded.
        let count = job_status(&job.source.job).succeeded.unwrap_or(0);
        let counted = Vec::from_iter((0..count).map(|_| succeeded.pop()));
        successes.extend(counted.into_iter().rev());
        if count > 0 {
            last_succeeded = count;
        }
    }
    // Each successful Pod of a work queue has a result.
    let own = job_spec(&newest.job).completions.unwrap_or(last_succeeded).unsigned_abs();
    let total = own.saturating_add(newest.continuation.succeeded);
    let surplus = successes.len().saturating_sub(total as usize);
    (total, successes.drain(surplus..).chain(others.into_iter().rev()).collect())
}
