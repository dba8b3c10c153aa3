//! Clients that are attached to a container: its input comes from them, its output goes to them too.
//!
//! In: connections on a socket in the container's directory, what the program wrote. Out: the program's input, terminal sizes, copies of
//! the output.
//! Never: blocks; keeps what was written while nobody was attached (the log has it); lets a client that reads nothing hold the program up
//! for longer than its bound.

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

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{Mode, OFlags, open};

use crate::{
    Error,
    attach_frames::{self, Kind},
    clock,
    error::Context as _,
    linux::state::records,
};

/// Clients attached to one container at one time; more are turned away.
const MAX_ATTACHED: usize = 32;
/// Bytes of output that wait for one client. When they are used up the program's output is read no further, as long as the client may
/// stall.
const QUEUED_OUTPUT_BYTES: usize = 1024 * 1024;
/// Bytes of input that wait for the program. When they are used up no client's input is read.
const QUEUED_INPUT_BYTES: usize = 64 * 1024;
/// How long a client with a full queue may take nothing before it is dropped, in seconds.
const STALL_SECONDS: u64 = 30;
/// How long clients may take to read the last output after the program has ended, in seconds; less than an agent waits for a shim.
const LINGER_SECONDS: u64 = 5;
/// Bytes read from a client at once.
const READ_BYTES: usize = 64 * 1024;

/// What a wait can be for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Listener,
    Client(usize),
    Input,
}

/// The socket and who is connected to it.
pub struct Attachment {
    listener: UnixListener,
    clients: Vec<Client>,
    input: Input,
    /// Our end of the program's terminal, to size it.
    terminal: Option<File>,
}

struct Client {
    socket: UnixStream,
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    /// It has announced input, and that is not at its end.
    sends_input: bool,
    /// Since when it has taken nothing.
    stalled: Option<Instant>,
    gone: bool,
}

/// The program's standard input.
struct Input {
    /// None: the program has none, or no more.
    to: Option<File>,
    pending: Vec<u8>,
    /// Ends with the first client that sent some (`stdinOnce`).
    once: bool,
    /// To be closed when `pending` is written.
    ends: bool,
}

