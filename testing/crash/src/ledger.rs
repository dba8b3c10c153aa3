//! What the server has acknowledged, and whether it is still true after a crash.
//!
//! In: every write, before it is sent and after it was answered. Out: a contradiction, if there is one. Never: claims anything about an
//! answer that did not come.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};

use crate::workload::Shape;

/// One Job as its client knows it.
#[derive(Debug, Clone)]
pub struct Entry {
    pub shape: Shape,
    /// Known once a creation was acknowledged, or its Job was seen.
    pub uid: Option<String>,
    pub deletion: Deletion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    None,
    Asked,
    Acknowledged,
}

#[derive(Default)]
pub struct Ledger {
    pub jobs: BTreeMap<String, Entry>,
    /// The last number that was written into the ConfigMap, and the last that was acknowledged.
    pub sent: u64,
    pub acknowledged: u64,
}

/// The key of the number in the ConfigMap.
pub const NUMBER: &str = "number";

impl Ledger {
    /// Compares with what is there. Jobs whose creation was not acknowledged are taken in, or forgotten.
    pub fn compare(&mut self, jobs: &[Job], counter: Option<&ConfigMap>) -> Result<()> {
        let number = counter.and_then(|map| map.data.as_ref()?.get(NUMBER)?.parse().ok()).unwrap_or(0);
        if !(self.acknowledged..=self.sent).contains(&number) {
            bail!("the ConfigMap says {number}; {} was acknowledged and {} sent", self.acknowledged, self.sent);
        }
        let mut there: BTreeMap<&str, &Job> = jobs.iter().filter_map(|job| Some((job.metadata.name.as_deref()?, job))).collect();
        let mut forgotten = Vec::new();
        for (name, entry) in &mut self.jobs {
            let Some(job) = there.remove(name.as_str()) else {
                ensure!(entry.uid.is_none() || entry.deletion != Deletion::None, "Job {name} was acknowledged, and is gone: {entry:?}");
                forgotten.push(name.clone());
                continue;
            };
            let uid = job.metadata.uid.clone();
            ensure!(entry.uid.is_none() || entry.uid == uid, "Job {name} is another one: {uid:?}, not {entry:?}");
            entry.uid = uid;
            let leaving = job.metadata.deletion_timestamp.is_some();
            ensure!(leaving || entry.deletion != Deletion::Acknowledged, "the deletion of Job {name} was acknowledged, and it is there");
            if leaving && entry.deletion == Deletion::Asked {
                // Only the answer was lost. Nobody asks again, and the Job would be waited for after it has gone.
                entry.deletion = Deletion::Acknowledged;
            }
        }
        ensure!(there.is_empty(), "nobody created {:?}", there.keys());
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
    fn contradictions_are_found() {
        use Deletion::{Acknowledged, Asked, None as Never};
        /// Uid, and whether it is being deleted.
        type There = Option<(&'static str, bool)>;
        // (acknowledged uid, deletion, what is there, whether that can be)
        let rows: &[(Option<&str>, Deletion, There, bool)] = &[
            (Some("a"), Never, Some(("a", false)), true),
            (Some("a"), Never, None, false),
            (Some("a"), Never, Some(("b", false)), false),
            (None, Never, None, true),
            (None, Never, Some(("a", false)), true),
            (Some("a"), Asked, None, true),
            (Some("a"), Asked, Some(("a", false)), true),
            (Some("a"), Acknowledged, Some(("a", false)), false),
            (Some("a"), Acknowledged, Some(("a", true)), true),
            (Some("a"), Acknowledged, None, true),
        ];
        for row in rows {
            let (uid, deletion, there, holds) = row;
            let mut ledger = Ledger::default();
            ledger.jobs.insert("j".into(), Entry { shape: Shape::Plain, uid: uid.map(Into::into), deletion: *deletion });
            let jobs: Vec<Job> = there
                .iter()
                .map(|(uid, leaving)| {
                    let mut job = json!({"metadata": {"name": "j", "uid": uid}});
                    if *leaving {
                        job["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
                    }
                    serde_json::from_value(job).unwrap()
                })
                .collect();
            assert_eq!(ledger.compare(&jobs, None).is_ok(), *holds, "{row:?}");
        }
    }

    #[test]
    fn a_number_may_only_be_one_that_was_sent_and_not_older_than_acknowledged() {
        for (number, holds) in [(2, false), (3, true), (4, true), (5, false)] {
            let mut ledger = Ledger { sent: 4, acknowledged: 3, ..Ledger::default() };
            let map = serde_json::from_value(json!({"data": {NUMBER: number.to_string()}})).unwrap();
            assert_eq!(ledger.compare(&[], Some(&map)).is_ok(), holds, "{number}");
        }
    }
}
