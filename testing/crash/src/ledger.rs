//! Tracks acknowledged writes and verifies that they survive a crash.
//!
//! Every write is recorded before it is sent and again when it is acknowledged. A write without a
//! response may or may not have been applied.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};

use crate::workload::JobShape;

/// The client's view of one Job.
#[derive(Debug, Clone)]
pub struct JobRecord {
    pub shape: JobShape,
    /// Set once the creation was acknowledged or the Job was observed.
    pub uid: Option<String>,
    pub deletion: DeletionState,
}

/// The progress of a Job's deletion, as seen by the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionState {
    None,
    Requested,
    Acknowledged,
}

/// The writes that the client has sent, and which of them were acknowledged.
#[derive(Default)]
pub struct Ledger {
    /// The Jobs that may exist, keyed by name.
    pub jobs: BTreeMap<String, JobRecord>,
    /// The last counter value sent to the ConfigMap.
    pub sent: u64,
    /// The last counter value that the server acknowledged.
    pub acknowledged: u64,
}

/// The ConfigMap key of the counter.
pub const COUNTER_KEY: &str = "number";

impl Ledger {
    /// Verifies the server's state. Unacknowledged creations are kept if the Job exists and dropped
    /// otherwise.
    ///
    /// # Errors
    ///
    /// Fails if the state contradicts an acknowledged write or contains an unknown Job.
    pub fn verify(&mut self, jobs: &[Job], counter: Option<&ConfigMap>) -> Result<()> {
        let number =
            counter.and_then(|map| map.data.as_ref()?.get(COUNTER_KEY)?.parse().ok()).unwrap_or(0);
        if !(self.acknowledged..=self.sent).contains(&number) {
            bail!(
                "the counter is {number}, but {} was acknowledged and {} sent",
                self.acknowledged,
                self.sent
            );
        }
        let mut existing: BTreeMap<&str, &Job> =
            jobs.iter().filter_map(|job| Some((job.metadata.name.as_deref()?, job))).collect();
        let mut forgotten = Vec::new();
        for (name, entry) in &mut self.jobs {
            let Some(job) = existing.remove(name.as_str()) else {
                ensure!(
                    entry.uid.is_none() || entry.deletion != DeletionState::None,
                    "acknowledged Job {name} is missing: {entry:?}"
                );
                forgotten.push(name.clone());
                continue;
            };
            let uid = job.metadata.uid.clone();
            ensure!(
                entry.uid.is_none() || entry.uid == uid,
                "Job {name} has UID {uid:?}, expected {entry:?}"
            );
            entry.uid = uid;
            let terminating = job.metadata.deletion_timestamp.is_some();
            ensure!(
                terminating || entry.deletion != DeletionState::Acknowledged,
                "Job {name} still exists after its deletion was acknowledged"
            );
            if terminating && entry.deletion == DeletionState::Requested {
                // Only the response was lost. The deletion is not retried, so without this the
                // client would wait forever for the deleted Job.
                entry.deletion = DeletionState::Acknowledged;
            }
        }
        ensure!(existing.is_empty(), "unknown Jobs: {:?}", existing.keys());
        forgotten.iter().for_each(|name| drop(self.jobs.remove(name)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_contradictions() {
        use DeletionState::{Acknowledged, None as Never, Requested};
        /// The UID, and whether the Job is terminating.
        type ExistingJob = Option<(&'static str, bool)>;
        // (acknowledged UID, deletion, existing Job, is consistent)
        let rows: &[(Option<&str>, DeletionState, ExistingJob, bool)] = &[
            (Some("a"), Never, Some(("a", false)), true),
            (Some("a"), Never, None, false),
            (Some("a"), Never, Some(("b", false)), false),
            (None, Never, None, true),
            (None, Never, Some(("a", false)), true),
            (Some("a"), Requested, None, true),
            (Some("a"), Requested, Some(("a", false)), true),
            (Some("a"), Acknowledged, Some(("a", false)), false),
            (Some("a"), Acknowledged, Some(("a", true)), true),
            (Some("a"), Acknowledged, None, true),
        ];
        for row in rows {
            let (uid, deletion, existing, is_consistent) = row;
            let mut ledger = Ledger::default();
            ledger.jobs.insert(
                "j".into(),
                JobRecord { shape: JobShape::Plain, uid: uid.map(Into::into), deletion: *deletion },
            );
            let jobs: Vec<Job> = existing
                .iter()
                .map(|(uid, terminating)| {
                    let mut job = json!({"metadata": {"name": "j", "uid": uid}});
                    if *terminating {
                        job["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
                    }
                    serde_json::from_value(job).unwrap()
                })
                .collect();
            assert_eq!(ledger.verify(&jobs, None).is_ok(), *is_consistent, "{row:?}");
        }
    }

    #[test]
    fn counter_must_be_between_acknowledged_and_sent() {
        for (number, is_consistent) in [(2, false), (3, true), (4, true), (5, false)] {
            let mut ledger = Ledger { sent: 4, acknowledged: 3, ..Ledger::default() };
            let map =
                serde_json::from_value(json!({"data": {COUNTER_KEY: number.to_string()}})).unwrap();
            assert_eq!(ledger.verify(&[], Some(&map)).is_ok(), is_consistent, "{number}");
        }
    }
}
