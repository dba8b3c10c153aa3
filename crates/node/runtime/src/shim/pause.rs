//! The pause process: PID 1 of a Pod's shared PID namespace, which only reaps orphans.
//!
//! It drops all privileges, mounts and fds, so that containers gain nothing through it. It is
//! recorded in `processes.json` and killed with the sandbox's cgroup.

use std::{
    fs::File,
    io::Write,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use nix::{
    sys::stat::Mode,
    unistd::{Gid, Uid},
};

use super::{capabilities, process::child::Child, rootfs::empty_namespace, run};
use crate::{
    Error,
    error::Context as _,
    host::{cgroup::hierarchy, process::ProcessIdentity},
    state::records,
    sys::{self, process::Disposition},
};

/// The same unprivileged ID as in the standard pause image.
const PAUSE_UID: u32 = 65_535;

/// Starts and records the pause process. Returns the exit code for the calling process.
pub fn start(directory: &Path, cgroup: &str, mut report: File) -> u8 {
    match spawn(directory, cgroup) {
        Ok(()) => {
            let _ = report.write_all(b"\n");
            0
        }
        Err(error) => {
            super::log_line(format_args!("pause: {error}"));
            1
        }
    }
}

fn spawn(directory: &Path, cgroup: &str) -> Result<(), Error> {
    let layout = run::detect_layout()?;
    hierarchy::create(layout, cgroup)?;
    // Shared hierarchies are not needed to limit or find it.
    let cgroup_for = |controller: &str| (!layout.is_shared(controller)).then_some(cgroup);
    let clone_target = hierarchy::open_clone_target(layout, cgroup_for)?;
    let flags = (libc::CLONE_NEWPID | libc::CLONE_NEWNS) as u64;
    let pause_main = |_: BorrowedFd<'_>| {
        if let Err(message) = hierarchy::move_self(layout, cgroup_for)
            .map_err(|error| error.to_string())
            .and_then(|()| drop_privileges())
        {
            return message;
        }
        // This reports a successful start, so it must follow the privilege drop.
        sys::process::park_forever(None)
    };
    let pause = Child::start(flags, clone_target.as_ref().map(AsFd::as_fd), pause_main)?;
    let pause = ProcessIdentity::from_pid(pause.pid)
        .context(|| "read the identity of the pause process".into())?;
    records::write(&directory.join(records::PROCESSES), &pause, false)
        .context(|| "write processes.json".into())
}

fn drop_privileges() -> Result<(), String> {
    let step =
        |operation: &'static str| move |error: nix::errno::Errno| format!("{operation}: {error}");
    let failed =
        |operation: &'static str| move |error: std::io::Error| format!("{operation}: {error}");
    empty_namespace::pivot_to_empty_root(&[]).map_err(failed("change the root"))?;
    nix::sys::stat::umask(Mode::from_bits_truncate(0o777));
    let _ = nix::sys::prctl::set_name(c"pause");
    sys::process::join_new_session_keyring().map_err(failed("create a session keyring"))?;
    capabilities::limit_bounding_set(0)?;
    nix::unistd::setgroups(&[]).map_err(step("set groups"))?;
    let uid = Uid::from_raw(PAUSE_UID);
    let gid = Gid::from_raw(PAUSE_UID);
    nix::unistd::setresgid(gid, gid, gid).map_err(step("set the group"))?;
    nix::unistd::setresuid(uid, uid, uid).map_err(step("set the user"))?;
    nix::sys::prctl::set_no_new_privs().map_err(step("set no_new_privs"))?;
    nix::sys::prctl::set_dumpable(false).map_err(step("clear the dumpable flag"))?;
    // With SIGCHLD ignored, the kernel reaps orphans.
    sys::process::set_disposition(libc::SIGCHLD, Disposition::Ignore);
    Ok(())
}
