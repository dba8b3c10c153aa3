//! Starts a process on the host itself: in the container's cgroup, but in no new namespace.
//!
//! It has all the rights of its user. An unprivileged shim can start processes only as itself.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use nix::{
    errno::Errno,
    sys::prctl,
    unistd::{self, Gid, Uid},
};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    io::{FdFlags, fcntl_setfd},
};

use super::{host_devices, init};
use crate::{
    ContainerSpec, Error, HostProcess,
    account::PodAccount,
    error::Context as _,
    host::{
        cgroup::{CgroupLayout, hierarchy},
        rlimits,
    },
    safe_path,
    shim::{
        capabilities,
        lent_nodes::LentNodes,
        process::{
            child::{self, Child},
            command, signals,
            user::{self, ResolvedUser},
        },
        stdio::{InstalledStdio, terminal},
    },
    state::records::StartIntent,
    sys,
};

/// Returns whether host processes use a v1 controller. A cpuset would undo the caller's `taskset`.
pub fn joins_controller(controller: &str) -> bool {
    controller != "cpuset"
}

/// A host process that is ready to start.
pub struct HostProgram<'a> {
    spec: ContainerSpec,
    host: &'a HostProcess,
    layout: &'a CgroupLayout,
    intent: &'a StartIntent,
    /// Stay open across the exec.
    files: Vec<(&'a str, File)>,
}

impl<'a> HostProgram<'a> {
    /// Prepares `spec`, which is the intent's or that of an exec.
    pub fn new(
        mut spec: ContainerSpec,
        host: &'a HostProcess,
        intent: &'a StartIntent,
        layout: &'a CgroupLayout,
        restricts_devices: bool,
    ) -> Self {
        if spec.tty {
            terminal::set_default_term(&mut spec.env);
        }
        for (name, value) in host_devices::build_variables(intent, restricts_devices) {
            spec.env.retain(|(existing, _)| existing != name);
            spec.env.push((name.into(), value));
        }
        Self { spec, host, layout, intent, files: Vec::new() }
    }

    /// Opens the files for [`HostProcess::FILES_VARIABLE`], and returns the termination message's.
    pub fn pass_files(&mut self) -> Result<File, Error> {
        for (name, path) in &self.host.files {
            let file = File::open(path).context(|| format!("open {}", path.display()))?;
            self.files.push((name, file));
        }
        let counter = self.layout.oom_file(&self.intent.cgroup);
        let find_sibling = |name| counter.as_ref().map(|path| path.with_file_name(name));
        let has_limit = self.spec.resources.memory_limit_bytes.is_some();
        for (name, path) in [
            (HostProcess::MEMORY_STAT_FILE, find_sibling("memory.stat").filter(|_| has_limit)),
            (HostProcess::PROCESSES_FILE, find_sibling("cgroup.procs")),
            (HostProcess::OOM_FILE, counter),
        ] {
            self.files.extend(path.and_then(|path| File::open(path).ok()).map(|file| (name, file)));
        }
        let step = || "create the termination message file".into();
        let message = File::from(memfd_create("message", MemfdFlags::CLOEXEC).context(step)?);
        self.files.push((HostProcess::MESSAGE_FILE, message.try_clone().context(step)?));
        let list = self.files.iter().map(|(name, file)| format!("{name}={}", file.as_raw_fd()));
        self.spec.env.retain(|(name, _)| name != HostProcess::FILES_VARIABLE);
        self.spec.env.push((HostProcess::FILES_VARIABLE.into(), Vec::from_iter(list).join(",")));
        Ok(message)
    }

    /// Starts the process and waits until it execs. The shim adopts its orphans from now on.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot change to its user or directory, or execute its program.
    pub fn start(
        &self,
        install_stdio: impl Fn() -> Result<InstalledStdio, Error>,
    ) -> Result<Child, Error> {
        prctl::set_child_subreaper(true).context(|| "become a subreaper".into())?;
        let cgroup = hierarchy::open_clone_target(self.layout, |name| self.find_cgroup(name))?;
        let lent_nodes = LentNodes::prepare(self.intent)?;
        let child = Child::start(0, cgroup.as_ref().map(AsFd::as_fd), |report| {
            let _ = unistd::setsid();
            let Err(error) = install_stdio()
                .and_then(|streams| self.execute(&streams, lent_nodes.as_ref(), report));
            error.to_string()
        })?;
        Ok(Child { lent_nodes, ..child })
    }

