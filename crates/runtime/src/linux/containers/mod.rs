//! Containers from the agent's side: start once, wait, list, remove.
//!
//! In: container specifications and ids. Out: states read from the records that shims write.
//! Never: starts an id twice, whatever happened in between; waits by polling.

pub(super) mod attach;
pub(super) mod exec;
pub(super) mod launch;
pub(super) mod propagation;
mod pty;
pub(crate) mod rlimits;
pub(crate) mod rootfs_pool;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use self::launch::{Place, Reports};
use super::{
    Shared,
    cgroup::{Layout, hierarchy},
    cni, process,
    sandbox::{self, Machine, namespaces::Pins, shared_etc, shared_memory},
    state::{
        directories,
        records::{self, Intent, SandboxRecord},
        tmpfs,
    },
};
use crate::{ContainerSpec, ContainerState, ContainerStatus, Error, Exit, SandboxStatus, error::Context as _, shim::stdio::log};
use piecework_fs::remove_tree;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a shim may take until its container runs or has failed to. After that it is killed and the container counts as lost.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause before the records of a container that has just begun are read again, when they could not be.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// How long a look at containers waits for all that are being started, by an earlier process as a rule.
const STARTING_PATIENCE: Duration = Duration::from_secs(5);
/// How long it waits beyond that for each one that has lost its shim and is killed.
const ORPHAN_PATIENCE: Duration = Duration::from_millis(100);

/// The start error of a container whose shim ended before it could do anything.
const SHIM_VANISHED: &str = "the shim ended before it started the container: see spawner.log in the runtime's directory";
/// How often a container that no shim has claimed is given to another one: a spawner that was killed takes requests with it.
const LAUNCHES: usize = 3;
/// Ended runs of one container that are remembered: a later agent needs as many to know how long the next one has to wait.
const RUNS_REMEMBERED: usize = 16;

impl Shared {
    /// Starts the container unless its id was started before.
    pub(super) async fn start(self: &Arc<Self>, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        let sandbox_lock = self.locks.sandbox(&spec.sandbox);
        let _sandbox_stays = sandbox_lock.read().await;
        let container_lock = self.locks.container(&spec.id);
        let _alone = container_lock.write().await;
        let directory = self.directories.container(&spec.sandbox, &spec.id)?;
        let (place, mut state, begun) = match Place::open(directory)? {
            Some(place) => {
                // An earlier process began it, and took its time limit along.
                match timeout(START_TIMEOUT, place.start_is_over()).await {
                    Ok(over) => over?,
                    Err(_) => place.give_up_start()?,
                }
                let state = place.settle(&self.layout).await?;
                (place, state, None)
            }
            None => {
                let (shared, spec) = (self.clone(), spec.clone());
                let begun = super::blocking(move || {
                    let place = shared.intend(&spec)?;
                    let report = shared.hand_over(&place);
                    Ok((place, report))
                });
                let (place, report) = begun.await?;
                (place, None, Some(report))
            }
        };
        if state.is_none() {
            // No shim has claimed the intent, perhaps because an agent was killed right here. Another shim may be on its way:
            // whichever claims first runs the container, the other one ends.
            let refused = self.launch(&place, begun).await;
            state = self.settle_launched(&place).await?;
            if state.is_none() {
                // Not the container's fault, and nothing of it has run: the next try finds the intent as after a crash.
                let refused = match refused {
                    Err(error) if error.may_pass() => return Err(error),
                    other => other,
                };
                place.refuse(refused.err().map_or_else(|| SHIM_VANISHED.to_owned(), |error| error.to_string()))?;
                state = place.settle(&self.layout).await?;
            }
        }
        let state = state.ok_or_else(|| Error::Failed(format!("container {} was neither started nor given up", spec.id)))?;
        Ok(status_of(&place, state))
    }

