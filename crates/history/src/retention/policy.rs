//! Decides what retention removes. Pure.
//!
//! Space is divided by max-min fairness: all Jobs get the same share, and those that need less
//! leave the rest to the others. A Job therefore loses data only when no other Job is larger.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use jiff::Timestamp;

use super::{Retention, RetentionOverrides};
use crate::directory::DiskSpace;

/// The smallest share, in bytes. Below it, old records are removed so that new ones stay useful.
const MIN_SHARE_BYTES: u64 = 64 * 1024;
/// The size, in bytes, below which the archive does not shrink for a disk that others have filled.
const MIN_BUDGET_BYTES: u64 = 64 << 20;

/// The size and age of one record.
#[derive(Debug, Clone, Default)]
pub(super) struct JobUsage {
    pub(super) id: i64,
    /// The `piecework run` that wrote the record, and its flags.
    pub(super) run: Option<String>,
    pub(super) limits: RetentionOverrides,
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

/// Fits each run that has a size limit into that, and then the archive into its own. `actual` is
/// the size of all records on disk in bytes, if known.
pub(super) fn plan_archive(
    jobs: Vec<JobUsage>,
    limits: &Retention,
    actual: Option<u64>,
    disk: Option<DiskSpace>,
    now: Timestamp,
) -> Plan {
    let estimate = |jobs: &[JobUsage]| jobs.iter().map(JobUsage::bytes).sum::<u64>();
    let overhead = actual.map_or(1.0, |actual| actual as f64 / estimate(&jobs).max(1) as f64);
    let fit = |jobs: Vec<JobUsage>, max_bytes: u64| {
        let (bytes, limits) = (estimate(&jobs), Retention { max_bytes, ..*limits });
        let budget = limits.compute_budget(bytes, (bytes as f64 * overhead) as u64, disk);
        plan(jobs, &limits, budget, now)
    };
    let (mut runs, mut shared) = (BTreeMap::<_, Vec<JobUsage>>::new(), Vec::new());
    for job in jobs {
        match job.limits.max_bytes {
            Some(max_bytes) => runs.entry((job.run.clone(), max_bytes)).or_default().push(job),
            None => shared.push(job),
        }
    }
    let mut plans = Vec::new();
    for ((_, max_bytes), jobs) in runs {
        let own = fit(jobs.clone(), max_bytes);
        // A run that may exceed the archive's size must not take that space from the others.
        if max_bytes <= limits.max_bytes {
            for job in jobs.into_iter().filter(|job| !own.remove.contains(&job.id)) {
                let shrunk = own.shrink.iter().find(|(id, _)| *id == job.id);
                let attempt_bytes = shrunk.map_or(job.attempt_bytes, |(_, bytes)| *bytes);
                shared.push(JobUsage { attempt_bytes, ..job });
            }
        }
        plans.push(own);
    }
    let mut combined = fit(shared, limits.max_bytes);
    for own in plans {
        combined.remove.extend(own.remove);
        combined.shrink.extend(own.shrink);
    }
    combined
}

fn plan(mut jobs: Vec<JobUsage>, limits: &Retention, budget: u64, now: Timestamp) -> Plan {
    let is_expired = |job: &mut JobUsage| {
        let limits = job.limits.apply(*limits);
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
        JobUsage { id, ended_at, fixed_bytes, attempt_bytes, ..JobUsage::default() }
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