    fn find_cgroup(&self, controller: &str) -> Option<&'a str> {
        joins_controller(controller).then_some(self.intent.cgroup.as_str())
    }

    fn execute(
        &self,
        streams: &InstalledStdio,
        lent_nodes: Option<&LentNodes>,
        report: BorrowedFd<'_>,
    ) -> Result<!, Error> {
        let Self { spec, host, .. } = self;
        init::set_oom_score(spec.resources.oom_score_adj)?;
        hierarchy::move_self(self.layout, |name| self.find_cgroup(name))?;
        let apply_limits = || rlimits::apply_inherited(&host.soft_limits, &spec.rlimits);
        let entered = if let Some(account) = &self.intent.sandbox.spec.account {
            host_devices::grant(self.intent, account, lent_nodes)?;
            self.close_other_files(report).context(|| "close descriptors".into())?;
            self.switch_user(self.select_account_ids(account)?, streams)?;
            capabilities::set(0, 0).and_then(|()| apply_limits()).map_err(Error::Failed)?;
            safe_path::chdir(Path::new(&spec.working_dir))
        } else {
            apply_limits().map_err(Error::Failed)?;
            self.switch_user(self.resolve_user()?, streams)?;
            std::env::set_current_dir(&spec.working_dir)
        };
        entered.context(|| format!("enter the working directory {}", spec.working_dir))?;
        for (name, file) in &self.files {
            fcntl_setfd(file, FdFlags::empty()).context(|| format!("pass the file {name}"))?;
        }
        let path = spec.env.iter().find(|(name, _)| name == "PATH");
        let path = path.map_or(command::DEFAULT_PATH, |(_, value)| value);
        let name = spec.args.first().map_or("", String::as_str);
        let program = command::find_executable(name, path).map_err(Error::Failed)?;
        let arguments: Vec<_> =
            spec.args.iter().map(|text| to_c_string(text.as_str())).collect::<Result<_, _>>()?;
        let mut variables = host.binary_env.clone();
        for (name, value) in &spec.env {
            variables.push(to_c_string(format!("{name}={value}"))?);
        }
        signals::restore_defaults();
        let _ = prctl::set_thp_disable(false);
        child::die_with_shim(report).map_err(Error::Failed)?;
        prctl::set_pdeathsig(HostProcess::ORPHANED_SIGNAL)
            .context(|| "set the parent death signal".into())?;
        unistd::execve(&to_c_string(program.as_os_str().as_bytes())?, &arguments, &variables)
            .context(|| format!("exec {name:?}"))
    }

    /// The shim has directories open, which a program's path could reach through `/proc/self/fd`.
    fn close_other_files(&self, report: BorrowedFd<'_>) -> io::Result<()> {
        let mut kept = vec![0, 1, 2, report.as_raw_fd()];
        kept.extend(self.files.iter().map(|(_, file)| file.as_raw_fd()));
        let entries: Vec<_> = fs::read_dir("/proc/self/fd")?
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect::<Result<_, _>>()?;
        let open = entries.iter().filter_map(|name| name.to_str()?.parse().ok());
        for fd in open.filter(|fd| !kept.contains(fd)) {
            // The listing's own descriptor is closed already.
            let _ = unistd::close(fd);
        }
        Ok(())
    }

    fn resolve_user(&self) -> Result<ResolvedUser, Error> {
        let ContainerSpec { user, supplemental_groups, security, .. } = &self.spec;
        user::resolve(Path::new("/"), user, supplemental_groups, !security.strict_groups)
    }

    /// As with newgrp(1), the Pod can choose only which of the account's groups is the primary one.
    fn select_account_ids(&self, account: &PodAccount) -> Result<ResolvedUser, Error> {
        let requested = self.spec.user.split_once(':').and_then(|(_, gid)| gid.parse().ok());
        let gid = requested.unwrap_or(account.gid);
        if gid != account.gid && !account.groups.contains(&gid) {
            return Err(Error::Failed(format!(
                "cannot run with group {gid}, because {} is not in it; change runAsGroup",
                account.name
            )));
        }
        let groups = account.groups.clone();
        Ok(ResolvedUser { uid: account.uid, gid, groups, home: String::new() })
    }

    /// As in rootless containers, user 0 stands for the user of an unprivileged node.
    fn switch_user(&self, user: ResolvedUser, streams: &InstalledStdio) -> Result<(), Error> {
        let uid = Uid::from_raw(user.uid);
        let gid = Gid::from_raw(user.gid);
        let own_uid = Uid::effective();
        let own_gid = Gid::effective();
        if !own_uid.is_root() {
            if uid.is_root() || (uid, gid) == (own_uid, own_gid) {
                return Ok(());
            }
            return Err(Error::Failed(format!(
                "cannot run as {uid}:{gid}, because the node runs without root as \
                 {own_uid}:{own_gid}; use `piecework run`"
            )));
        }
        let step = || format!("change to user {uid}:{gid}");
        match unistd::setgroups(&Vec::from_iter(user.groups.into_iter().map(Gid::from_raw))) {
            // Root inside a container may be unable to change its groups.
            Err(Errno::EPERM | Errno::EINVAL) if uid.is_root() => {}
            result => result.context(step)?,
        }
        unistd::setresgid(gid, gid, gid).context(step)?;
        if !uid.is_root() {
            streams.chown(user.uid, None).context(step)?;
            sys::process::join_new_session_keyring().context(step)?;
        }
        unistd::setresuid(uid, uid, uid).context(step)
    }
}

/// The error does not quote the text, which may come from a Secret.
fn to_c_string(text: impl Into<Vec<u8>>) -> Result<CString, Error> {
    CString::new(text)
        .map_err(|_| Error::Failed("exec: an argument or variable contains a NUL byte".into()))
}
