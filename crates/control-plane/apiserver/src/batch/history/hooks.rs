//! The points at which the registry updates the history. It does not call them for a dry run.

use std::sync::Arc;

use piecework_api::{kinds::Kind, meta};
use piecework_batch_api::job_record::find_outcome;
use piecework_json::Value;
use piecework_store::{Entry, Revision};

use super::{
    History, HistoryMode, backlog::Recording, executor::Pool, inputs, pods, unreported::PodEvent,
};
use crate::{
    storage::keys,
    strategy::{HistoryRole, KindStrategy},
};

impl History {
    pub(super) fn find_role(&self, kind: &Kind) -> Option<HistoryRole> {
        KindStrategy::for_kind(kind).history.filter(|_| self.mode != HistoryMode::Offline)
    }

    /// Called after an object was stored. `old` is `None` for a new one.
    pub(crate) async fn observe_write(
        self: &Arc<Self>,
        kind: &Kind,
        old: Option<&Value>,
        new: &Value,
    ) {
        let Some(role) = self.find_role(kind) else { return };
        let starts_deletion = meta::is_deleting(new) && !old.is_some_and(meta::is_deleting);
        let is_relevant = match role {
            HistoryRole::Job => {
                old.is_none_or(|old| {
                    let has_changed = |field: &str| old["status"][field] != new["status"][field];
                    // Other processes see the progress of a temporary server only in the archive.
                    find_outcome(old) != find_outcome(new)
                        || (self.mode == HistoryMode::Temporary
                            && (has_changed("succeeded") || has_changed("failed")))
                })
            }
            // The agent is about to overwrite the reason why a container is waiting.
            HistoryRole::Pod => starts_deletion,
            HistoryRole::Input => true,
            HistoryRole::Namespace => false,
        };
        if is_relevant {
            self.record_object(role, new.clone(), PodEvent::DeletionStarted).await;
        }
        if role == HistoryRole::Job
            && old.is_some_and(|old| {
                old["status"]["failedIndexes"] != new["status"]["failedIndexes"]
                    || find_outcome(old) != find_outcome(new)
            })
        {
            self.announce_change(meta::uid(new));
        }
    }

    /// Called before `entry` is removed. The removal can still fail.
    pub(crate) async fn prepare_removal(self: &Arc<Self>, kind: &Kind, entry: &Entry) {
        let Some(role) = self.find_role(kind) else { return };
        let object = match self.storage.cache.get_cached(kind, entry) {
            Some(cached) => Some(cached.object.clone()),
            None if role == HistoryRole::Pod => pods::decode_partial(entry),
            None => keys::decode(kind, entry).ok(),
        };
        if let Some(object) = object {
            self.record_object(role, object, PodEvent::Removed).await;
        }
    }

    /// Called after `entry` was removed at `revision`.
    pub(crate) async fn observe_removal(
        self: &Arc<Self>,
        kind: &Kind,
        entry: &Entry,
        revision: Revision,
    ) {
        if self.find_role(kind) == Some(HistoryRole::Job)
            && let Ok(job) = self.storage.cache.peek(kind, entry)
        {
            let history = self.clone();
            let uid = meta::uid(&job).to_owned();
            let removal = Recording::Removal { job, revision, time: self.storage.now() };
            self.executor
                .record(Box::pin(async move { history.record_or_defer(removal).await }))
                .await;
            self.announce_change(&uid);
        }
    }

    async fn record_object(self: &Arc<Self>, role: HistoryRole, object: Value, event: PodEvent) {
        let is_recorded = match role {
            HistoryRole::Job => true,
            HistoryRole::Pod => pods::find_owner(&object).is_some(),
            HistoryRole::Input => inputs::is_input(&object),
            HistoryRole::Namespace => self.mode == HistoryMode::Server,
        };
        if !is_recorded {
            return;
        }
        if role == HistoryRole::Namespace {
            return Box::pin(self.request_erasure(meta::uid(&object))).await;
        }
        let history = self.clone();
        // Boxed to keep the futures of all other writes small.
        let recording = Box::pin(async move {
            match role {
                HistoryRole::Job if matches!(event, PodEvent::Removed) => {
                    // The removal is durable, so the record must be too.
                    history.record_or_defer(Recording::Job(object)).await?;
                    history.executor.run(Pool::Maintenance, |archive| archive.sync()).await
                }
                // Retry with this version of the Job. In a later one, it may be impossible to tell
                // that the Job finished before its deletion began.
                HistoryRole::Job if find_outcome(&object).1.is_some() => {
                    history.record_or_defer(Recording::Job(object)).await
                }
                HistoryRole::Job => history.record_job(&object).await,
                HistoryRole::Pod => history.record_pod(&object, event).await,
                HistoryRole::Input => history.record_or_defer(Recording::Input(object)).await,
                HistoryRole::Namespace => Ok(()),
            }
        });
        self.executor.record(recording).await;
    }
}
