//! Derives a container's state from the records that its shim writes.
//!
//! At most one shim claims a container directory. A container is declared lost only after its shim
//! is known to be dead.

use std::{
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::Weak,
    time::Duration,
};

use tokio::io::AsyncReadExt;

use crate::{
    ContainerState, Error, Exit, NodeFault, clock,
    error::Context as _,
    host::{
        cgroup::{CgroupLayout, hierarchy},
        process::{self, ProcessIdentity},
        watch::DirectoryWatch,
    },
    linux::shims::pool::IdleShims,
    shim::{hooks::ContainerHooks, protocol},
    state::{
        liveness::{self, ShimStatus},
        overlay,
        records::{self, RunningRecord, ShimClaim, StartIntent},
    },
};

/// How long a shim gets to record a killed container's exit before it is killed too.
const SHIM_EXIT_TIMEOUT_MS: u16 = 10_000;
/// The poll interval for a starting container when inotify is unavailable.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a killed container before failing with a retryable error.
const KILLED_CONTAINER_TIMEOUT: Duration = Duration::from_secs(60);

/// Notified when a shim started by this process writes a record. Closed when the shim is done.
pub type ShimReports = tokio::sync::watch::Receiver<()>;

/// Forwards a shim's notifications. The first arrives when the container starts or fails to start.
///
/// # Errors
///
/// Fails if the socket cannot be registered with the reactor.
pub fn watch_reports(shim: UnixStream, idle: Weak<IdleShims>) -> Result<ShimReports, Error> {
    let mut shim = shim
        .set_nonblocking(true)
        .and_then(|()| tokio::net::UnixStream::from_std(shim))
        .context(|| "register the shim socket".into())?;
    let (sender, reports) = tokio::sync::watch::channel(());
    tokio::spawn(async move {
        loop {
            match shim.read_u8().await {
                Ok(protocol::FREE) => break,
                // The details are in the records.
                Ok(_) => sender.send_replace(()),
                Err(_) => return,
            }
        }
        if let (Some(idle), Ok(shim)) = (idle.upgrade(), shim.into_std()) {
            idle.put(shim);
        }
    });
    Ok(reports)
}

/// A container's state according to its records.
#[derive(Debug)]
enum ObservedState {
    Settled(ContainerState),
    /// A live shim has not reported yet.
    Starting(ProcessIdentity),
    /// No shim has claimed the intent.
    Unclaimed,
    /// The shim died without recording an exit.
    Orphaned,
}

/// A container's state directory and start intent.
#[derive(Clone)]
pub struct ContainerHandle {
    pub directory: PathBuf,
    pub intent: StartIntent,
}

impl ContainerHandle {
    /// Opens a container directory. Returns `None` if the container does not exist.
    pub fn open(directory: PathBuf) -> Result<Option<Self>, Error> {
        let intent = read_record(&directory, records::CONTAINER)?;
        Ok(intent.map(|intent| ContainerHandle { directory, intent }))
    }

    fn observe(&self) -> Result<ObservedState, Error> {
        if let Some(exit) = self.read_exit()? {
            return Ok(ObservedState::Settled(ContainerState::Exited(exit)));
        }
        let shim = match read_record(&self.directory, records::SHIM)? {
            // A host crash preserved the claim file but not its content.
            None if std::fs::metadata(self.directory.join(records::SHIM))
                .is_ok_and(|file| file.len() == 0) =>
            {
                return Ok(ObservedState::Orphaned);
            }
            // Claims are not synced, so after a reboot a missing claim proves nothing.
            None if self.intent.predates_boot() => return Ok(ObservedState::Orphaned),
            None => return Ok(ObservedState::Unclaimed),
            Some(ShimClaim::Abandoned) => return Ok(ObservedState::Orphaned),
            Some(ShimClaim::Shim(shim)) => shim,
        };
        let alive = shim.open().context(|| "check the shim".into())?;
        // Check again, in case the shim recorded an exit just before terminating.
        if let Some(exit) = self.read_exit()? {
            return Ok(ObservedState::Settled(ContainerState::Exited(exit)));
        }
        let running: Option<RunningRecord> = read_record(&self.directory, records::RUNNING)?;
        Ok(match (alive, running) {
            (Some(_), Some(running)) if is_shim_alive(&shim)? => {
                ObservedState::Settled(ContainerState::Running { started_at: running.started_at })
            }
            (Some(_), None) if is_shim_alive(&shim)? => ObservedState::Starting(shim),
            _ => match self.read_exit()? {
                Some(exit) => ObservedState::Settled(ContainerState::Exited(exit)),
                None => ObservedState::Orphaned,
            },
        })
    }

