//! Hands the container's terminal over to the item.

use std::io;

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::sys;

/// A client that has not attached after this long is gone, so the Pod's resources are freed.
const ATTACH_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

/// Detaches this process from its terminal. All signals must be blocked.
///
/// With `awaits_client`, first waits until a client has set the terminal's size. The item then
/// starts with the right size, and the client misses no output.
///
/// # Errors
///
/// Fails if no client attaches in time.
pub fn release(awaits_client: bool) -> io::Result<()> {
    let watch = |signals: &[Signal]| {
        SignalFd::with_flags(&SigSet::from_iter(signals.iter().copied()), SfdFlags::SFD_NONBLOCK)
    };
    let has_size = || rustix::termios::tcgetwinsize(io::stdin()).is_ok_and(|size| size.ws_col > 0);
    if awaits_client && !has_size() {
        let signals = watch(&[Signal::SIGWINCH, Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM])?;
        poll(&mut [PollFd::new(&signals, PollFlags::IN)], Some(&ATTACH_TIMEOUT))?;
    }
    let hangups = watch(&[Signal::SIGHUP])?;
    if awaits_client && (!has_size() || hangups.read_signal()?.is_some()) {
        return Err(io::Error::other("no client is attached to its terminal"));
    }
    sys::release_terminal();
    hangups.read_signal()?;
    // Discard the SIGCONT that releasing the terminal causes. Slurm sends one before SIGTERM, so
    // the supervisor would wait for a stop.
    watch(&[Signal::SIGCONT])?.read_signal()?;
    Ok(())
}
