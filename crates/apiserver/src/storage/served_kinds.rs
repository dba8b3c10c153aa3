//! The kinds that this server serves.

use std::sync::Arc;

use parking_lot::RwLock;
use piecework_api::kinds::KindSet;

#[derive(Default)]
pub(crate) struct ServedKinds {
    current: RwLock<Arc<KindSet>>,
}

impl ServedKinds {
    pub(crate) fn current(&self) -> Arc<KindSet> {
        self.current.read().clone()
    }
}
