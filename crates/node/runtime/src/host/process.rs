//! Identifies, signals and waits for processes across agent restarts.
//!
//! Signals go through pidfds verified against the start time and boot ID, so PID reuse is harmless.

use std::{
    fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::OnceLock,
    time::Duration,
};

use procfs::{FromRead, process::Stat};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
    process::{Pid, PidfdFlags},
};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;

pub use crate::sys::process::{exit, fork, reset_priority};
use crate::sys::{self, reactor::RegisteredFd};

/// Identifies a process uniquely across restarts and reboots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pub pid: i32,
    /// Clock ticks after boot (`/proc/PID/stat`, field 22).
    pub start_time: u64,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot: String,
}

impl ProcessIdentity {
    /// Returns the identity of a live process.
    pub fn from_pid(pid: i32) -> io::Result<Self> {
        Ok(ProcessIdentity {
            pid,
            start_time: read_stat(pid)?.starttime,
            boot: boot_id().to_owned(),
        })
    }

    /// Opens a pidfd, or returns `None` if the process has been reaped.
    ///
    /// # Errors
    ///
    /// Fails if the check itself fails, for example with `EMFILE`.
    pub fn open(&self) -> io::Result<Option<OwnedFd>> {
        if self.boot != boot_id() {
            return Ok(None);
        }
        let fd = match pidfd_open(self.pid) {
            Ok(fd) => fd,
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            Err(error) => return Err(error),
        };
        // Compare after opening the pidfd, so that a match proves it refers to the recorded
        // process.
        match read_stat(self.pid) {
            Ok(stat) => Ok((stat.starttime == self.start_time).then_some(fd)),
            // The process is gone, or the PID now belongs to another user.
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ENOENT | libc::ESRCH | libc::EACCES | libc::EPERM)
                ) =>
            {
                Ok(None)
            }
            // Mistaking an error such as `EMFILE` for an exit would get the container killed.
            Err(error) => Err(error),
        }
    }

    /// Returns whether the process exists and is not a zombie.
    ///
    /// # Errors
    ///
    /// See [`Self::open`].
    pub fn is_alive(&self) -> io::Result<bool> {
        self.open()?.map_or(Ok(false), |pidfd| Ok(!wait_exit_blocking(pidfd.as_fd(), 0)?))
    }

    /// Sends a signal. Returns `false` if the process has exited.
    pub fn signal(&self, signal: i32) -> io::Result<bool> {
        match self.open()? {
            None => Ok(false),
            Some(fd) => send_signal(fd.as_fd(), signal),
        }
    }
}

/// Sends a signal through a pidfd. Returns `false` if the process has exited.
///
/// # Errors
///
/// Returns any `pidfd_send_signal` error other than `ESRCH`.
pub fn send_signal(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<bool> {
    match sys::process::send_signal(pidfd, signal) {
        Ok(()) => Ok(true),
        Err(nix::errno::Errno::ESRCH) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Raises `signal` in this process with its default action, whatever handler it had.
pub fn raise_unhandled(signal: nix::sys::signal::Signal) {
    sys::process::set_disposition(signal as i32, sys::process::Disposition::Default);
    let _ = nix::sys::signal::raise(signal);
}

/// Opens a close-on-exec pidfd, which becomes readable when the process exits.
///
/// # Errors
///
/// Fails if `pid` is not positive or no such process exists.
pub fn pidfd_open(pid: i32) -> io::Result<OwnedFd> {
    let pid = Pid::from_raw(pid.max(0)).ok_or(rustix::io::Errno::INVAL)?;
    Ok(rustix::process::pidfd_open(pid, PidfdFlags::empty())?)
}

/// Waits for a process to exit. Also accepts a pipe or socket whose peer never writes.
///
/// # Errors
///
/// Fails if the fd cannot be registered with the reactor.
pub async fn wait_exit(pidfd: OwnedFd) -> io::Result<()> {
    let pidfd = RegisteredFd::new(pidfd, Interest::READABLE)?;
    let _ready = pidfd.readable().await?;
    Ok(())
}

/// Blocks until the process exits. Returns `false` on timeout.
pub fn wait_exit_blocking(pidfd: BorrowedFd<'_>, timeout_ms: u16) -> io::Result<bool> {
    let timeout = Duration::from_millis(timeout_ms.into()).try_into().map_err(io::Error::other)?;
    Ok(retry_on_intr(|| poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&timeout)))? > 0)
}

/// Reads a `/proc/PID` file lossily, because the process name in it may be invalid UTF-8.
pub fn read_proc_file(pid: i32, file: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}"))?).into_owned())
}

/// Reads the file itself, because callers need the errno, which procfs discards.
pub(crate) fn read_stat(pid: i32) -> io::Result<Stat> {
    Stat::from_read(&*fs::read(format!("/proc/{pid}/stat"))?)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Returns the host's boot ID.
pub fn boot_id() -> &'static str {
    static BOOT: OnceLock<String> = OnceLock::new();
    BOOT.get_or_init(|| {
        fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
    })
}

/// Returns an ID that changes whenever all processes and mounts are lost: at a reboot, and at a
/// restart of the container that this process runs in, which keeps the boot ID.
pub fn incarnation_id() -> &'static str {
    /// `PROC_PID_INIT_INO`, the same on every kernel.
    const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
    static INCARNATION: OnceLock<String> = OnceLock::new();
    INCARNATION.get_or_init(|| {
        let is_nested = rustix::fs::stat("/proc/self/ns/pid")
            .is_ok_and(|namespace| namespace.st_ino != HOST_PID_NAMESPACE);
        // The kernel reuses the numbers of namespaces, so only the start time tells two apart.
        match read_stat(1) {
            Ok(init) if is_nested => format!("{}+{}", boot_id(), init.starttime),
            _ => boot_id().to_owned(),
        }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_start_time_after_hostile_command_name() {
        let thread = rustix::thread::gettid().as_raw_nonzero().get();
        let identity = ProcessIdentity::from_pid(thread).unwrap();
        for name in [c"a) 1 2 (b", c"\xff\n) ", c""] {
            rustix::thread::set_name(name).unwrap();
            assert_eq!(ProcessIdentity::from_pid(thread).unwrap(), identity, "{name:?}");
        }
    }

    #[test]
    fn detects_pid_reuse() {
        let current = ProcessIdentity::from_pid(std::process::id() as i32).unwrap();
        assert!(current.open().unwrap().is_some());
        assert!(
            ProcessIdentity { start_time: current.start_time + 1, ..current.clone() }
                .open()
                .unwrap()
                .is_none()
        );
        assert!(
            ProcessIdentity { boot: "another boot".into(), ..current }.open().unwrap().is_none()
        );
    }
}