impl Attachment {
    /// Listens in the container's directory.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let step = || format!("listen in {}", directory.display());
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(directory, flags, Mode::empty()).context(step)?;
        let listener = UnixListener::bind(records::attach_socket(directory.as_fd())).context(step)?;
        listener.set_nonblocking(true).context(step)?;
        let input = Input { to: None, pending: Vec::new(), once: false, ends: false };
        Ok(Attachment { listener, clients: Vec::new(), input, terminal: None })
    }

    /// What clients write to; both do not block. `once`: the input ends with the first client's.
    pub fn connect(&mut self, input: Option<File>, terminal: Option<File>, once: bool) {
        // A terminal's input does not end: its program would be hung up.
        self.input.once = once && terminal.is_none();
        self.input.to = input;
        self.terminal = terminal;
    }

    /// What to wait for, in the order of what `ready` has to be called with.
    pub fn sources(&self) -> Vec<(Source, PollFd<'_>)> {
        let mut sources = vec![(Source::Listener, PollFd::new(self.listener.as_fd(), PollFlags::POLLIN))];
        if let Some(input) = self.input.to.as_ref().filter(|_| !self.input.pending.is_empty()) {
            sources.push((Source::Input, PollFd::new(input.as_fd(), PollFlags::POLLOUT)));
        }
        for (index, client) in self.clients.iter().enumerate() {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, self.input.has_room());
            flags.set(PollFlags::POLLOUT, !client.outgoing.is_empty());
            // A hang-up is reported whatever was asked for: one that is not to be read yet is not waited for either.
            if !flags.is_empty() {
                sources.push((Source::Client(index), PollFd::new(client.socket.as_fd(), flags)));
            }
        }
        sources
    }

    /// Some client must read before more output can be taken.
    pub fn is_full(&self) -> bool {
        self.clients.iter().any(Client::is_full)
    }

    /// How long to wait at most: until a client has stalled for too long.
    pub fn timeout(&self) -> PollTimeout {
        let now = clock::instant();
        let stalled = self.clients.iter().filter(|client| client.is_full()).filter_map(|client| client.stalled);
        let left = stalled.map(|since| Duration::from_secs(STALL_SECONDS).saturating_sub(now.duration_since(since))).min();
        left.map_or(PollTimeout::NONE, milliseconds)
    }

    /// Does what can be done after a wait.
    pub fn serve(&mut self, ready: &[Source]) {
        for source in ready {
            match source {
                Source::Listener => self.accept(),
                Source::Input => {}
                Source::Client(index) => self.read(*index),
            }
        }
        self.input.write();
        let now = clock::instant();
        for client in &mut self.clients {
            client.write(now);
            let stalled = client.is_full() && client.stalled.is_some_and(|since| now.duration_since(since).as_secs() >= STALL_SECONDS);
            client.gone |= stalled;
        }
        let once = self.input.once;
        for client in self.clients.extract_if(.., |client| client.gone) {
            self.input.ends |= once && client.sends_input;
        }
        self.input.write();
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            if self.clients.len() < MAX_ATTACHED && socket.set_nonblocking(true).is_ok() {
                self.clients.push(Client {
                    socket,
                    incoming: Vec::new(),
                    outgoing: Vec::new(),
                    sends_input: false,
                    stalled: None,
                    gone: false,
                });
            }
        }
    }

    fn read(&mut self, index: usize) {
        let Some(client) = self.clients.get_mut(index).filter(|_| self.input.has_room()) else { return };
        let mut buffer = vec![0; READ_BYTES];
        match client.socket.read(&mut buffer) {
            Ok(count @ 1..) => client.incoming.extend_from_slice(&buffer[..count]),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => return,
            Ok(0) | Err(_) => client.gone = true,
        }
        loop {
            match attach_frames::decode(&mut client.incoming) {
                Ok(None) => return,
                Err(_) => return client.gone = true,
                Ok(Some((Kind::Input, _))) => client.sends_input = true,
                Ok(Some((Kind::Stdin, bytes))) if client.sends_input => self.input.push(&bytes),
                Ok(Some((Kind::StdinEnd, _))) => {
                    self.input.ends |= self.input.once && client.sends_input;
                    client.sends_input = false;
                }
                Ok(Some((Kind::Size, content))) => {
                    if let (Some(terminal), Some((columns, rows))) = (&self.terminal, attach_frames::parse_size(&content)) {
                        let _ = super::terminal::resize(terminal.as_fd(), columns, rows);
                    }
                }
                Ok(Some(_)) => {}
            }
        }
    }

    /// Copies what the program wrote to everybody. After the program's end also beyond the bound: what is left in its pipes.
    pub fn output(&mut self, kind: Kind, bytes: &[u8]) {
        let now = clock::instant();
        for client in &mut self.clients {
            attach_frames::encode(&mut client.outgoing, kind, bytes);
            client.write(now);
        }
    }

    /// The program has ended, and all its output was copied.
    pub fn end(&mut self) {
        self.output(Kind::Ended, &[]);
    }

    /// Gives clients time to take the rest.
    pub fn linger(mut self) {
        let until = clock::instant() + Duration::from_secs(LINGER_SECONDS);
        loop {
            let now = clock::instant();
            for client in &mut self.clients {
                client.write(now);
            }
            self.clients.retain(|client| !client.gone && !client.outgoing.is_empty());
            let mut fds: Vec<_> = self.clients.iter().map(|client| PollFd::new(client.socket.as_fd(), PollFlags::POLLOUT)).collect();
            let left = until.duration_since(now);
            if fds.is_empty() || left.is_zero() || poll(&mut fds, milliseconds(left)).is_err() {
                return;
            }
        }
    }
}

impl Client {
    fn is_full(&self) -> bool {
        self.outgoing.len() >= QUEUED_OUTPUT_BYTES
    }

    fn write(&mut self, now: Instant) {
        while !self.outgoing.is_empty() && !self.gone {
            match self.socket.write(&self.outgoing) {
                Ok(count) => {
                    self.outgoing.drain(..count);
                    self.stalled = None;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stalled.get_or_insert(now);
                    return;
                }
                // Its last input may still lie in the socket: it is gone when that has been read.
                Err(_) => self.outgoing.clear(),
            }
        }
    }
}

impl Input {
    fn has_room(&self) -> bool {
        self.pending.len() < QUEUED_INPUT_BYTES
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.to.is_some() && !self.ends {
            self.pending.extend_from_slice(bytes);
        }
    }

    fn write(&mut self) {
        while let Some(to) = &mut self.to {
            if self.pending.is_empty() {
                if self.ends {
                    self.to = None;
                }
                return;
            }
            match to.write(&self.pending) {
                Ok(count) => drop(self.pending.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // Nobody reads it any more.
                Err(_) => self.to = None,
            }
        }
        self.pending.clear();
    }
}

/// How long to wait for this duration to be over.
pub fn milliseconds(duration: Duration) -> PollTimeout {
    // One more: a wait that ends early would be made again.
    let whole = duration.as_millis().min(u128::from(u16::MAX) - 1) as u16 + 1;
    PollTimeout::from(whole)
}
