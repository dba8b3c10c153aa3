//! The agent's client for the process that forks shims (`shim::spawner`).
//!
//! The spawner is stateless. If it dies, the next request restarts it.

use std::{
    fs::OpenOptions,
    io::{self, IoSlice},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{ffi::OsStrExt, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{Arc, Mutex, PoisonError, Weak},
};

use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, sendmsg, socketpair,
};

use super::pool::IdleShims;
use crate::{
    Error,
    error::Context as _,
    linux::{LinuxOptions, containers::handle::ContainerHandle},
};

/// Request tag, followed by a container directory.
pub const CONTAINER: u8 = b'c';
/// Request tag, followed by a running container's directory. The attached fd is the `shim::control`
/// socket.
pub const EXEC: u8 = b'x';
/// Request tag, followed by a sandbox directory, NUL and a cgroup path.
pub const PAUSE: u8 = b'p';
/// Request tag without arguments. See `sandbox::user_namespace` for the attached socket.
pub const USER_NAMESPACE: u8 = b'u';
/// Maximum request size, enough for two paths.
pub const MAX_REQUEST_BYTES: usize = 8192;
/// The stderr of the spawner and its shims, in the runtime's root.
const LOG: &str = "spawner.log";
/// Attempts per request. The spawner is restarted between them.
const MAX_ATTEMPTS: usize = 3;

/// Starts shims.
pub struct Spawner {
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    process: Mutex<Option<SpawnerProcess>>,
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
            process: Mutex::default(),
            idle: Arc::default(),
        }
    }

    /// Starts the spawner unless it is running. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be opened or the process cannot be spawned.
    pub fn start(&self) -> Result<(), Error> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        if process.is_none() {
            *process = Some(self.spawn()?);
        }
        Ok(())
    }

    /// Assigns a container to an idle or new shim and returns its report socket. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn start_container(&self, container: &ContainerHandle) -> Result<UnixStream, Error> {
        if container.intent.has_private_pid_namespace()
            && let Some(shim) = self.idle.assign(&container.directory)
        {
            return Ok(shim);
        }
        let (agent_end, shim_end) = UnixStream::pair().context(|| "create a socket pair".into())?;
        self.send_request(
            &[&[CONTAINER], container.directory.as_os_str().as_bytes()].concat(),
            &shim_end.into(),
        )?;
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
        let (reader, writer) =
            nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).context(|| "create a pipe".into())?;
        self.send_request(
            &[&[PAUSE], directory.as_os_str().as_bytes(), &[0], cgroup.as_bytes()].concat(),
            &writer,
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
        self.send_request(&[USER_NAMESPACE], &shim_end.into())?;
        Ok(agent_end)
    }

    /// Starts an exec shim for a container, controlled through `socket`. Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be sent to the spawner.
    pub fn exec(&self, directory: &Path, socket: &OwnedFd) -> Result<(), Error> {
        self.send_request(&[&[EXEC], directory.as_os_str().as_bytes()].concat(), socket)
    }

    fn send_request(&self, request: &[u8], descriptor: &OwnedFd) -> Result<(), Error> {
        let step = || {
            format!("start a shim through {} (see {})", self.program.display(), self.log.display())
        };
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        let mut last_error = None;
        for _ in 0..MAX_ATTEMPTS {
            let running = match process.take() {
                Some(running) => process.insert(running),
                None => process.insert(self.spawn()?),
            };
            match send(&running.socket, request, descriptor) {
                Ok(()) => return Ok(()),
                Err(error) => last_error = Some(error),
            }
            if let Some(dead) = process.take() {
                dead.terminate();
            }
        }
        Err(last_error.unwrap_or_else(|| io::Error::other("no attempt was made"))).context(step)
    }

    fn spawn(&self) -> Result<SpawnerProcess, Error> {
        let step = || format!("start the spawner {}", self.program.display());
        let (socket, spawner_end) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)
                .context(step)?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .context(|| format!("open {}", self.log.display()))?;
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .arg("spawner")
            .env_clear()
            .stdin(spawner_end)
            .stdout(log.try_clone().context(step)?)
            .stderr(log)
            .current_dir("/")
            .spawn()
            .context(step)?;
        Ok(SpawnerProcess { child, socket })
    }

    /// Stops the spawner and idle shims. Shims with a container keep running. Blocks briefly.
    pub fn stop(&self) {
        self.idle.drain();
        if let Some(process) = self.process.lock().unwrap_or_else(PoisonError::into_inner).take() {
            process.terminate();
        }
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SpawnerProcess {
    /// Closing the socket makes the spawner exit. It has no state, so it is also killed in case it
    /// hangs.
    fn terminate(mut self) {
        drop(self.socket);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn send(socket: &OwnedFd, request: &[u8], descriptor: &OwnedFd) -> io::Result<()> {
    let descriptors = [descriptor.as_fd().as_raw_fd()];
    let control = [ControlMessage::ScmRights(&descriptors)];
    loop {
        match sendmsg::<()>(
            socket.as_raw_fd(),
            &[IoSlice::new(request)],
            &control,
            MsgFlags::MSG_NOSIGNAL,
            None,
        ) {
            Err(nix::errno::Errno::EINTR) => continue,
            result => return result.map(|_| ()).map_err(io::Error::from),
        }
    }
}
