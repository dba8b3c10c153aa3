//! The agent's end of the process that shims are forked from (`shim::spawner`).
//!
//! In: directories of containers whose intent is durable. Out: a shim for each, new or idle, and the socket on which it reports.
//! Never: keeps a fact that its end would lose; a spawner that has ended is started again with the next request.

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

use nix::sys::socket::{AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, sendmsg, socketpair};

use super::pool::IdleShims;
use crate::{
    Error,
    error::Context as _,
    linux::{LinuxOptions, containers::launch::Place},
};

/// First byte of a request: a container's directory follows.
pub const CONTAINER: u8 = b'c';
/// First byte of a request: the directory of a container that runs follows; the descriptor is the socket of `shim::control`.
pub const EXEC: u8 = b'x';
/// First byte of a request: a sandbox's directory and, after a zero, a cgroup follow.
pub const PAUSE: u8 = b'p';
/// Longest request: two paths.
pub const MAX_REQUEST_BYTES: usize = 8192;
/// Where the spawner and its shims write what nobody else reports, below the runtime's root.
const LOG: &str = "spawner.log";
/// How often a request is made again because the spawner had ended.
const ATTEMPTS: usize = 3;

/// Starts shims.
pub struct Spawner {
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    process: Mutex<Option<Process>>,
    idle: Arc<IdleShims>,
}

struct Process {
    child: Child,
    socket: OwnedFd,
}

impl Spawner {
    /// `root` is the runtime's root directory.
    pub fn new(options: &LinuxOptions, root: &Path) -> Self {
        Spawner {
            program: options.shim.clone(),
            arguments: options.shim_args.clone(),
            log: root.join(LOG),
            process: Mutex::default(),
            idle: Arc::default(),
        }
    }

    /// Starts the process if it does not run. Blocks.
    pub fn start(&self) -> Result<(), Error> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        if process.is_none() {
            *process = Some(self.run()?);
        }
        Ok(())
    }

    /// Gives a container to a shim that is free, or starts one; the socket on which it reports. Blocks.
    pub fn container(&self, place: &Place) -> Result<UnixStream, Error> {
        if place.intent.has_own_processes()
            && let Some(shim) = self.idle.employ(&place.directory)
        {
            return Ok(shim);
        }
        let (ours, theirs) = UnixStream::pair().context(|| "make a socket".into())?;
        self.hand_over(&[&[CONTAINER], place.directory.as_os_str().as_bytes()].concat(), &theirs.into())?;
        Ok(ours)
    }

    /// Where shims go that say that they are free.
    pub fn idle(&self) -> Weak<IdleShims> {
        Arc::downgrade(&self.idle)
    }

    /// Starts the process that holds a sandbox's process namespace, in `cgroup`; the pipe on which it is told that there is one. Blocks.
    pub fn pause(&self, directory: &Path, cgroup: &str) -> Result<OwnedFd, Error> {
        let (reports, report) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).context(|| "make a pipe".into())?;
        self.hand_over(&[&[PAUSE], directory.as_os_str().as_bytes(), &[0], cgroup.as_bytes()].concat(), &report)?;
        Ok(reports)
    }

    /// Starts a shim that puts a program beside the container of this directory and talks over `socket`. Blocks.
    pub fn exec(&self, directory: &Path, socket: &OwnedFd) -> Result<(), Error> {
        self.hand_over(&[&[EXEC], directory.as_os_str().as_bytes()].concat(), socket)
    }

    fn hand_over(&self, request: &[u8], descriptor: &OwnedFd) -> Result<(), Error> {
        let step = || format!("start a shim through {} (see {})", self.program.display(), self.log.display());
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        let mut failed = None;
        for _ in 0..ATTEMPTS {
            let running = match process.take() {
                Some(running) => process.insert(running),
                None => process.insert(self.run()?),
            };
            match send(&running.socket, request, descriptor) {
                Ok(()) => return Ok(()),
                Err(error) => failed = Some(error),
            }
            if let Some(ended) = process.take() {
                ended.end();
            }
        }
        Err(failed.unwrap_or_else(|| io::Error::other("no attempt was made"))).context(step)
    }

    fn run(&self) -> Result<Process, Error> {
        let step = || format!("start the spawner {}", self.program.display());
        let (socket, other) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC).context(step)?;
        let log = OpenOptions::new().create(true).append(true).open(&self.log).context(|| format!("open {}", self.log.display()))?;
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .arg("spawner")
            .env_clear()
            .stdin(other)
            .stdout(log.try_clone().context(step)?)
            .stderr(log)
            .current_dir("/")
            .spawn()
            .context(step)?;
        Ok(Process { child, socket })
    }

    /// Ends the process; shims stay if they have a container. Blocks for a moment.
    pub fn stop(&self) {
        self.idle.dismiss();
        if let Some(process) = self.process.lock().unwrap_or_else(PoisonError::into_inner).take() {
            process.end();
        }
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Process {
    /// An open socket is what it lives for. It is killed for the case that it hangs: nothing is lost with it.
    fn end(mut self) {
        drop(self.socket);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn send(socket: &OwnedFd, request: &[u8], report: &OwnedFd) -> io::Result<()> {
    let descriptors = [report.as_fd().as_raw_fd()];
    let control = [ControlMessage::ScmRights(&descriptors)];
    loop {
        match sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(request)], &control, MsgFlags::MSG_NOSIGNAL, None) {
            Err(nix::errno::Errno::EINTR) => continue,
            result => return result.map(|_| ()).map_err(io::Error::from),
        }
    }
}
