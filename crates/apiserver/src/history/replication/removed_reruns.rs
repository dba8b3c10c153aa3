//! Notes removed reruns in the store, so that a server can tell whether its archive lacks one.

use piecework_api::{items::RERUN_OF_ANNOTATION, kinds::Kind, meta};
use piecework_json::Value;
use piecework_store::{Entry, Expect, Op};

use crate::{
    error::ApiResult,
    history::{History, commit, has_code},
    strategy::HistoryRole,
};

/// Followed by `ORIGINAL_UID/RERUN_UID`. The value is the rerun's UID.
const PREFIX: &str = "/history-removed-reruns/";

impl History {
    /// Returns the write to commit with the removal of `object`, if that is a rerun.
    pub(crate) fn prepare_rerun_note(&self, kind: &Kind, object: &Value) -> Option<Op> {
        self.replication.get().filter(|_| self.find_role(kind) == Some(HistoryRole::Job))?;
        let original = object["metadata"]["annotations"][RERUN_OF_ANNOTATION].as_str()?;
        let uid = meta::uid(object);
        let key = format!("{PREFIX}{original}/{uid}").into();
        Some(Op::Put { key, expect: Expect::Anything, value: uid.as_bytes().to_vec().into() })
    }

    /// Fails with 503 if the last state of a removed rerun of this Job has yet to arrive.
    pub(crate) async fn check_reruns(&self, original_uid: &str) -> ApiResult<()> {
        for note in self.list_rerun_notes(&format!("{PREFIX}{original_uid}/")).await? {
            let summary = self.get_summary(&String::from_utf8_lossy(&note.value)).await;
            if !has_code(&summary, 410)
                && !summary.is_ok_and(|summary| summary.revision >= note.mod_revision)
            {
                return self.check_complete().await;
            }
        }
        Ok(())
    }

    /// Removes the notes of reruns that no longer have a record.
    pub(crate) async fn prune_rerun_notes(&self) -> ApiResult<()> {
        let notes = self.list_rerun_notes(PREFIX).await?;
        if !notes.is_empty() {
            self.check_complete().await?;
        }
        for note in notes {
            let summary = self.get_summary(&String::from_utf8_lossy(&note.value)).await;
            if has_code(&summary, 404) || has_code(&summary, 410) {
                commit(&self.storage, Op::Delete { key: note.key, expect: Expect::Anything })
                    .await?;
            }
        }
        Ok(())
    }

    async fn list_rerun_notes(&self, prefix: &str) -> ApiResult<Vec<Entry>> {
        if self.replication.get().is_none() {
            return Ok(Vec::new());
        }
        Ok(self.storage.store.list(prefix, None, 0, None).await?.entries)
    }
}
