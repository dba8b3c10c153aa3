//! Background cleanup of removed sandboxes.
//!
//! Removal renames the sandbox into the trash directory and adds it to a bounded queue. After a
//! crash, the next start cleans up that directory.

use std::{
    collections::VecDeque,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use piecework_fs::remove_tree;

use super::sandbox::HostContext;
use crate::{
    Error,
    error::Context as _,
    linux::{RuntimeState, containers, sandbox},
    state::{
        directories::CONTAINERS,
        records::{self, list_names},
        tmpfs,
    },
};

/// The queue length at which removals block.
const MAX_QUEUED: usize = 256;
/// The initial retry delay, doubled after each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Retries span about an hour. After that, the address and layers stay in use until the next start.
const MAX_RETRIES: u32 = 12;

/// A removed sandbox that awaits cleanup.
struct TrashEntry {
    id: String,
    directory: PathBuf,
    address: Option<Ipv4Addr>,
    /// A new sandbox has the same ID and now owns the cgroup.
    id_in_use: bool,
    retries: u32,
}

/// The cleanup queue. A single worker runs while it is not empty.
#[derive(Default)]
pub struct Trash {
    state: Mutex<TrashState>,
    /// Notified after each entry.
    cleared: Condvar,
}

#[derive(Default)]
struct TrashState {
    queue: VecDeque<TrashEntry>,
    /// Entries that wait for a retry.
    deferred: Vec<TrashEntry>,
    /// The ID being cleaned up.
    current: Option<String>,
    /// A worker was spawned, though it may not have a thread yet.
    has_worker: bool,
}

impl Trash {
    fn wait_while(
        &self,
        condition: impl FnMut(&mut TrashState) -> bool,
    ) -> MutexGuard<'_, TrashState> {
        let mut state = self.state.lock();
        self.cleared.wait_while(&mut state, condition);
        state
    }

    /// Blocks until no earlier sandbox with this ID is queued or being cleaned up, because the
    /// cgroup path would be the same.
    pub fn wait_for_id(&self, id: &str) {
        let mut state = self.wait_while(|state| {
            state.current.as_deref() == Some(id) || state.queue.iter().any(|entry| entry.id == id)
        });
        state
            .deferred
            .iter_mut()
            .filter(|entry| entry.id == id)
            .for_each(|entry| entry.id_in_use = true);
    }
}

impl RuntimeState {
    /// Queues a sandbox without processes for cleanup. Blocks only if the queue is full.
    pub(crate) fn move_to_trash(
        self: &Arc<Self>,
        id: &str,
        directory: &Path,
        address: Option<Ipv4Addr>,
    ) -> Result<(), Error> {
        let destination = rename_into_trash(&self.directories.trash(), id, directory)?;
        // Wait only for a running worker. Waiters could otherwise occupy every pool thread and
        // deadlock.
        let state = self
            .trash
            .wait_while(|state| state.current.is_some() && state.queue.len() >= MAX_QUEUED);
        self.enqueue(
            state,
            TrashEntry {
                id: id.to_owned(),
                directory: destination,
                address,
                id_in_use: false,
                retries: 0,
            },
        );
        Ok(())
    }

    fn enqueue(self: &Arc<Self>, mut state: MutexGuard<'_, TrashState>, entry: TrashEntry) {
        state.queue.push_back(entry);
        let idle = !std::mem::replace(&mut state.has_worker, true);
        drop(state);
        if idle {
            let shared = self.clone();
            // Callers run in a task or on the blocking pool, so a Tokio runtime is available.
            tokio::task::spawn_blocking(move || shared.run_cleanup());
        }
    }

    /// Retries later, since the cause may be fd exhaustion or a process that is slow to exit.
    fn schedule_retry(self: &Arc<Self>, mut entry: TrashEntry) {
        // If the record is gone, the address was released and may belong to another Pod.
        entry.address = entry.address.filter(|_| entry.directory.join(records::SANDBOX).exists());
        let shared = Arc::downgrade(self);
        let directory = entry.directory.clone();
        let delay = RETRY_DELAY * (1 << entry.retries);
        entry.retries += 1;
        self.trash.state.lock().deferred.push(entry);
        let retry_at = tokio::time::Instant::now() + delay;
        tokio::spawn(async move {
            tokio::time::sleep_until(retry_at).await;
            let Some(shared) = shared.upgrade() else { return };
            let mut state = shared.trash.state.lock();
            if let Some(index) =
                state.deferred.iter().position(|entry| entry.directory == directory)
            {
                let entry = state.deferred.swap_remove(index);
                shared.enqueue(state, entry);
            }
        });
    }

