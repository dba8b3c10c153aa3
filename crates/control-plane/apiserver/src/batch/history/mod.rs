//! Connects the API server to the history archive (spec/history.md).
//!
//! An archive that fails or hangs never fails a write to the store, and delays writes at most once
//! by [`executor::RECORD_TIMEOUT`] until it responds again.

mod backlog;
mod changed_jobs;
pub(crate) mod claim;
pub(crate) mod executor;
mod hooks;
mod inputs;
pub(crate) mod jobs;
mod late_reports;
mod maintenance;
mod namespaces;
pub(crate) mod pods;
mod stopped;
mod unreported;
mod usage;

use std::{collections::BTreeSet, sync::Arc};

use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_history::{Archive, Origin, Scope};
use piecework_json::Value;
use piecework_store::{Op, Revision, Transaction};
use tokio::sync::{Mutex, RwLock, broadcast};

use self::{backlog::Backlog, changed_jobs::ChangedJobs, executor::ArchiveExecutor};
use crate::{
    error::{ApiError, ApiResult},
    identity::{Identity, is_superuser},
    storage::{Storage, lookup},
};

/// How many notifications are buffered for a watch of items. One that falls further behind reads
/// its Job again, whether or not that has changed.
const ITEM_CHANGE_BACKLOG: usize = 1024;

/// The role of a server among the processes that share an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryMode {
    /// A long-lived server. Only administrators see the records of temporary servers.
    Server,
    /// The server of one `piecework run`. It writes local records and sees all records.
    Temporary,
    /// Serves all records while no server runs. It records no Jobs and applies no retention.
    Offline,
}

/// How far the archive has caught up with the store.
#[derive(Default)]
struct CatchUpState {
    /// All Jobs are recorded up to this revision, while the other fields remain current.
    revision: Revision,
    /// The number of failed archive calls.
    failures: u64,
    /// The archive's warnings about lost data. They change when it discards damaged data, which can
    /// happen without any call failing.
    notices: [Option<String>; 2],
    /// The Jobs that have changed since `revision`, and whose records may be outdated.
    changed: ChangedJobs,
}

/// Keeps an archive up to date with the store.
pub(crate) struct History {
    pub(crate) executor: Arc<ArchiveExecutor>,
    pub(crate) backlog: Backlog,
    /// Each report holds a read lock from the check of its Pod until it is stored. Taking the write
    /// lock therefore waits for all reports in progress.
    pub(crate) reports: RwLock<()>,
    /// The UIDs of Jobs whose items may have changed.
    pub(crate) item_changes: broadcast::Sender<String>,
    storage: Arc<Storage>,
    mode: HistoryMode,
    /// Identifies the records of a temporary server.
    run_id: String,
    caught_up: Mutex<CatchUpState>,
    /// The UIDs of removed namespaces whose records have not been erased yet.
    removed_namespaces: Mutex<BTreeSet<String>>,
    /// Held by the task that moves pending charges to the archive.
    charge_consumer: Mutex<()>,
    started_at: jiff::Timestamp,
}

impl History {
    pub(crate) fn new(
        archive: Arc<Archive>,
        mode: HistoryMode,
        storage: Arc<Storage>,
        run_id: String,
    ) -> Self {
        History {
            executor: Arc::new(ArchiveExecutor::new(archive, storage.clock.clone())),
            started_at: storage.now(),
            storage,
            mode,
            run_id,
            backlog: Backlog::default(),
            reports: RwLock::default(),
            item_changes: broadcast::Sender::new(ITEM_CHANGE_BACKLOG),
            caught_up: Mutex::default(),
            removed_namespaces: Mutex::default(),
            charge_consumer: Mutex::default(),
        }
    }

    /// Returns the records that `caller` can see in a namespace, or in all.
    pub(crate) async fn resolve_scope(
        &self,
        caller: &Identity,
        namespace: Option<&str>,
    ) -> ApiResult<Scope> {
        // Otherwise the ServiceAccounts of a `piecework run` could read the server's records.
        let is_admin = is_superuser(caller);
        let namespace_uids = if is_admin && self.mode != HistoryMode::Server {
            None
        } else {
            Some(self.list_namespace_uids(namespace).await?)
        };
        Ok(Scope { namespace: namespace.map(str::to_owned), namespace_uids, local: is_admin })
    }

