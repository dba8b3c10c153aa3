//! The first process of a process namespace that all containers of a Pod share: it reaps orphans and does nothing else.
//!
//! In: the sandbox's directory and cgroup. Out: `processes.json` with its identity. It ends with the sandbox's cgroup.
//! Never: has a right, a file or a descriptor that a container could take over through it.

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

use super::{
    process::{capabilities, child::Child},
    rootfs::empty_namespace,
    run,
};
use crate::{
    Error,
    error::Context as _,
    linux::{cgroup::hierarchy, process::ProcessIdentity, state::records},
    sys::{self, process::Disposition},
};

/// Nobody, as the images of other pause processes have it.
const USER: u32 = 65_535;

/// Makes the process and records it; the exit code of the process that was asked.
pub fn start(directory: &Path, cgroup: &str, mut report: File) -> u8 {
    match make(directory, cgroup) {
        Ok(()) => {
            let _ = report.write_all(b"\n");
            0
        }
        Err(error) => {
            super::tell(format_args!("pause: {error}"));
            1
        }
    }
}

fn make(directory: &Path, cgroup: &str) -> Result<(), Error> {
    let layout = run::layout()?;
    hierarchy::create(layout, cgroup)?;
    // By the others it is neither limited nor found.
    let own = |controller: &str| (!layout.is_shared(controller)).then_some(cgroup);
    let home = hierarchy::birthplace(layout, own)?;
    let flags = (libc::CLONE_NEWPID | libc::CLONE_NEWNS) as u64;
    let hold = |_: BorrowedFd<'_>| {
        if let Err(text) = hierarchy::move_self(layout, own).map_err(|error| error.to_string()).and_then(|()| give_everything_up()) {
            return text;
        }
        // Only now, with nothing any more that could be taken from it, does it count as started.
        sys::process::park_forever(None)
    };
    let holder = Child::start(flags, home.as_ref().map(AsFd::as_fd), hold)?;
    let holder = ProcessIdentity::of(holder.pid).context(|| "read the identity of the pause process".into())?;
    records::write(&directory.join(records::PROCESSES), &holder, false).context(|| "write processes.json".into())
}

fn give_everything_up() -> Result<(), String> {
    let step = |what: &'static str| move |error: nix::errno::Errno| format!("{what}: {error}");
    let failed = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
    empty_namespace::leave_all_mounts(&[]).map_err(failed("change the root"))?;
    nix::sys::stat::umask(Mode::from_bits_truncate(0o777));
    let _ = nix::sys::prctl::set_name(c"pause");
    sys::process::new_session_keyring().map_err(failed("make a keyring"))?;
    capabilities::limit_bounding_set(0)?;
    nix::unistd::setgroups(&[]).map_err(step("set groups"))?;
    let (uid, gid) = (Uid::from_raw(USER), Gid::from_raw(USER));
    nix::unistd::setresgid(gid, gid, gid).map_err(step("set the group"))?;
    nix::unistd::setresuid(uid, uid, uid).map_err(step("set the user"))?;
    nix::sys::prctl::set_no_new_privs().map_err(step("refuse new privileges"))?;
    nix::sys::prctl::set_dumpable(false).map_err(step("refuse dumps"))?;
    // Orphans that end are reaped by the kernel.
    sys::process::set_disposition(libc::SIGCHLD, Disposition::Ignore);
    Ok(())
}
