//! Decides what retention removes (spec/history.md 6). Pure.
//!
//! Space is divided by max-min fairness: all namespaces get the same share, and those that need
//! less leave the rest to the others. A namespace within its share loses nothing.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;

use super::{Retention, RetentionOverrides};

/// The size and age of one record. [`plan`] reduces it to what the record may keep.
#[derive(Debug, Default)]
pub(super) struct JobUsage {
    pub(super) id: i64,
    pub(super) namespace: String,
    pub(super) name: String,
    /// The UID of the original Job of its sweep, and its own number there.
    pub(super) sweep: String,
    pub(super) number: u32,
    /// Whether it is a rerun that had nothing to run.
    pub(super) is_empty_rerun: bool,
    /// The previous record of its sweep. That must be removed first, or the results that this
    /// record replaced would count again.
    pub(super) predecessor: Option<i64>,
    /// The `piecework run` that wrote the record, and its flags.
    pub(super) run: Option<String>,
    pub(super) limits: RetentionOverrides,
    /// `None` while the Job is active.
    pub(super) ended_at: Option<Timestamp>,
    /// Whether the Job object still exists. Its attempts are then kept, because they hold its
    /// items' outcomes and name their files.
    pub(super) exists: bool,
    pub(super) ends_with_job: bool,
    pub(super) is_leased: bool,
    pub(super) has_unread_output: bool,
    /// Whether the archive's size limit leaves it alone.
    pub(super) is_spared: bool,
    pub(super) is_incomplete: bool,
    pub(super) has_failures: bool,
    /// The manifest, inputs and attempts, which are removed only with the record.
    pub(super) fixed_bytes: u64,
    pub(super) output_bytes: u64,
    pub(super) loss: Option<Loss>,
    /// Whether `loss` is due to a size limit.
    pub(super) lacks_room: bool,
}

/// What retention takes from a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Output,
    Record,
}

impl JobUsage {
    fn bytes(&self) -> u64 {
        if self.loss == Some(Loss::Record) { 0 } else { self.fixed_bytes + self.output_bytes }
    }

    fn drop_output(&mut self, bytes: u64) {
        if self.output_bytes > 0 {
            self.output_bytes = self.output_bytes.saturating_sub(bytes);
            self.loss.get_or_insert(Loss::Output);
        }
    }

    /// Drops the record, or `bytes` of its output if the Job exists.
    fn evict(&mut self, bytes: u64) {
        if self.exists {
            self.drop_output(bytes);
        } else {
            self.loss = Some(Loss::Record);
        }
    }

    /// Returns whether the record's time is up, if its age counts from `end`.
    fn is_due(&self, end: Option<Timestamp>, limits: &Retention, now: Timestamp) -> bool {
        let own = self.limits.apply(*limits);
        let is_old = end.is_some_and(|time| own.has_expired(time, self.has_failures, now));
        !self.is_leased && (is_old || (self.ends_with_job && !self.exists))
    }
}

impl Retention {
    pub(super) fn has_expired(&self, time: Timestamp, has_failures: bool, now: Timestamp) -> bool {
        let limit =
            if has_failures { self.max_failure_age.max(self.max_age) } else { self.max_age };
        Duration::try_from(now.duration_since(time)).is_ok_and(|age| age > limit)
    }
}

/// Exempts Jobs with unread output from the archive's size limit, newest first, as far as the disk
/// has room. It has `free` bytes now, and would have to have `needed` without any Job.
pub(super) fn spare_unread(jobs: &mut [JobUsage], free: u64, needed: u64) {
    let used: u64 = jobs.iter().filter(|job| !job.is_leased).map(JobUsage::bytes).sum();
    let mut room = free.saturating_add(used).saturating_sub(needed);
    jobs.sort_by_key(|job| Reverse(job.ended_at.unwrap_or(Timestamp::MAX)));
    for job in jobs.iter_mut().filter(|job| job.has_unread_output && !job.is_leased) {
        job.is_spared = job.bytes() <= room;
        room -= if job.is_spared { job.bytes() } else { 0 };
    }
}

