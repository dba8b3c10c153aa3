//! Reads history that is no longer in memory, for watches and lists at old revisions.
//!
//! Changes are returned in order and without gaps; if they are pruned meanwhile, the reader fails
//! with `Compacted`. Reads are short so that they do not block WAL restarts.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use rusqlite::{CachedStatement, Connection, OptionalExtension, Row};

use super::database::connect;
use crate::{
    cache::{PreviousStates, SharedCache},
    error::Error,
    model::{Change, Entry, Revision},
    record::ChangeLocation,
    watch::{CHANGES_PER_READ, HistorySource, ReplayBatch},
};

const SELECT_ROW: &str = "SELECT key, revision, create_revision, value FROM changes WHERE row = ?1";

/// Reads the changes under a key prefix within a range of revisions.
#[derive(Debug)]
pub(crate) struct HistoryReader {
    cache: SharedCache,
    file: PathBuf,
    /// Opened on first use.
    connection: Option<Connection>,
    prefix: String,
    after: Revision,
    through: Revision,
}

impl HistoryReader {
    pub(crate) fn new(
        cache: &SharedCache,
        file: &Path,
        prefix: &str,
        after: Revision,
        through: Revision,
    ) -> Self {
        HistoryReader {
            cache: cache.clone(),
            file: file.to_owned(),
            connection: None,
            prefix: prefix.to_owned(),
            after,
            through,
        }
    }

    fn next_batch(&mut self) -> Result<Vec<Change>, Error> {
        let locations = self.cache.read().locations_after(self.after, CHANGES_PER_READ)?;
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(&self.file, true)?,
        };
        let result = self.read_batch(&connection, &locations);
        self.connection = Some(connection);
        match result {
            Ok((changes, last)) => {
                self.after = last;
                Ok(changes)
            }
            // Rows are deleted only after the in-memory history has been compacted.
            Err(rusqlite::Error::QueryReturnedNoRows) => {
                let oldest = self.cache.read().compacted();
                Err(Error::Compacted { requested: self.after, oldest })
            }
            Err(cause) => Err(Error::backend("read history", cause)),
        }
    }

    /// Reads one batch from the start of `locations`. Returns its changes and the last revision
    /// covered.
    fn read_batch(
        &self,
        connection: &Connection,
        locations: &[ChangeLocation],
    ) -> rusqlite::Result<(Vec<Change>, Revision)> {
        let mut batch = ReplayBatch::default();
        let mut last = self.through;
        for location in locations.iter().take_while(|location| location.revision <= self.through) {
            if location.revision != last && batch.is_full_before(location.revision) {
                break;
            }
            last = location.revision;
            read_change(connection, &self.prefix, location)?
                .into_iter()
                .for_each(|change| batch.push(change));
        }
        Ok((batch.changes, last))
    }
}

/// The historical state needed for one list page: which changed keys existed, and the values of the
/// first `limit`.
pub(crate) struct PageSnapshot<'a> {
    pub(crate) states: PreviousStates,
    start: &'a str,
    /// 0 means unlimited.
    limit: usize,
    keys_with_values: BTreeSet<Arc<str>>,
}

impl<'a> PageSnapshot<'a> {
    pub(crate) fn new(start: Option<&'a str>, limit: usize) -> Self {
        PageSnapshot {
            states: PreviousStates::new(),
            start: start.unwrap_or_default(),
            limit,
            keys_with_values: BTreeSet::new(),
        }
    }

    /// Reverts a change. Call it in revision order, because a key's first change holds its earlier
    /// state.
    pub(crate) fn undo(&mut self, change: Change) {
        if &*change.key < self.start || self.states.contains_key(&change.key) {
            return;
        }
        if self.limit > 0 && change.previous.is_some() {
            self.keys_with_values.insert(change.key.clone());
        }
        self.states.insert(change.key, change.previous);
        // Entries past the limit are only counted, so drop their values.
        if self.keys_with_values.len() > self.limit
            && let Some(Some(overflow)) =
                self.keys_with_values.pop_last().and_then(|key| self.states.get_mut(&key))
        {
            overflow.value = Bytes::new();
        }
    }
}

impl HistorySource for HistoryReader {
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>> {
        if self.after >= self.through {
            return None;
        }
        let batch = self.next_batch();
        if batch.is_err() {
            self.after = self.through;
        }
        Some(batch)
    }
}

/// Reads one change, or returns `None` if its key does not have the prefix.
fn read_change(
    connection: &Connection,
    prefix: &str,
    location: &ChangeLocation,
) -> rusqlite::Result<Option<Change>> {
    let mut statement = connection.prepare_cached(SELECT_ROW)?;
    let parsed = statement
        .query_row([location.row], |row| {
            if row.get_ref(0)?.as_str()?.starts_with(prefix) {
                parse_row(row).map(Some)
            } else {
                Ok(None)
            }
        })
        .optional()?
        .ok_or(rusqlite::Error::QueryReturnedNoRows)?;
    let Some((key, entry)) = parsed else { return Ok(None) };
    let previous =
        location.previous_row().map(|row| read_previous(&mut statement, row)).transpose()?;
    // Share the key's allocation between revisions.
    let previous = previous.map(|previous| Entry { key: key.clone(), ..previous });
    Ok(Some(Change { key, revision: location.revision, entry, previous }))
}

fn read_previous(statement: &mut CachedStatement<'_>, row: i64) -> rusqlite::Result<Entry> {
    statement.query_row([row], parse_row)?.1.ok_or(rusqlite::Error::QueryReturnedNoRows)
}

/// Returns the row's key and entry. The entry is `None` for a deletion.
fn parse_row(row: &Row<'_>) -> rusqlite::Result<(Arc<str>, Option<Entry>)> {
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
    fn drops_values_beyond_page_limit() {
        let mut page = PageSnapshot::new(Some("b"), 2);
        for (key, before) in [
            ("e", Some("e")),
            ("a", Some("a")),
            ("b", None),
            ("d", Some("d")),
            ("c", Some("c")),
            ("c", Some("later")),
        ] {
            let previous = before.map(|value| Entry {
                key: key.into(),
                value: value.into(),
                create_revision: 1,
                mod_revision: 1,
            });
            page.undo(Change { key: key.into(), revision: 2, entry: None, previous });
        }
        let actual = Vec::from_iter(
            page.states
                .iter()
                .map(|(key, entry)| (&**key, entry.as_ref().map(|entry| &entry.value[..]))),
        );
        assert_eq!(
            actual,
            [("b", None), ("c", Some(&b"c"[..])), ("d", Some(b"d")), ("e", Some(b""))]
        );
    }
}
