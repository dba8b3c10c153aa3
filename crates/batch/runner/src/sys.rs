//! Safe wrappers for the C library functions that `std`, `nix` and `rustix` do not cover.

#![allow(unsafe_code)]

use std::{
    ffi::{CStr, CString, OsStr, c_char, c_int, c_short, c_void},
    io,
    mem::zeroed,
    os::{
        fd::{AsRawFd, BorrowedFd, RawFd},
        unix::ffi::OsStrExt,
    },
    path::PathBuf,
    ptr::null_mut,
};

use nix::sys::signal::SigSet;

/// Keeps programs from inheriting a descriptor that is known only by its number.
pub fn set_close_on_exec(descriptor: RawFd) -> io::Result<()> {
    // SAFETY: The call takes no pointer, and fails if the descriptor is not open.
    match unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Starts a program as a session leader with default signal handling, like a container's first
/// process. `std::process::Command` has no safe way to do either. With `takes_terminal`, stdin
/// becomes its controlling terminal.
pub fn spawn(
    program: &CStr,
    arguments: &[CString],
    variables: &[CString],
    outputs: Option<[BorrowedFd<'_>; 2]>,
    takes_terminal: bool,
) -> io::Result<i32> {
    const FLAGS: c_short = libc::POSIX_SPAWN_SETSID
        | (libc::POSIX_SPAWN_SETSIGMASK | libc::POSIX_SPAWN_SETSIGDEF) as c_short;
    let to_pointers = |texts: &[CString]| -> Vec<*mut c_char> {
        texts.iter().map(|text| text.as_ptr().cast_mut()).chain([null_mut()]).collect()
    };
    let argv = to_pointers(arguments);
    let envp = to_pointers(variables);
    let mut pid = 0;
    let [stdout, stderr] = outputs.map_or([1, 2], |outputs| outputs.map(|fd| fd.as_raw_fd()));
    // SAFETY: both structures are initialized before use and destroyed once. The pointer arrays end
    // in null, and their strings outlive the call.
    let error = unsafe {
        let mut actions = zeroed();
        let mut attributes = zeroed();
        let errors = [
            libc::posix_spawn_file_actions_init(&mut actions),
            libc::posix_spawn_file_actions_adddup2(&mut actions, stdout, 1),
            libc::posix_spawn_file_actions_adddup2(&mut actions, stderr, 2),
            match takes_terminal {
                // A session leader acquires the first terminal that it opens.
                true => libc::posix_spawn_file_actions_addopen(
                    &mut actions,
                    0,
                    c"/proc/self/fd/1".as_ptr(),
                    libc::O_RDWR,
                    0,
                ),
                false => 0,
            },
            libc::posix_spawnattr_init(&mut attributes),
            libc::posix_spawnattr_setsigmask(&mut attributes, SigSet::empty().as_ref()),
            libc::posix_spawnattr_setsigdefault(&mut attributes, SigSet::all().as_ref()),
            libc::posix_spawnattr_setflags(&mut attributes, FLAGS),
        ];
        let error = errors.into_iter().find(|error| *error != 0).unwrap_or_else(|| {
            let program = program.as_ptr();
            let argv = argv.as_ptr();
            let envp = envp.as_ptr();
            libc::posix_spawn(&mut pid, program, &actions, &attributes, argv, envp)
        });
        libc::posix_spawnattr_destroy(&mut attributes);
        libc::posix_spawn_file_actions_destroy(&mut actions);
        error
    };
    if error == 0 { Ok(pid) } else { Err(io::Error::from_raw_os_error(error)) }
}

/// A child that has exited. Its usage includes the descendants that it waited for.
pub struct ReapedChild {
    pub pid: i32,
    /// 128+n if it was killed by signal n.
    pub exit_code: u8,
    pub cpu_microseconds: u64,
    pub peak_resident_kib: i64,
}

/// Reaps any child without blocking. Returns `None` if all are still running.
///
/// # Errors
///
/// Fails if there are no children.
pub fn try_reap() -> io::Result<Option<ReapedChild>> {
    let mut status = 0;
    // SAFETY: `rusage` consists of integers, and both pointers are valid for writes.
    let (pid, usage) = unsafe {
        let mut usage: libc::rusage = zeroed();
        (libc::wait4(-1, &mut status, libc::WNOHANG, &mut usage), usage)
    };
    if pid < 0 {
        return Err(io::Error::last_os_error());
    }
    let to_microseconds = |time: libc::timeval| (time.tv_sec * 1_000_000 + time.tv_usec) as u64;
    let exit_code = match libc::WIFSIGNALED(status) {
        true => 128 + libc::WTERMSIG(status),
        false => libc::WEXITSTATUS(status),
    };
    Ok((pid > 0).then(|| ReapedChild {
        pid,
        exit_code: exit_code as u8,
        cpu_microseconds: to_microseconds(usage.ru_utime) + to_microseconds(usage.ru_stime),
        peak_resident_kib: usage.ru_maxrss,
    }))
}

/// Sends any signal, including a real-time one. Returns whether it was sent.
pub fn send_signal(pid: i32, signal: i32) -> bool {
    // SAFETY: `kill` has no memory effects.
    unsafe { libc::kill(pid, signal) == 0 }
}

/// Gives up the controlling terminal on stdin, which sends SIGHUP and SIGCONT to this process.
pub fn release_terminal() {
    // SAFETY: this request takes no argument.
    unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCNOTTY) };
}

/// A shared object in this process.
pub struct SharedObject {
    /// The path under which it was found, which ends in the name that the loader looks for.
    pub path: PathBuf,
    pub is_loader: bool,
}

/// Lists the loaded libraries and the dynamic loader.
pub fn list_shared_objects() -> Vec<SharedObject> {
    unsafe extern "C" fn visit(info: *mut libc::dl_phdr_info, _: usize, all: *mut c_void) -> c_int {
        // SAFETY: the C library passes a valid entry with a name, and the pointer given below.
        let (name, is_loader, all) = unsafe {
            (
                CStr::from_ptr((*info).dlpi_name).to_bytes(),
                (*info).dlpi_addr == libc::getauxval(libc::AT_BASE),
                &mut *all.cast::<Vec<SharedObject>>(),
            )
        };
        all.push(SharedObject { path: OsStr::from_bytes(name).into(), is_loader });
        0
    }
    let mut all = Vec::<SharedObject>::new();
    // SAFETY: `visit` runs only during this call.
    unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut all).cast()) };
    // The first entry is the executable, and the vDSO is not a file.
    all.into_iter().skip(1).filter(|object| object.path.components().count() > 1).collect()
}

/// Returns the time since the clock's epoch.
pub fn read_clock(clock: rustix::time::ClockId) -> std::time::Duration {
    rustix::time::clock_gettime(clock).try_into().unwrap_or_default()
}
