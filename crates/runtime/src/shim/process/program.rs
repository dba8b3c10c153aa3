//! The last steps of every process that enters a container, its first one and later ones: user, limits, capabilities, filter, exec.
//!
//! In: the specification; then a process that is in the container's namespaces, root and cgroups with all rights. Out: the program, with
//! the rights it was given and no others, or a text why not. Never: returns after the program was executed; opens a descriptor that
//! survives it; follows a path that the container chose while a descriptor of the machine is open.

// For `close_all_but`.
#![allow(unsafe_code)]

use std::{
    ffi::CString,
    io,
    os::{
        fd::{AsRawFd, BorrowedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::Arc,
};

use nix::{
    sys::stat::Mode,
    unistd::{Gid, Uid},
};
use seccompiler::BpfProgram;

use super::{
    capabilities::{self, Granted},
    command, init, signals,
    user::{self, User},
};
use crate::{
    ContainerSpec, Error, Rlimit,
    linux::{containers::rlimits, rootless},
    shim::{control, rootfs::safe_path, seccomp, stdio::Installed},
    sys,
};

/// Mode bits that new files do not get, as the other runtimes set them.
const UMASK: u32 = 0o022;

/// A program and what it may do.
pub struct Program {
    arguments: Vec<CString>,
    environment: Environment,
    working_directory: String,
    user: String,
    groups: Vec<u32>,
    merges_groups: bool,
    granted: Granted,
    no_new_privileges: bool,
    /// Installed in this order; empty: every call is allowed.
    filters: Arc<Vec<BpfProgram>>,
    rlimits: Vec<Rlimit>,
}

impl Program {
    /// Compiles the filter and checks names while errors can still be told easily. `restricts_devices`: see `capabilities::granted`.
    pub fn new(container: &ContainerSpec, hostname: &str, restricts_devices: bool) -> Result<Self, Error> {
        let granted = capabilities::granted(&container.security, restricts_devices)?;
        // Not quoted: it may be of a Secret.
        let has_nul = |number: usize| Error::Failed(format!("exec: argument {number} contains a NUL byte"));
        let words = container.args.iter().enumerate().map(|(number, word)| CString::new(word.as_str()).map_err(|_| has_nul(number)));
        Ok(Program {
            arguments: words.collect::<Result<_, _>>()?,
            environment: Environment::new(&container.env, hostname).map_err(Error::Failed)?,
            working_directory: if container.working_dir.is_empty() { "/".to_owned() } else { container.working_dir.clone() },
            user: container.user.clone(),
            groups: container.supplemental_groups.clone(),
            merges_groups: !container.security.only_named_groups,
            no_new_privileges: !container.security.privileged && !container.security.allow_privilege_escalation,
            filters: seccomp::filters(&container.security, &granted.names)?,
            rlimits: container.rlimits.clone(),
            granted,
        })
    }

    /// Looks the user up in the `/etc/passwd` and `/etc/group` that the calling process sees.
    pub fn resolve_user(&self) -> Result<User, Error> {
        user::resolve(Path::new("/"), &self.user, &self.groups, self.merges_groups)
    }

    /// Becomes the program. `streams` are given to its user; `report` is the socket that ties it to its shim. Returns
    /// only if that is not to be: why. All other descriptors are closed then: the caller can say so and end, no more.
    /// Without an `image_user` the user is looked up again, since a volume may define it.
    pub fn execute(&self, image_user: Option<User>, streams: Installed, report: BorrowedFd<'_>) -> String {
        let Err(why) = self.try_execute(image_user, streams, report);
        why
    }

    fn try_execute(
        &self,
        image_user: Option<User>,
        streams: Installed,
        report: BorrowedFd<'_>,
    ) -> Result<std::convert::Infallible, String> {
        // SAFETY: this runs under `Child::start`, which exits without using or dropping the
        // descriptors inherited from the shim.
        unsafe { sys::process::close_all_but(report) }.map_err(|error| format!("close descriptors: {error}"))?;
        let who = match (image_user, self.resolve_user()) {
            // As with containerd and runc: the IDs are the image's, `HOME` can come from a volume.
            (Some(user), Ok(visible)) if visible.uid == user.uid => User { home: visible.home, ..user },
            (Some(user), _) => user,
            (None, visible) => visible.map_err(|error| error.to_string())?,
        };
        rootless::check(who.uid, who.gid)?;
        let home = variable("HOME", &who.home)?;
        let environment = self.environment.with(&home);
        streams.give_to(who.uid).map_err(|error| format!("give the output to the container's user: {error}"))?;
        let entered = enter_directory(&self.working_directory);
        rlimits::apply(&self.rlimits)?;
        sys::process::new_session_keyring().map_err(|error| format!("make a keyring (see sysctl kernel.keys.maxkeys): {error}"))?;
        nix::sys::stat::umask(Mode::from_bits_truncate(UMASK));
        self.become_user(&who)?;
        // On NFS root may be nobody, and only the user may enter.
        entered.or_else(|why| enter_directory(&self.working_directory).map_err(|_| why))?;
        let program = self.arguments.first().map_or("", |first| first.to_str().unwrap_or_default());
        let program = command::find(program, &self.environment.path)?;
        let program =
            CString::new(program.as_os_str().as_bytes()).map_err(|_| "exec: the program's name contains a NUL byte".to_owned())?;
        signals::ignore_none();
        init::stay_with_shim(report)?;
        // Shims do without large pages, which the program would inherit.
        let _ = nix::sys::prctl::set_thp_disable(false);
        for filter in self.filters.iter() {
            if let Some(listener) = seccomp::install(filter).map_err(|error| format!("apply the seccomp filter: {error}"))? {
                // Only 32-bit programs need the listener, so losing it does not fail the start.
                let _ = control::send_descriptors(report.as_raw_fd(), &[listener.as_raw_fd()]);
            }
        }
        let error = match nix::unistd::execve(&program, &self.arguments, &environment) {
            Ok(never) => match never {},
            Err(errno) => io::Error::from(errno),
        };
        Err(format!("exec {program:?}: {}", command::plain(&error)))
    }

    /// Rights from here on: the user's, and until the exec what installing the filter takes.
    fn become_user(&self, who: &User) -> Result<(), String> {
        let step = |what: &'static str| move |error: nix::errno::Errno| format!("{what}: {error}");
        capabilities::limit_bounding_set(self.granted.mask)?;
        let groups: Vec<Gid> = who.groups.iter().map(|group| Gid::from_raw(*group)).collect();
        match nix::unistd::setgroups(&groups) {
            // Who has mapped himself only keeps the groups that he has on the machine.
            Err(nix::errno::Errno::EPERM) if rootless::is_inside() => {}
            result => result.map_err(step("set groups"))?,
        }
        let (uid, gid) = (Uid::from_raw(who.uid), Gid::from_raw(who.gid));
        nix::unistd::setresgid(gid, gid, gid).map_err(step("set the group"))?;
        capabilities::keep_over_change_of_user()?;
        nix::unistd::setresuid(uid, uid, uid).map_err(step("set the user"))?;
        // A change of user has set what `fs.suid_dumpable` of the machine says. Others of this user may see the process already, and only
        // its capabilities, which are about to go, keep them from tracing it.
        nix::sys::prctl::set_dumpable(false).map_err(step("refuse to be traced"))?;
        if self.no_new_privileges {
            nix::sys::prctl::set_no_new_privs().map_err(step("refuse new privileges"))?;
        }
        let of_user = if who.uid == 0 { self.granted.mask } else { 0 };
        // Without no_new_privs a filter takes CAP_SYS_ADMIN; the exec takes it away again: what a program gets is the bounding set for
        // root, nothing for other users.
        let for_filter = if self.no_new_privileges || self.filters.is_empty() { 0 } else { capabilities::SYS_ADMIN };
        // With no_new_privs a file gives only those of its capabilities that are permitted before; the exec takes the others away.
        capabilities::set(of_user | for_filter, self.granted.mask)
    }
}

/// The variables of a program. All but `HOME` are made in the shim; `HOME` depends on the image.
struct Environment {
    variables: Vec<CString>,
    /// Where `HOME` goes if none is given.
    home_at: Option<usize>,
    path: String,
}

impl Environment {
    fn new(given: &[(String, String)], hostname: &str) -> Result<Self, String> {
        let find = |name: &str| given.iter().rev().find(|(given, _)| given == name).map(|(_, value)| value.as_str());
        let mut defaults = vec![("PATH", command::DEFAULT_PATH), ("HOSTNAME", hostname)];
        defaults.retain(|(name, _)| find(name).is_none());
        let home_at = find("HOME").is_none().then_some(defaults.len());
        let all = defaults.into_iter().chain(given.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let variables = all.map(|(name, value)| variable(name, value)).collect::<Result<_, _>>()?;
        Ok(Environment { variables, home_at, path: find("PATH").unwrap_or(command::DEFAULT_PATH).to_owned() })
    }

    fn with<'a>(&'a self, home: &'a CString) -> Vec<&'a CString> {
        let mut all = Vec::from_iter(&self.variables);
        if let Some(at) = self.home_at {
            all.insert(at, home);
        }
        all
    }
}

fn variable(name: &str, value: &str) -> Result<CString, String> {
    CString::new(format!("{name}={value}")).map_err(|_| format!("exec: variable {name:?} contains a NUL byte"))
}

/// The working directory, made if it is missing, as the other runtimes do.
fn enter_directory(path: &str) -> Result<(), String> {
    if !path.starts_with('/') {
        return Err(format!("working directory {path:?} is not an absolute path"));
    }
    let enter = || safe_path::enter(Path::new(path));
    let entered = match enter() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            safe_path::make_directories(Path::new("/"), Path::new(path)).and_then(|()| enter())
        }
        result => result,
    };
    entered.map_err(|error| format!("working directory {path:?}: {}", command::plain(&error)))
}
