//! The process that shims are forked from: small, with one thread, started once by the agent.
//!
//! In: requests on a socket, each with the descriptor on which its shim reports. Out: one forked process per request, which outlives this
//! one.
//! Never: starts a thread; waits for a shim; keeps anything that a restart would lose.
//!
//! Executing the whole binary for every container costs more than all the container's namespaces together; a fork of a process that has
//! touched little memory does not.

// For `close_all_but`.
#![allow(unsafe_code)]

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{ffi::OsStrExt, net::UnixStream, process::CommandExt},
    },
    panic::AssertUnwindSafe,
    path::Path,
};

use nix::unistd::ForkResult;

use super::{control, exec, pause, process::signals, rootfs::empty_namespace::EmptyNamespace, run, seccomp};
use crate::{
    linux::{
        cgroup::{Layout, device_filter},
        process::ProcessIdentity,
        rootless,
        shims::spawner::{CONTAINER, EXEC, MAX_REQUEST_BYTES, PAUSE},
    },
    sys::{
        self,
        mount::{self, Mounted},
    },
};

/// Shims are killed after everything else when the machine runs out of memory; their containers are not.
const SHIM_OOM_SCORE: &str = "-998";
/// What `loginuid` says where nobody has logged in.
const NO_LOGIN: &str = "4294967295";
/// Says that the program is the copy that nothing can write to.
const SEALED: &str = "--sealed";

/// Serves until the agent has ended; the exit code. Standard input is the socket.
pub fn serve(option: Option<&OsStr>) -> u8 {
    match prepare(option).and_then(accept) {
        Ok(()) => 0,
        Err(error) => {
            super::tell(format_args!("spawner: {error}"));
            1
        }
    }
}

fn prepare(option: Option<&OsStr>) -> io::Result<OwnedFd> {
    if option != Some(OsStr::new(SEALED)) {
        return Err(seal());
    }
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    // SAFETY: this runs first in `main`, so all other descriptors are inherited and have no owner.
    unsafe { sys::process::close_all_but(socket.as_fd()) }?;
    run::replace(&File::open("/dev/null")?, libc::STDIN_FILENO)?;
    // Fails only if this process already leads a session, which is what is wanted.
    let _ = nix::unistd::setsid();
    std::env::set_current_dir("/")?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Needs CAP_SYS_RESOURCE, which some machines withhold: shims are small and rarely chosen without it too.
    let _ = fs::write("/proc/self/oom_score_adj", SHIM_OOM_SCORE);
    // Whoever started the server by hand has logged in on the machine, not in a container: sshd and cron there could let nobody in
    // (`pam_loginuid`). Needs CAP_AUDIT_CONTROL, and a kernel that audits.
    let _ = fs::write("/proc/self/loginuid", NO_LOGIN);
    signals::ignore_only_the_usual();
    // Once, for all that are forked.
    seccomp::prepare();
    if let Layout::V2 { .. } = run::layout().map_err(io::Error::other)? {
        device_filter::load();
    }
    ProcessIdentity::of(std::process::id() as i32)?;
    // Without root a container needs the machine's `/proc` and `/sys` in sight to get its own.
    if !rootless::is_inside()
        && let Err(error) = EmptyNamespace::prepare()
    {
        super::tell(format_args!("spawner: no empty mount namespace, so containers start more slowly the more of them run: {error}"));
    }
    Ok(socket)
}

/// Executes this program again from a mount that is read-only: a container's first process is this program for a moment, and what it can
/// reach as `/proc/self/exe` must not be a file of the machine that root could write to. Returns only if that fails.
fn seal() -> io::Error {
    let sealed = || {
        let copy = mount::open_tree(None, Path::new("/proc/self/exe"), false)?;
        mount::set_attributes(Mounted::Tree(copy.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false)?;
        io::Result::Ok(copy)
    };
    let copy = match sealed() {
        Ok(copy) => copy,
        Err(error) => return io::Error::other(format!("make a read-only copy of the program: {error}")),
    };
    let arguments: Vec<_> = std::env::args_os().collect();
    let mut command = std::process::Command::new(format!("/proc/self/fd/{}", copy.as_raw_fd()));
    if let Some(name) = arguments.first() {
        command.arg0(name);
    }
    command.args(arguments.iter().skip(1)).arg(SEALED).exec()
}

fn accept(socket: OwnedFd) -> io::Result<()> {
    let mut buffer = vec![0; MAX_REQUEST_BYTES];
    loop {
        let (count, mut descriptors) = match control::receive(&socket, &mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result?,
        };
        if count == 0 {
            return Ok(());
        }
        let Some(report) = descriptors.pop() else { continue };
        match sys::process::fork() {
            Ok(ForkResult::Parent { .. }) => {}
            Ok(ForkResult::Child) => {
                drop(socket);
                become_shim(&buffer[..count], report)
            }
            // The descriptor closes, which tells the agent.
            Err(error) => super::tell(format_args!("spawner: fork: {error}")),
        }
    }
}

fn become_shim(request: &[u8], report: OwnedFd) -> ! {
    let _ = nix::unistd::setsid();
    signals::hear_of_children();
    let code = std::panic::catch_unwind(AssertUnwindSafe(|| answer(request, File::from(report)))).unwrap_or(101);
    sys::process::exit(code.into())
}

fn answer(request: &[u8], report: File) -> u8 {
    let path = |bytes: &[u8]| Path::new(OsStr::from_bytes(bytes)).to_owned();
    match request.split_first() {
        Some((&CONTAINER, directory)) => run::containers(path(directory), &report),
        Some((&EXEC, directory)) => exec::run(&path(directory), UnixStream::from(OwnedFd::from(report))),
        Some((&PAUSE, rest)) => match rest.iter().position(|byte| *byte == 0) {
            Some(end) => pause::start(&path(&rest[..end]), &String::from_utf8_lossy(&rest[end + 1..]), report),
            None => 2,
        },
        _ => 2,
    }
}
