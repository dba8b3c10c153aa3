//! Registers file descriptors with tokio.

use std::{io, os::fd::OwnedFd};

use tokio::io::{Interest, unix::AsyncFd};

/// A registered descriptor. It offers no mutable access, so the descriptor cannot be replaced.
#[derive(Debug)]
pub struct RegisteredFd(AsyncFd<OwnedFd>);

impl RegisteredFd {
    /// Registers `fd` with the current runtime.
    pub fn new(fd: OwnedFd, interest: Interest) -> io::Result<Self> {
        // SAFETY: the descriptor is owned, and stays open and unchanged while it is registered.
        Ok(Self(unsafe { AsyncFd::register_with_interest(fd, interest) }?))
    }
}

impl std::ops::Deref for RegisteredFd {
    type Target = AsyncFd<OwnedFd>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
