//! The agent's client for the process that forks shims (`shim::spawner`).
//!
//! A spawner is stateless. If it dies, the next request restarts it. Host processes have a spawner
//! of their own, which needs no privileges and stays outside the rootless namespaces.

use std::{
    fs::{File, OpenOptions},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{ffi::OsStrExt, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{Arc, OnceLock, Weak},
};

use parking_lot::Mutex;
use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socketpair},
    pipe::{PipeFlags, pipe_with},
};

use super::pool::IdleShims;
use crate::{
    Error,
    error::Context as _,
    linux::{Lifetime, LinuxOptions, shims::handle::ContainerHandle},
    shim::{
        control,
        protocol::{CONTAINER, EXEC, HOST, HOST_WITH_DESCRIPTORS, PAUSE, USER_NAMESPACE},
    },
};

/// The stderr of the spawner and its shims, in the runtime's root.
const LOG: &str = "spawner.log";
/// Attempts per request. The spawner is restarted between them.
const MAX_ATTEMPTS: usize = 3;
/// From inside the rootless namespaces, no other spawner can be started outside them.
const OUTSIDE_KILLED: &str =
    "the spawner of host processes was killed; restart piecework on this node";

/// The host spawner that was started before this process entered the rootless namespaces.
static OUTSIDE: OnceLock<Mutex<Option<SpawnerProcess>>> = OnceLock::new();

/// Starts the host spawner. Call this before entering the rootless namespaces.
pub fn start_outside() -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.args([crate::shim::COMMAND, "spawner", HOST]);
    let process = SpawnerProcess::spawn(command, File::create("/dev/null")?)?;
    OUTSIDE.get_or_init(|| Mutex::new(Some(process)));
    Ok(())
}

