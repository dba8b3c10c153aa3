//! Receives the signals of a runner, and notes what they mean for its container.

use std::{io, time::Duration};

use libc::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGPIPE, SIGSTOP, SIGTERM, SIGTSTP};
use nix::sys::{
    signal::SigSet,
    signalfd::{SfdFlags, SignalFd},
};
use piecework_runtime::{HostProcess, host::process_tree::iter_lineage};
use rustix::event::{PollFd, PollFlags, poll};

use crate::plan::Plan;

/// The signals of this process, all of which must be blocked.
pub struct Signals<'a> {
    plan: &'a Plan,
    pub source: SignalFd,
    /// The signal with which the container was told to stop.
    pub stop_signal: Option<i32>,
    /// Set by SIGTERM or SIGINT, whatever follows. systemd sends SIGHUP next.
    pub is_terminated: bool,
    /// Set between Ctrl-Z and SIGCONT.
    pub is_paused: bool,
    /// Set by a SIGCONT without a pause, which Slurm sends to all processes before SIGTERM.
    pub expects_stop: bool,
}

impl<'a> Signals<'a> {
    pub fn open(plan: &'a Plan) -> io::Result<Self> {
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        Ok(Self {
            plan,
            source: SignalFd::with_flags(&SigSet::all(), flags)?,
            stop_signal: None,
            is_terminated: false,
            is_paused: false,
            expects_stop: false,
        })
    }

    /// Waits until a signal is pending.
    pub fn wait(&self, timeout: Duration) {
        let mut source = [PollFd::new(&self.source, PollFlags::IN)];
        let _ = poll(&mut source, timeout.try_into().ok().as_ref());
    }

    /// Returns the next pending signal that is meant for the items.
    pub fn receive(&mut self) -> io::Result<Option<i32>> {
        while let Some(info) = self.source.read_signal()? {
            let signal = match info.ssi_signo as i32 {
                // An item has no shell in its session, so the kernel would discard SIGTSTP.
                SIGTSTP if self.plan.is_command => SIGSTOP,
                signal => signal,
            };
            let terminates = matches!(signal, SIGTERM | SIGINT);
            if terminates && self.plan.is_command && is_descendant(info.ssi_pid) {
                // The item sent this signal itself. Treating it as an interruption would run the
                // item again and again, without using a retry.
                continue;
            }
            self.is_terminated |= terminates;
            self.expects_stop |= signal == SIGCONT && !self.is_paused;
            self.is_paused = signal == SIGSTOP || (self.is_paused && signal != SIGCONT);
            let stops_command =
                [SIGINT, SIGHUP, HostProcess::ORPHANED_SIGNAL as i32].contains(&signal);
            if [SIGTERM, self.plan.stop_signal].contains(&signal)
                || (self.plan.is_command && stops_command)
            {
                self.stop_signal = Some(signal);
            }
            if !matches!(signal, SIGCHLD | SIGPIPE) {
                return Ok(Some(signal));
            }
        }
        Ok(None)
    }
}

fn is_descendant(pid: u32) -> bool {
    iter_lineage(pid.cast_signed()).skip(1).any(|pid| pid.cast_unsigned() == std::process::id())
}
