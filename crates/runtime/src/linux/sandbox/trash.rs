//! Removed sandboxes whose remains are still to be cleared away: nobody has to wait for that.
//!
//! In: sandboxes without processes, moved aside by one rename. Out: nothing left of them, and their addresses free again.
//! Never: forgets one (what a crash leaves is in the trash directory and cleared at the next start); grows without bound.

use std::{
    collections::VecDeque,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use piecework_fs::remove_tree;

use super::Machine;
use crate::{
    Error,
    error::Context as _,
    linux::{
        Shared,
        containers::{self, names},
        sandbox,
        state::{directories::CONTAINERS, records, tmpfs},
    },
};

/// Removed sandboxes that may await clearing; a removal beyond that waits for one that is being cleared.
const MAX_WAITING: usize = 256;
/// Until a clearing that failed is tried again; twice as long each time.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Further tries of one clearing, within about an hour. Then its address and its layers stay taken until the next start.
const MAX_RETRIES: u32 = 12;

/// What is left of one sandbox.
struct Remains {
    id: String,
    directory: PathBuf,
    address: Option<Ipv4Addr>,
    /// There is a sandbox with this id again, so the cgroup is that one's.
    id_in_use: bool,
    retries: u32,
}

/// The queue. One worker at most, only while there is something to do.
#[derive(Default)]
pub struct Trash {
    state: Mutex<State>,
    /// Something was cleared away.
    cleared: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Remains>,
    /// Their clearing failed, and is tried again later.
    put_off: Vec<Remains>,
    /// What the worker is at.
    current: Option<String>,
    /// There is one, though it may still wait for a thread.
    worker: bool,
}

impl Trash {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_while(&self, condition: impl FnMut(&mut State) -> bool) -> MutexGuard<'_, State> {
        self.cleared.wait_while(self.state(), condition).unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when nothing of an earlier sandbox with this id is being cleared away: its cgroup has the same name. Blocks.
    pub fn settle(&self, id: &str) {
        let mut state =
            self.wait_while(|state| state.current.as_deref() == Some(id) || state.waiting.iter().any(|remains| remains.id == id));
        state.put_off.iter_mut().filter(|remains| remains.id == id).for_each(|remains| remains.id_in_use = true);
    }
}

impl Shared {
    /// Moves a sandbox without processes aside, to be cleared away later. Blocks only when the queue is full.
    pub(crate) fn throw_away(self: &Arc<Self>, id: &str, directory: &Path, address: Option<Ipv4Addr>) -> Result<(), Error> {
        let aside = move_aside(&self.directories.trash(), id, directory)?;
        // Not for a worker that has no thread yet: those who wait here may have them all.
        let state = self.trash.wait_while(|state| state.current.is_some() && state.waiting.len() >= MAX_WAITING);
        self.enqueue(state, Remains { id: id.to_owned(), directory: aside, address, id_in_use: false, retries: 0 });
        Ok(())
    }

    fn enqueue(self: &Arc<Self>, mut state: MutexGuard<'_, State>, remains: Remains) {
        state.waiting.push_back(remains);
        let idle = !std::mem::replace(&mut state.worker, true);
        drop(state);
        if idle {
            let shared = self.clone();
            // Called in a task or on a thread of the runtime's pool for blocking work, so there is a runtime.
            tokio::task::spawn_blocking(move || shared.clear_away());
        }
    }

    /// What failed may have lacked a descriptor, or have met a process that was slow to end.
    fn put_off(self: &Arc<Self>, mut remains: Remains) {
        // The address is set free right after the record has gone, and may be another Pod's by now.
        remains.address = remains.address.filter(|_| remains.directory.join(records::SANDBOX).exists());
        let (shared, directory, delay) = (Arc::downgrade(self), remains.directory.clone(), RETRY_DELAY * (1 << remains.retries));
        remains.retries += 1;
        self.trash.state().put_off.push(remains);
        let due = tokio::time::Instant::now() + delay;
        tokio::spawn(async move {
            tokio::time::sleep_until(due).await;
            let Some(shared) = shared.upgrade() else { return };
            let mut state = shared.trash.state();
            if let Some(index) = state.put_off.iter().position(|remains| remains.directory == directory) {
                let remains = state.put_off.swap_remove(index);
                shared.enqueue(state, remains);
            }
        });
    }

    /// Works until nothing is left.
    fn clear_away(self: &Arc<Self>) {
        loop {
            let mut state = self.trash.state();
            state.current = None;
            let next = state.waiting.pop_front();
            match &next {
                Some(remains) => state.current = Some(remains.id.clone()),
                None => state.worker = false,
            }
            drop(state);
            self.trash.cleared.notify_all();
            let Some(remains) = next else {
                if let Err(error) = tmpfs::close_empty(&self.directories, &self.intents) {
                    tracing::warn!(%error, "the runtime's filesystem in memory stays until the next start");
                }
                return;
            };
            match clear_one(self.machine(), &remains) {
                Ok(()) => {}
                Err(error) if remains.retries < MAX_RETRIES && remains.directory.exists() => {
                    tracing::warn!(sandbox = remains.id, %error, "the remains of a removed sandbox are cleared away later");
                    self.put_off(remains);
                }
                Err(error) => {
                    tracing::warn!(sandbox = remains.id, %error, "the remains of a removed sandbox are left until the next start")
                }
            }
        }
    }

    /// Returns when all that was thrown away so far has been cleared away, or put off. Blocks.
    pub(crate) fn wait_cleared(&self) {
        drop(self.trash.wait_while(|state| state.worker));
    }
}

/// Clears what an earlier process had no time for; `kept`: is there a sandbox with this id again?
pub fn recover(machine: Machine<'_>, kept: impl Fn(&str) -> bool) -> Result<(), Error> {
    let trash = machine.directories.trash();
    for name in names(&trash)? {
        let id = name.rsplit_once('.').map_or(name.as_str(), |(id, _)| id).to_owned();
        let id_in_use = kept(&id);
        // Its address was not counted as used by this process, so there is none to free.
        if let Err(error) = clear_one(machine, &Remains { id, directory: trash.join(&name), address: None, id_in_use, retries: 0 }) {
            tracing::warn!(name, %error, "the remains of a removed sandbox are left until the next start");
        }
    }
    Ok(())
}

fn clear_one(machine: Machine<'_>, remains: &Remains) -> Result<(), Error> {
    // Shims that have recorded the exit and are winding up.
    containers::end_all(machine, &remains.directory, !remains.id_in_use)?;
    if remains.id_in_use {
        // A container of the same id has the same intent, which must stay. The earlier one's root goes at the next start.
        for id in names(&machine.directories.containers(&remains.id)?)? {
            let earlier = remains.directory.join(CONTAINERS).join(id);
            if earlier.exists() {
                remove_tree(&earlier).context(|| format!("delete {}", earlier.display()))?;
            }
        }
        sandbox::discard(machine, &remains.directory, remains.address, None)
    } else {
        sandbox::tear_down(machine, &remains.id, &remains.directory, remains.address)
    }
}

/// Renames into the trash; the namespaces pinned inside move along.
fn move_aside(trash: &Path, id: &str, directory: &Path) -> Result<PathBuf, Error> {
    let mut number = 0u32;
    loop {
        let aside = trash.join(format!("{id}.{number}"));
        // Only after a failed clearing is the first name taken.
        if aside.exists() {
            number += 1;
            continue;
        }
        return fs::rename(directory, &aside).map(|()| aside).context(|| format!("move {} to the trash", directory.display()));
    }
}
