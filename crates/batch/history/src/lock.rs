//! File locks that the clients of a network filesystem and its server all respect.
//!
//! A lock lasts until its file is closed. NFS needs a regular file that is open for writing.

use std::{
    fs::{File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc,
};

/// Waiters poll, because an NFS client can sleep for 30 seconds between its own attempts.
const MAX_DELAY: Duration = Duration::from_millis(20);
/// About a minute.
const MAX_ATTEMPTS: u64 = 3000;

#[derive(Clone, Copy)]
pub(crate) enum Mode {
    Shared,
    Exclusive,
}

/// Opens or creates a file, and waits for its lock.
///
/// The file is closed between attempts. An NFS client can lose track of a lock (seen with Linux
/// 6.12), and the server then keeps it for as long as that client has the file open.
pub(crate) fn open(path: &Path, mode: Mode) -> io::Result<File> {
    poll(|| try_open(path, mode))
}

/// Opens or creates a file, and locks it exclusively until it is closed.
///
/// # Errors
///
/// Fails if it is in use, or cannot be opened or locked.
pub fn try_lock_file(path: &Path) -> Result<File, TryLockError> {
    try_open(path, Mode::Exclusive)
}

fn try_open(path: &Path, mode: Mode) -> Result<File, TryLockError> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path).map_err(TryLockError::Error)?;
    try_acquire(&file, mode).map(|()| file)
}

/// Locks an existing file, unless it is in use.
pub(crate) fn claim_unused(path: &Path) -> Option<File> {
    // NFS and FUSE give such names to files that were removed while open.
    if path.file_name()?.as_encoded_bytes().starts_with(b".") {
        return None;
    }
    let file = File::options().read(true).write(true).open(path).ok()?;
    try_acquire(&file, Mode::Exclusive).is_ok().then_some(file)
}

/// Waits for the lock of a file that this process has just created.
pub(crate) fn acquire(file: &File, mode: Mode) -> io::Result<()> {
    poll(|| try_acquire(file, mode))
}

fn poll<T>(try_lock: impl Fn() -> Result<T, TryLockError>) -> io::Result<T> {
    for attempt in 1..=MAX_ATTEMPTS {
        let delay = Duration::from_millis(attempt).min(MAX_DELAY);
        match try_lock() {
            #[allow(clippy::disallowed_methods, reason = "see MAX_DELAY")]
            Err(TryLockError::WouldBlock) => std::thread::sleep(delay),
            result => return Ok(result?),
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, "another process keeps it locked"))
}

fn try_acquire(file: &File, mode: Mode) -> Result<(), TryLockError> {
    let (result, kind) = match mode {
        Mode::Shared => (file.try_lock_shared(), libc::F_RDLCK),
        Mode::Exclusive => (file.try_lock(), libc::F_WRLCK),
    };
    if let Err(TryLockError::Error(error)) = result {
        let message = format!("file locks do not work ({error}); use a local --data-dir");
        return Err(TryLockError::Error(io::Error::new(error.kind(), message)));
    }
    result?;
    if piecework_fs::is_network_file(file) {
        return Ok(());
    }
    // On an NFS server, the `flock` of a client is a byte-range lock.
    let range = libc::flock { l_type: kind as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    match fcntl(file, FcntlArg::F_OFD_SETLK(&range)) {
        Err(Errno::EAGAIN | Errno::EACCES) => Err(TryLockError::WouldBlock),
        // A filesystem that lacks such locks cannot grant them to clients either.
        _ => Ok(()),
    }
}
