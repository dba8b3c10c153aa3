//! Captures what a command would inherit from this process.

use std::io::{IsTerminal, stdin};

use nix::{
    sys::{
        resource::{Resource, getrlimit},
        stat::{Mode, umask},
    },
    unistd::{Gid, getegid, geteuid, getgroups},
};
use piecework_jobs::command::caller::{Caller, StdinKind, UnixUser};
use piecework_runtime::host::{cgroup::allocation, process::boot_id};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, fstat, makedev, tell},
    io::ioctl_fionread,
    process::getpgrp,
    termios::tcgetpgrp,
};

use crate::host::default_node_name;

/// The limits that users raise for their programs.
const INHERITED_LIMITS: [(&str, Resource); 4] = [
    ("CORE", Resource::RLIMIT_CORE),
    ("MEMLOCK", Resource::RLIMIT_MEMLOCK),
    ("NOFILE", Resource::RLIMIT_NOFILE),
    ("STACK", Resource::RLIMIT_STACK),
];

/// Call this before starting a thread, resetting the umask or entering a user namespace.
pub fn capture() -> Caller {
    let mask = umask(Mode::empty());
    umask(mask);
    let read_limit = |(name, resource)| match super::INHERITED_OPEN_FILES.get() {
        Some((soft, _)) if resource == Resource::RLIMIT_NOFILE => Some((name, *soft)),
        _ => Some((name, getrlimit(resource).ok()?.0)),
    };
    Caller {
        user: UnixUser {
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            groups: getgroups().unwrap_or_default().into_iter().map(Gid::as_raw).collect(),
        },
        umask: mask.bits(),
        directory: std::env::current_dir().ok(),
        variables: std::env::vars_os().collect(),
        limits: INHERITED_LIMITS.into_iter().filter_map(read_limit).collect(),
        stdin: inspect_stdin(),
        hostname: default_node_name(),
        boot_id: boot_id().to_owned(),
        cpus: allocation::count_cpus() as u32,
    }
}

/// Classifies standard input without reading from it.
pub fn inspect_stdin() -> StdinKind {
    let stdin = stdin();
    let Ok(status) = fstat(&stdin) else { return StdinKind::Null };
    let has_ended = match FileType::from_raw_mode(status.st_mode) {
        // A background job must not take what is typed for the shell.
        _ if tcgetpgrp(&stdin).is_ok_and(|group| group != getpgrp()) => return StdinKind::Null,
        _ if stdin.is_terminal() => return StdinKind::Terminal,
        FileType::CharacterDevice if status.st_rdev == makedev(1, 3) => return StdinKind::Null,
        FileType::Directory => return StdinKind::Null,
        // Files in /proc have no size.
        FileType::RegularFile => {
            tell(&stdin).and_then(|offset| rustix::io::pread(&stdin, &mut [0], offset)) == Ok(0)
        }
        FileType::Fifo | FileType::Socket => {
            poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
                && ioctl_fionread(&stdin) == Ok(0)
        }
        _ => false,
    };
    if has_ended { StdinKind::Empty } else { StdinKind::Data }
}
