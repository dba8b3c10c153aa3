//! What the items really did, which statuses, records and readers are compared with.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// One run of an item.
#[derive(Clone, Default)]
pub struct Execution {
    pub pod_uid: String,
    pub index: u32,
    /// Starts with a line that no other execution prints.
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    /// Whether it has exited with 0.
    pub has_succeeded: bool,
}

/// The executions on all hosts, by Pod UID and index. Clones share them.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<BTreeMap<(String, i64), Execution>>>);

impl Ledger {
    /// Adds an execution, or replaces its earlier state.
    pub fn record(&self, execution: &Execution) {
        let key = (execution.pod_uid.clone(), execution.index.into());
        self.0.lock().insert(key, execution.clone());
    }

    /// Returns whether the item has exited with 0 in this Pod.
    pub fn has_succeeded(&self, pod_uid: &str, index: i64) -> bool {
        self.0.lock().get(&(pod_uid.to_owned(), index)).is_some_and(|run| run.has_succeeded)
    }

    /// Returns all executions that have started.
    pub fn list(&self) -> Vec<Execution> {
        self.0.lock().values().cloned().collect()
    }
}
