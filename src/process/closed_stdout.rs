//! Detects a closed standard output, which Rust's runtime replaces with `/dev/null` before `main`.

use std::{
    io,
    os::unix::net::UnixDatagram,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use rustix::{io::fcntl_getfd, stdio::stdout};

static WAS_CLOSED: AtomicBool = AtomicBool::new(false);

// SAFETY: The section holds pointers to C functions, and this one does not need Rust's runtime.
#[allow(unsafe_code)]
#[unsafe(link_section = ".init_array")]
#[used]
static DETECT: extern "C" fn() = detect;

extern "C" fn detect() {
    WAS_CLOSED.store(fcntl_getfd(stdout()).is_err(), Relaxed);
}

/// Makes writes to standard output fail if the process was started without one.
pub fn reject_writes() -> io::Result<()> {
    if WAS_CLOSED.load(Relaxed) {
        // `Stdout` ignores EBADF, but not the ENOTCONN of a socket.
        rustix::stdio::dup2_stdout(UnixDatagram::unbound()?)?;
    }
    Ok(())
}
