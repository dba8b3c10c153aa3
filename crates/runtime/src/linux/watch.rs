//! Waiting for changes in a directory without polling: inotify.
//!
//! In: a directory and which changes count. Out: a wake-up after each. Never: says what happened, the caller looks; blocks a thread.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use tokio::io::{Interest, unix::AsyncFd};

/// Bytes for events; what they say does not matter, only that there were some.
const EVENT_BYTES: usize = 4096;

/// A watch on one directory.
pub struct DirectoryWatch(AsyncFd<Instance>);

/// Of inotify. To close one takes the kernel 10 to 20 ms, so that is left to another thread.
struct Instance(RawFd);

impl AsRawFd for Instance {
    fn as_raw_fd(&self) -> RawFd {
        self.0
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // SAFETY: it was this value's alone.
        let fd = unsafe { OwnedFd::from_raw_fd(self.0) };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn_blocking(move || drop(fd)));
        }
    }
}

impl DirectoryWatch {
    /// From now on nothing is missed of `changes` (`IN_…` of inotify(7)), nor that the directory itself goes away.
    pub fn new(directory: &Path, changes: u32) -> io::Result<Self> {
        let path = CString::new(directory.as_os_str().as_bytes())?;
        // SAFETY: plain system calls; the descriptor is new and owned here, the path is a terminated string that outlives the call.
        let fd = unsafe {
            let fd = libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK);
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            let fd = Instance(fd);
            let mask = changes | libc::IN_DELETE_SELF | libc::IN_MOVE_SELF | libc::IN_ONLYDIR;
            if libc::inotify_add_watch(fd.as_raw_fd(), path.as_ptr(), mask) < 0 {
                return Err(io::Error::last_os_error());
            }
            fd
        };
        // SAFETY: the owned descriptor is moved in and stays open, and the same, until the registration is dropped.
        Ok(DirectoryWatch(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?))
    }

    /// Resolves when something has changed since the last call.
    pub async fn changed(&self) -> io::Result<()> {
        loop {
            let mut ready = self.0.readable().await?;
            let mut buffer = [0u8; EVENT_BYTES];
            let read = ready.try_io(|fd| Ok(nix::unistd::read(fd.as_raw_fd(), &mut buffer)?));
            match read {
                Ok(result) => return result.map(|_| ()),
                Err(_would_block) => continue,
            }
        }
    }
}
