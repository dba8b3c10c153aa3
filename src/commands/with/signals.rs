//! Receives the signals that the supervisor forwards.
//!
//! They are blocked and read from a signalfd. Unlike tokio's handlers, that tells who sent a
//! signal, and lets the command inherit ignored signals, as `nohup` requires.

use std::io;

use nix::{
    libc::SI_KERNEL,
    sys::{
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{Pid, getpgid, getpgrp},
};
use tokio::io::{Interest, unix::AsyncFd};

use crate::process::signals::is_ignored;

const FORWARDED: [Signal; 7] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGALRM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Unblocks the signals in a child of the supervisor.
pub fn unblock() -> nix::Result<()> {
    SigSet::from_iter(FORWARDED).thread_unblock()
}

pub struct SignalListener(AsyncFd<SignalFd>);

impl SignalListener {
    /// Blocks the signals. The process must have only one thread.
    #[allow(deprecated, reason = "`AsyncFd::new` is sound for a descriptor that it owns")]
    pub fn new() -> io::Result<Self> {
        let signals = SigSet::from_iter(FORWARDED);
        signals.thread_block()?;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        AsyncFd::new(SignalFd::with_flags(&signals, flags)?).map(Self)
    }

    pub async fn receive(&self) -> io::Result<ReceivedSignal> {
        let read = |file: &SignalFd| {
            file.read_signal()?.ok_or_else(|| io::Error::from(io::ErrorKind::WouldBlock))
        };
        let info = self.0.async_io(Interest::READABLE, read).await?;
        Ok(ReceivedSignal {
            signal: Signal::try_from(info.ssi_signo as i32)?,
            sender: (info.ssi_code != SI_KERNEL).then(|| Pid::from_raw(info.ssi_pid as i32)),
        })
    }

    /// Waits for a signal that would have ended this process.
    pub async fn receive_fatal(&self) -> io::Result<Signal> {
        loop {
            let signal = self.receive().await?.signal;
            if !is_ignored(signal) {
                return Ok(signal);
            }
        }
    }
}

pub struct ReceivedSignal {
    signal: Signal,
    /// `None` for the kernel.
    sender: Option<Pid>,
}

impl ReceivedSignal {
    /// Sends the signal to `command`, unless that sent it or has received it too. Many programs
    /// skip their cleanup after a second Ctrl-C.
    pub fn forward_to(&self, command: Pid) {
        let is_from_keyboard =
            self.sender.is_none() && matches!(self.signal, Signal::SIGINT | Signal::SIGQUIT);
        let is_delivered = is_from_keyboard && getpgid(Some(command)) == Ok(getpgrp());
        if !is_delivered
            && self.sender != Some(command)
            && let Err(error) = kill(command, self.signal)
        {
            tracing::warn!(%error, "failed to forward {} to the command", self.signal);
        }
    }
}
