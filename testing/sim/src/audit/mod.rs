//! The auditors check invariants after every store revision, after a crash and at quiescence.
//!
//! They read the store's change stream and the ledger, and share no logic with the controllers that
//! they check.
//!
//! [`Audit`] mirrors the store, so it can compare each object before and after a change. It
//! also keeps a record of every Job and Pod ever seen, from which the final check derives the
//! counters that each Job must report.

#[cfg(test)]
mod batch_tests;
mod batches;
mod commands;
mod extensions;
mod indexes;
mod job;
mod job_policies;
mod object;
mod pod;
mod policy;
mod quiescence;
mod schedule;
mod services;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) use commands::ObservedCommand;
use job::JobRecord;
pub(crate) use object::is_command;
#[cfg(test)]
pub(crate) use object::parse_indexes;
use object::{as_str, is_true, owner_job_uid};
use piecework_store::{Change, Entry, Revision};
use pod::PodRecord;
use serde_json::Value;

use crate::{ledger::Ledger, random::hash_fnv1a};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name. Shrinking uses it to recognize the same failure.
    pub invariant: &'static str,
    pub details: String,
}

pub(crate) fn fail_invariant<T>(
    invariant: &'static str,
    details: impl Into<String>,
) -> Result<T, Violation> {
    Err(Violation { invariant, details: details.into() })
}

/// The store key prefix of Jobs.
pub const JOBS: &str = "/batch/jobs/";
/// The store key prefix of CronJobs.
pub const CRON_JOBS: &str = "/batch/cronjobs/";
/// The store key prefix of Pods.
pub const PODS: &str = "/core/pods/";
/// Kinds with relaxed durability. They may lose acknowledged writes in a crash, and may be written
/// during quiescence.
const RELAXED_PREFIXES: [&str; 2] = ["/core/events/", "/coordination.k8s.io/leases/"];

fn is_relaxed(key: &str) -> bool {
    RELAXED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) || key.contains("/events/")
}

/// The auditors' accumulated state.
#[derive(Default)]
pub struct Audit {
    /// The last audited store revision.
    pub revision: Revision,
    /// A mirror of the store: revision and value by key.
    objects: BTreeMap<String, (Revision, Arc<Value>)>,
    /// Every Pod ever seen, by UID.
    pub(crate) pods: BTreeMap<String, PodRecord>,
    pub(crate) jobs: BTreeMap<String, JobRecord>,
    /// The CronJob UID and scheduled time of every Job that a CronJob created.
    pub(crate) scheduled_runs: BTreeSet<(String, String)>,
    /// The latest progress of every batch, by Pod UID.
    batch_progress: BTreeMap<String, batches::BatchProgress>,
    ledger: Ledger,
    services: services::ServiceHistory,
    /// Names of Jobs that users have deleted.
    requested_deletions: BTreeSet<String>,
    /// How many Pods may exceed parallelism, for example because of lost responses.
    pub allowed_extra_pods: i64,
    /// The most items that one Pod has reported as running.
    pub max_running_items: usize,
    /// Writes to workloads and Job-owned Pods since the caller last reset this counter.
    pub write_count: u64,
}

impl Audit {
    pub(crate) fn new(ledger: Ledger) -> Self {
        Audit { ledger, ..Audit::default() }
    }

    /// Audits a batch of changes, and calls `log` with one line for each.
    ///
    /// # Errors
    ///
    /// Returns the first violated invariant.
    pub fn observe(
        &mut self,
        changes: &[Change],
        log: &mut dyn FnMut(String),
    ) -> Result<(), Violation> {
        for change in changes {
            if change.revision < self.revision {
                return fail_invariant(
                    "revisions increase",
                    format!("{} after {} at {}", change.revision, self.revision, change.key),
                );
            }
            self.revision = change.revision;
            let bytes = change.entry.as_ref().map(|entry| &*entry.value);
            let value = bytes.map(parse_value);
            let before = self.objects.get(&*change.key).cloned();
            if before.as_ref().is_some_and(|(revision, _)| *revision >= change.revision) {
                return fail_invariant(
                    "resourceVersions increase",
                    format!("{} at {}", change.key, change.revision),
                );
            }
            log(format_change(&change.key, change.revision, bytes.zip(value.as_ref())));
            self.check_change(
                &change.key,
                before.as_ref().map(|(_, value)| &**value),
                value.as_ref(),
            )?;
            match value {
                Some(value) => {
                    self.objects.insert(change.key.to_string(), (change.revision, Arc::new(value)))
                }
                None => self.objects.remove(&*change.key),
            };
        }
        Ok(())
    }