/// Plans what each record loses, in three steps: it expires old records, applies the size limits of
/// single `piecework run`s, and applies the archive's size limit. `actual` is the size of all
/// records on disk in bytes, if known.
pub(super) fn plan(jobs: &mut [JobUsage], limits: &Retention, actual: Option<u64>, now: Timestamp) {
    let estimated: u64 = jobs.iter().map(JobUsage::bytes).sum();
    // Partly filled pages can double the size of the data.
    let density = actual.map_or(1.0, |actual| estimated as f64 / actual.max(1) as f64);
    let to_budget = |max_bytes: u64| (max_bytes as f64 * density.clamp(0.5, 1.0)) as u64;

    let mut sweeps = BTreeMap::<_, Vec<_>>::new();
    for job in jobs.iter_mut() {
        sweeps.entry((job.namespace.clone(), job.sweep.clone())).or_default().push(job);
    }
    sweeps.into_values().for_each(|sweep| expire_sweep(sweep, limits, now));
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for job in jobs.iter_mut().filter(|job| !job.is_leased) {
        if let Some(max_bytes) = job.limits.max_bytes {
            runs.entry((job.run.clone(), max_bytes)).or_default().push(job);
        }
    }
    for ((_, max_bytes), jobs) in runs {
        fit(jobs, to_budget(max_bytes));
    }
    // A run whose own limit is above the archive's is left out, so that it does not push out the
    // records of others.
    let shared = jobs
        .iter_mut()
        .filter(|job| !job.is_leased && !job.is_spared)
        .filter(|job| job.limits.apply(*limits).max_bytes <= limits.max_bytes);
    fit(shared.collect(), to_budget(limits.max_bytes));
}

/// Expires the records of one sweep together, and links each to its predecessor.
fn expire_sweep(mut jobs: Vec<&mut JobUsage>, limits: &Retention, now: Timestamp) {
    jobs.sort_by_key(|job| (job.number, job.id));
    // Nothing refers to an empty rerun that has a successor, so it is an ordinary record.
    let newest = jobs.len() - 1;
    for job in jobs.extract_if(..newest, |job| job.is_empty_rerun) {
        if job.is_due(job.ended_at, limits, now) {
            job.evict(u64::MAX);
        }
    }
    let end = jobs.iter().try_fold(Timestamp::MIN, |end, job| Some(end.max(job.ended_at?)));
    let is_due = jobs.iter().all(|job| job.is_due(end, limits, now));
    let exists = jobs.iter().any(|job| job.exists);
    let mut predecessor = None;
    for job in jobs {
        job.predecessor = predecessor.replace(job.id);
        // Every record counts as being as recent as the sweep's last run, also when the size limit
        // evicts the oldest.
        job.ended_at = end;
        if is_due && exists {
            job.drop_output(u64::MAX);
        } else if is_due {
            job.evict(u64::MAX);
        }
    }
}

fn sum_bytes(jobs: &[&mut JobUsage]) -> u64 {
    jobs.iter().map(|job| job.bytes()).sum()
}

/// Takes what exceeds `budget` from the namespaces that are over their share, largest first.
fn fit(mut jobs: Vec<&mut JobUsage>, budget: u64) {
    let mut excess = sum_bytes(&jobs).saturating_sub(budget);
    jobs.sort_by(|left, right| left.namespace.cmp(&right.namespace));
    let mut namespaces: Vec<_> =
        jobs.chunk_by_mut(|left, right| left.namespace == right.namespace).collect();
    namespaces.sort_by_cached_key(|jobs| sum_bytes(jobs));
    let sizes: Vec<u64> = namespaces.iter().map(|jobs| sum_bytes(jobs)).collect();
    let share = compute_share(&sizes, budget);
    for (jobs, size) in namespaces.into_iter().zip(sizes).rev() {
        trim_namespace(jobs, share, excess.min(size.saturating_sub(share)));
        excess = excess.saturating_sub(size - sum_bytes(jobs));
    }
}

/// Frees `excess` bytes, or as many as it can.
fn trim_namespace(jobs: &mut [&mut JobUsage], share: u64, mut excess: u64) {
    let mut dropped = BTreeSet::<i64>::new();
    let mut take = |job: &mut JobUsage, action: fn(&mut JobUsage, u64)| {
        let before = job.bytes();
        if excess > 0 {
            match job.predecessor {
                Some(older) if !dropped.contains(&older) => job.drop_output(excess),
                _ => action(job, excess),
            }
            dropped.extend((job.loss == Some(Loss::Record)).then_some(job.id));
            job.lacks_room |= job.bytes() < before;
            excess = excess.saturating_sub(before - job.bytes());
        }
    };
    // A Job that cannot be kept whole must not push out those that can.
    jobs.sort_by_key(|job| Reverse(job.bytes()));
    for job in jobs.iter_mut() {
        if job.fixed_bytes > share {
            take(job, JobUsage::evict);
        } else if job.bytes() > share || job.is_incomplete || job.loss.is_some() {
            take(job, JobUsage::drop_output);
        }
    }
    jobs.sort_by_key(|job| (job.ended_at.unwrap_or(Timestamp::MAX), job.id));
    for job in jobs {
        take(job, JobUsage::evict);
    }
}

