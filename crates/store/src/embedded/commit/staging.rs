//! Checks transactions against the present and turns them into recorded changes, before anything is written or shown.
//!
//! In: the memory as published, plus what earlier transactions of the same group staged. Out: one outcome per transaction, and the group's
//! changes.
//! Never: I/O; a change to the memory itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::Error;
use crate::memory::Memory;
use crate::model::{Change, Committed, Entry, Op, Revision, Transaction, refuse_duplicates};
use crate::record::{Recorded, Stored};

/// The outcome of a group: `changes` in order, and the counters after it.
#[derive(Debug)]
pub(super) struct Staged {
    pub changes: Vec<Recorded>,
    pub revision: Revision,
    pub next_row: i64,
}

#[derive(Debug)]
pub(super) struct Staging<'a> {
    memory: &'a Memory,
    /// Keys that this group touched already; None: deleted.
    touched: BTreeMap<Arc<str>, Option<Stored>>,
    staged: Staged,
}

impl<'a> Staging<'a> {
    pub(super) fn new(memory: &'a Memory, next_row: i64) -> Self {
        Staging { memory, touched: BTreeMap::new(), staged: Staged { changes: Vec::new(), revision: memory.newest(), next_row } }
    }

    pub(super) fn finish(self) -> Staged {
        self.staged
    }

    fn present(&self, key: &str) -> Option<&Stored> {
        match self.touched.get(key) {
            Some(staged) => staged.as_ref(),
            None => self.memory.stored(key),
        }
    }

    /// All or nothing: on an error nothing of the transaction is staged.
    pub(super) fn apply(&mut self, transaction: &Transaction) -> Result<Committed, Error> {
        let present: Vec<Option<Stored>> = transaction.ops.iter().map(|op| self.present(op.key()).cloned()).collect();
        let ops = || transaction.ops.iter().zip(present.iter().map(Option::as_ref));
        refuse_duplicates(&transaction.ops)?;
        ops().try_for_each(|(op, present)| check(op, present))?;
        if !ops().any(|(op, present)| changes(op, present)) {
            let newest = present.iter().flatten().map(|stored| stored.entry.mod_revision).max();
            return Ok(Committed { revision: newest.unwrap_or(self.staged.revision) });
        }
        let revision = self.staged.revision + 1;
        for (op, previous) in transaction.ops.iter().zip(present) {
            self.record(op, previous, revision);
        }
        self.staged.revision = revision;
        Ok(Committed { revision })
    }

    fn record(&mut self, op: &Op, previous: Option<Stored>, revision: Revision) {
        // One shared copy of the key for all its revisions.
        let key = previous.as_ref().map_or_else(|| op.key().clone(), |stored| stored.entry.key.clone());
        let row = self.staged.next_row;
        let entry = match op {
            Op::Put { value, .. } => Some(Entry {
                key: key.clone(),
                value: value.clone(),
                create_revision: previous.as_ref().map_or(revision, |stored| stored.entry.create_revision),
                mod_revision: revision,
            }),
            Op::Delete { .. } if previous.is_none() => return,
            Op::Delete { .. } => None,
            Op::Check { .. } => return,
        };
        self.staged.next_row += 1;
        self.touched.insert(key.clone(), entry.clone().map(|entry| Stored { entry, row }));
        let previous_row = previous.as_ref().map(|stored| stored.row);
        self.staged.changes.push(Recorded {
            change: Change { key, revision, entry, previous: previous.map(|stored| stored.entry) },
            row,
            previous_row,
        });
    }
}

fn check(op: &Op, present: Option<&Stored>) -> Result<(), Error> {
    let present = present.map(|stored| &stored.entry);
    if op.expect().is_met_by(present) { Ok(()) } else { Err(Error::Conflict { key: op.key().clone(), actual: present.cloned() }) }
}

fn changes(op: &Op, present: Option<&Stored>) -> bool {
    match op {
        Op::Put { value, .. } => present.is_none_or(|stored| stored.entry.value != *value),
        Op::Delete { .. } => present.is_some(),
        Op::Check { .. } => false,
    }
}
