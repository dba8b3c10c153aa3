//! A terminal for a program in a container.
//!
//! In: a process that is in the container's root and leads a session. Out: both ends of a new terminal of the container's own devpts.
//! Never: a terminal of the machine; an open that waits for whatever a container has put in the place of `/dev/ptmx`.

use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
};

use nix::fcntl::OFlag;
use rustix::{
    pty::{self, OpenptFlags},
    termios::{Winsize, tcsetwinsize},
};

use crate::{Error, error::Context as _, shim::rootfs::safe_path};

/// What CRI runtimes tell programs about their terminal.
const TERM: (&str, &str) = ("TERM", "xterm");
/// Device number of /dev/ptmx.
const PTMX: (u64, u64) = (5, 2);

/// Tells the program what kind of terminal it has, unless its environment does.
pub fn announce(environment: &mut Vec<(String, String)>) {
    if !environment.iter().any(|(name, _)| name == TERM.0) {
        environment.push((TERM.0.into(), TERM.1.into()));
    }
}

/// The controlling terminal of this session from now on: our end, which does not block, and the program's.
pub fn open_controlling() -> Result<(OwnedFd, OwnedFd), Error> {
    let ours = safe_path::open_device("/dev/ptmx", PTMX, OFlag::O_RDWR).context(|| "open a terminal".into())?;
    pty::unlockpt(&ours).context(|| "unlock a terminal".into())?;
    // This avoids resolving a path that the container controls.
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let peer = pty::ioctl_tiocgptpeer(&ours, flags).context(|| "open a terminal".into())?;
    rustix::process::ioctl_tiocsctty(&peer).context(|| "make it the controlling terminal".into())?;
    Ok((ours, peer))
}

/// Sets the size of a terminal, which sends SIGWINCH to its foreground process group.
pub fn resize(terminal: BorrowedFd<'_>, columns: u16, rows: u16) -> io::Result<()> {
    Ok(tcsetwinsize(terminal, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })?)
}
