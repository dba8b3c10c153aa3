//! Async I/O on the master side of a container's PTY.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use rustix::fs::{OFlags, fcntl_setfl};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use crate::{
    Error, Terminal, error::Context as _, shim::stdio::terminal, sys::reactor::RegisteredFd,
};

/// A PTY master. Dropping the last clone hangs up the session.
#[derive(Debug, Clone)]
pub struct PseudoTerminal(Arc<RegisteredFd>);

impl PseudoTerminal {
    /// Wraps a PTY master fd.
    ///
    /// # Errors
    ///
    /// Fails if it cannot be made non-blocking or registered with the reactor.
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        fcntl_setfl(&fd, OFlags::NONBLOCK)?;
        Ok(PseudoTerminal(Arc::new(RegisteredFd::new(
            fd,
            Interest::READABLE | Interest::WRITABLE,
        )?)))
    }
}

impl Terminal for PseudoTerminal {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        terminal::resize(self.0.as_fd(), columns, rows).context(|| "resize a terminal".into())
    }
}

impl AsyncRead for PseudoTerminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let read = guard.try_io(|fd| {
                let unfilled = buffer.initialize_unfilled();
                rustix::io::read(fd.get_ref(), unfilled).map_err(io::Error::from)
            });
            match read {
                Ok(Ok(count)) => {
                    buffer.advance(count);
                    return Poll::Ready(Ok(()));
                }
                // `EIO` means that the last slave fd was closed.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => {
                    return Poll::Ready(Ok(()));
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_not_ready) => {}
            }
        }
    }
}

impl AsyncWrite for PseudoTerminal {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            let written =
                guard.try_io(|fd| rustix::io::write(fd.get_ref(), bytes).map_err(io::Error::from));
            match written {
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(result) => return Poll::Ready(result),
                Err(_not_ready) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// A PTY cannot be half-closed.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
