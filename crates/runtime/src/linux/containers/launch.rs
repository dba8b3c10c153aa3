//! Starting shims and reading what became of their containers.
//!
//! In: a container directory. Out: its state, now or when it is settled; a recorded exit when it has ended.
//! Never: starts a second shim for a directory; decides that a container is lost while its shim may still be alive.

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

use super::rootfs_pool;
use crate::{
    ContainerState, Error, Exit, clock,
    error::Context as _,
    linux::{
        cgroup::{Layout, hierarchy},
        process::{self, ProcessIdentity},
        shims::{
            liveness::{self, Shim},
            pool::{self, IdleShims},
        },
        state::records::{self, Claim, Intent, Running},
        watch::DirectoryWatch,
    },
};

/// How long a shim may take to record the exit of a container that was killed, in milliseconds, before it is killed too.
const SHIM_WIND_UP_MS: u16 = 10_000;
/// Between two looks at a container that is being started, where its directory cannot be watched.
const UNWATCHED_PAUSE: Duration = Duration::from_millis(100);
/// How long a container that was killed is waited for; then the call fails, and may be tried again.
const KILLED_CONTAINER_TIMEOUT: Duration = Duration::from_secs(60);

/// Wakes up when a shim that this process started has written a record; closed when the shim has nothing more to report.
pub type Reports = tokio::sync::watch::Receiver<()>;

/// Follows what a shim reports. The first report comes when its container runs or has failed to.
pub fn follow(shim: UnixStream, idle: Weak<IdleShims>) -> Result<Reports, Error> {
    let mut shim = shim.set_nonblocking(true).and_then(|()| tokio::net::UnixStream::from_std(shim)).context(|| "follow a shim".into())?;
    let (sender, reports) = tokio::sync::watch::channel(());
    tokio::spawn(async move {
        loop {
            match shim.read_u8().await {
                Ok(pool::FREE) => break,
                // The records tell what.
                Ok(_) => sender.send_replace(()),
                Err(_) => return,
            }
        }
        if let (Some(idle), Ok(shim)) = (idle.upgrade(), shim.into_std()) {
            idle.keep(shim);
        }
    });
    Ok(reports)
}

/// What the records say at this moment.
#[derive(Debug)]
enum Seen {
    Known(ContainerState),
    /// A live shim has not reported yet.
    Starting(ProcessIdentity),
    /// Nobody has claimed the intent.
    Unclaimed,
    /// The shim is gone and left no exit.
    Orphaned,
}

/// One container's directory and cgroup.
#[derive(Clone)]
pub struct Place {
    pub directory: PathBuf,
    pub intent: Intent,
}

impl Place {
    /// `None`: there is no such container.
    pub fn open(directory: PathBuf) -> Result<Option<Self>, Error> {
        let intent = read(&directory, records::CONTAINER)?;
        Ok(intent.map(|intent| Place { directory, intent }))
    }

    fn look(&self) -> Result<Seen, Error> {
        if let Some(exit) = self.exit()? {
            return Ok(Seen::Known(ContainerState::Exited(exit)));
        }
        let shim = match read(&self.directory, records::SHIM)? {
            // A crash of the machine kept the claim's name but not its content.
            None if std::fs::metadata(self.directory.join(records::SHIM)).is_ok_and(|file| file.len() == 0) => return Ok(Seen::Orphaned),
            // Nor is it known after a reboot whether there was a claim: that is not synced.
            None if self.intent.boot != process::boot_id() => return Ok(Seen::Orphaned),
            None => return Ok(Seen::Unclaimed),
            Some(Claim::Abandoned) => return Ok(Seen::Orphaned),
            Some(Claim::Shim(shim)) => shim,
        };
        let alive = shim.open().context(|| "look for the shim".into())?;
        // Only now: a record that appeared before the shim ended counts.
        if let Some(exit) = self.exit()? {
            return Ok(Seen::Known(ContainerState::Exited(exit)));
        }
        let running: Option<Running> = read(&self.directory, records::RUNNING)?;
        Ok(match (alive, running) {
            (Some(_), Some(running)) if alive_now(&shim)? => Seen::Known(ContainerState::Running { started_at: running.started_at }),
            (Some(_), None) if alive_now(&shim)? => Seen::Starting(shim),
            _ => match self.exit()? {
                Some(exit) => Seen::Known(ContainerState::Exited(exit)),
                None => Seen::Orphaned,
            },
        })
    }

    /// Has a shim taken the container, or somebody given it up?
    pub fn claimed(&self) -> bool {
        self.directory.join(records::SHIM).exists()
    }

    /// The recorded exit.
    pub fn exit(&self) -> Result<Option<Exit>, Error> {
        recorded_exit(&self.directory)
    }

    /// Returns when no shim is starting the container: at once as a rule, and never while its program lies on a filesystem that does not
    /// answer. Changes nothing.
    pub async fn start_is_over(&self) -> Result<(), Error> {
        while let Seen::Starting(shim) = self.look()? {
            self.news(&shim).await?;
        }
        Ok(())
    }

