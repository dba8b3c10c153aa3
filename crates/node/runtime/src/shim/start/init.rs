//! The container's init process between clone and exec.
//!
//! It joins the namespaces and cgroups, enters the rootfs and execs. It dies with its shim, which
//! is responsible for recording its exit.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::stat::Mode,
};

use super::program::Program;
use crate::{
    Error, HookStage,
    error::Context as _,
    host::{
        cgroup::{CgroupLayout, hierarchy},
        namespaces::USER,
    },
    shim::{
        hooks::ContainerHooks,
        pid_range::PidRange,
        process::{
            child::{Child, die_with_shim},
            command,
            user::ResolvedUser,
        },
        rootfs::Rootfs,
        stdio::{ChildStdio, InstalledStdio},
        user_namespace,
    },
    state::records::StartIntent,
};

/// The inputs that the shim prepares for the init process.
pub struct InitProcess<'a> {
    pub intent: &'a StartIntent,
    pub layout: &'a CgroupLayout,
    pub root: Rootfs,
    pub program: Program,
    pub hooks: Option<&'a ContainerHooks<'a>>,
    /// The namespaces to join.
    pub namespaces: Vec<OwnedFd>,
    pub streams: ChildStdio,
    /// `records::USER`, open for writing.
    pub user_record: File,
    /// The reservation of a command's PIDs.
    pub pid_range: Option<PidRange>,
}

/// Opens the namespaces that the Pod's containers share, except the user namespace.
pub fn open_namespaces(intent: &StartIntent) -> Result<Vec<OwnedFd>, Error> {
    let open = |(_, path): &(String, std::path::PathBuf)| {
        File::open(path).map(OwnedFd::from).context(|| format!("open namespace {}", path.display()))
    };
    intent.namespaces.iter().filter(|(kind, _)| kind != USER).map(open).collect()
}

/// Returns the clone flags for the init process. If it shares a PID namespace, also joins that for
/// future children.
///
/// # Errors
///
/// Fails if the namespace's owner has exited or `setns` fails.
fn prepare_clone(intent: &StartIntent, root: &Rootfs) -> Result<u64, Error> {
    let flags = root.clone_flags();
    if intent.sandbox.spec.host_pid {
        return Ok(flags);
    }
    if !intent.shares_processes() {
        return Ok(flags | libc::CLONE_NEWPID as u64);
    }
    let exited_error = || {
        Error::Failed(match &intent.spec.target_container {
            Some(target) if !intent.sandbox.spec.share_processes => {
                format!("target container {target} has exited")
            }
            _ => "the Pod's pause process has exited: the Pod must be created again".into(),
        })
    };
    let holder = intent
        .processes
        .as_ref()
        .ok_or_else(exited_error)?
        .open()
        .context(|| "open the Pod's PID namespace".into())?;
    setns(holder.ok_or_else(exited_error)?, CloneFlags::CLONE_NEWPID)
        .context(|| "join the Pod's PID namespace".into())?;
    Ok(flags)
}

/// Undoes [`prepare_clone`], so that further children start in this process's PID namespace.
///
/// # Errors
///
/// Fails if the container shares a PID namespace in rootless mode, where there is no way back.
fn restore_pid_namespace(intent: &StartIntent) -> Result<(), Error> {
    if intent.sandbox.spec.host_pid || !intent.shares_processes() {
        return Ok(());
    }
    let step = || {
        "enter the host's PID namespace for CDI hooks (with shareProcessNamespace, run piecework \
         as root)"
            .into()
    };
    setns(File::open("/proc/self/ns/pid").context(step)?, CloneFlags::CLONE_NEWPID).context(step)
}

