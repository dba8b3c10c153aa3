//! The agent side of `exec`. A shim enters the container's namespaces and starts the process.

use std::{
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream as StdUnixStream,
    },
    sync::Arc,
};

use rustix::{
    fs::{OFlags, fcntl_setfl},
    pipe::{PipeFlags, pipe_with},
};
use tokio::{
    io::Interest,
    net::{UnixStream, unix::pipe},
};

use super::pty::PseudoTerminal;
use crate::{
    Error, ExecSpec, Input, Output, Process,
    error::Context as _,
    linux::RuntimeState,
    shim::control::{self, ExecReply},
};

/// Bytes read from a shim at once.
const READ_BYTES: usize = 4096;
const SHIM_GONE: &str =
    "the exec shim exited unexpectedly: see spawner.log in the runtime's directory";

/// Starts a process in the container through a shim and returns once it is running.
pub(crate) async fn start(
    shared: Arc<RuntimeState>,
    id: &str,
    spec: &ExecSpec,
) -> Result<Process, Error> {
    let step = || "set up exec streams".into();
    let request = control::encode(spec).context(step)?;
    let (agent_end, shim_end) = StdUnixStream::pair().context(step)?;
    agent_end.set_nonblocking(true).context(step)?;
    let streams = StdioPipes::new(spec).context(step)?;
    // Writing one byte to an empty socket cannot block.
    control::send_descriptors(&agent_end, &streams.child_fds())
        .context(|| "send stdio to the exec shim".into())?;
    let container_id = id.to_owned();
    crate::linux::run_blocking(move || {
        let container = shared.find_container(&container_id)?;
        shared.spawner.exec(&container, &OwnedFd::from(shim_end))
    })
    .await?;
    let socket = UnixStream::from_std(agent_end).context(step)?;
    let mut shim = ShimConnection { socket, pending: Vec::new(), descriptors: Vec::new() };
    shim.write(&request).await.context(|| "send the exec request".into())?;
    let agent_pipes = streams.agent_pipes;
    match shim.read_reply().await? {
        ExecReply::Started => {}
        ExecReply::NoContainer => return Err(Error::NotFound(id.to_owned())),
        ExecReply::Refused(reason) => return Err(Error::Failed(reason)),
        ExecReply::Exited(_) => return Err(Error::Failed(SHIM_GONE.into())),
    }
    let terminal = match shim.descriptors.pop() {
        Some(fd) => Some(PseudoTerminal::new(fd).context(step)?),
        None if spec.tty => return Err(Error::Failed("the exec shim did not send a PTY".into())),
        None => None,
    };
    let exit = Box::pin(shim.wait());
    Ok(match terminal {
        Some(terminal) => Process {
            stdin: spec.stdin.then(|| Box::new(terminal.clone()) as Input),
            stdout: Some(Box::new(terminal.clone())),
            stderr: None,
            terminal: Some(Box::new(terminal)),
            exit,
        },
        None => Process {
            stdin: agent_pipes.stdin,
            stdout: agent_pipes.stdout,
            stderr: agent_pipes.stderr,
            terminal: None,
            exit,
        },
    })
}

/// The stdio pipes of a process without a TTY.
struct StdioPipes {
    agent_pipes: AgentPipes,
    child_fds: Vec<OwnedFd>,
}

#[derive(Default)]
struct AgentPipes {
    stdin: Option<Input>,
    stdout: Option<Output>,
    stderr: Option<Output>,
}

impl StdioPipes {
    /// Creates the pipes. With a TTY there are none, because the shim allocates a PTY.
    fn new(spec: &ExecSpec) -> io::Result<Self> {
        let mut streams = StdioPipes { agent_pipes: AgentPipes::default(), child_fds: Vec::new() };
        if spec.tty {
            return Ok(streams);
        }
        if spec.stdin {
            let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
            streams.agent_pipes.stdin =
                Some(Box::new(pipe::Sender::from_owned_fd(set_nonblocking(write)?)?));
            streams.child_fds.push(read);
        }
        for agent_pipes in [&mut streams.agent_pipes.stdout, &mut streams.agent_pipes.stderr] {
            let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
            *agent_pipes = Some(Box::new(pipe::Receiver::from_owned_fd(set_nonblocking(read)?)?));
            streams.child_fds.push(write);
        }
        Ok(streams)
    }

    fn child_fds(&self) -> Vec<BorrowedFd<'_>> {
        self.child_fds.iter().map(AsFd::as_fd).collect()
    }
}

/// Sets `O_NONBLOCK`. Use this only on the agent's end, since the child expects blocking I/O.
fn set_nonblocking(fd: OwnedFd) -> io::Result<OwnedFd> {
    fcntl_setfl(&fd, OFlags::NONBLOCK)?;
    Ok(fd)
}

/// The control connection to an exec shim.
struct ShimConnection {
    socket: UnixStream,
    pending: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl ShimConnection {
    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.socket.writable().await?;
            match self.socket.try_write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The shim rejected the request early. Its reply has the reason.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads the next reply, skipping empty lines.
    async fn read_reply(&mut self) -> Result<ExecReply, Error> {
        let mut buffer = [0; READ_BYTES];
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                if line.len() == 1 {
                    continue;
                }
                return serde_json::from_slice(&line).map_err(|error| {
                    Error::Failed(format!("invalid shim reply {line:?}: {error}"))
                });
            }
            let step = || "read from the exec shim".into();
            self.socket.readable().await.context(step)?;
            match self
                .socket
                .try_io(Interest::READABLE, || control::receive(&self.socket, &mut buffer))
            {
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

    async fn wait(mut self) -> Result<i32, Error> {
        match self.read_reply().await? {
            ExecReply::Exited(code) => Ok(code),
            other => {
                Err(Error::Failed(format!("unexpected shim reply {other:?} for a running process")))
            }
        }
    }
}
