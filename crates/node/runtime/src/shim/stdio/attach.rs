//! The shim's non-blocking attach server.
//!
//! It forwards clients' input and resizes to the container, and copies live output to them. Earlier
//! output is available only in the log. A client that stops reading can stall the container for at
//! most `STALL_SECONDS`.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::AsFd,
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{Mode, OFlags, open},
};

use crate::{
    ContainerSpec, Error,
    attach_frames::{self, FrameKind},
    clock,
    error::Context as _,
    state::records,
};

/// Maximum concurrent clients per container. Further ones are disconnected.
const MAX_ATTACHED: usize = 32;
/// Output queued per client before the shim stops reading from the container.
const QUEUED_OUTPUT_BYTES: usize = 1024 * 1024;
/// Input queued for the container before the shim stops reading from clients.
const QUEUED_INPUT_BYTES: usize = 64 * 1024;
/// How long a client with a full queue may make no progress before it is disconnected.
const STALL_SECONDS: u64 = 30;
/// How long clients get to read the remaining output after the exit. Shorter than the agent's wait
/// for a shim.
const LINGER_SECONDS: u64 = 5;
/// Bytes read from a client at once.
const READ_BYTES: usize = 64 * 1024;

/// Identifies a polled fd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollSource {
    Listener,
    Client(usize),
    Input,
}

/// The listening socket and its clients.
pub struct AttachServer {
    listener: UnixListener,
    clients: Vec<AttachClient>,
    input: ContainerStdin,
    /// The PTY master, for resizing.
    terminal: Option<File>,
}

struct AttachClient {
    socket: UnixStream,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    /// The client has opened stdin and not yet closed it.
    sends_input: bool,
    /// When writes to the client began to block.
    stalled_since: Option<Instant>,
    disconnected: bool,
}

/// The container's stdin.
#[derive(Default)]
struct ContainerStdin {
    /// `None` if stdin is disabled or closed.
    writer: Option<File>,
    pending: Vec<u8>,
    /// Close stdin when the first client's input ends (`stdinOnce`).
    once: bool,
    /// To be closed when `pending` is written.
    closing: bool,
    /// Only an explicit end of input closes stdin.
    needs_end: bool,
    /// A client has left without the end that is needed.
    is_cut: bool,
}

