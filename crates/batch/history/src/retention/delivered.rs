//! Output that its reader has received, which is the first to go when room is short
//! (spec/history.md 6).

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use piecework_batch_api::{
    history::{ContainerRole, RecordMetadata},
    items::ItemIndexes,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    applier::{RECORD_BYTES, RetentionState, drop_outputs},
    leases,
};
use crate::{Archive, Result, attempts, connection::Connection, records, removal, sql::Json};

/// What has been delivered of one Job.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Delivered {
    /// The one reader whose lease does not keep this output.
    reader: String,
    items: String,
    /// How much of it is stored. Retention can have dropped some since.
    pub(super) bytes: u64,
}

impl Delivered {
    fn load(db: &Connection, job: i64) -> Result<(Self, ItemIndexes)> {
        let sql = "SELECT snapshot FROM jobs WHERE id = ?";
        let Json(RetentionState { delivered, .. }) = db.query_value(sql, [job])?;
        let items = delivered.items.parse().unwrap_or_default();
        Ok((delivered, items))
    }

    fn save(&self, db: &Connection, job: i64) -> Result<()> {
        db.patch_json(records::SNAPSHOT, job, &[json!({"delivered": self})])
    }
}

/// The bytes of one namespace's records and output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NamespaceSize {
    pub kept: u64,
    /// What [`Archive::reclaim_delivered`] can drop.
    pub delivered: u64,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Measures each namespace, by its UID.
    pub fn measure_namespaces(&self, now: Timestamp) -> Result<BTreeMap<String, NamespaceSize>> {
        let sql = format!(
            "SELECT namespace_uid, CAST(sum({RECORD_BYTES}) AS BIGINT) FROM jobs
             WHERE removed = 0 AND namespace_uid IS NOT NULL GROUP BY namespace_uid"
        );
        self.database.read(|db| {
            let totals: Vec<(String, i64)> =
                db.query_all(&sql, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
            let mut sizes = BTreeMap::new();
            for (uid, total) in totals {
                let jobs = list_reclaimable(db, &uid, now)?;
                let delivered = jobs.iter().map(|(_, delivered)| delivered.bytes).sum();
                let kept = total.unsigned_abs().saturating_sub(delivered);
                sizes.insert(uid, NamespaceSize { kept, delivered });
            }
            Ok(sizes)
        })
    }

    /// Drops a namespace's delivered output, largest Job first, until at most `max_bytes` remain.
    pub fn reclaim_delivered(&self, uid: &str, max_bytes: u64, now: Timestamp) -> Result<()> {
        let mut jobs = self.database.read(|db| list_reclaimable(db, uid, now))?;
        jobs.sort_by_key(|(_, delivered)| delivered.bytes);
        let mut bytes = 0;
        for (job, delivered) in jobs {
            bytes += delivered.bytes;
            if bytes > max_bytes {
                let items = delivered.items.parse().unwrap_or_default();
                self.drop_delivered(job, &delivered.reader, &items, now)?;
            }
        }
        Ok(())
    }

    pub(super) fn note_delivered(&self, job: i64, reader: &str, items: &ItemIndexes) -> Result<()> {
        if items.difference(&self.database.read(|db| Delivered::load(db, job))?.1).is_empty() {
            return Ok(());
        }
        self.database.write(|db| {
            let (earlier, known) = Delivered::load(db, job)?;
            let new = items.difference(&known);
            let bytes = earlier.bytes + measure_outputs(db, job, &new)?;
            let items = ItemIndexes::from_iter(known.iter().chain(new.iter())).to_compact_string();
            Delivered { reader: reader.to_owned(), items, bytes }.save(db, job)
        })
    }

    /// Drops the output of `items`, unless a client other than `reader` holds a lease.
    pub(super) fn drop_delivered(
        &self,
        job: i64,
        reader: &str,
        items: &ItemIndexes,
        now: Timestamp,
    ) -> Result<()> {
        let stored = self.database.read(|db| list_outputs(db, job, items))?;
        let seqs = Vec::from_iter(stored.into_iter().map(|(seq, _)| seq));
        let before = self.database.read(|db| records::load_by_id(db, job))?;
        if drop_outputs(&self.database, job, &seqs, Some(reader), now)? {
            if let Some(job) = before.filter(|job| job.snapshot.record.dropped.outputs == 0) {
                let RecordMetadata { name, namespace, .. } = job.snapshot.record.metadata;
                tracing::warn!(
                    "the history has no room for job/{name} in namespace {namespace}, so it drops \
                     the output that has been delivered"
                );
            }
            removal::erase(&self.database)?;
        }
        self.database.write(|db| {
            let (delivered, items) = Delivered::load(db, job)?;
            let bytes = measure_outputs(db, job, &items)?;
            if bytes == delivered.bytes {
                return Ok(());
            }
            Delivered { bytes, ..delivered }.save(db, job)
        })
    }
}

/// Returns the Jobs of a namespace that have delivered output, and no other reader.
fn list_reclaimable(db: &Connection, uid: &str, now: Timestamp) -> Result<Vec<(i64, Delivered)>> {
    let sql = r#"SELECT id, snapshot FROM jobs
        WHERE removed = 0 AND namespace_uid = ? AND snapshot LIKE '%"delivered":{%'"#;
    let mut jobs = Vec::new();
    for (job, state) in db.query_all(sql, [uid], |row| Ok((row.get(0)?, row.get(1).ok())))? {
        if let Some(Json(RetentionState { delivered, .. })) = state
            && delivered.bytes > 0
            && leases::list(db, job, now)?.iter().all(|reader| *reader == delivered.reader)
        {
            jobs.push((job, delivered));
        }
    }
    Ok(jobs)
}

fn measure_outputs(db: &Connection, job: i64, items: &ItemIndexes) -> Result<u64> {
    Ok(list_outputs(db, job, items)?.iter().map(|(_, size)| size.unsigned_abs()).sum())
}

/// Returns the attempt and the size of each output of `items`. The largest come first, because they
/// are files, whose removal needs no free space.
fn list_outputs(db: &Connection, job: i64, items: &ItemIndexes) -> Result<Vec<(i64, i64)>> {
    let Some((first, last)) = items.iter().next().zip(items.last()) else { return Ok(Vec::new()) };
    // Attempts without an index belong to item 0, but `run` prints only the Job's own Pods.
    let mut without_index = BTreeSet::new();
    if first == 0 {
        let is_own = |role| !matches!(role, ContainerRole::Child | ContainerRole::Service);
        let rows = attempts::list_by_item(db, job, 0)?.into_iter();
        without_index
            .extend(rows.filter(|row| is_own(row.attempt.container_role)).map(|row| row.seq));
    }
    let sql = "SELECT seq, size, item FROM attempts JOIN outputs ON seq = outputs.attempt
        WHERE attempts.job = ? AND item BETWEEN ? AND ? ORDER BY size DESC";
    let params = (job, i64::from(first) - 1, i64::from(last));
    let mut rows: Vec<(i64, i64, i64)> =
        db.query_all(sql, params, |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    rows.retain(|(seq, _, item)| {
        u32::try_from(*item).map_or(without_index.contains(seq), |item| items.contains(item))
    });
    Ok(rows.into_iter().map(|(seq, size, _)| (seq, size)).collect())
}
