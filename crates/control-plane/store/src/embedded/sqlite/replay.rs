//! Replays the table of changes when a store is opened.
//!
//! One thread reads the rows. Another indexes them by key and allocates the values, which incurs
//! the page faults. The result is deterministic, and memory use is bounded because only the
//! locations of historical values are kept.

use std::{
    collections::{BTreeMap, btree_map},
    mem,
    ops::Range,
    panic,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use bytes::Bytes;
use rusqlite::Connection;

use crate::{
    history::change_bytes,
    model::{Entry, Revision},
    record::{ChangeLocation, StoredEntry},
};

/// The batch size at which the reader passes rows to the indexing thread.
const REPLAY_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of queued batches.
const REPLAY_BATCHES: usize = 8;

/// The state after the rows replayed so far.
#[derive(Default)]
pub(super) struct ReplayState {
    pub current: BTreeMap<Arc<str>, StoredEntry>,
    pub history: Vec<ChangeLocation>,
    /// The revision of the last row, or 0 if there is none.
    pub newest: Revision,
    pub last_row: i64,
}

struct ChangeRow {
    row: i64,
    revision: Revision,
    key: Arc<str>,
    create_revision: Revision,
    /// A range in `RowBatch::values`, or `None` for a deletion.
    value: Option<Range<usize>>,
}

#[derive(Default)]
struct RowBatch {
    rows: Vec<ChangeRow>,
    /// The concatenated values of the rows.
    values: Vec<u8>,
    /// The size as computed by `change_bytes`.
    bytes: usize,
}

/// Replays all rows. Changes after `compacted` form the history, whose age is measured from `now`.
pub(super) fn replay_changes(
    connection: &Connection,
    compacted: Revision,
    now: Duration,
) -> rusqlite::Result<ReplayState> {
    let add = move |state: &mut ReplayState, RowBatch { rows, values, .. }| {
        rows.into_iter().for_each(|row| state.add(row, &values, compacted, now))
    };
    let (sender, batches) = mpsc::sync_channel(REPLAY_BATCHES);
    let build_index = move || {
        let mut state = ReplayState::default();
        batches.into_iter().for_each(|batch| add(&mut state, batch));
        state
    };
    let Ok(indexer) = thread::Builder::new().name("store-replay".into()).spawn(build_index) else {
        let mut state = ReplayState::default();
        return read_batches(connection, |batch| add(&mut state, batch)).map(|()| state);
    };
    // The send fails only if the indexer has panicked.
    let outcome = read_batches(connection, move |batch| drop(sender.send(batch)));
    let state = indexer.join().unwrap_or_else(|payload| panic::resume_unwind(payload));
    outcome.map(|()| state)
}

/// Reads every row. Scanning superseded values is cheaper than looking up each live one.
fn read_batches(connection: &Connection, mut emit: impl FnMut(RowBatch)) -> rusqlite::Result<()> {
    let mut statement = connection
        .prepare("SELECT row, revision, key, create_revision, value FROM changes ORDER BY row")?;
    let mut changes = statement.query([])?;
    let mut batch = RowBatch::default();
    while let Some(change) = changes.next()? {
        let row = ChangeRow {
            row: change.get(0)?,
            revision: change.get::<_, i64>(1)?.cast_unsigned(),
            key: change.get_ref(2)?.as_str()?.into(),
            create_revision: change.get::<_, i64>(3)?.cast_unsigned(),
            value: change.get_ref(4)?.as_blob_or_null()?.map(|value| batch.push_value(value)),
        };
        batch.bytes += row.bytes();
        batch.rows.push(row);
        if batch.bytes >= REPLAY_BATCH_BYTES {
            let values = Vec::with_capacity(REPLAY_BATCH_BYTES);
            emit(mem::replace(&mut batch, RowBatch { values, ..RowBatch::default() }));
        }
    }
    emit(batch);
    Ok(())
}

impl RowBatch {
    fn push_value(&mut self, value: &[u8]) -> Range<usize> {
        self.values.extend_from_slice(value);
        self.values.len() - value.len()..self.values.len()
    }
}

impl ChangeRow {
    fn bytes(&self) -> usize {
        change_bytes(self.key.len(), self.value.as_ref().map_or(0, Range::len))
    }
}

impl ReplayState {
    fn add(&mut self, change: ChangeRow, values: &[u8], compacted: Revision, now: Duration) {
        let bytes = change.bytes();
        let is_delete = change.value.is_none();
        let ChangeRow { row, revision, key, create_revision, value } = change;
        let value = value.map(|range| Bytes::copy_from_slice(&values[range]));
        let slot = self.current.entry(key);
        let entry = value.map(|value| Entry {
            key: slot.key().clone(),
            value,
            create_revision,
            mod_revision: revision,
        });
        let previous = match (slot, entry.map(|entry| StoredEntry { entry, row })) {
            (btree_map::Entry::Occupied(mut slot), Some(stored)) => Some(slot.insert(stored).row),
            (btree_map::Entry::Occupied(slot), None) => Some(slot.remove().row),
            (btree_map::Entry::Vacant(slot), Some(stored)) => {
                slot.insert(stored);
                None
            }
            (btree_map::Entry::Vacant(_), None) => None,
        };
        if revision > compacted {
            self.history.push(ChangeLocation::new(revision, row, previous, is_delete, bytes, now));
        }
        self.newest = revision;
        self.last_row = row;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Each row fills a batch, and there are more batches than the channel holds.
    #[test]
    fn applies_batches_in_order_and_rejects_bad_rows() {
        let connection = Connection::open_in_memory().unwrap();
        connection
            .execute(
                r"CREATE TABLE changes
                  (row INTEGER PRIMARY KEY, revision, key, create_revision, value)",
                [],
            )
            .unwrap();
        let last = 3 * REPLAY_BATCHES as i64;
        for row in 1..=last {
            connection
                .execute(
                    "INSERT INTO changes VALUES (?1, ?1, 'k' || (?1 % 3), 1, zeroblob(?2))",
                    [row, REPLAY_BATCH_BYTES as i64],
                )
                .unwrap();
        }
        connection
            .execute("INSERT INTO changes VALUES (?1, ?1, 'k1', 0, NULL)", [last + 1])
            .unwrap();
        let state = replay_changes(&connection, 4, Duration::ZERO).unwrap();
        let rows: Vec<(&str, i64)> =
            state.current.iter().map(|(key, stored)| (&**key, stored.row)).collect();
        assert_eq!(rows, [("k0", last), ("k2", last - 1)]);
        assert_eq!((state.history.len() as i64, state.last_row), (last + 1 - 4, last + 1));
        connection.execute("UPDATE changes SET key = NULL WHERE row = ?1", [last]).unwrap();
        assert!(replay_changes(&connection, 4, Duration::ZERO).is_err());
    }
}
