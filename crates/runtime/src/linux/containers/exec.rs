//! Programs beside a container's own, from the agent's side.
//!
//! In: a container directory and a request. Out: the program's streams and its end. Never: enters a namespace: a shim does.

use std::{
    io,
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::net::UnixStream as StdUnixStream,
    },
    sync::Arc,
};

use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    unistd::pipe2,
};
use tokio::{
    io::Interest,
    net::{UnixStream, unix::pipe},
};

use super::pty::PseudoTerminal;
use crate::{
    Error, ExecSpec, Input, Output, Process,
    error::Context as _,
    linux::Shared,
    shim::control::{self, Reply},
};

/// Bytes read from a shim at once.
const READ_BYTES: usize = 4096;
const SHIM_GONE: &str = "the shim of an executed program ended without a word: see spawner.log in the runtime's directory";

/// Starts a shim with the program; returns when that runs.
pub(crate) async fn start(shared: Arc<Shared>, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
    let step = || "prepare the streams of a program".into();
    let request = control::encode(spec).context(step)?;
    let (ours, theirs) = StdUnixStream::pair().context(step)?;
    ours.set_nonblocking(true).context(step)?;
    let streams = Streams::new(spec).context(step)?;
    // One byte in an empty socket: this does not block.
    control::send_descriptors(ours.as_raw_fd(), &streams.far()).context(|| "hand over the streams".into())?;
    let wanted = id.to_owned();
    crate::linux::blocking(move || {
        let place = shared.place(&wanted)?;
        shared.spawner.exec(&place.directory, &OwnedFd::from(theirs))
    })
    .await?;
    let socket = UnixStream::from_std(ours).context(step)?;
    let mut shim = Shim { socket, pending: Vec::new(), descriptors: Vec::new() };
    shim.write(&request).await.context(|| "hand over the request".into())?;
    let near = streams.near;
    match shim.reply().await? {
        Reply::Started => {}
        Reply::NoContainer => return Err(Error::NotFound(id.to_owned())),
        Reply::Refused(why) => return Err(Error::Failed(why)),
        Reply::Exited(_) => return Err(Error::Failed(SHIM_GONE.into())),
    }
    let terminal = match shim.descriptors.pop() {
        Some(fd) => Some(PseudoTerminal::new(fd).context(step)?),
        None if spec.tty => return Err(Error::Failed("the shim handed over no terminal".into())),
        None => None,
    };
    let exit = Box::pin(shim.exit());
    Ok(match terminal {
        Some(terminal) => Process {
            stdin: spec.stdin.then(|| Box::new(terminal.clone()) as Input),
            stdout: Some(Box::new(terminal.clone())),
            stderr: None,
            terminal: Some(Box::new(terminal)),
            exit,
        },
        None => Process { stdin: near.stdin, stdout: near.stdout, stderr: near.stderr, terminal: None, exit },
    })
}

/// The pipes of a program without a terminal.
struct Streams {
    near: Near,
    far: Vec<OwnedFd>,
}

#[derive(Default)]
struct Near {
    stdin: Option<Input>,
    stdout: Option<Output>,
    stderr: Option<Output>,
}

impl Streams {
    /// None with a terminal: the shim makes that.
    fn new(spec: &ExecSpec) -> io::Result<Self> {
        let mut streams = Streams { near: Near::default(), far: Vec::new() };
        if spec.tty {
            return Ok(streams);
        }
        if spec.stdin {
            let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
            streams.near.stdin = Some(Box::new(pipe::Sender::from_owned_fd(nonblocking(write)?)?));
            streams.far.push(read);
        }
        for near in [&mut streams.near.stdout, &mut streams.near.stderr] {
            let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
            *near = Some(Box::new(pipe::Receiver::from_owned_fd(nonblocking(read)?)?));
            streams.far.push(write);
        }
        Ok(streams)
    }

    fn far(&self) -> Vec<RawFd> {
        self.far.iter().map(AsRawFd::as_raw_fd).collect()
    }
}

/// Only our end: the flag belongs to the open file, and the program's end must block.
fn nonblocking(fd: OwnedFd) -> io::Result<OwnedFd> {
    fcntl(fd.as_raw_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok(fd)
}

/// A shim with its socket.
struct Shim {
    socket: UnixStream,
    pending: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl Shim {
    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.socket.writable().await?;
            match self.socket.try_write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // It has not read all because it has refused already: its reply says why.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The next line that is not empty.
    async fn reply(&mut self) -> Result<Reply, Error> {
        let mut buffer = [0; READ_BYTES];
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                if line.len() == 1 {
                    continue;
                }
                return serde_json::from_slice(&line).map_err(|error| Error::Failed(format!("a shim said {line:?}: {error}")));
            }
            let step = || "listen to the shim of a program".into();
            self.socket.readable().await.context(step)?;
            match self.socket.try_io(Interest::READABLE, || control::receive(&self.socket, &mut buffer)) {
                Ok((0, _)) => return Err(Error::Failed(SHIM_GONE.into())),
                Ok((count, descriptors)) => {
                    self.pending.extend_from_slice(&buffer[..count]);
                    self.descriptors.extend(descriptors);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error).context(step),
            }
        }
    }

    async fn exit(mut self) -> Result<i32, Error> {
        match self.reply().await? {
            Reply::Exited(code) => Ok(code),
            other => Err(Error::Failed(format!("a shim said {other:?} of a program that ran"))),
        }
    }
}