    /// Returns whether the container was claimed by a shim or abandoned.
    pub fn is_claimed(&self) -> bool {
        self.directory.join(records::SHIM).exists()
    }

    /// Returns the recorded exit, if any.
    pub fn read_exit(&self) -> Result<Option<Exit>, Error> {
        read_exit_record(&self.directory)
    }

    /// Waits until no shim is starting the container, without side effects. This can hang if the
    /// executable is on an unresponsive filesystem.
    pub async fn wait_for_start(&self) -> Result<(), Error> {
        while let ObservedState::Starting(shim) = self.observe()? {
            self.wait_for_change(&shim).await?;
        }
        Ok(())
    }

    /// Returns the container's state, waiting for a pending start and killing the container if its
    /// shim has died.
    ///
    /// Returns `None` if no shim has claimed it, which means that it never ran.
    pub async fn resolve_state(
        &self,
        layout: &CgroupLayout,
    ) -> Result<Option<ContainerState>, Error> {
        loop {
            match self.observe()? {
                ObservedState::Settled(state) => return Ok(Some(state)),
                ObservedState::Starting(shim) => self.wait_for_change(&shim).await?,
                ObservedState::Unclaimed => return Ok(None),
                ObservedState::Orphaned => {
                    self.kill_all(layout).await?;
                    let layout = layout.clone();
                    let intent = self.intent.clone();
                    let directory = self.directory.clone();
                    return crate::linux::run_blocking(move || {
                        mark_lost(&directory, &intent, &layout)
                    })
                    .await
                    .map(ContainerState::Exited)
                    .map(Some);
                }
            }
        }
    }

    /// Kills the cgroup and waits asynchronously. Hundreds of processes may be stuck on an
    /// unresponsive filesystem, so they must not tie up threads.
    async fn kill_all(&self, layout: &CgroupLayout) -> Result<(), Error> {
        let layout = layout.clone();
        let cgroup = self.intent.cgroup.clone();
        let dying =
            crate::linux::run_blocking(move || hierarchy::send_sigkill(&layout, &cgroup)).await?;
        for process in dying.into_iter().flatten() {
            wait_killed(&self.intent.spec.id, process).await?;
        }
        Ok(())
    }

    /// Returns the recorded running state, if the container ever started.
    pub fn read_running_state(&self) -> Result<Option<ContainerState>, Error> {
        Ok(read_record::<RunningRecord>(&self.directory, records::RUNNING)?
            .map(|running| ContainerState::Running { started_at: running.started_at }))
    }

    /// Waits until the container has exited and its record is durable.
    ///
    /// Without `reports` (a previous agent started the shim), this waits until the shim releases
    /// the container.
    ///
    /// # Errors
    ///
    /// Fails if the container is unclaimed or its state cannot be resolved.
    pub async fn wait(
        &self,
        layout: &CgroupLayout,
        mut reports: Option<ShimReports>,
    ) -> Result<Exit, Error> {
        loop {
            if let Some(reports) = &mut reports {
                // Reset before reading the records, so that no later report is missed.
                reports.mark_unchanged();
            }
            match self.resolve_state(layout).await? {
                Some(ContainerState::Exited(exit)) => return Ok(exit),
                Some(ContainerState::Running { .. }) => {}
                None => return Err(Error::NotFound(self.intent.spec.id.clone())),
            }
            let Some(done_fd) = open_shim_done_fd(&self.directory)? else { continue };
            tokio::select! {
                biased;
                open = next_report(&mut reports) => if !open { reports = None },
                result = process::wait_exit(done_fd) => result.context(
                    || "wait for a container".into()
                )?,
            }
        }
    }

