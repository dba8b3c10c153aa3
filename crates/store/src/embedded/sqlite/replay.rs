//! The table of changes, read from its first row to its last when a store is opened. One thread reads; another sorts by key, and gives
//! each value its memory, which the kernel has to find first.
//!
//! In: a connection. Out: the present, and the places of the past. Never: all values of the past in memory at once; a result that depends
//! on how the two threads met.

use std::collections::{BTreeMap, btree_map};
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{mem, panic, thread};

use bytes::Bytes;
use rusqlite::Connection;

use crate::history::change_bytes;
use crate::model::{Entry, Revision};
use crate::record::{Place, Stored};

/// Bytes of changes from which on they are handed from the thread that reads a store to the one that sorts it.
const REPLAY_BATCH_BYTES: usize = 256 << 10;
/// Such batches that wait.
const REPLAY_BATCHES: usize = 8;

/// What the rows up to some one come to.
#[derive(Default)]
pub(super) struct Replayed {
    pub present: BTreeMap<Arc<str>, Stored>,
    pub past: Vec<Place>,
    /// Revision of the last row; 0 without any.
    pub newest: Revision,
    pub last_row: i64,
}

struct Row {
    row: i64,
    revision: Revision,
    key: Arc<str>,
    create_revision: Revision,
    /// In the batch's values. None: the change is a delete.
    value: Option<Range<usize>>,
}

#[derive(Default)]
struct Batch {
    rows: Vec<Row>,
    /// Their values, one after the other.
    values: Vec<u8>,
    /// As history counts them.
    bytes: usize,
}

/// `compacted`: changes up to it are no past any more. `now`: from when on the others grow old.
pub(super) fn all(connection: &Connection, compacted: Revision, now: Duration) -> rusqlite::Result<Replayed> {
    let add = move |replayed: &mut Replayed, Batch { rows, values, .. }| {
        rows.into_iter().for_each(|row| replayed.add(row, &values, compacted, now))
    };
    let (sender, batches) = mpsc::sync_channel(REPLAY_BATCHES);
    let sort = move || {
        let mut replayed = Replayed::default();
        batches.into_iter().for_each(|batch| add(&mut replayed, batch));
        replayed
    };
    let Ok(sorter) = thread::Builder::new().name("store-replay".into()).spawn(sort) else {
        let mut replayed = Replayed::default();
        return read(connection, |batch| add(&mut replayed, batch)).map(|()| replayed);
    };
    // Only a sorter that has panicked takes nothing.
    let outcome = read(connection, move |batch| drop(sender.send(batch)));
    let replayed = sorter.join().unwrap_or_else(|why| panic::resume_unwind(why));
    outcome.map(|()| replayed)
}

/// Values that were replaced later are read in vain, which costs less than to look each one up that was not.
fn read(connection: &Connection, mut hand_over: impl FnMut(Batch)) -> rusqlite::Result<()> {
    let mut statement = connection.prepare("SELECT row, revision, key, create_revision, value FROM changes ORDER BY row")?;
    let mut changes = statement.query([])?;
    let mut batch = Batch::default();
    while let Some(change) = changes.next()? {
        let row = Row {
            row: change.get(0)?,
            revision: change.get::<_, i64>(1)?.cast_unsigned(),
            key: change.get_ref(2)?.as_str()?.into(),
            create_revision: change.get::<_, i64>(3)?.cast_unsigned(),
            value: change.get_ref(4)?.as_blob_or_null()?.map(|value| batch.keep(value)),
        };
        batch.bytes += row.bytes();
        batch.rows.push(row);
        if batch.bytes >= REPLAY_BATCH_BYTES {
            let values = Vec::with_capacity(REPLAY_BATCH_BYTES);
            hand_over(mem::replace(&mut batch, Batch { values, ..Batch::default() }));
        }
    }
    hand_over(batch);
    Ok(())
}

impl Batch {
    fn keep(&mut self, value: &[u8]) -> Range<usize> {
        self.values.extend_from_slice(value);
        self.values.len() - value.len()..self.values.len()
    }
}

impl Row {
    fn bytes(&self) -> usize {
        change_bytes(self.key.len(), self.value.as_ref().map_or(0, Range::len))
    }
}

impl Replayed {
    fn add(&mut self, change: Row, values: &[u8], compacted: Revision, now: Duration) {
        let (bytes, deletes) = (change.bytes(), change.value.is_none());
        let Row { row, revision, key, create_revision, value } = change;
        let value = value.map(|range| Bytes::copy_from_slice(&values[range]));
        let slot = self.present.entry(key);
        let entry = value.map(|value| Entry { key: slot.key().clone(), value, create_revision, mod_revision: revision });
        let previous = match (slot, entry.map(|entry| Stored { entry, row })) {
            (btree_map::Entry::Occupied(mut slot), Some(stored)) => Some(slot.insert(stored).row),
            (btree_map::Entry::Occupied(slot), None) => Some(slot.remove().row),
            (btree_map::Entry::Vacant(slot), Some(stored)) => {
                slot.insert(stored);
                None
            }
            (btree_map::Entry::Vacant(_), None) => None,
        };
        if revision > compacted {
            self.past.push(Place::new(revision, row, previous, deletes, bytes, now));
        }
        (self.newest, self.last_row) = (revision, row);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Each row is a batch, and there are more than may wait.
    #[test]
    fn later_batches_win_and_a_bad_row_is_an_error() {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute("CREATE TABLE changes (row INTEGER PRIMARY KEY, revision, key, create_revision, value)", []).unwrap();
        let last = 3 * REPLAY_BATCHES as i64;
        for row in 1..=last {
            connection
                .execute("INSERT INTO changes VALUES (?1, ?1, 'k' || (?1 % 3), 1, zeroblob(?2))", [row, REPLAY_BATCH_BYTES as i64])
                .unwrap();
        }
        connection.execute("INSERT INTO changes VALUES (?1, ?1, 'k1', 0, NULL)", [last + 1]).unwrap();
        let replayed = all(&connection, 4, Duration::ZERO).unwrap();
        let rows: Vec<(&str, i64)> = replayed.present.iter().map(|(key, stored)| (&**key, stored.row)).collect();
        assert_eq!(rows, [("k0", last), ("k2", last - 1)]);
        assert_eq!((replayed.past.len() as i64, replayed.last_row), (last + 1 - 4, last + 1));
        connection.execute("UPDATE changes SET key = NULL WHERE row = ?1", [last]).unwrap();
        assert!(all(&connection, 4, Duration::ZERO).is_err());
    }
}
