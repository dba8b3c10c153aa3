//! Standard input, output and error of a container's first process: pipes, or a terminal.
//!
//! In: what the container asks for. Out: the shim's ends and the process's. Never: an end of the one in the hands of the other.

pub(super) mod attach;
pub(crate) mod log;
pub(crate) mod terminal;

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::{control, rootfs::safe_path, run};
use crate::{ContainerSpec, Error, attach_frames::Kind, error::Context as _};

/// Device number of /dev/null.
const NULL: (u64, u64) = (1, 3);

/// The process's ends.
pub enum Far {
    /// Without standard input it reads from the container's `/dev/null`.
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    /// Made by the process itself in its own root; its other end goes to the shim through this.
    Terminal(UnixStream),
}

/// The shim's ends.
pub enum Near {
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    Terminal { reads_input: bool, from: UnixStream },
}

/// The shim's ends as files that do not block.
pub struct Connected {
    pub input: Option<File>,
    /// With the kind that attached clients get it as.
    pub outputs: Vec<(File, Kind)>,
    pub terminal: Option<File>,
}

/// Both ends.
pub fn pair(spec: &ContainerSpec) -> Result<(Near, Far), Error> {
    let step = || "make a pipe".into();
    if spec.tty {
        let (near, far) = UnixStream::pair().context(step)?;
        return Ok((Near::Terminal { reads_input: spec.stdin, from: near }, Far::Terminal(far)));
    }
    let pipe = || nix::unistd::pipe2(OFlag::O_CLOEXEC).context(step);
    let (stdin_end, stdin) = if spec.stdin { pipe().map(|(read, write)| (Some(read), Some(write)))? } else { (None, None) };
    let (stdout, stdout_end) = pipe()?;
    let (stderr, stderr_end) = pipe()?;
    Ok((Near::Pipes { stdin, stdout, stderr }, Far::Pipes { stdin: stdin_end, stdout: stdout_end, stderr: stderr_end }))
}

impl Far {
    /// In the process, when it is in its root: puts them in place.
    pub fn install(&self) -> Result<Installed, Error> {
        match self {
            Far::Pipes { stdin, stdout, stderr } => Installed::pipes(stdin.as_ref(), stdout, stderr),
            Far::Terminal(shim) => Installed::terminal(shim),
        }
    }
}

/// The standard streams of this process, which is in a container's root.
pub struct Installed {
    /// Otherwise its input is `/dev/null`.
    own_input: bool,
}

impl Installed {
    pub fn pipes(stdin: Option<&OwnedFd>, stdout: &OwnedFd, stderr: &OwnedFd) -> Result<Self, Error> {
        let step = || "set standard input and output".into();
        match stdin {
            Some(stdin) => run::replace(stdin, 0).context(step)?,
            None => run::replace(&nothing_to_read().context(step)?, 0).context(step)?,
        }
        run::replace(stdout, 1).context(step)?;
        run::replace(stderr, 2).context(step)?;
        Ok(Installed { own_input: stdin.is_some() })
    }

    /// Makes a terminal, whose other end is sent over `socket`.
    pub fn terminal(socket: &UnixStream) -> Result<Self, Error> {
        let (ours, theirs) = terminal::open_controlling()?;
        control::send_descriptors(socket.as_raw_fd(), &[ours.as_raw_fd()]).context(|| "hand over the terminal".into())?;
        (0..3).try_for_each(|fd| run::replace(&theirs, fd)).context(|| "connect the terminal".into())?;
        Ok(Installed { own_input: true })
    }

    /// Gives them to the program's user: opening `/dev/stdout` checks the pipe's owner.
    pub fn give_to(&self, uid: u32) -> nix::Result<()> {
        let first = if self.own_input { libc::STDIN_FILENO } else { libc::STDOUT_FILENO };
        (first..=libc::STDERR_FILENO).try_for_each(|fd| nix::unistd::fchown(fd, Some(uid.into()), None))
    }
}

impl Near {
    /// In the shim, when the program runs and the process's ends are closed here.
    pub fn connect(self) -> Result<Connected, Error> {
        let step = || "prepare the streams".into();
        match self {
            Near::Pipes { stdin, stdout, stderr } => {
                for end in stdin.iter().chain([&stdout, &stderr]) {
                    do_not_block(end.as_fd())?;
                }
                let outputs = vec![(File::from(stdout), Kind::Stdout), (File::from(stderr), Kind::Stderr)];
                Ok(Connected { input: stdin.map(File::from), outputs, terminal: None })
            }
            Near::Terminal { reads_input, from } => {
                let received = control::receive_descriptors(&from).context(|| "take the terminal".into())?.pop();
                let ours = File::from(received.ok_or_else(|| Error::Failed("the first process handed over no terminal".into()))?);
                do_not_block(ours.as_fd())?;
                Ok(Connected {
                    input: if reads_input { Some(ours.try_clone().context(step)?) } else { None },
                    terminal: Some(ours.try_clone().context(step)?),
                    outputs: vec![(ours, Kind::Stdout)],
                })
            }
        }
    }
}

/// The container's own `/dev/null`, not the machine's. Where a container has put something else there, a pipe that has ended: what this
/// process opens, it opens with rights that the container has not.
fn nothing_to_read() -> io::Result<OwnedFd> {
    match safe_path::open_device("/dev/null", NULL, OFlag::O_RDONLY) {
        Ok(null) => {
            // Programs expect a standard input that blocks.
            fcntl(null.as_raw_fd(), FcntlArg::F_SETFL(OFlag::empty()))?;
            Ok(null)
        }
        Err(_) => Ok(nix::unistd::pipe2(OFlag::O_CLOEXEC)?.0),
    }
}

fn do_not_block(fd: BorrowedFd<'_>) -> Result<(), Error> {
    fcntl(fd.as_raw_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map(drop).context(|| "prepare the streams".into())
}
