//! Changes that are not in memory any more, read from the database again: for who watches or lists from far back.
//!
//! In: a prefix, and the revisions that are missing. Out: their changes in order, some at a time. Never: a change left out: when history
//! was forgotten meanwhile, it says `Compacted`; a long read transaction, which would keep the write-ahead log from starting over.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rusqlite::{CachedStatement, Connection, OptionalExtension, Row};

use super::database::connect;
use crate::error::Error;
use crate::memory::{Past, SharedMemory};
use crate::model::{Change, Entry, Revision};
use crate::record::Place;
use crate::watch::{CHANGES_PER_READ, Earlier, Portion};

const READ: &str = "SELECT key, revision, create_revision, value FROM changes WHERE row = ?1";

/// The changes of some keys after one revision, up to another one.
#[derive(Debug)]
pub(crate) struct PastChanges {
    memory: SharedMemory,
    file: PathBuf,
    /// Opened for the first read.
    connection: Option<Connection>,
    prefix: String,
    after: Revision,
    through: Revision,
}

impl PastChanges {
    pub(crate) fn new(memory: &SharedMemory, file: &Path, prefix: &str, after: Revision, through: Revision) -> Self {
        PastChanges { memory: memory.clone(), file: file.to_owned(), connection: None, prefix: prefix.to_owned(), after, through }
    }

    fn read_some(&mut self) -> Result<Vec<Change>, Error> {
        let places = self.memory.read().places_after(self.after, CHANGES_PER_READ)?;
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(&self.file, true)?,
        };
        let read = self.portion(&connection, &places);
        self.connection = Some(connection);
        match read {
            Ok((changes, last)) => {
                self.after = last;
                Ok(changes)
            }
            // Rows go only after the memory has forgotten them.
            Err(rusqlite::Error::QueryReturnedNoRows) => {
                let oldest = self.memory.read().compacted();
                Err(Error::Compacted { requested: self.after, oldest })
            }
            Err(cause) => Err(Error::backend("read history", cause)),
        }
    }

    /// Out: the changes of the first places, and how far they go.
    fn portion(&self, connection: &Connection, places: &[Place]) -> rusqlite::Result<(Vec<Change>, Revision)> {
        let (mut portion, mut last) = (Portion::default(), self.through);
        for place in places.iter().take_while(|place| place.revision <= self.through) {
            if place.revision != last && portion.is_full_before(place.revision) {
                break;
            }
            last = place.revision;
            change(connection, &self.prefix, place)?.into_iter().for_each(|change| portion.push(change));
        }
        Ok((portion.changes, last))
    }
}

/// What a page of a list needs of the past: the states of all keys, and the values of the first ones.
pub(crate) struct PastOfPage<'a> {
    pub(crate) past: Past,
    start: &'a str,
    /// 0: all.
    limit: usize,
    with_values: BTreeSet<Arc<str>>,
}

impl<'a> PastOfPage<'a> {
    pub(crate) fn new(start: Option<&'a str>, limit: usize) -> Self {
        PastOfPage { past: Past::new(), start: start.unwrap_or_default(), limit, with_values: BTreeSet::new() }
    }

    /// In the order of their revisions: the first change of a key tells what it was.
    pub(crate) fn undo(&mut self, change: Change) {
        if &*change.key < self.start || self.past.contains_key(&change.key) {
            return;
        }
        if self.limit > 0 && change.previous.is_some() {
            self.with_values.insert(change.key.clone());
        }
        self.past.insert(change.key, change.previous);
        // It is only counted.
        if self.with_values.len() > self.limit
            && let Some(Some(beyond)) = self.with_values.pop_last().and_then(|key| self.past.get_mut(&key))
        {
            beyond.value = Bytes::new();
        }
    }
}

impl Earlier for PastChanges {
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>> {
        if self.after >= self.through {
            return None;
        }
        let batch = self.read_some();
        if batch.is_err() {
            self.after = self.through;
        }
        Some(batch)
    }
}

/// None: a key that is not asked for.
fn change(connection: &Connection, prefix: &str, place: &Place) -> rusqlite::Result<Option<Change>> {
    let mut statement = connection.prepare_cached(READ)?;
    let found = statement
        .query_row([place.row], |row| if row.get_ref(0)?.as_str()?.starts_with(prefix) { entry(row).map(Some) } else { Ok(None) })
        .optional()?
        .ok_or(rusqlite::Error::QueryReturnedNoRows)?;
    let Some((key, entry)) = found else { return Ok(None) };
    let previous = place.previous_row().map(|row| state_before(&mut statement, row)).transpose()?;
    // All revisions of a key share one text.
    let previous = previous.map(|previous| Entry { key: key.clone(), ..previous });
    Ok(Some(Change { key, revision: place.revision, entry, previous }))
}

fn state_before(statement: &mut CachedStatement<'_>, row: i64) -> rusqlite::Result<Entry> {
    statement.query_row([row], entry)?.1.ok_or(rusqlite::Error::QueryReturnedNoRows)
}

/// The key, and its state unless the row is a deletion.
fn entry(row: &Row<'_>) -> rusqlite::Result<(Arc<str>, Option<Entry>)> {
    let key: Arc<str> = row.get(0)?;
    let Some(value) = row.get::<_, Option<Vec<u8>>>(3)? else { return Ok((key, None)) };
    let entry = Entry {
        key: key.clone(),
        value: value.into(),
        create_revision: row.get::<_, i64>(2)?.cast_unsigned(),
        mod_revision: row.get::<_, i64>(1)?.cast_unsigned(),
    };
    Ok((key, Some(entry)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_holds_only_its_own_values() {
        let mut page = PastOfPage::new(Some("b"), 2);
        for (key, before) in [("e", Some("e")), ("a", Some("a")), ("b", None), ("d", Some("d")), ("c", Some("c")), ("c", Some("later"))] {
            let previous = before.map(|value| Entry { key: key.into(), value: value.into(), create_revision: 1, mod_revision: 1 });
            page.undo(Change { key: key.into(), revision: 2, entry: None, previous });
        }
        let held = Vec::from_iter(page.past.iter().map(|(key, entry)| (&**key, entry.as_ref().map(|entry| &entry.value[..]))));
        assert_eq!(held, [("b", None), ("c", Some(&b"c"[..])), ("d", Some(b"d")), ("e", Some(b""))]);
    }
}
