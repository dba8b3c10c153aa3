//! The stdio of a container process: pipes or a PTY, split into the shim's ends and the child's.

pub(super) mod attach;
pub(crate) mod log;
pub(crate) mod terminal;

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use rustix::{
    fs::{OFlags, fcntl_setfl},
    pipe::{PipeFlags, pipe_with},
    stdio::{self, dup2_stderr, dup2_stdin, dup2_stdout},
};

use super::control;
use crate::{ContainerSpec, Error, attach_frames::FrameKind, error::Context as _, safe_path};

/// Device number of /dev/null.
const NULL: (u32, u32) = (1, 3);

/// The child's ends.
pub enum ChildStdio {
    /// Without `stdin`, the child reads from the container's `/dev/null`.
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    /// `stdin` belongs to the caller of a temporary server, so its owner must not change.
    SharedStdin { stdin: OwnedFd, stdout: OwnedFd, stderr: OwnedFd },
    /// The child allocates a PTY in its rootfs and sends the master over this socket.
    Terminal(UnixStream),
}

/// The shim's ends.
pub enum ShimStdio {
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    Terminal { reads_input: bool, socket: UnixStream },
}

/// The shim's ends as non-blocking files.
pub struct ConnectedStdio {
    pub input: Option<File>,
    /// Each output and its frame kind for attached clients.
    pub outputs: Vec<(File, FrameKind)>,
    pub terminal: Option<File>,
}

/// Creates the shim's and the child's ends. `shared_stdin` replaces the pipe from attached clients.
pub fn create_pair(
    spec: &ContainerSpec,
    shared_stdin: Option<OwnedFd>,
) -> Result<(ShimStdio, ChildStdio), Error> {
    let step = || "create a pipe".into();
    if spec.tty {
        let (shim_end, child_end) = UnixStream::pair().context(step)?;
        return Ok((
            ShimStdio::Terminal { reads_input: spec.stdin, socket: shim_end },
            ChildStdio::Terminal(child_end),
        ));
    }
    let pipe = || pipe_with(PipeFlags::CLOEXEC).context(step);
    let (stdin_end, stdin) = if spec.stdin && shared_stdin.is_none() {
        pipe().map(|(read, write)| (Some(read), Some(write)))?
    } else {
        (None, None)
    };
    let (stdout, stdout_end) = pipe()?;
    let (stderr, stderr_end) = pipe()?;
    let child = match shared_stdin {
        Some(stdin) => ChildStdio::SharedStdin { stdin, stdout: stdout_end, stderr: stderr_end },
        None => ChildStdio::Pipes { stdin: stdin_end, stdout: stdout_end, stderr: stderr_end },
    };
    Ok((ShimStdio::Pipes { stdin, stdout, stderr }, child))
}

impl ChildStdio {
    /// Installs the child's stdio. Call this after entering the rootfs.
    pub fn install(&self) -> Result<InstalledStdio, Error> {
        match self {
            ChildStdio::Pipes { stdin, stdout, stderr } => {
                InstalledStdio::install_pipes(stdin.as_ref(), stdout, stderr)
            }
            ChildStdio::SharedStdin { stdin, stdout, stderr } => {
                InstalledStdio::install_pipes(Some(stdin), stdout, stderr)?;
                Ok(InstalledStdio { owns_stdin: false })
            }
            ChildStdio::Terminal(shim) => InstalledStdio::install_terminal(shim),
        }
    }
}

/// The installed stdio of a process inside the container's rootfs.
pub struct InstalledStdio {
    /// False if stdin is `/dev/null` or shared.
    owns_stdin: bool,
}

impl InstalledStdio {
    /// Installs pipes as stdio.
    ///
    /// # Errors
    ///
    /// Fails if an fd cannot be opened or duplicated.
    pub fn install_pipes(
        stdin: Option<&OwnedFd>,
        stdout: &OwnedFd,
        stderr: &OwnedFd,
    ) -> Result<Self, Error> {
        let step = || "set standard input and output".into();
        match stdin {
            Some(stdin) => dup2_stdin(stdin).context(step)?,
            None => dup2_stdin(open_null_stdin().context(step)?).context(step)?,
        }
        dup2_stdout(stdout).context(step)?;
        dup2_stderr(stderr).context(step)?;
        Ok(InstalledStdio { owns_stdin: stdin.is_some() })
    }

    /// Installs a new PTY as stdio and sends its master over `socket`.
    pub fn install_terminal(socket: &UnixStream) -> Result<Self, Error> {
        let (master, slave) = terminal::open_controlling()?;
        control::send_descriptors(socket, &[master.as_fd()])
            .context(|| "send the PTY master".into())?;
        dup2_stdin(&slave)
            .and_then(|()| dup2_stdout(&slave))
            .and_then(|()| dup2_stderr(&slave))
            .context(|| "connect the terminal".into())?;
        Ok(InstalledStdio { owns_stdin: true })
    }

    /// Changes the owner of stdio, because opening `/dev/stdout` checks the pipe's owner.
    pub fn chown(&self, uid: u32, gid: Option<u32>) -> nix::Result<()> {
        (self.owns_stdin.then(stdio::stdin).into_iter())
            .chain([stdio::stdout(), stdio::stderr()])
            .try_for_each(|fd| nix::unistd::fchown(fd, Some(uid.into()), gid.map(Into::into)))
    }
}

impl ShimStdio {
    /// Finishes the shim's side. Call this after the exec, with the child's ends closed.
    ///
    /// # Errors
    ///
    /// Fails if no PTY is received or an fd cannot be configured.
    pub fn connect(self) -> Result<ConnectedStdio, Error> {
        let step = || "prepare the streams".into();
        match self {
            ShimStdio::Pipes { stdin, stdout, stderr } => {
                for end in stdin.iter().chain([&stdout, &stderr]) {
                    set_nonblocking(end.as_fd())?;
                }
                let outputs = vec![
                    (File::from(stdout), FrameKind::Stdout),
                    (File::from(stderr), FrameKind::Stderr),
                ];
                Ok(ConnectedStdio { input: stdin.map(File::from), outputs, terminal: None })
            }
            ShimStdio::Terminal { reads_input, socket } => {
                let received = control::receive_descriptors(&socket)
                    .context(|| "receive the PTY master".into())?
                    .pop();
                let master =
                    File::from(received.ok_or_else(|| {
                        Error::Failed("the init process did not send a PTY".into())
                    })?);
                set_nonblocking(master.as_fd())?;
                Ok(ConnectedStdio {
                    input: if reads_input { Some(master.try_clone().context(step)?) } else { None },
                    terminal: Some(master.try_clone().context(step)?),
                    outputs: vec![(master, FrameKind::Stdout)],
                })
            }
        }
    }
}

/// Opens the container's `/dev/null`. If the container has replaced it, returns a pipe at EOF
/// instead, because this process is still privileged and must not open arbitrary files.
fn open_null_stdin() -> io::Result<OwnedFd> {
    match safe_path::open_device("/dev/null", NULL, OFlags::RDONLY) {
        Ok(null) => {
            // Programs expect a standard input that blocks.
            fcntl_setfl(&null, OFlags::empty())?;
            Ok(null)
        }
        Err(_) => Ok(pipe_with(PipeFlags::CLOEXEC)?.0),
    }
}

fn set_nonblocking(fd: BorrowedFd<'_>) -> Result<(), Error> {
    fcntl_setfl(fd, OFlags::NONBLOCK).context(|| "prepare the streams".into())
}