    /// The state, once it is certain: waits for a shim that is starting, ends what lost its shim. `None`: no shim has claimed the
    /// container, so nothing of it has run.
    pub async fn settle(&self, layout: &Layout) -> Result<Option<ContainerState>, Error> {
        loop {
            match self.look()? {
                Seen::Known(state) => return Ok(Some(state)),
                Seen::Starting(shim) => self.news(&shim).await?,
                Seen::Unclaimed => return Ok(None),
                Seen::Orphaned => {
                    self.kill_all(layout).await?;
                    let (layout, intent, directory) = (layout.clone(), self.intent.clone(), self.directory.clone());
                    return crate::linux::blocking(move || lose(&directory, &intent, &layout)).await.map(ContainerState::Exited).map(Some);
                }
            }
        }
    }

    /// Waits without a thread: what hangs on a filesystem that does not answer cannot be killed, and there may be hundreds.
    async fn kill_all(&self, layout: &Layout) -> Result<(), Error> {
        let (layout, cgroup) = (layout.clone(), self.intent.cgroup.clone());
        let dying = crate::linux::blocking(move || hierarchy::begin_to_kill(&layout, &cgroup)).await?;
        for process in dying.into_iter().flatten() {
            killed(&self.intent.spec.id, process).await?;
        }
        Ok(())
    }

    /// As it was last recorded to run, if it was.
    pub fn running(&self) -> Result<Option<ContainerState>, Error> {
        Ok(read::<Running>(&self.directory, records::RUNNING)?.map(|running| ContainerState::Running { started_at: running.started_at }))
    }

    /// Resolves when the container has ended and its record is durable. Without reports (another process started the shim) that is
    /// when the shim has left.
    pub async fn ended(&self, layout: &Layout, mut reports: Option<Reports>) -> Result<Exit, Error> {
        loop {
            if let Some(reports) = &mut reports {
                // Before looking: a report that comes after this is news.
                reports.mark_unchanged();
            }
            match self.settle(layout).await? {
                Some(ContainerState::Exited(exit)) => return Ok(exit),
                Some(ContainerState::Running { .. }) => {}
                None => return Err(Error::NotFound(self.intent.spec.id.clone())),
            }
            let Some(handle) = departure(&self.directory)? else { continue };
            tokio::select! {
                biased;
                open = next(&mut reports) => if !open { reports = None },
                ended = process::ended(handle) => ended.context(|| "wait for a container".into())?,
            }
        }
    }

    /// Waits until a shim that another process started writes a record or ends. Only then a directory watch: closing one takes the kernel
    /// 10-20 ms.
    async fn news(&self, shim: &ProcessIdentity) -> Result<(), Error> {
        let new_files = libc::IN_MOVED_TO | libc::IN_CREATE;
        let Ok(watch) = DirectoryWatch::new(&self.directory, new_files) else {
            // Those who follow logs may have all that the kernel gives a user.
            tokio::time::sleep(UNWATCHED_PAUSE).await;
            return Ok(());
        };
        if !matches!(self.look()?, Seen::Starting(_)) {
            return Ok(());
        }
        let Some(handle) = shim.open().context(|| "look for the shim".into())? else { return Ok(()) };
        tokio::select! {
            biased;
            changed = watch.changed() => changed,
            ended = process::ended(handle) => ended,
        }
        .context(|| "wait for a container".into())
    }

    /// Ends a shim that does not get its container started.
    pub fn give_up_start(&self) -> Result<(), Error> {
        match read(&self.directory, records::SHIM)? {
            Some(Claim::Shim(shim)) => {
                // One that has recorded an exit after all may have another container by now.
                if self.exit()?.is_none()
                    && let Some(handle) = shim.open().context(|| "look for the shim".into())?
                {
                    process::send_signal(handle.as_fd(), libc::SIGKILL).context(|| "kill a shim that hangs".into())?;
                    process::wait_ended(handle.as_fd(), SHIM_WIND_UP_MS).context(|| "wait for a shim that hangs".into())?;
                }
                Ok(())
            }
            // Not even claimed: from now on it cannot be.
            _ => {
                records::claim(&self.directory.join(records::SHIM), &Claim::Abandoned).map(|_| ()).context(|| "give up a container".into())
            }
        }
    }

    /// Records that no process could be started, unless a late shim has claimed the container meanwhile.
    pub fn refuse(&self, why: String) -> Result<(), Error> {
        let step = || "give up a container".into();
        if records::claim(&self.directory.join(records::SHIM), &Claim::Abandoned).context(step)? {
            records::write(&self.directory.join(records::EXIT), &Exit::start_error(why, clock::now()), true).context(step)?;
        }
        Ok(())
    }

