//! In-process locks for sandboxes and containers. Unreferenced locks are dropped.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::RwLock;

/// Locks by ID. A sandbox is read-locked to start containers and write-locked to create or remove
/// it. A container is write-locked to start it.
#[derive(Default)]
pub struct Locks(Mutex<BTreeMap<String, Arc<RwLock<()>>>>);

impl Locks {
    /// Returns a sandbox's lock.
    pub fn sandbox(&self, id: &str) -> Arc<RwLock<()>> {
        self.get(format!("sandbox/{id}"))
    }

    /// Returns a container's lock.
    pub fn container(&self, id: &str) -> Arc<RwLock<()>> {
        self.get(format!("container/{id}"))
    }

    fn get(&self, key: String) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(key).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_lock_while_referenced() {
        let locks = Locks::default();
        let first = locks.sandbox("a");
        assert!(Arc::ptr_eq(&first, &locks.sandbox("a")));
        assert!(!Arc::ptr_eq(&first, &locks.container("a")));
        drop(first);
        let _other = locks.sandbox("b");
        assert_eq!(locks.0.lock().len(), 1);
    }
}
