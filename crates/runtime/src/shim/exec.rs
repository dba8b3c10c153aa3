//! Another program in a running container: the shim that puts it there and waits for it.
//!
//! In: a container's records, a request with descriptors on a socket. Out: what became of it, on the same socket.
//! Never: enters the container's mount namespace itself (its child does); a program with more rights than the container's own.

use std::{
    fs::{self, File},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use nix::{
    fcntl::{FcntlArg, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
    sys::prctl,
    unistd::{Pid, setsid},
};

use super::{
    control::{self, Reply},
    process::{
        child::{Child, reap},
        init,
        program::Program,
        user::User,
    },
    run,
    seccomp::listener::Listener,
    stdio::{Installed, terminal},
};
use crate::{
    Error, ExecSpec,
    error::Context as _,
    linux::{
        cgroup::{self, Layout, hierarchy},
        state::records::{self, Intent, Running},
    },
};

/// Shims of one container that stay after an exec to serve the 32-bit sockets of its background
/// processes. On older kernels a zombie keeps a shim too, and every probe can leave one.
const MAX_LINGERING_SHIMS: i64 = 32;

/// Runs one program in the container of `directory`; the exit code of the shim process.
pub fn run(directory: &Path, control: UnixStream) -> u8 {
    let mut listener = None;
    let last = match start(directory, &control) {
        Ok(Started { mut child, ends_with_caller }) => {
            // An agent that is gone does not hear it; the program runs all the same.
            let _ = control::say(&control, &Reply::Started);
            supervise(&mut child, ends_with_caller.then_some(&control));
            listener = child.listener;
            Reply::Exited(reap(child.pid).map_or(crate::status::LOST_EXIT_CODE, |(code, _)| code))
        }
        Err(Error::NotFound(_)) => Reply::NoContainer,
        Err(error) => Reply::Refused(error.to_string()),
    };
    let _ = control::say(&control, &last);
    drop(control);
    // Processes that the program left in the background still use its filter.
    let Some(_slot) = claim_lingering_slot(&directory.join(records::RUNNING)) else { return 0 };
    while let Some(active) = listener {
        listener = wait_for([Some(active.poll_fd())]).ok().and_then(|[events]| active.handle(events, None));
    }
    0
}

/// Locks one of the first `MAX_LINGERING_SHIMS` bytes of `record` until the result is dropped.
fn claim_lingering_slot(record: &Path) -> Option<File> {
    let file = File::options().write(true).open(record).ok()?;
    let is_claimed = (0..MAX_LINGERING_SHIMS).any(|slot| {
        let lock = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: libc::SEEK_SET as i16, l_start: slot, l_len: 1, l_pid: 0 };
        fcntl(file.as_raw_fd(), FcntlArg::F_OFD_SETLK(&lock)).is_ok()
    });
    is_claimed.then_some(file)
}

struct Started {
    child: Child,
    ends_with_caller: bool,
}

/// What the child needs, prepared where errors can still be told easily.
struct Plan {
    intent: Intent,
    layout: &'static Layout,
    /// The container's first process.
    container: OwnedFd,
    /// Its cgroup on v2. That can be one below the container's own: Docker and systemd move there, and then the kernel lets nobody into the
    /// one above.
    unified: Option<String>,
    program: Program,
    user: Option<User>,
    tty: bool,
}

impl Plan {
    /// The container's cgroup for one controller. An older version of this program put containers into fewer.
    fn cgroup(&self, controller: &str) -> Option<&str> {
        if self.unified.is_some() {
            return self.unified.as_deref();
        }
        let path = self.intent.cgroup_for(self.layout, controller);
        self.layout.directory(controller, path).is_some_and(|directory| directory.exists()).then_some(path)
    }
}

fn start(directory: &Path, control: &UnixStream) -> Result<Started, Error> {
    let streams = control::receive_descriptors(control).context(|| "take the streams".into())?;
    let request = control::read_request(control).context(|| "read the request".into())?;
    let plan = plan(directory, &request)?;
    // Out of the container's sight: a process that cannot be dumped cannot be looked into through /proc either.
    prctl::set_dumpable(false).context(|| "hide the shim".into())?;
    // From now on children are born in the container's process namespace; this process stays where it is.
    setns(plan.container.as_fd(), CloneFlags::CLONE_NEWPID).context(|| "join the container's processes".into())?;
    let cgroup = hierarchy::birthplace(plan.layout, |controller| plan.cgroup(controller))?;
    let work = |report: BorrowedFd<'_>| inside(&plan, &streams, control, report);
    let child = Child::start(0, cgroup.as_ref().map(|file| file.as_fd()), work)?;
    // The program's ends are the program's alone.
    drop(streams);
    Ok(Started { child, ends_with_caller: request.ends_with_caller })
}

fn plan(directory: &Path, request: &ExecSpec) -> Result<Plan, Error> {
    fn record<T: serde::de::DeserializeOwned>(directory: &Path, name: &str) -> Result<T, Error> {
        let found = records::read(&directory.join(name)).context(|| format!("read {name}"))?;
        found.ok_or_else(|| Error::NotFound(directory.display().to_string()))
    }
    let intent: Intent = record(directory, records::CONTAINER)?;
    let running: Running = record(directory, records::RUNNING)?;
    let container = running.init.open().context(|| "look for the container's process".into())?;
    let container = container.ok_or_else(|| Error::NotFound(directory.display().to_string()))?;
    let layout = run::layout()?;
    let unified = match layout {
        Layout::V2 { .. } => fs::read_to_string(format!("/proc/{}/cgroup", running.init.pid)).unwrap_or_default(),
        _ => String::new(),
    };
    let unified = cgroup::place_in(&unified, &intent.cgroup).map(str::to_owned);
    let mut spec = intent.spec.clone();
    spec.args = request.args.clone();
    if request.tty {
        terminal::announce(&mut spec.env);
    }
    let restricts_devices = running.restricts_devices || layout.restricts_devices();
    let program = Program::new(&spec, &intent.sandbox.spec.hostname, restricts_devices)?;
    let user = records::read(&directory.join(records::USER)).context(|| "read user.json".into())?;
    Ok(Plan { intent, layout, container, unified, program, user, tty: request.tty })
}

/// The child: into the container, and into its program. Returns only the reason why not.
fn inside(plan: &Plan, streams: &[OwnedFd], control: &UnixStream, report: BorrowedFd<'_>) -> String {
    let installed = enter(plan).and_then(|()| match streams {
        _ if plan.tty => Installed::terminal(control),
        [rest @ .., stdout, stderr] => Installed::pipes(rest.first(), stdout, stderr),
        _ => Err(Error::Failed("the agent handed over too few streams".into())),
    });
    installed.map_or_else(|error| error.to_string(), |streams| plan.program.execute(plan.user.clone(), streams, report))
}

fn enter(plan: &Plan) -> Result<(), Error> {
    init::set_oom_score(plan.intent.spec.resources.oom_score_adj)?;
    hierarchy::move_self(plan.layout, |controller| plan.cgroup(controller))?;
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWCGROUP;
    setns(plan.container.as_fd(), namespaces).context(|| "join the container's namespaces".into())?;
    setsid().context(|| "make a session".into())?;
    Ok(())
}

/// Returns when the child has exited, or has been killed because `caller` closed its socket. The
/// caller sends nothing after its request.
fn supervise(child: &mut Child, caller: Option<&UnixStream>) {
    loop {
        let readable = |descriptor| PollFd::new(descriptor, PollFlags::POLLIN);
        let fds = [
            Some(readable(child.handle.as_fd())),
            caller.map(|caller| readable(caller.as_fd())),
            child.listener.as_ref().map(Listener::poll_fd),
        ];
        let Ok([exited, hung_up, notified]) = wait_for(fds) else { return };
        if !exited.is_empty() {
            return;
        }
        if !hung_up.is_empty() {
            // The session that it leads; the child cannot be reaped in between, so the number is still its own.
            let _ = nix::sys::signal::killpg(Pid::from_raw(child.pid), nix::sys::signal::Signal::SIGKILL);
            let _ = nix::sys::signal::kill(Pid::from_raw(child.pid), nix::sys::signal::Signal::SIGKILL);
            return;
        }
        child.serve_listener(notified);
    }
}

/// Waits for an event on any of `fds`, and returns the events of each.
fn wait_for<const N: usize>(fds: [Option<PollFd<'_>>; N]) -> nix::Result<[PollFlags; N]> {
    let mut present: Vec<PollFd<'_>> = fds.iter().flatten().copied().collect();
    while let Err(error) = poll(&mut present, PollTimeout::NONE) {
        if error != nix::Error::EINTR {
            return Err(error);
        }
    }
    let mut present = present.into_iter();
    Ok(fds.map(|fd| fd.and_then(|_| present.next()?.revents()).unwrap_or(PollFlags::empty())))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lingering_slots_are_limited() {
        let record = tempfile::NamedTempFile::new().unwrap();
        let _slots: Vec<File> = (0..MAX_LINGERING_SHIMS).map(|_| claim_lingering_slot(record.path()).unwrap()).collect();
        assert!(claim_lingering_slot(record.path()).is_none());
    }
}