    /// Waits until a shim started by a previous agent writes a record or exits. Only this case uses
    /// inotify, because closing an instance takes 10-20 ms.
    async fn wait_for_change(&self, shim: &ProcessIdentity) -> Result<(), Error> {
        let new_files = libc::IN_MOVED_TO | libc::IN_CREATE;
        let Ok(watch) = DirectoryWatch::new(&self.directory, new_files) else {
            // Log followers may have exhausted the user's inotify limit.
            tokio::time::sleep(FALLBACK_POLL_INTERVAL).await;
            return Ok(());
        };
        if !matches!(self.observe()?, ObservedState::Starting(_)) {
            return Ok(());
        }
        let Some(pidfd) = shim.open().context(|| "check the shim".into())? else { return Ok(()) };
        tokio::select! {
            biased;
            changed = watch.changed() => changed,
            result = process::wait_exit(pidfd) => result,
        }
        .context(|| "wait for a container".into())
    }

    /// Kills a shim that is stuck starting the container.
    pub fn abort_start(&self) -> Result<(), Error> {
        match read_record(&self.directory, records::SHIM)? {
            Some(ShimClaim::Shim(shim)) => {
                // A shim that has recorded an exit may already be running another container.
                if self.read_exit()?.is_none()
                    && let Some(pidfd) = shim.open().context(|| "check the shim".into())?
                {
                    process::send_signal(pidfd.as_fd(), libc::SIGKILL)
                        .context(|| "kill a stuck shim".into())?;
                    process::wait_exit_blocking(pidfd.as_fd(), SHIM_EXIT_TIMEOUT_MS)
                        .context(|| "wait for a stuck shim".into())?;
                }
                Ok(())
            }
            // Prevent any later claim.
            _ => records::claim(&self.directory.join(records::SHIM), &ShimClaim::Abandoned)
                .map(|_| ())
                .context(|| "abandon a container".into()),
        }
    }

    /// Records a start error, unless a shim has claimed the container in the meantime.
    pub fn record_start_error(&self, reason: String) -> Result<(), Error> {
        let step = || "abandon a container".into();
        if records::claim(&self.directory.join(records::SHIM), &ShimClaim::Abandoned)
            .context(step)?
        {
            records::write(
                &self.directory.join(records::EXIT),
                &Exit {
                    fault: Some(NodeFault::RuntimeFailed),
                    ..Exit::start_error(reason, clock::now())
                },
                true,
            )
            .context(step)?;
        }
        Ok(())
    }

    /// Waits for the shim to record a killed container's exit and release it. Blocking.
    pub fn finalize(&self, layout: &CgroupLayout) -> Result<Exit, Error> {
        // Skip the write in the common case that a claim exists.
        if read_record::<ShimClaim>(&self.directory, records::SHIM)?.is_none() {
            records::claim(&self.directory.join(records::SHIM), &ShimClaim::Abandoned)
                .context(|| "abandon a container".into())?;
        }
        wait_for_shim(&self.directory)?;
        match self.read_exit()? {
            Some(exit) => Ok(exit),
            None => mark_lost(&self.directory, &self.intent, layout),
        }
    }

    /// Returns the init process, or `None` if the container never ran.
    pub fn read_init_process(&self) -> Result<Option<ProcessIdentity>, Error> {
        Ok(read_record::<RunningRecord>(&self.directory, records::RUNNING)?
            .map(|running| running.init))
    }

    /// Kills the init process, if there is one, and returns its pidfd.
    pub fn kill(&self) -> Result<Option<OwnedFd>, Error> {
        let step = || format!("kill container {}", self.intent.spec.id);
        let Some(pidfd) =
            self.read_init_process()?.map(|init| init.open()).transpose().context(step)?.flatten()
        else {
            return Ok(None);
        };
        process::send_signal(pidfd.as_fd(), libc::SIGKILL).context(step)?;
        Ok(Some(pidfd))
    }

    /// Signals the init process, unless it has exited.
    pub fn signal(&self, signal: i32) -> Result<(), Error> {
        if let Some(running) = read_record::<RunningRecord>(&self.directory, records::RUNNING)? {
            running
                .init
                .signal(signal)
                .context(|| format!("signal container {}", self.intent.spec.id))?;
        }
        Ok(())
    }
}

