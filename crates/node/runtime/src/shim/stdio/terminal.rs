//! Allocates PTYs from the container's own devpts.
//!
//! `/dev/ptmx` is opened without blocking and verified, in case the container has replaced it.

use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
};

use rustix::{
    fs::OFlags,
    pty::{self, OpenptFlags},
    termios::{Winsize, tcsetwinsize},
};

use crate::{Error, error::Context as _, safe_path};

/// The default `TERM`, as in CRI runtimes.
const TERM: (&str, &str) = ("TERM", "xterm");
/// Device number of /dev/ptmx.
const PTMX: (u32, u32) = (5, 2);

/// Sets `TERM` unless it is already set.
pub fn set_default_term(environment: &mut Vec<(String, String)>) {
    if !environment.iter().any(|(name, _)| name == TERM.0) {
        environment.push((TERM.0.into(), TERM.1.into()));
    }
}

/// Allocates a controlling terminal and returns its non-blocking master and its slave. The caller
/// must be a session leader inside the rootfs.
///
/// # Errors
///
/// Fails if `/dev/ptmx` is not the expected device or an ioctl fails.
pub fn open_controlling() -> Result<(OwnedFd, OwnedFd), Error> {
    let master = safe_path::open_device("/dev/ptmx", PTMX, OFlags::RDWR)
        .context(|| "open a terminal".into())?;
    pty::unlockpt(&master).context(|| "unlock a terminal".into())?;
    // This avoids resolving a path that the container controls.
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let peer = pty::ioctl_tiocgptpeer(&master, flags).context(|| "open a terminal".into())?;
    rustix::process::ioctl_tiocsctty(&peer).context(|| "set the controlling terminal".into())?;
    Ok((master, peer))
}

/// Sets the size of a terminal, which sends SIGWINCH to its foreground process group.
///
/// # Errors
///
/// Fails if the fd is not a terminal.
pub fn resize(terminal: BorrowedFd<'_>, columns: u16, rows: u16) -> io::Result<()> {
    Ok(tcsetwinsize(
        terminal,
        Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 },
    )?)
}
