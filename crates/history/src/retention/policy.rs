//! Decides what retention removes. Pure.
//!
//! Space is divided by max-min fairness: all Jobs get the same share, and those that need less
//! leave the rest to the others. A Job therefore loses data only when no other Job is larger.

use std::{cmp::Reverse, time::Duration};

use jiff::Timestamp;

use super::Retention;
use crate::directory::DiskSpace;

/// The smallest share, in bytes. Below it, old records are removed so that new ones stay useful.
const MIN_SHARE_BYTES: u64 = 64 * 1024;
/// The size, in bytes, below which the archive does not shrink for a disk that others have filled.
const MIN_BUDGET_BYTES: u64 = 64 << 20;

/// The size and age of one record.
#[derive(Debug, Clone)]
pub(super) struct JobUsage {
    pub(super) id: i64,
    /// `None` while the Job is active.
    pub(super) ended_at: Option<Timestamp>,
    pub(super) has_failures: bool,
    /// The manifest and inputs, which are removed only with the record.
    pub(super) fixed_bytes: u64,
    pub(super) attempt_bytes: u64,
}

impl JobUsage {
    pub(super) fn bytes(&self) -> u64 {
        self.fixed_bytes + self.attempt_bytes
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The records to remove entirely.
    pub(super) remove: Vec<i64>,
    /// Records, each with the size in bytes to reduce its attempts to.
    pub(super) shrink: Vec<(i64, u64)>,
}

impl Retention {
    pub(super) fn has_expired(&self, time: Timestamp, has_failures: bool, now: Timestamp) -> bool {
        let limit =
            if has_failures { self.max_failure_age.max(self.max_age) } else { self.max_age };
        Duration::try_from(now.duration_since(time)).is_ok_and(|age| age > limit)
    }

    /// Returns the limit for the estimated size of all records, given their size on disk.
    pub(super) fn compute_budget(
        &self,
        estimated: u64,
        actual: u64,
        disk: Option<DiskSpace>,
    ) -> u64 {
        let room = disk.map_or(u64::MAX, |disk| {
            actual.saturating_add(disk.available).saturating_sub(disk.reserve)
        });
        // Partly filled pages can double the size of the data.
        let density = (estimated as f64 / actual.max(1) as f64).clamp(0.5, 1.0);
        (self.max_bytes.min(room.max(MIN_BUDGET_BYTES)) as f64 * density) as u64
    }
}

pub(super) fn plan(
    mut jobs: Vec<JobUsage>,
    limits: &Retention,
    budget: u64,
    now: Timestamp,
) -> Plan {
    let is_expired = |job: &mut JobUsage| {
        job.ended_at.is_some_and(|time| limits.has_expired(time, job.has_failures, now))
    };
    let mut remove: Vec<i64> = jobs.extract_if(.., is_expired).map(|job| job.id).collect();

    // Too many records: remove the oldest successes, then the oldest failures.
    let min_size = |job: &JobUsage| job.bytes().min(MIN_SHARE_BYTES).min(budget / 16);
    jobs.sort_by_key(|job| (job.has_failures, job.ended_at, job.id));
    let excess = jobs.iter().map(min_size).sum::<u64>().saturating_sub(budget);
    remove.extend(take_ended(&mut jobs, excess, min_size));

    // Records that exceed their share even without attempts.
    let share = compute_share(&jobs, budget);
    jobs.sort_by_key(|job| Reverse(job.fixed_bytes));
    let excess = jobs.iter().map(|job| job.fixed_bytes.saturating_sub(share)).sum();
    let oversize = |job: &JobUsage| if job.fixed_bytes > share { job.fixed_bytes } else { 0 };
    remove.extend(take_ended(&mut jobs, excess, oversize));

    let share = compute_share(&jobs, budget);
    jobs.retain(|job| job.bytes() > share && job.attempt_bytes > 0);
    jobs.sort_by_key(|job| Reverse(job.bytes()));
    let shrink = jobs.iter().map(|job| (job.id, share.saturating_sub(job.fixed_bytes))).collect();
    Plan { remove, shrink }
}

/// Takes ended Jobs with a nonzero `gain` from the front until the gains cover `excess`.
fn take_ended(
    jobs: &mut Vec<JobUsage>,
    mut excess: u64,
    gain: impl Fn(&JobUsage) -> u64,
) -> Vec<i64> {
    let taken = jobs.extract_if(.., |job| {
        let take = excess > 0 && job.ended_at.is_some() && gain(job) > 0;
        if take {
            excess = excess.saturating_sub(gain(job));
        }
        take
    });
    taken.map(|job| job.id).collect()
}

/// Returns the largest size per Job with which all Jobs fit into `budget`.
fn compute_share(jobs: &[JobUsage], mut budget: u64) -> u64 {
    let mut sizes: Vec<u64> = jobs.iter().map(JobUsage::bytes).collect();
    sizes.sort_unstable();
    for (position, &size) in sizes.iter().enumerate() {
        let share = budget / (sizes.len() - position) as u64;
        if size > share {
            return share;
        }
        budget -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(id: i64, fixed_bytes: u64, attempt_bytes: u64) -> JobUsage {
        let ended_at = Timestamp::from_second(id).ok();
        JobUsage { id, ended_at, has_failures: false, fixed_bytes, attempt_bytes }
    }

    fn fit(jobs: Vec<JobUsage>, budget: u64) -> Plan {
        plan(jobs, &Retention::default(), budget, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn shrinks_only_the_largest_jobs() {
        let jobs = vec![job(1, 10, 90), job(2, 10, 5000), job(3, 10, 900)];
        assert_eq!(fit(jobs.clone(), 6020), Plan::default());
        assert_eq!(fit(jobs.clone(), 3000).shrink, [(2, 1980)]);
        assert_eq!(fit(jobs, 1100), Plan { remove: vec![], shrink: vec![(2, 490), (3, 490)] });
    }

    #[test]
    fn large_inputs_do_not_push_out_other_jobs() {
        let jobs = vec![job(1, 10, 90), job(2, 600, 0), job(3, 700, 0)];
        assert_eq!(fit(jobs, 1000), Plan { remove: vec![3], shrink: vec![] });
    }

    #[test]
    fn removes_the_oldest_successes_of_many_small_jobs() {
        let mut jobs: Vec<_> = (0..100).map(|id| job(id, 5, 5)).collect();
        jobs[0].has_failures = true;
        jobs[1].ended_at = None;
        assert_eq!(fit(jobs, 980), Plan { remove: vec![2, 3], shrink: vec![] });
    }

    #[test]
    fn leaves_free_disk_space_without_emptying_the_archive() {
        let budget = |size, available| {
            let disk = DiskSpace { available, reserve: 1 << 30 };
            Retention::default().compute_budget(size, size, Some(disk))
        };
        assert_eq!(budget(3 << 30, 100 << 30), 10 << 30);
        assert_eq!(budget(3 << 30, 0), 2 << 30);
        assert_eq!(budget(1 << 20, 0), MIN_BUDGET_BYTES);
    }
}