    /// Outlasts a lack of file descriptors: after an error the caller believes that nothing runs.
    async fn settle_launched(&self, place: &Place) -> Result<Option<ContainerState>, Error> {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            match place.settle(&self.layout).await {
                Err(error) if error.may_pass() && place.claimed() && Instant::now() < until => tokio::time::sleep(LOOK_AGAIN).await,
                settled => return settled,
            }
        }
    }

    /// Makes the intent durable and starts a shim; the socket on which it reports. Blocks.
    fn hand_over(&self, place: &Place) -> Result<UnixStream, Error> {
        // From here on the container counts as one that may have run, after a crash of the machine too.
        self.intents.make_durable(&place.intent)?;
        self.spawner.container(place)
    }

    /// Waits for the first report of a shim: of the one that has `begun`, or else of a new one.
    async fn launch(self: &Arc<Self>, place: &Place, mut begun: Option<Result<UnixStream, Error>>) -> Result<(), Error> {
        for _ in 0..LAUNCHES {
            let report = match begun.take() {
                Some(report) => report?,
                None => {
                    let (shared, place) = (self.clone(), place.clone());
                    super::blocking(move || shared.hand_over(&place)).await?
                }
            };
            let mut reports = launch::follow(report, self.spawner.idle())?;
            match timeout(START_TIMEOUT, reports.changed()).await {
                Ok(Ok(())) => {
                    self.reports().insert(place.intent.spec.id.clone(), reports);
                }
                // The spawner was killed with the request: nobody has claimed the container, so nothing of it has run.
                Ok(Err(_)) if !place.claimed() => continue,
                // The shim is gone, or leaves the container to another one.
                Ok(Err(_)) => {}
                Err(_) => place.give_up_start()?,
            }
            return Ok(());
        }
        Ok(())
    }

    /// Writes the intent: from here on the id is taken. It is durable before anything runs: see `launch`.
    fn intend(&self, spec: &ContainerSpec) -> Result<Place, Error> {
        let sandbox_directory = self.directories.sandbox(&spec.sandbox)?;
        let sandbox = sandbox::record(&sandbox_directory)?.ok_or_else(|| Error::NotFound(spec.sandbox.clone()))?;
        let directory = self.directories.container(&spec.sandbox, &spec.id)?;
        if let Some(controller) = hierarchy::missing(&self.layout, &spec.resources) {
            tracing::warn!(
                container = spec.id,
                "its {controller} limit is not imposed: only root has all cgroups, and a user's service what Delegate= of user@.service names"
            );
        }
        if spec.sees_processes_of.is_some() && self.layout == Layout::Absent {
            // Without them its processes could not be told from the others' when it ends.
            return Err(Error::Unsupported("targetContainerName needs cgroups, which piecework has only as root".into()));
        }
        propagation::check(&spec.mounts)?;
        self.network.spares.serve(&sandbox.spec, spec);
        let processes = match &spec.sees_processes_of {
            _ if sandbox.spec.share_processes => {
                let holder = sandbox::process_holder(&sandbox_directory)?;
                if holder.is_none() && !sandbox.spec.host_pid {
                    // The caller has the sandbox repaired then, and no attempt is lost.
                    return Err(Error::NotFound(spec.sandbox.clone()));
                }
                holder
            }
            Some(other) => Some(self.place(other)?.first_process()?.ok_or_else(|| Error::NotFound(other.clone()))?),
            None => None,
        };
        let shared_cgroup = self.shared_cgroup.path(&self.directories, &self.layout, &spec.security, sandbox.spec.share_processes)?;
        if spec.attempt > 0
            && let Err(error) = self.forget_earlier_runs(spec)
        {
            tracing::warn!(container = spec.id, %error, "what earlier runs of a container left stays until its Pod is gone");
        }
        spec.make_log_directory()?;
        // A disk that refuses the shim would cost an attempt.
        log::append_to(&spec.log_path).context(|| format!("make {}", spec.log_path.display()))?;
        fs::create_dir_all(&directory).context(|| format!("make {}", directory.display()))?;
        // Last, because it has to be given back if anything fails from here on.
        let prepared = self.roots.take(&self.directories, spec)?;
        let root = prepared.clone().unwrap_or_else(|| self.directories.roots().join(&spec.id));
        if prepared.is_none() {
            rootfs_pool::make_own(&root).inspect_err(|_| rootfs_pool::discard(&root))?;
        }
        let intent = Intent {
            spec: ContainerSpec { rlimits: [self.rlimits.as_slice(), &spec.rlimits].concat(), ..spec.clone() },
            namespaces: Pins::of(&sandbox_directory, &sandbox.spec).paths(),
            shared_memory: shared_memory::place(&sandbox_directory, &sandbox.spec),
            shared_etc: shared_etc::directory(&sandbox_directory),
            cgroup: self.directories.cgroup_container(&spec.sandbox, &spec.id),
            shared_cgroup,
            processes,
            sandbox,
            boot: process::boot_id().to_owned(),
            base: self.directories.base(),
            mount_point: self.directories.mount_point(),
            root,
        };
        if let Err(error) = records::write(&directory.join(records::CONTAINER), &intent, false) {
            // Nobody has seen it.
            self.roots.give_back(&intent.root, true);
            return Err(error).context(|| "write container.json".into());
        }
        self.index().insert(spec.id.clone(), spec.sandbox.clone());
        Ok(Place { directory, intent })
    }

    /// Of a container that is restarted for ever the machine would fill: its ended runs leave their root filesystems, and the oldest ones
    /// everything. Blocks.
    fn forget_earlier_runs(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let mut earlier = places(&self.directories.sandbox(&spec.sandbox)?)?;
        earlier.retain(|place| place.intent.spec.name == spec.name && place.intent.spec.attempt < spec.attempt);
        earlier.sort_by_key(|place| Reverse(place.intent.spec.attempt));
        for (number, Place { directory, intent }) in earlier.into_iter().enumerate() {
            if launch::recorded_exit(&directory)?.is_none() {
                continue;
            }
            // For no other container: this one's record still names it.
            self.roots.give_back(&intent.root, false);
            let lock = self.locks.container(&intent.spec.id);
            // Who looks at all containers passes over one that is locked.
            if number >= RUNS_REMEMBERED
                && let Ok(_alone) = lock.try_write()
            {
                tmpfs::forget_one(&self.intents, &directory, &intent.spec.id)?;
                self.index().remove(&intent.spec.id);
                remove_tree(&directory).context(|| format!("delete {}", directory.display()))?;
            }
        }
        Ok(())
    }

    fn index(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reports(&self) -> MutexGuard<'_, BTreeMap<String, Reports>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn waiters(&self) -> MutexGuard<'_, BTreeMap<String, (usize, Option<Exit>)>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds a container by its id.
    pub(super) fn place(&self, id: &str) -> Result<Place, Error> {
        let missing = || Error::NotFound(id.to_owned());
        let known = self.index().get(id).cloned();
        if let Some(sandbox) = known {
            return Place::open(self.directories.container(&sandbox, id)?)?.ok_or_else(missing);
        }
        for sandbox in names(&self.directories.sandboxes())? {
            if let Some(place) = Place::open(self.directories.container(&sandbox, id)?)? {
                self.index().insert(id.to_owned(), sandbox);
                return Ok(place);
            }
        }
        Err(missing())
    }

    /// Resolves with the container's exit, also if its sandbox is removed meanwhile.
    pub(super) async fn wait(&self, id: &str) -> Result<Exit, Error> {
        let place = self.place(id)?;
        let _registered = Waiting::register(self, id);
        let reports = self.reports().get(id).cloned();
        let ended = place.ended(&self.layout, reports).await;
        self.reports().remove(id);
        // The directory may have been removed under our eyes; then the exit was left here.
        let kept = self.waiters().get(id).and_then(|(_, exit)| exit.clone());
        kept.map_or(ended, Ok)
    }

    /// All sandboxes with their settled containers.
    pub(super) async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        let (mut all, begun) = (Vec::new(), Instant::now());
        for id in names(&self.directories.sandboxes())? {
            let lock = self.locks.sandbox(&id);
            let _stays = lock.read().await;
            if let Some(record) = sandbox::record(&self.directories.sandbox(&id)?)? {
                all.push(self.status(&record, begun).await?);
            }
        }
        Ok(all)
    }

    /// The sandbox with its containers; one that is just being started by this process is not there yet, nor one whose start still hangs
    /// `STARTING_PATIENCE` after the look has `begun`. `start` finds both.
    pub(super) async fn status(&self, record: &SandboxRecord, begun: Instant) -> Result<SandboxStatus, Error> {
        let mut containers = BTreeMap::new();
        for id in names(&self.directories.containers(&record.spec.id)?)? {
            let lock = self.locks.container(&id);
            let Ok(_nobody_starts_it) = lock.try_write() else { continue };
            let Some(place) = Place::open(self.directories.container(&record.spec.id, &id)?)? else { continue };
            let Ok(over) = timeout_at(begun + STARTING_PATIENCE, place.start_is_over()).await else { continue };
            over?;
            // One without a shim that cannot be killed must not hide all the others.
            let settled = timeout_at((begun + STARTING_PATIENCE).max(Instant::now() + ORPHAN_PATIENCE), place.settle(&self.layout)).await;
            if let Some(state) = settled.unwrap_or_else(|_| place.running())? {
                containers.insert(id, status_of(&place, state));
            }
        }
        Ok(SandboxStatus {
            id: record.spec.id.clone(),
            ip: record.address.map(|address| address.to_string()),
            created_at: record.created_at,
            containers,
        })
    }

    /// Ends all containers of a sandbox and removes it. When this returns none of its processes is left and its id is free; its directory,
    /// namespaces, cgroups and address follow.
    pub(super) async fn remove(self: &Arc<Self>, id: &str) -> Result<(), Error> {
        let step = |first_kill| {
            let (shared, id) = (Arc::clone(self), id.to_owned());
            super::blocking(move || shared.remove_or_kill(&id, first_kill))
        };
        let dying = step(true).await?;
        if dying.is_empty() {
            return Ok(());
        }
        // Without a thread: what waits for a filesystem that does not answer cannot be killed, and there may be hundreds.
        for (container, first_process) in dying {
            launch::killed(&container, first_process).await?;
        }
        step(false).await.map(drop)
    }

    /// `first_kill`: containers that run are only killed, and the sandbox stays. Out: these, with their first processes. Blocks.
    fn remove_or_kill(self: &Arc<Self>, id: &str, first_kill: bool) -> Result<Vec<(String, OwnedFd)>, Error> {
        let directory = self.directories.sandbox(id)?;
        if !directory.exists() {
            // A creation that failed may not have been able to give its address back.
            cni::delete(&self.directories, id, Path::new(""))?;
            return Ok(Vec::new());
        }
        let (ended, others) = ended_and_others(&directory)?;
        let mut dying = Vec::new();
        for place in others.iter().filter(|_| first_kill) {
            dying.extend(place.kill()?.map(|first_process| (place.intent.spec.id.clone(), first_process)));
        }
        if !dying.is_empty() {
            return Ok(dying);
        }
        let record = sandbox::record(&directory)?;
        let exits = if others.is_empty() { ended } else { end_all(self.machine(), &directory, true)? };
        for (container, exit) in exits {
            // For those who wait: the record is about to go.
            if let Some((_, kept)) = self.waiters().get_mut(&container) {
                *kept = Some(exit);
            }
        }
        // Before it is out of sight: whoever asked tries again if a plugin fails, as it does upstream.
        cni::delete(&self.directories, id, &Pins::all(&directory).network())?;
        self.throw_away(id, &directory, record.and_then(|record| record.on_bridge()))?;
        self.index().retain(|_, sandbox| sandbox != id);
        // A closed channel belongs to a shim that is gone.
        self.reports().retain(|_, reports| reports.has_changed().is_ok());
        Ok(Vec::new())
    }
}

