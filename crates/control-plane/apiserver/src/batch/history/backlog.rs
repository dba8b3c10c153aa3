//! Retries failed recordings of objects that may no longer be in the store (spec/history.md 5).

use std::{collections::VecDeque, sync::Arc};

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_api::meta;
use piecework_batch_api::history::AttemptEntry;
use piecework_history::{AttemptSource, Fence, Origin};
use piecework_json::Value;
use piecework_store::Revision;
use serde::Serialize;

use super::{History, is_transient, iter_array};
use crate::error::ApiResult;

/// The most recordings in the backlog. Further ones are lost, and readers are told.
pub const MAX_BACKLOG_ENTRIES: usize = 10_000;
/// The same limit for their size as JSON, in bytes.
pub const MAX_BACKLOG_BYTES: usize = 32 << 20;

/// A write to the archive that can be repeated later.
#[derive(Serialize)]
pub(super) enum Recording {
    /// A Job that has finished or is about to be removed.
    Job(Value),
    Removal {
        job: Value,
        revision: Revision,
        time: Timestamp,
    },
    /// Attempts that were derived from a Pod's status.
    Attempts {
        namespace: String,
        job_name: String,
        job_uid: String,
        entries: Vec<AttemptEntry>,
    },
    /// An input ConfigMap.
    Input(Value),
}

impl Recording {
    fn namespace(&self) -> &str {
        match self {
            Self::Job(object) | Self::Removal { job: object, .. } | Self::Input(object) => {
                meta::namespace(object)
            }
            Self::Attempts { namespace, .. } => namespace,
        }
    }

    fn job(&self) -> Option<&Value> {
        match self {
            Self::Job(job) | Self::Removal { job, .. } => Some(job),
            Self::Attempts { .. } | Self::Input(_) => None,
        }
    }

    fn depends_on(&self, other: &Recording) -> bool {
        self.job().is_none() && other.job().is_some_and(|job| self.belongs_to(meta::uid(job)))
    }

    fn belongs_to(&self, uid: &str) -> bool {
        match self {
            Self::Job(job) | Self::Removal { job, .. } => meta::uid(job) == uid,
            Self::Attempts { job_uid, .. } => job_uid == uid,
            Self::Input(object) => {
                iter_array(&object["metadata"]["ownerReferences"]).any(|owner| owner["uid"] == uid)
            }
        }
    }
}

struct BacklogEntry {
    recording: Recording,
    /// Keeps the recording out of a later namespace with the same name.
    origin: Origin,
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Arc<BacklogEntry>>,
    bytes: usize,
}

/// The recordings that wait for the archive to recover.
#[derive(Default)]
pub(crate) struct Backlog {
    queue: Mutex<Queue>,
    /// Held by the task that retries entries.
    consumer: tokio::sync::Mutex<()>,
}

impl Backlog {
    /// Returns whether anything waits to be added to the record with this UID.
    pub(crate) fn affects(&self, job_uid: &str) -> bool {
        self.any(|recording| recording.belongs_to(job_uid))
    }

    /// Returns whether the Job with this name or UID waits to be recorded.
    pub(crate) fn contains_job(&self, namespace: &str, reference: &str) -> bool {
        let matches = |job: &Value| {
            meta::namespace(job) == namespace
                && [meta::name(job), meta::uid(job)].contains(&reference)
        };
        self.any(|recording| recording.job().is_some_and(matches))
    }

    pub(super) fn count(&self) -> usize {
        self.queue.lock().entries.len()
    }

    fn contains_owner(&self, recording: &Recording) -> bool {
        self.any(|other| recording.depends_on(other))
    }

    /// Returns the first entry, or the Job that must be recorded before it, with its position.
    fn find_next(&self) -> Option<(usize, Arc<BacklogEntry>)> {
        let queue = self.queue.lock();
        let first = &queue.entries.front()?.recording;
        let position = queue.entries.iter().position(|other| first.depends_on(&other.recording));
        let position = position.unwrap_or(0);
        Some((position, queue.entries[position].clone()))
    }

    fn any(&self, matches: impl Fn(&Recording) -> bool) -> bool {
        self.queue.lock().entries.iter().any(|entry| matches(&entry.recording))
    }

    /// Appends a recording, or returns false if it does not fit.
    fn push(&self, recording: Recording, origin: Origin) -> bool {
        let bytes = serde_json::to_vec(&recording).map_or(0, |json| json.len());
        let mut queue = self.queue.lock();
        let fits =
            queue.entries.len() < MAX_BACKLOG_ENTRIES && queue.bytes + bytes <= MAX_BACKLOG_BYTES;
        if fits {
            queue.bytes += bytes;
            queue.entries.push_back(Arc::new(BacklogEntry { recording, origin, bytes }));
        }
        fits
    }

    fn remove(&self, position: usize) {
        let mut queue = self.queue.lock();
        queue.bytes -= queue.entries.remove(position).map_or(0, |entry| entry.bytes);
    }
}

impl History {
    /// Writes `recording` to the archive. It goes to the backlog if the write fails, or if its Job
    /// is itself waiting in the backlog.
    pub(super) async fn record_or_defer(&self, recording: Recording) -> ApiResult<()> {
        let origin = self.resolve_origin(recording.namespace()).await;
        if is_transient(&origin) {
            self.executor.note_loss();
        }
        let origin = origin?;
        let is_early = self.backlog.contains_owner(&recording);
        let result = if is_early { Ok(()) } else { self.apply_recording(&recording).await };
        if is_early || is_transient(&result) {
            if !self.backlog.push(recording, origin) {
                self.executor.note_loss();
            }
            self.executor.written.notify_one();
        }
        result
    }

    /// Retries the backlog until an entry fails. Cancel safe.
    pub(super) async fn retry_backlog(&self) -> ApiResult<()> {
        let _consumer = self.backlog.consumer.lock().await;
        while let Some((position, entry)) = self.backlog.find_next() {
            let result = match self.resolve_origin(entry.recording.namespace()).await {
                Ok(origin) if origin == entry.origin => {
                    self.apply_recording(&entry.recording).await
                }
                other => other.map(drop),
            };
            if is_transient(&result) {
                // The next pass starts with another entry, in case only this one fails.
                self.backlog.queue.lock().entries.rotate_left(position + 1);
                return result;
            }
            self.backlog.remove(position);
        }
        Ok(())
    }

    async fn apply_recording(&self, recording: &Recording) -> ApiResult<()> {
        match recording {
            Recording::Job(job) => self.record_job(job).await,
            Recording::Removal { job, revision, time } => {
                self.record_removal(job, *revision, *time).await
            }
            Recording::Attempts { namespace, job_name, job_uid, entries } => {
                let entries = entries.clone();
                let source = AttemptSource::PodStatus;
                let fence = Fence::default();
                self.record_attempts(namespace, job_uid, entries, source, Some(job_name), fence)
                    .await
            }
            Recording::Input(config_map) => self.record_owned_input(config_map).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_bounded_by_size() {
        let backlog = Backlog::default();
        let large = Value::from("x".repeat(MAX_BACKLOG_BYTES / 2));
        let push = || backlog.push(Recording::Input(large.clone()), Origin::Local(String::new()));
        assert_eq!([push(), push()], [true, false]);
        backlog.remove(0);
        assert!(push());
    }
}