impl InitProcess<'_> {
    /// Clones the process and waits until it execs, running the host's hooks when they are due.
    pub fn start(&self) -> Result<Child, Error> {
        let intent = self.intent;
        let layout = self.layout;
        let cgroup = hierarchy::open_clone_target(layout, |controller| {
            Some(intent.cgroup_for(layout, controller))
        })?;
        let host_hooks = self.hooks.filter(|hooks| hooks.has_host_stage());
        let return_to_host = || host_hooks.map_or(Ok(()), |_| restore_pid_namespace(intent));
        // Check that there is a way back before leaving.
        return_to_host()?;
        // In a shared PID namespace, other containers must not ptrace the child while it is still
        // privileged. The exec resets the flag.
        nix::sys::prctl::set_dumpable(false).context(|| "make the shim non-dumpable".into())?;
        let flags = prepare_clone(intent, &self.root)?;
        let run_host_hooks = |pid| {
            let Some(hooks) = host_hooks else { return Ok(()) };
            return_to_host()?;
            hooks.run(HookStage::Prestart, pid)?;
            hooks.run(HookStage::CreateRuntime, pid)
        };
        let cgroup = cgroup.as_ref().map(AsFd::as_fd);
        let child =
            Child::start_with_pause(flags, cgroup, |report| self.run(report), run_host_hooks);
        // The `poststop` hooks also run if the child failed before it paused.
        return_to_host().and(child)
    }

    /// Runs in the child and returns only on failure. See `Child::start`.
    fn run(&self, report: BorrowedFd<'_>) -> String {
        let InitProcess {
            intent,
            layout,
            root,
            program,
            hooks,
            namespaces,
            streams,
            user_record,
            ..
        } = self;
        let run_hooks =
            |stage| hooks.map_or(Ok(()), |hooks| hooks.run(stage, std::process::id() as i32));
        let run_create_hooks = || {
            die_with_shim(report).map_err(Error::Failed)?;
            command::wait_for_shim(report).context(|| "wait for the createRuntime hooks".into())?;
            run_hooks(HookStage::CreateContainer)
        };
        let pids = match self.pid_range.as_ref().map(PidRange::reserve).transpose() {
            Ok(pids) => pids,
            Err(error) => return format!("reserve a range of PIDs: {error}"),
        };
        let first_pid = pids.as_ref().map(|pids| pids.start);
        let enter = || -> Result<(InstalledStdio, Option<ResolvedUser>), Error> {
            let _ = nix::unistd::setsid();
            nix::sys::stat::umask(Mode::from_bits_truncate(0o022));
            set_oom_score(intent.spec.resources.oom_score_adj)?;
            hierarchy::move_self(layout, |controller| Some(intent.cgroup_for(layout, controller)))?;
            for namespace in namespaces {
                setns(namespace, CloneFlags::empty())
                    .context(|| "join the Pod's namespaces".into())?;
            }
            // Unshare after joining the cgroups, which become the namespace's root.
            unshare(CloneFlags::CLONE_NEWCGROUP).context(|| "create a cgroup namespace".into())?;
            let user =
                root.enter(intent, first_pid, || program.resolve_user().ok(), run_create_hooks)?;
            if let Some(user) = &user {
                let step = || "record the container's user".into();
                let mut file = user_record;
                file.write_all(&serde_json::to_vec(user).context(step)?).context(step)?;
            }
            let streams = user_namespace::enter(intent, root.users.as_ref(), || streams.install())?;
            if root.users.is_some() {
                // The Pod owns the copy, so `CAP_SYS_ADMIN` can add mounts. The kernel locks the
                // existing ones.
                unshare(CloneFlags::CLONE_NEWNS).context(|| "copy the mount namespace".into())?;
            }
            Ok((streams, user))
        };
        enter().map_or_else(
            |error| error.to_string(),
            |(streams, user)| {
                program.execute(user, pids.as_ref(), streams, report, || {
                    run_hooks(HookStage::StartContainer)
                })
            },
        )
    }
}

/// Sets `oom_score_adj`, by default to 0, so that containers do not inherit the shim's protection.
///
/// # Errors
///
/// Fails if the write fails for a reason other than permissions.
pub fn set_oom_score(score: Option<i32>) -> Result<(), Error> {
    let score = score.unwrap_or(0).to_string();
    match fs::write("/proc/self/oom_score_adj", &score) {
        // Lowering the score needs `CAP_SYS_RESOURCE`. It is only a hint, so continue without it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result.context(|| format!("set oom_score_adj to {score}")),
    }
}
