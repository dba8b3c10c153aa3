//! Waits for changes in a directory with inotify.

use std::{io, path::Path};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;

use crate::sys::reactor::RegisteredFd;

/// Size of the read buffer. The events themselves are discarded.
const EVENT_BYTES: usize = 4096;

/// A watch on one directory.
pub struct DirectoryWatch(Option<RegisteredFd>);

impl DirectoryWatch {
    /// Watches for `changes` (`IN_*` bits of inotify(7)), and for the directory's removal or
    /// rename.
    ///
    /// # Errors
    ///
    /// Fails if `directory` is not a readable directory or an inotify limit is reached.
    pub fn new(directory: &Path, changes: u32) -> io::Result<Self> {
        let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let watch = DirectoryWatch(Some(RegisteredFd::new(fd, Interest::READABLE)?));
        let flags = WatchFlags::from_bits_retain(changes)
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONLYDIR;
        inotify::add_watch(watch.fd().get_ref(), directory, flags)?;
        Ok(watch)
    }

    /// Resolves when something has changed since the last call.
    pub async fn changed(&self) -> io::Result<()> {
        self.fd()
            .async_io(Interest::READABLE, |fd| {
                Ok(rustix::io::read(fd, &mut [0u8; EVENT_BYTES]).map(drop)?)
            })
            .await
    }

    fn fd(&self) -> &RegisteredFd {
        self.0.as_ref().expect("only `drop` takes the descriptor")
    }
}

impl Drop for DirectoryWatch {
    fn drop(&mut self) {
        // Closing an inotify instance blocks for 10 to 20 ms.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let fd = self.0.take();
            drop(runtime.spawn_blocking(move || drop(fd)));
        }
    }
}
