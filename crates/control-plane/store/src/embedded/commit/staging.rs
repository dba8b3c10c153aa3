//! Checks the preconditions of a group's transactions and turns them into changes.
//!
//! Each transaction sees the published state plus the changes staged before it. Staging performs no
//! I/O and publishes nothing.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    cache::Cache,
    error::Error,
    model::{Change, Committed, Entry, Op, Revision, Transaction},
    record::{RecordedChange, StoredEntry},
    store::reject_duplicate_keys,
};

/// The outcome of a group: `changes` in order, and the counters after it.
#[derive(Debug)]
pub(super) struct StagedGroup {
    pub changes: Vec<RecordedChange>,
    pub revision: Revision,
    pub next_row: i64,
}

#[derive(Debug)]
pub(super) struct GroupStager<'a> {
    cache: &'a Cache,
    /// Keys already modified by this group. `None` means deleted.
    touched: BTreeMap<Arc<str>, Option<StoredEntry>>,
    staged: StagedGroup,
}

impl<'a> GroupStager<'a> {
    pub(super) fn new(cache: &'a Cache, next_row: i64) -> Self {
        GroupStager {
            cache,
            touched: BTreeMap::new(),
            staged: StagedGroup {
                changes: Vec::new(),
                revision: cache.latest_revision(),
                next_row,
            },
        }
    }

    pub(super) fn finish(self) -> StagedGroup {
        self.staged
    }

    fn current(&self, key: &str) -> Option<&StoredEntry> {
        match self.touched.get(key) {
            Some(staged) => staged.as_ref(),
            None => self.cache.stored_entry(key),
        }
    }

    /// Stages a transaction atomically. On error, nothing is staged.
    pub(super) fn apply(&mut self, transaction: &Transaction) -> Result<Committed, Error> {
        let current: Vec<Option<StoredEntry>> =
            transaction.ops.iter().map(|op| self.current(op.key()).cloned()).collect();
        let ops = || transaction.ops.iter().zip(current.iter().map(Option::as_ref));
        reject_duplicate_keys(&transaction.ops)?;
        ops().try_for_each(|(op, current)| check_precondition(op, current))?;
        if !ops().any(|(op, current)| has_effect(op, current)) {
            let newest = current.iter().flatten().map(|stored| stored.entry.mod_revision).max();
            return Ok(Committed { revision: newest.unwrap_or(self.staged.revision) });
        }
        let revision = self.staged.revision + 1;
        for (op, previous) in transaction.ops.iter().zip(current) {
            self.record(op, previous, revision);
        }
        self.staged.revision = revision;
        Ok(Committed { revision })
    }

    fn record(&mut self, op: &Op, previous: Option<StoredEntry>, revision: Revision) {
        // One shared copy of the key for all its revisions.
        let key =
            previous.as_ref().map_or_else(|| op.key().clone(), |stored| stored.entry.key.clone());
        let row = self.staged.next_row;
        let entry = match op {
            Op::Put { value, .. } => Some(Entry {
                key: key.clone(),
                value: value.clone(),
                create_revision: previous
                    .as_ref()
                    .map_or(revision, |stored| stored.entry.create_revision),
                mod_revision: revision,
            }),
            Op::Delete { .. } if previous.is_none() => return,
            Op::Delete { .. } => None,
            Op::Check { .. } => return,
        };
        self.staged.next_row += 1;
        self.touched.insert(key.clone(), entry.clone().map(|entry| StoredEntry { entry, row }));
        let previous_row = previous.as_ref().map(|stored| stored.row);
        self.staged.changes.push(RecordedChange {
            change: Change { key, revision, entry, previous: previous.map(|stored| stored.entry) },
            row,
            previous_row,
        });
    }
}

fn check_precondition(op: &Op, current: Option<&StoredEntry>) -> Result<(), Error> {
    let current = current.map(|stored| &stored.entry);
    if op.expect().is_met_by(current) {
        Ok(())
    } else {
        Err(Error::Conflict { key: op.key().clone(), actual: current.cloned() })
    }
}

fn has_effect(op: &Op, current: Option<&StoredEntry>) -> bool {
    match op {
        Op::Put { value, .. } => current.is_none_or(|stored| stored.entry.value != *value),
        Op::Delete { .. } => current.is_some(),
        Op::Check { .. } => false,
    }
}
