//! Tracks whether a shim is still attached to a container.
//!
//! Shims are reused (see `pool`), so a live process proves nothing. Instead, the shim holds a FIFO
//! open, without writing to it, until it has recorded the exit and cleaned up. Any agent can wait
//! for EOF.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read},
    os::{
        fd::{IntoRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    path::Path,
};

use nix::{errno::Errno, sys::stat::Mode, unistd::mkfifo};

use crate::state::records::LIVENESS_FIFO;

/// The shim's end of the FIFO.
pub struct LivenessGuard(File);

impl LivenessGuard {
    /// Opens the FIFO. Call this before claiming the container, so that every claim has one.
    pub fn acquire(directory: &Path) -> io::Result<Self> {
        let path = directory.join(LIVENESS_FIFO);
        match mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR) {
            // Two shims may race. The one that loses the claim exits.
            Ok(()) | Err(Errno::EEXIST) => {
                OpenOptions::new().read(true).write(true).open(path).map(LivenessGuard)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Leaks the fd, so that waiters wake only once this process exits.
    pub fn hold_until_exit(self) {
        let _ = self.0.into_raw_fd();
    }
}

/// Whether any shim is attached to a container.
pub enum ShimStatus {
    /// The fd becomes readable when the last shim detaches.
    Attached(OwnedFd),
    Detached,
    /// No shim has attached yet.
    Unknown,
}

/// Checks the FIFO without blocking.
pub fn check(directory: &Path) -> io::Result<ShimStatus> {
    let mut pipe = match OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(directory.join(LIVENESS_FIFO))
    {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ShimStatus::Unknown),
        opened => opened?,
    };
    match pipe.read(&mut [0]) {
        Ok(_) => Ok(ShimStatus::Detached),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Ok(ShimStatus::Attached(pipe.into()))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::fd::AsFd;

    use super::*;
    use crate::host::process;

    #[tokio::test]
    async fn wakes_waiter_when_last_shim_detaches() {
        let directory = tempfile::tempdir().unwrap();
        let check = || check(directory.path()).unwrap();
        assert!(matches!(check(), ShimStatus::Unknown));
        let [first, second] = [(); 2].map(|()| LivenessGuard::acquire(directory.path()).unwrap());
        let ShimStatus::Attached(handle) = check() else { panic!("both shims should be attached") };
        drop(first);
        assert!(!process::wait_exit_blocking(handle.as_fd(), 0).unwrap());
        drop(second);
        process::wait_exit(handle).await.unwrap();
        assert!(matches!(check(), ShimStatus::Detached));
    }
}
