//! Whether a shim still attends to a container. That it lives does not say so: it may have gone on to another one (`pool`).
//!
//! In: a container's directory. Out: for the shim a named pipe in it to hold open, for any agent the end of that to wait for.
//! Never: a byte in the pipe; a shim that lets go of it before the exit is recorded and all is cleared away, unless it ends.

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

use crate::linux::state::records::ATTENDANCE;

/// The shim's end.
pub struct Attendance(File);

impl Attendance {
    /// Before the claim: whoever finds that, finds this.
    pub fn begin(directory: &Path) -> io::Result<Self> {
        let path = directory.join(ATTENDANCE);
        match mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR) {
            // Of two shims for one container only one gets the claim; the other ends.
            Ok(()) | Err(Errno::EEXIST) => OpenOptions::new().read(true).write(true).open(path).map(Attendance),
            Err(error) => Err(error.into()),
        }
    }

    /// For a shim that is about to end: who waits for it then finds no process any more.
    pub fn keep_to_the_end(self) {
        let _ = self.0.into_raw_fd();
    }
}

/// What is known of the shims of a container.
pub enum Shim {
    /// The descriptor becomes readable when none does any more.
    Attends(OwnedFd),
    Left,
    /// None has come yet, or one of an earlier version, which ends with its container.
    Unknown,
}

/// Does not block.
pub fn look(directory: &Path) -> io::Result<Shim> {
    let mut pipe = match OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(directory.join(ATTENDANCE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Shim::Unknown),
        opened => opened?,
    };
    match pipe.read(&mut [0]) {
        Ok(_) => Ok(Shim::Left),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Shim::Attends(pipe.into())),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::fd::AsFd;

    use super::*;
    use crate::linux::process;

    #[tokio::test]
    async fn whoever_waits_hears_when_the_last_shim_leaves() {
        let directory = tempfile::tempdir().unwrap();
        let look = || look(directory.path()).unwrap();
        assert!(matches!(look(), Shim::Unknown));
        let [first, second] = [(); 2].map(|()| Attendance::begin(directory.path()).unwrap());
        let Shim::Attends(handle) = look() else { panic!("two attend") };
        drop(first);
        assert!(!process::wait_ended(handle.as_fd(), 0).unwrap());
        drop(second);
        process::ended(handle).await.unwrap();
        assert!(matches!(look(), Shim::Left));
    }
}