impl AttachServer {
    /// Listens in the container's directory.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let step = || format!("listen in {}", directory.display());
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(directory, flags, Mode::empty()).context(step)?;
        let listener =
            UnixListener::bind(records::attach_socket_path(directory.as_fd())).context(step)?;
        listener.set_nonblocking(true).context(step)?;
        let input = ContainerStdin::default();
        Ok(AttachServer { listener, clients: Vec::new(), input, terminal: None })
    }

    /// Sets the container's non-blocking stdin and PTY.
    pub fn connect(&mut self, input: Option<File>, terminal: Option<File>, spec: &ContainerSpec) {
        // In Kubernetes, a terminal stays open for the next client.
        self.input.once = spec.stdin_once && (!spec.tty || spec.is_command);
        self.input.needs_end = spec.needs_all_input();
        self.input.writer = input;
        self.terminal = terminal;
    }

    /// Returns `true` once, after the client of a terminal with `stdinOnce` has left.
    pub fn take_hangup(&mut self) -> bool {
        self.terminal.take_if(|_| self.input.closing).is_some()
    }

    /// Returns whether a command has lost the rest of its input. Its stdin then stays open.
    pub fn is_input_cut(&self) -> bool {
        self.input.is_cut
    }

    /// Returns the fds to poll. Pass the ready ones to [`Self::serve`] in this order.
    pub fn collect_poll_fds(&self) -> Vec<(PollSource, PollFd<'_>)> {
        let mut sources = vec![(PollSource::Listener, PollFd::new(&self.listener, PollFlags::IN))];
        if let Some(input) = self.input.writer.as_ref().filter(|_| !self.input.pending.is_empty()) {
            sources.push((PollSource::Input, PollFd::new(input, PollFlags::OUT)));
        }
        for (index, client) in self.clients.iter().enumerate() {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::IN, self.input.has_capacity());
            flags.set(PollFlags::OUT, !client.outgoing.is_empty());
            // Omit clients with nothing to poll for, since `POLLHUP` is always reported and would
            // cause a busy loop.
            if !flags.is_empty() {
                sources.push((PollSource::Client(index), PollFd::new(&client.socket, flags)));
            }
        }
        sources
    }

    /// Returns whether a client's queue is full, so that output must pause.
    pub fn is_full(&self) -> bool {
        self.clients.iter().any(AttachClient::is_full)
    }

    /// Returns the time until the next stalled client must be disconnected.
    pub fn timeout(&self) -> Option<Duration> {
        let now = clock::instant();
        let stalled_since = self
            .clients
            .iter()
            .filter(|client| client.is_full())
            .filter_map(|client| client.stalled_since);
        stalled_since
            .map(|since| {
                Duration::from_secs(STALL_SECONDS).saturating_sub(now.duration_since(since))
            })
            .min()
    }

    /// Handles the ready fds, flushes the queues and drops stalled clients.
    pub fn serve(&mut self, ready: &[PollSource]) {
        for source in ready {
            match source {
                PollSource::Listener => self.accept(),
                PollSource::Input => {}
                PollSource::Client(index) => self.read(*index),
            }
        }
        self.input.write();
        let now = clock::instant();
        for client in &mut self.clients {
            client.write(now);
            let timed_out = client.is_full()
                && client
                    .stalled_since
                    .is_some_and(|since| now.duration_since(since).as_secs() >= STALL_SECONDS);
            client.disconnected |= timed_out;
        }
        let once = self.input.once;
        for client in self.clients.extract_if(.., |client| client.disconnected) {
            if self.input.needs_end {
                self.input.is_cut |= client.sends_input && !self.input.closing;
            } else {
                self.input.closing |= once && client.sends_input;
            }
        }
        self.input.write();
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            if self.clients.len() < MAX_ATTACHED && socket.set_nonblocking(true).is_ok() {
                self.clients.push(AttachClient {
                    socket,
                    incoming: Vec::new(),
                    outgoing: Vec::new(),
                    sends_input: false,
                    stalled_since: None,
                    disconnected: false,
                });
            }
        }
    }

    fn read(&mut self, index: usize) {
        let Some(client) = self.clients.get_mut(index).filter(|_| self.input.has_capacity()) else {
            return;
        };
        let mut buffer = vec![0; READ_BYTES];
        match client.socket.read(&mut buffer) {
            Ok(count @ 1..) => client.incoming.extend_from_slice(&buffer[..count]),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                return;
            }
            Ok(0) | Err(_) => client.disconnected = true,
        }
        loop {
            match attach_frames::decode(&mut client.incoming) {
                Ok(None) => return,
                Err(_) => return client.disconnected = true,
                Ok(Some((FrameKind::Input, _))) => client.sends_input = true,
                Ok(Some((FrameKind::Stdin, bytes))) if client.sends_input => {
                    self.input.push(&bytes)
                }
                Ok(Some((FrameKind::StdinEnd, _))) => {
                    self.input.closing |= self.input.once && client.sends_input;
                    client.sends_input = false;
                }
                Ok(Some((FrameKind::Size, content))) => {
                    if let (Some(terminal), Some((columns, rows))) =
                        (&self.terminal, attach_frames::parse_size(&content))
                    {
                        let _ = super::terminal::resize(terminal.as_fd(), columns, rows);
                    }
                }
                Ok(Some(_)) => {}
            }
        }
    }

    /// Queues output for all clients. The limit is not enforced here, so that the pipes can be
    /// drained after the exit.
    pub fn broadcast(&mut self, kind: FrameKind, bytes: &[u8]) {
        let now = clock::instant();
        for client in &mut self.clients {
            attach_frames::encode(&mut client.outgoing, kind, bytes);
            client.write(now);
        }
    }

    /// Notifies clients of the exit. Call this after the last output.
    pub fn broadcast_exit(&mut self) {
        self.broadcast(FrameKind::Exited, &[]);
    }

    /// Gives clients up to `LINGER_SECONDS` to read their queued output.
    pub fn linger(mut self) {
        let deadline = clock::instant() + Duration::from_secs(LINGER_SECONDS);
        loop {
            let now = clock::instant();
            for client in &mut self.clients {
                client.write(now);
            }
            self.clients.retain(|client| !client.disconnected && !client.outgoing.is_empty());
            let mut fds: Vec<_> = self
                .clients
                .iter()
                .map(|client| PollFd::new(&client.socket, PollFlags::OUT))
                .collect();
            let remaining = deadline.duration_since(now);
            if fds.is_empty()
                || remaining.is_zero()
                || poll(&mut fds, remaining.try_into().ok().as_ref()).is_err()
            {
                return;
            }
        }
    }
}

impl AttachClient {
    fn is_full(&self) -> bool {
        self.outgoing.len() >= QUEUED_OUTPUT_BYTES
    }

    fn write(&mut self, now: Instant) {
        while !self.outgoing.is_empty() && !self.disconnected {
            match self.socket.write(&self.outgoing) {
                Ok(count) => {
                    self.outgoing.drain(..count);
                    self.stalled_since = None;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert(now);
                    return;
                }
                // Keep the client until its remaining input has been read.
                Err(_) => self.outgoing.clear(),
            }
        }
    }
}

impl ContainerStdin {
    fn has_capacity(&self) -> bool {
        self.pending.len() < QUEUED_INPUT_BYTES
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.writer.is_some() && !self.closing {
            self.pending.extend_from_slice(bytes);
        }
    }

    fn write(&mut self) {
        while let Some(writer) = &mut self.writer {
            if self.pending.is_empty() {
                if self.closing {
                    self.writer = None;
                }
                return;
            }
            match writer.write(&self.pending) {
                Ok(count) => drop(self.pending.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The container closed its stdin.
                Err(_) => self.writer = None,
            }
        }
        self.pending.clear();
    }
}