    /// Makes all earlier writes to the archive durable.
    pub(crate) async fn sync(&self) -> ApiResult<()> {
        self.executor.run(executor::Pool::Sync, Archive::sync).await
    }

    /// Wakes the watches of a Job's items.
    pub(crate) fn announce_change(&self, job_uid: &str) {
        // Sending fails only if nobody is watching.
        let _ = self.item_changes.send(job_uid.to_owned());
    }

    /// Fails with 503 if the archive may lack something that this server has accepted.
    pub(crate) fn check_complete(&self) -> ApiResult<()> {
        if self.executor.is_behind() || self.backlog.count() > 0 {
            return Err(Status::unavailable("some Jobs have not reached the history yet").into());
        }
        Ok(())
    }

    async fn list_namespace_uids(&self, name: Option<&str>) -> ApiResult<Vec<String>> {
        let namespaces = match name {
            Some(name) => {
                let kind = find_kind("v1", "Namespace")?;
                Vec::from_iter(lookup::find(&self.storage, kind, None, name).await?)
            }
            None => lookup::list_objects(&self.storage, "v1", "Namespace", None).await?,
        };
        Ok(namespaces.iter().map(|namespace| meta::uid(&namespace.object).to_owned()).collect())
    }

    /// Returns the origin of the records that this server writes in `namespace`, or fails with 410
    /// if it writes none.
    pub(crate) async fn resolve_origin(&self, namespace: &str) -> ApiResult<Origin> {
        let origin = match self.mode {
            HistoryMode::Server => {
                self.list_namespace_uids(Some(namespace)).await?.pop().map(Origin::Namespace)
            }
            HistoryMode::Temporary => Some(Origin::Local(self.run_id.clone())),
            HistoryMode::Offline => None,
        };
        origin.ok_or_else(|| build_gone_error(format!("namespace {namespace:?} keeps no history")))
    }

    /// Returns the Job with this name, if it exists.
    async fn find_job(&self, namespace: &str, name: &str) -> ApiResult<Option<Value>> {
        let kind = find_kind("batch/v1", "Job")?;
        let job = lookup::find(&self.storage, kind, Some(namespace), name).await?;
        Ok(job.map(|job| job.object.clone()))
    }
}

/// Returns the UID of `kube-system`, which identifies a store even after it is reopened.
pub(crate) async fn find_store_id(storage: &Arc<Storage>) -> Option<String> {
    let kind = find_kind("v1", "Namespace").ok()?;
    let namespace = lookup::find(storage, kind, None, "kube-system").await.ok()??;
    Some(meta::uid(&namespace.object).to_owned())
}

/// Builds the 410 error that tells an agent not to retry a report.
pub(crate) fn build_gone_error(message: String) -> ApiError {
    Status::failure(410, "Gone", message).into()
}

fn has_code<T>(result: &ApiResult<T>, code: u16) -> bool {
    matches!(result, Err(ApiError::Status(status)) if status.code == code)
}

fn is_transient<T>(result: &ApiResult<T>) -> bool {
    matches!(result, Err(ApiError::Status(status)) if status.code >= 500)
}

async fn commit(storage: &Storage, op: Op) -> ApiResult<()> {
    storage.store.commit(Transaction { ops: vec![op], relaxed: false }).await?;
    Ok(())
}

fn find_kind(api_version: &str, name: &str) -> ApiResult<&'static Kind> {
    kinds::by_kind(api_version, name)
        .ok_or_else(|| Status::internal(format!("the kind {name} is not served")).into())
}

fn iter_array(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn parse_time(time: &Value) -> Option<jiff::Timestamp> {
    time.as_str()?.parse().ok()
}

/// Returns the condition of a Job or Pod that has this type and status.
fn find_condition<'a>(object: &'a Value, type_: &str, status: &str) -> Option<&'a Value> {
    iter_array(&object["status"]["conditions"])
        .find(|condition| condition["type"] == type_ && condition["status"] == status)
}
