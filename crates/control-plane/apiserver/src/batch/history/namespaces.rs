//! Erases the records of removed namespaces.
//!
//! An erasure that does not finish at once is noted under a store key that the API does not serve,
//! and is retried. A missing namespace alone never causes an erasure, because the store may have
//! been replaced or restored from a backup.

use std::sync::Arc;

use piecework_history::Archive;
use piecework_store::{Expect, Op};

use super::{History, commit, executor::Pool};
use crate::error::ApiResult;

const PREFIX: &str = "/history-erasures/";

impl History {
    /// Erases the records of a namespace that is about to be removed, now or later.
    pub(super) async fn request_erasure(self: &Arc<Self>, uid: &str) {
        self.removed_namespaces.lock().await.insert(uid.to_owned());
        let history = self.clone();
        let owned_uid = uid.to_owned();
        self.executor.record(async move { history.erase_namespace(owned_uid).await }).await;
        if !self.removed_namespaces.lock().await.contains(uid) {
            return;
        }
        let key = format!("{PREFIX}{uid}").into();
        let put = Op::Put { key, expect: Expect::Anything, value: "{}".into() };
        if let Err(error) = commit(&self.storage, put).await {
            tracing::warn!(uid, %error, "failed to save the pending erasure of a namespace");
        }
        self.executor.written.notify_one();
    }

    /// Finishes pending erasures, including those of earlier processes and other servers.
    pub(crate) async fn erase_removed_namespaces(&self) -> ApiResult<()> {
        let saved = self.storage.store.list(PREFIX, None, 0, None).await?;
        for entry in saved.entries.iter() {
            self.erase_namespace(entry.key.trim_start_matches(PREFIX).to_owned()).await?;
            let expect = Expect::Revision(entry.mod_revision);
            commit(&self.storage, Op::Delete { key: entry.key.clone(), expect }).await?;
        }
        let unsaved = self.removed_namespaces.lock().await.clone();
        for uid in unsaved {
            self.erase_namespace(uid).await?;
        }
        Ok(())
    }

    async fn erase_namespace(&self, uid: String) -> ApiResult<()> {
        let purge = move |archive: &Archive| archive.purge_namespace(&uid).map(|()| uid);
        let uid = self.executor.run(Pool::Maintenance, purge).await?;
        self.removed_namespaces.lock().await.remove(&uid);
        Ok(())
    }
}