    /// After its processes were killed: waits for the shim to record the exit and to leave. Blocks.
    pub fn wind_up(&self, layout: &Layout) -> Result<Exit, Error> {
        // Mostly there is a shim; then nothing has to be written.
        if read::<Claim>(&self.directory, records::SHIM)?.is_none() {
            records::claim(&self.directory.join(records::SHIM), &Claim::Abandoned).context(|| "give up a container".into())?;
        }
        see_off(&self.directory)?;
        match self.exit()? {
            Some(exit) => Ok(exit),
            None => lose(&self.directory, &self.intent, layout),
        }
    }

    /// `None`: the container never ran.
    pub fn first_process(&self) -> Result<Option<ProcessIdentity>, Error> {
        Ok(read::<Running>(&self.directory, records::RUNNING)?.map(|running| running.init))
    }

    /// Kills the first process. Out: what becomes readable when it has ended; `None`: there is none.
    pub fn kill(&self) -> Result<Option<OwnedFd>, Error> {
        let step = || format!("kill container {}", self.intent.spec.id);
        let Some(handle) = self.first_process()?.map(|first| first.open()).transpose().context(step)?.flatten() else { return Ok(None) };
        process::send_signal(handle.as_fd(), libc::SIGKILL).context(step)?;
        Ok(Some(handle))
    }

    /// Signals the first process; nothing happens if it has ended.
    pub fn signal(&self, signal: i32) -> Result<(), Error> {
        if let Some(running) = read::<Running>(&self.directory, records::RUNNING)? {
            running.init.signal(signal).context(|| format!("signal container {}", self.intent.spec.id))?;
        }
        Ok(())
    }
}

/// Returns when a process of this container has ended that got SIGKILL.
pub async fn killed(container: &str, process: OwnedFd) -> Result<(), Error> {
    let stuck = |_| Error::Failed(format!("container {container} was killed and does not end: does a filesystem not answer?"));
    let ended = tokio::time::timeout(KILLED_CONTAINER_TIMEOUT, process::ended(process)).await.map_err(stuck)?;
    ended.context(|| format!("wait for container {container}"))
}

/// The exit of the container of this directory. Once it is recorded no process is left but the shim.
pub fn recorded_exit(directory: &Path) -> Result<Option<Exit>, Error> {
    read(directory, records::EXIT)
}

/// Returns when the shim of a container without processes has left it. Blocks.
pub fn see_off(directory: &Path) -> Result<(), Error> {
    let step = || format!("wait for the shim of {}", directory.display());
    let Some(handle) = departure(directory)? else { return Ok(()) };
    if !process::wait_ended(handle.as_fd(), SHIM_WIND_UP_MS).context(step)?
        && let Some(shim) = claimant(directory)?
        && !process::wait_ended(handle.as_fd(), 0).context(step)?
    {
        process::send_signal(shim.as_fd(), libc::SIGKILL).context(step)?;
        process::wait_ended(shim.as_fd(), SHIM_WIND_UP_MS).context(step)?;
    }
    Ok(())
}

/// For a container that was claimed or given up: what becomes readable when its shim has ended, or gone on to another one. `None`: it has,
/// or there is none.
fn departure(directory: &Path) -> Result<Option<OwnedFd>, Error> {
    Ok(match liveness::look(directory).context(|| "look for the shim".into())? {
        Shim::Attends(handle) => Some(handle),
        Shim::Left if directory.join(records::EXIT).exists() => None,
        // A shim that ends without an exit is still there for a moment, and its container is not lost before it is gone.
        Shim::Left | Shim::Unknown => claimant(directory)?,
    })
}

/// A pidfd of the shim that has claimed the container, if that lives.
fn claimant(directory: &Path) -> Result<Option<OwnedFd>, Error> {
    match read(directory, records::SHIM)? {
        Some(Claim::Shim(shim)) => shim.open().context(|| "look for the shim".into()),
        _ => Ok(None),
    }
}

fn lose(directory: &Path, intent: &Intent, layout: &Layout) -> Result<Exit, Error> {
    let running: Option<Running> = read(directory, records::RUNNING)?;
    if let Some(running) = &running {
        // Most likely also in the cgroup, unless that is gone.
        running.init.signal(libc::SIGKILL).context(|| "kill a container without a shim".into())?;
    }
    hierarchy::kill(layout, &intent.cgroup)?;
    hierarchy::remove(layout, &intent.cgroup)?;
    rootfs_pool::discard(&intent.root);
    let exit = Exit::lost(running.map(|running| running.started_at), clock::now());
    records::write(&directory.join(records::EXIT), &exit, true).context(|| "write exit.json".into())?;
    Ok(exit)
}

/// The next report; false when there will be none, never without reports.
async fn next(reports: &mut Option<Reports>) -> bool {
    match reports {
        Some(reports) => reports.changed().await.is_ok(),
        None => std::future::pending().await,
    }
}

/// A pidfd exists as long as the process is not reaped; a zombie shim will not write anything any more.
fn alive_now(shim: &ProcessIdentity) -> Result<bool, Error> {
    shim.is_alive().context(|| "look for the shim".into())
}

fn read<T: serde::de::DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<T>, Error> {
    records::read(&directory.join(name)).context(|| format!("read {name} of {}", directory.display()))
}