fn places(sandbox: &Path) -> Result<Vec<Place>, Error> {
    let directory = sandbox.join(directories::CONTAINERS);
    let mut places = Vec::new();
    for container in names(&directory)? {
        places.extend(Place::open(directory.join(container))?);
    }
    Ok(places)
}

/// Exits by the ids of their containers.
type Exits = Vec<(String, Exit)>;

/// The containers below a sandbox's directory: the exits of those that have ended, and the others.
fn ended_and_others(sandbox: &Path) -> Result<(Exits, Vec<Place>), Error> {
    let directory = sandbox.join(directories::CONTAINERS);
    let (mut ended, mut others) = (Vec::new(), Vec::new());
    for id in names(&directory)? {
        let container = directory.join(&id);
        match launch::recorded_exit(&container)? {
            Some(exit) => ended.push((id, exit)),
            None => others.extend(Place::open(container)?),
        }
    }
    Ok((ended, others))
}

/// Kills all containers below a sandbox's directory and returns their exits once their shims have left. `own_cgroups`: no other sandbox
/// has cgroups of the same names.
pub(super) fn end_all(machine: Machine<'_>, sandbox: &Path, own_cgroups: bool) -> Result<Exits, Error> {
    let (mut exits, others) = ended_and_others(sandbox)?;
    // All at once, then wait for each: their shims wind up in parallel.
    for place in &others {
        place.signal(libc::SIGKILL)?;
        if own_cgroups {
            // Also what has not come as far as to be recorded.
            hierarchy::kill(machine.layout, &place.intent.cgroup)?;
        }
    }
    for (id, _) in &exits {
        launch::see_off(&sandbox.join(directories::CONTAINERS).join(id))?;
    }
    for place in others {
        exits.push((place.intent.spec.id.clone(), place.wind_up(machine.layout)?));
    }
    Ok(exits)
}

/// One caller that waits for a container, so that its exit is kept for it.
struct Waiting<'a> {
    shared: &'a Shared,
    id: String,
}

impl<'a> Waiting<'a> {
    fn register(shared: &'a Shared, id: &str) -> Self {
        shared.waiters().entry(id.to_owned()).or_insert((0, None)).0 += 1;
        Waiting { shared, id: id.to_owned() }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiters = self.shared.waiters();
        if let Some((count, _)) = waiters.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                waiters.remove(&self.id);
            }
        }
    }
}

fn status_of(place: &Place, state: ContainerState) -> ContainerStatus {
    let spec = &place.intent.spec;
    ContainerStatus {
        id: spec.id.clone(),
        name: spec.name.clone(),
        attempt: spec.attempt,
        image: spec.image.clone(),
        image_id: spec.image_id.clone(),
        state,
    }
}

/// Names of the directories in a directory, sorted; none if it does not exist.
pub(crate) fn names(directory: &Path) -> Result<Vec<String>, Error> {
    // All or an error: a container whose intent is overlooked would run again.
    let entries = match fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result.context(|| format!("list {}", directory.display()))?,
    };
    let mut names: Vec<String> = entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    Ok(names)
}