    /// Drains the queue.
    fn run_cleanup(self: &Arc<Self>) {
        loop {
            let mut state = self.trash.state.lock();
            state.current = None;
            let next = state.queue.pop_front();
            match &next {
                Some(entry) => state.current = Some(entry.id.clone()),
                None => state.has_worker = false,
            }
            drop(state);
            self.trash.cleared.notify_all();
            let Some(entry) = next else {
                if let Err(error) = tmpfs::close_empty(&self.directories, &self.intents) {
                    tracing::warn!(
                        %error,
                        "failed to unmount the state tmpfs; it remains until the next start"
                    );
                }
                return;
            };
            match clean_up(self.host(), &entry) {
                Ok(()) => {}
                Err(error) if entry.retries < MAX_RETRIES && entry.directory.exists() => {
                    tracing::warn!(
                        sandbox = entry.id,
                        %error,
                        "failed to clean up a removed sandbox; will retry"
                    );
                    self.schedule_retry(entry);
                }
                Err(error) => {
                    tracing::warn!(
                        sandbox = entry.id,
                        %error,
                        "failed to clean up a removed sandbox; will retry at the next start"
                    )
                }
            }
        }
    }

    /// Blocks until every queued entry is cleaned up or deferred.
    pub(crate) fn wait_for_cleanup(&self) {
        drop(self.trash.wait_while(|state| state.has_worker));
    }
}

/// Cleans up the trash left by a previous run. `is_live` reports whether an ID is in use again.
///
/// # Errors
///
/// Fails if the directory cannot be listed. Cleanup failures are only logged.
pub fn recover(host: HostContext<'_>, is_live: impl Fn(&str) -> bool) -> Result<(), Error> {
    let trash = host.directories.trash();
    for name in list_names(&trash)? {
        let id = name.rsplit_once('.').map_or(name.as_str(), |(id, _)| id).to_owned();
        let id_in_use = is_live(&id);
        // This process never reserved the address, so there is none to release.
        if let Err(error) = clean_up(
            host,
            &TrashEntry { id, directory: trash.join(&name), address: None, id_in_use, retries: 0 },
        ) {
            tracing::warn!(
                name,
                %error,
                "failed to clean up a removed sandbox; will retry at the next start"
            );
        }
    }
    Ok(())
}

fn clean_up(host: HostContext<'_>, entry: &TrashEntry) -> Result<(), Error> {
    // Wait for shims that have recorded an exit but are still cleaning up.
    containers::terminate_all(host, &entry.directory, !entry.id_in_use)?;
    if entry.id_in_use {
        // Keep the intent of a live container with the same ID. The old rootfs is swept at the next
        // start.
        for id in list_names(&host.directories.containers(&entry.id)?)? {
            let earlier = entry.directory.join(CONTAINERS).join(id);
            if earlier.exists() {
                remove_tree(&earlier).context(|| format!("delete {}", earlier.display()))?;
            }
        }
        sandbox::discard(host, &entry.directory, entry.address)
    } else {
        sandbox::tear_down(host, &entry.id, &entry.directory, entry.address)
    }
}

/// Renames a sandbox into the trash. Its namespace pins move with it.
fn rename_into_trash(trash: &Path, id: &str, directory: &Path) -> Result<PathBuf, Error> {
    let mut number = 0u32;
    loop {
        let destination = trash.join(format!("{id}.{number}"));
        // Names collide only after a failed cleanup.
        if destination.exists() {
            number += 1;
            continue;
        }
        return fs::rename(directory, &destination)
            .map(|()| destination)
            .context(|| format!("move {} to the trash", directory.display()));
    }
}