/// Sends a request to the spawner of [`start_outside`]. Returns `false` if there never was one.
pub fn send_outside(request: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<bool> {
    let Some(process) = OUTSIDE.get() else { return Ok(false) };
    match process.lock().as_ref().map(|found| control::send(&found.socket, request, descriptors)) {
        Some(Ok(())) => Ok(true),
        _ => Err(io::Error::other(OUTSIDE_KILLED)),
    }
}

/// Stops the spawner of [`start_outside`].
pub fn stop_outside() {
    OUTSIDE.get().into_iter().for_each(stop_process);
}

fn stop_process(slot: &Mutex<Option<SpawnerProcess>>) {
    if let Some(process) = slot.lock().take() {
        process.terminate();
    }
}

/// Starts shims.
pub struct Spawner {
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    lifetime: Lifetime,
    process: Mutex<Option<SpawnerProcess>>,
    host_process: Mutex<Option<SpawnerProcess>>,
    /// The ID and name of the container that was given this process's standard input.
    stdin_reader: OnceLock<(String, String)>,
    idle: Arc<IdleShims>,
}

struct SpawnerProcess {
    child: Child,
    socket: OwnedFd,
}

impl Spawner {
    /// Creates a client without starting the spawner. `root` is the runtime's root directory.
    pub fn new(options: &LinuxOptions, root: &Path) -> Self {
        Spawner {
            program: options.shim.clone(),
            arguments: options.shim_args.clone(),
            log: root.join(LOG),
            lifetime: options.lifetime,
            process: Mutex::default(),
            host_process: Mutex::default(),
            stdin_reader: OnceLock::new(),
            idle: Arc::default(),
        }
    }

    /// Starts the spawner of host processes or of containers, unless it is running. Blocking.
    pub fn start(&self, is_host: bool) -> Result<(), Error> {
        let mut process = self.select(is_host).lock();
        if process.is_none() {
            *process = Some(self.spawn(is_host)?);
        }
        Ok(())
    }

    fn select(&self, is_host: bool) -> &Mutex<Option<SpawnerProcess>> {
        if is_host { OUTSIDE.get().unwrap_or(&self.host_process) } else { &self.process }
    }

    /// Assigns a container to an idle or new shim and returns its report socket. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn start_container(&self, container: &ContainerHandle) -> Result<UnixStream, Error> {
        let spec = &container.intent.spec;
        let shares_stdin = matches!(self.lifetime, Lifetime::Temporary { shares_stdin: true, .. });
        let (reader, name) = self.stdin_reader.get_or_init(|| (spec.id.clone(), spec.name.clone()));
        // Another command, such as a failure notice, runs without that input.
        let shares_stdin = shares_stdin && (spec.stdin || spec.name == *name);
        if shares_stdin && *reader != spec.id {
            return Err(Error::Failed(
                "an earlier attempt has read the standard input; run the command again".into(),
            ));
        }
        if !shares_stdin
            && container.intent.has_private_pid_namespace()
            && let Some(shim) = self.idle.assign(&container.directory)
        {
            return Ok(shim);
        }
        let (agent_end, shim_end) = UnixStream::pair().context(|| "create a socket pair".into())?;
        let stdin = shares_stdin.then_some(rustix::stdio::stdin());
        self.send_for(container, CONTAINER, shim_end.as_fd(), stdin)?;
        Ok(agent_end)
    }

    /// Returns the pool of idle shims.
    pub fn idle(&self) -> Weak<IdleShims> {
        Arc::downgrade(&self.idle)
    }

    /// Starts a sandbox's pause process in `cgroup`. The returned pipe yields a byte once it is
    /// recorded. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn start_pause(&self, directory: &Path, cgroup: &str) -> Result<OwnedFd, Error> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC).context(|| "create a pipe".into())?;
        self.send_request(
            &[&[PAUSE], directory.as_os_str().as_bytes(), &[0], cgroup.as_bytes()].concat(),
            &[writer.as_fd()],
            false,
        )?;
        Ok(reader)
    }

    /// Starts a shim that creates a user namespace, and returns a socket to it. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn create_user_namespace(&self) -> Result<UnixStream, Error> {
        let (agent_end, shim_end) = UnixStream::pair().context(|| "create a socket pair".into())?;
        self.send_request(&[USER_NAMESPACE], &[shim_end.as_fd()], false)?;
        Ok(agent_end)
    }

    /// Starts an exec shim for a container, controlled through `socket`. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn exec(&self, container: &ContainerHandle, socket: &OwnedFd) -> Result<(), Error> {
        self.send_for(container, EXEC, socket.as_fd(), None)
    }

    fn send_for(
        &self,
        container: &ContainerHandle,
        tag: u8,
        report: BorrowedFd<'_>,
        stdin: Option<BorrowedFd<'_>>,
    ) -> Result<(), Error> {
        let path = &container.directory;
        let is_host = container.intent.spec.host.is_some();
        let directory = is_host
            .then(|| File::open(path))
            .transpose()
            .context(|| format!("open {}", path.display()))?;
        let descriptors = [Some(report), directory.as_ref().map(File::as_fd), stdin];
        let request = [&[tag], path.as_os_str().as_bytes()].concat();
        self.send_request(&request, &Vec::from_iter(descriptors.into_iter().flatten()), is_host)
    }

    fn send_request(
        &self,
        request: &[u8],
        descriptors: &[BorrowedFd<'_>],
        is_host: bool,
    ) -> Result<(), Error> {
        let step = || {
            format!("start a shim through {} (see {})", self.program.display(), self.log.display())
        };
        let mut process = self.select(is_host).lock();
        let mut last_error = None;
        for _ in 0..MAX_ATTEMPTS {
            let running = match process.take() {
                Some(running) => process.insert(running),
                None => process.insert(self.spawn(is_host)?),
            };
            match control::send(&running.socket, request, descriptors) {
                Ok(()) => return Ok(()),
                Err(error) => last_error = Some(error),
            }
            if let Some(dead) = process.take() {
                dead.terminate();
            }
        }
        Err(last_error.unwrap_or_else(|| io::Error::other("no attempt was made"))).context(step)
    }

    fn spawn(&self, is_host: bool) -> Result<SpawnerProcess, Error> {
        if is_host && OUTSIDE.get().is_some() {
            return Err(Error::Failed(OUTSIDE_KILLED.into()));
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .context(|| format!("open {}", self.log.display()))?;
        let option =
            if self.lifetime == Lifetime::Persistent { HOST } else { HOST_WITH_DESCRIPTORS };
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg("spawner").args(is_host.then_some(option));
        SpawnerProcess::spawn(command, log)
            .context(|| format!("start the spawner {}", self.program.display()))
    }

    /// Stops the spawner and idle shims. Shims with a container keep running. Blocks briefly.
    pub fn stop(&self) {
        self.idle.drain();
        [&self.process, &self.host_process].into_iter().for_each(stop_process);
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SpawnerProcess {
    fn spawn(mut command: Command, log: File) -> io::Result<Self> {
        let (socket, spawner_end) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        command.env_clear().stdin(spawner_end).stdout(log.try_clone()?).stderr(log);
        Ok(Self { child: command.current_dir("/").spawn()?, socket })
    }

    /// Closing the socket makes the spawner exit. It has no state, so it is also killed in case it
    /// hangs.
    fn terminate(mut self) {
        drop(self.socket);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