/// Waits for a container process to exit after SIGKILL.
///
/// # Errors
///
/// Fails if it is still alive after `KILLED_CONTAINER_TIMEOUT`.
pub async fn wait_killed(container: &str, process: OwnedFd) -> Result<(), Error> {
    let stuck = |_| {
        Error::Failed(format!(
            "container {container} did not exit after SIGKILL; check for an unresponsive filesystem"
        ))
    };
    let result = tokio::time::timeout(KILLED_CONTAINER_TIMEOUT, process::wait_exit(process))
        .await
        .map_err(stuck)?;
    result.context(|| format!("wait for container {container}"))
}

/// Reads a container's exit record. Once it exists, all of the container's processes are gone.
pub fn read_exit_record(directory: &Path) -> Result<Option<Exit>, Error> {
    read_record(directory, records::EXIT)
}

/// Waits for the shim to release an exited container, killing the shim on timeout. Blocking.
pub fn wait_for_shim(directory: &Path) -> Result<(), Error> {
    let step = || format!("wait for the shim of {}", directory.display());
    let Some(done_fd) = open_shim_done_fd(directory)? else { return Ok(()) };
    if !process::wait_exit_blocking(done_fd.as_fd(), SHIM_EXIT_TIMEOUT_MS).context(step)?
        && let Some(shim) = open_shim_pidfd(directory)?
        && !process::wait_exit_blocking(done_fd.as_fd(), 0).context(step)?
    {
        process::send_signal(shim.as_fd(), libc::SIGKILL).context(step)?;
        process::wait_exit_blocking(shim.as_fd(), SHIM_EXIT_TIMEOUT_MS).context(step)?;
    }
    Ok(())
}

/// Returns an fd that becomes readable when the shim exits or moves to another container, or `None`
/// if no shim is attached. The container must be claimed or abandoned.
fn open_shim_done_fd(directory: &Path) -> Result<Option<OwnedFd>, Error> {
    Ok(match liveness::check(directory).context(|| "check the shim".into())? {
        ShimStatus::Attached(done_fd) => Some(done_fd),
        ShimStatus::Detached if directory.join(records::EXIT).exists() => None,
        // A shim that is dying without an exit record lingers briefly. The container is lost only
        // once it is gone.
        ShimStatus::Detached | ShimStatus::Unknown => open_shim_pidfd(directory)?,
    })
}

/// Returns a pidfd for the shim that claimed the container, if it is alive.
fn open_shim_pidfd(directory: &Path) -> Result<Option<OwnedFd>, Error> {
    match read_record(directory, records::SHIM)? {
        Some(ShimClaim::Shim(shim)) => shim.open().context(|| "check the shim".into()),
        _ => Ok(None),
    }
}

fn mark_lost(directory: &Path, intent: &StartIntent, layout: &CgroupLayout) -> Result<Exit, Error> {
    let running: Option<RunningRecord> = read_record(directory, records::RUNNING)?;
    if let Some(running) = &running {
        // Signal it directly in case the cgroup no longer exists.
        running.init.signal(libc::SIGKILL).context(|| "kill an orphaned container".into())?;
    }
    hierarchy::kill(layout, &intent.cgroup)?;
    hierarchy::remove(layout, &intent.cgroup)?;
    for error in
        ContainerHooks::find(directory, intent).iter().flat_map(ContainerHooks::run_poststop)
    {
        tracing::warn!(container = intent.spec.id, %error, "failed to clean up a lost container");
    }
    overlay::discard(&intent.root);
    let exit = Exit {
        fault: intent.predates_boot().then_some(NodeFault::Rebooted),
        ..Exit::lost(running.map(|running| running.started_at), clock::now())
    };
    records::write(&directory.join(records::EXIT), &exit, true)
        .context(|| "write exit.json".into())?;
    Ok(exit)
}

/// Waits for the next report. Returns `false` if the channel is closed, and stays pending for
/// `None`.
async fn next_report(reports: &mut Option<ShimReports>) -> bool {
    match reports {
        Some(reports) => reports.changed().await.is_ok(),
        None => std::future::pending().await,
    }
}

/// Unlike opening a pidfd, this treats a zombie as dead, since it can write no more records.
fn is_shim_alive(shim: &ProcessIdentity) -> Result<bool, Error> {
    shim.is_alive().context(|| "check the shim".into())
}

fn read_record<T: serde::de::DeserializeOwned>(
    directory: &Path,
    name: &str,
) -> Result<Option<T>, Error> {
    records::read(&directory.join(name))
        .context(|| format!("read {name} of {}", directory.display()))
}