/// Returns the largest cap with which `sizes`, in ascending order, fit into `budget`.
fn compute_share(sizes: &[u64], mut budget: u64) -> u64 {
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

    /// Builds a deleted Job, in which all but 10 bytes are output.
    fn job(namespace: &str, ended: i64, bytes: u64) -> JobUsage {
        JobUsage {
            id: ended,
            namespace: namespace.into(),
            sweep: ended.to_string(),
            ended_at: Timestamp::from_second(ended).ok(),
            fixed_bytes: 10,
            output_bytes: bytes - 10,
            ..JobUsage::default()
        }
    }

    /// Returns the sizes that remain under a limit of 1,000 bytes.
    fn retain<const N: usize>(mut jobs: [JobUsage; N]) -> [u64; N] {
        let limits = Retention { max_bytes: 1000, ..Retention::default() };
        plan(&mut jobs, &limits, None, Timestamp::UNIX_EPOCH);
        assert!(jobs.iter().all(|job| job.lacks_room == job.loss.is_some()));
        jobs.map(|job| job.bytes())
    }

    #[test]
    fn the_largest_namespace_loses_its_oldest_job() {
        assert_eq!(retain([job("a", 1, 900), job("b", 2, 100)]), [900, 100]);
        assert_eq!(retain([job("a", 1, 550), job("b", 3, 300), job("b", 2, 300)]), [550, 300, 0]);
    }

    #[test]
    fn records_that_must_stay_cost_other_namespaces_nothing() {
        let large = JobUsage { exists: true, fixed_bytes: 5000, ..job("b", 2, 100) };
        assert_eq!(retain([job("a", 1, 500), large]), [500, 5000]);
    }

    #[test]
    fn a_job_that_cannot_be_whole_spares_earlier_ones() {
        assert_eq!(retain([job("a", 1, 300), job("a", 2, 5000)]), [300, 700]);
        let incomplete = JobUsage { is_incomplete: true, ..job("a", 2, 800) };
        assert_eq!(retain([job("a", 1, 300), incomplete]), [300, 700]);
        let large_inputs = JobUsage { fixed_bytes: 5000, ..job("a", 2, 10) };
        assert_eq!(retain([job("a", 1, 300), large_inputs]), [300, 0]);
    }

    #[test]
    fn existing_jobs_lose_only_output_and_active_ones_last() {
        let active = |bytes| JobUsage { exists: true, ended_at: None, ..job("a", 0, bytes) };
        let finished = || JobUsage { exists: true, ..job("a", 1, 300) };
        assert_eq!(retain([active(800), finished()]), [800, 200]);
        assert_eq!(retain([active(1000), finished()]), [990, 10]);
    }

    #[test]
    fn a_rerun_keeps_its_record_while_an_older_one_of_its_sweep_stays() {
        let rerun = || JobUsage { sweep: "1".into(), number: 1, ..job("a", 2, 300) };
        let original = || job("a", 1, 300);
        assert_eq!(retain([original(), rerun(), job("a", 3, 900)]), [0, 0, 900]);
        let existing = JobUsage { exists: true, ..original() };
        assert_eq!(retain([existing, rerun(), job("a", 3, 900)]), [10, 90, 900]);
        let leased = JobUsage { is_leased: true, ..original() };
        assert_eq!(retain([leased, rerun(), job("a", 3, 900)]), [300, 100, 900]);
        assert_eq!(retain([original(), JobUsage { fixed_bytes: 5000, ..rerun() }]), [0, 0]);
    }

    #[test]
    fn unread_output_exceeds_the_limit_while_the_disk_has_room() {
        let unread = |ended| JobUsage { has_unread_output: true, ..job("a", ended, 2000) };
        let retain_with = |free| {
            let mut jobs = [job("a", 4, 800), job("a", 3, 800), unread(2), unread(1)];
            spare_unread(&mut jobs, free, 2000);
            retain(jobs)
        };
        assert_eq!(retain_with(400), [800, 0, 2000, 2000]);
        assert_eq!(retain_with(399), [800, 0, 2000, 0]);
    }

    #[test]
    fn a_leased_job_neither_loses_nor_takes_space() {
        let leased = JobUsage { is_leased: true, ..job("a", 2, 5000) };
        assert_eq!(retain([job("a", 1, 1000), leased]), [1000, 5000]);
    }
}