    fn check_change(
        &mut self,
        key: &str,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        if let (Some(before), None) = (before, after)
            && before["metadata"]["finalizers"]
                .as_array()
                .is_some_and(|finalizers| finalizers.len() > 1)
        {
            // The write that removes the last finalizer also deletes the object, so one may remain.
            return fail_invariant(
                "finalizers block deletion",
                format!("{key} was deleted with {}", before["metadata"]["finalizers"]),
            );
        }
        self.check_service(key, before, after)?;
        if key.starts_with(PODS) {
            self.write_count +=
                u64::from(after.or(before).is_some_and(|pod| owner_job_uid(pod).is_some()));
            self.check_batch_pod(before, after)?;
            self.check_pod(before, after)
        } else if key.starts_with(JOBS) {
            self.write_count += 1;
            self.check_job(before, after)
        } else if key.starts_with(CRON_JOBS) {
            self.write_count += 1;
            self.check_cron_job(before, after)
        } else {
            Ok(())
        }
    }

    /// Records that a user is about to delete the named Job.
    pub fn expect_deletion(&mut self, name: &str) {
        self.requested_deletions.insert(name.to_owned());
    }

    pub(crate) fn is_deletion_expected(&self, name: &str) -> bool {
        self.requested_deletions.contains(name)
    }

    /// Checks the store's contents after a crash, and continues from them.
    ///
    /// # Errors
    ///
    /// Fails if the revision decreased or the contents differ from the acknowledged durable writes.
    pub fn check_recovery(
        &mut self,
        entries: &[Entry],
        revision: Revision,
    ) -> Result<(), Violation> {
        if revision < self.revision {
            return fail_invariant(
                "revisions are never reused",
                format!(
                    "the store recovered at revision {revision} after reaching {}",
                    self.revision
                ),
            );
        }
        let mut recovered = BTreeMap::new();
        for entry in entries {
            let value = parse_value(&entry.value);
            let is_unchanged =
                self.objects.get(&*entry.key).is_some_and(|(known_revision, before)| {
                    *known_revision == entry.mod_revision && **before == value
                });
            if !is_unchanged && !is_relaxed(&entry.key) {
                return fail_invariant(
                    "acknowledged writes survive a crash",
                    format!("{} differs at revision {}", entry.key, entry.mod_revision),
                );
            }
            recovered.insert(entry.key.to_string(), (entry.mod_revision, Arc::new(value)));
        }
        if let Some(lost) =
            self.objects.keys().find(|key| !recovered.contains_key(*key) && !is_relaxed(key))
        {
            return fail_invariant(
                "acknowledged writes survive a crash",
                format!("{lost} is lost"),
            );
        }
        self.objects = recovered;
        self.revision = revision;
        Ok(())
    }

    /// Returns the existing objects under a key prefix.
    pub(crate) fn list(&self, prefix: &str) -> impl Iterator<Item = &Value> {
        let prefix = prefix.to_owned();
        self.objects
            .range(prefix.clone()..)
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, (_, value))| &**value)
    }

    pub(crate) fn find_job(&self, uid: &str) -> Option<&Value> {
        self.list(JOBS).find(|job| as_str(&job["metadata"]["uid"]) == uid)
    }

    /// Returns the number of objects under a key prefix.
    pub fn count(&self, prefix: &str) -> usize {
        self.list(prefix).count()
    }

    /// Returns the numbers of Jobs and Pods ever seen.
    pub fn count_jobs_and_pods(&self) -> (usize, usize) {
        (self.jobs.len(), self.pods.len())
    }
}

fn parse_value(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or(Value::Null)
}

/// Formats a change for the journal as a short summary and a hash of the whole value.
fn format_change(key: &str, revision: Revision, value: Option<(&[u8], &Value)>) -> String {
    let Some((bytes, value)) = value else { return format!("{revision} {key} deleted") };
    let hash = if key.starts_with("/core/nodes/") {
        let mut normalized = value.clone();
        // Only the conditions are deterministic; the rest of a Node's status depends on the host.
        normalized["status"] = normalized["status"]["conditions"].take();
        hash_fnv1a(normalized.to_string().as_bytes())
    } else {
        hash_fnv1a(bytes)
    };
    let status = &value["status"];
    let summary = if key.starts_with(PODS) {
        let deletion_marker =
            if value["metadata"]["deletionTimestamp"].is_string() { " deleting" } else { "" };
        format!("{}{deletion_marker} {}", as_str(&status["phase"]), value["metadata"]["finalizers"])
    } else if key.starts_with(JOBS) {
        let conditions: Vec<&str> = status["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|c| is_true(c))
            .map(|c| as_str(&c["type"]))
            .collect();
        format!(
            "active {} succeeded {} failed {} uncounted {} {conditions:?}",
            status["active"],
            status["succeeded"],
            status["failed"],
            status["uncountedTerminatedPods"]
        )
    } else if key.contains("/events/") {
        format!("{} {}", as_str(&value["reason"]), as_str(&value["message"]))
    } else {
        String::new()
    };
    format!("{revision} {key} {summary} #{hash:016x}")
}
