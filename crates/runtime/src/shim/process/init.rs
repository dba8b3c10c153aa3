//! The container's first process, from its creation to the program.
//!
//! In: everything prepared by the shim. Out: the program, in its namespaces, cgroups and root; or a text on the report socket.
//! Never: runs on without its shim, which is what records how it ends; returns to the caller's code.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{BorrowedFd, OwnedFd},
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns, unshare},
    sys::stat::Mode,
};

use super::{program::Program, user::User};
use crate::{
    Error,
    error::Context as _,
    linux::{
        cgroup::{Layout, hierarchy},
        state::records::Intent,
    },
    shim::{
        rootfs::Root,
        stdio::{Far, Installed},
    },
};

/// What the first process is made of.
pub struct Init<'a> {
    pub intent: &'a Intent,
    pub layout: &'a Layout,
    pub root: Root,
    pub program: Program,
    /// To be joined.
    pub namespaces: Vec<OwnedFd>,
    pub streams: Far,
    /// `records::USER`, open for writing.
    pub user_record: File,
}

/// The namespaces that the Pod's containers share.
pub fn open_namespaces(intent: &Intent) -> Result<Vec<OwnedFd>, Error> {
    let open = |(_, path): &(String, std::path::PathBuf)| {
        File::open(path).map(OwnedFd::from).context(|| format!("open namespace {}", path.display()))
    };
    intent.namespaces.iter().map(open).collect()
}

/// The namespaces that the first process is made into. Joins the Pod's process namespace for children to come.
pub fn clone_flags(intent: &Intent, root: &Root) -> Result<u64, Error> {
    let new = root.clone_flags();
    if intent.sandbox.spec.host_pid {
        return Ok(new);
    }
    if !intent.shares_processes() {
        return Ok(new | libc::CLONE_NEWPID as u64);
    }
    let gone = || {
        Error::Failed(match &intent.spec.sees_processes_of {
            Some(other) if !intent.sandbox.spec.share_processes => format!("container {other} has ended, whose processes were to be seen"),
            _ => "the process that holds the Pod's process namespace has ended: the Pod must be created again".into(),
        })
    };
    let holder = intent.processes.as_ref().ok_or_else(gone)?.open().context(|| "open the Pod's process namespace".into())?;
    setns(holder.ok_or_else(gone)?, CloneFlags::CLONE_NEWPID).context(|| "join the Pod's process namespace".into())?;
    Ok(new)
}

impl Init<'_> {
    /// In the new process: see `Child::start`.
    pub fn become_program(&self, report: BorrowedFd<'_>) -> String {
        let Init { intent, layout, root, program, namespaces, streams, user_record } = self;
        let enter = || -> Result<(Installed, Option<User>), Error> {
            let _ = nix::unistd::setsid();
            nix::sys::stat::umask(Mode::from_bits_truncate(0o022));
            set_oom_score(intent.spec.resources.oom_score_adj)?;
            hierarchy::move_self(layout, |controller| Some(intent.cgroup_for(layout, controller)))?;
            for namespace in namespaces {
                setns(namespace, CloneFlags::empty()).context(|| "join the Pod's namespaces".into())?;
            }
            // After the cgroups were entered: they are the root that this namespace shows.
            unshare(CloneFlags::CLONE_NEWCGROUP).context(|| "make a cgroup namespace".into())?;
            let user = root.enter(intent, || program.resolve_user().ok())?;
            if let Some(user) = &user {
                let step = || "record the container's user".into();
                let mut file = user_record;
                file.write_all(&serde_json::to_vec(user).context(step)?).context(step)?;
            }
            Ok((streams.install()?, user))
        };
        enter().map_or_else(|error| error.to_string(), |(streams, user)| program.execute(user, streams, report))
    }
}

/// Without its shim nobody would record how it ends: it ends then, also while no agent is there to see to it.
pub fn stay_with_shim(report: BorrowedFd<'_>) -> Result<(), String> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL).map_err(|error| format!("tie the container to its shim: {error}"))?;
    // A shim that had ended before has closed its end of the socket.
    let mut fds = [PollFd::new(report, PollFlags::empty())];
    match poll(&mut fds, PollTimeout::ZERO) {
        Ok(0) => Ok(()),
        _ => Err("the shim has ended".into()),
    }
}

/// Containers do not inherit the protection of shims.
pub fn set_oom_score(score: Option<i32>) -> Result<(), Error> {
    let score = score.unwrap_or(0).to_string();
    match fs::write("/proc/self/oom_score_adj", &score) {
        // Lowering needs CAP_SYS_RESOURCE. The score is a hint for a case that limits should prevent: run without.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result.context(|| format!("set oom_score_adj to {score}")),
    }
}
