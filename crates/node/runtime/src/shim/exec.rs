//! The exec shim, which starts a process in a running container and reports its exit.
//!
//! Only the child enters the container's mount namespace. It gets the same privileges as the
//! container's own process.

use std::{
    fs::{self, File},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use nix::{
    fcntl::{FcntlArg, fcntl},
    sched::{CloneFlags, setns},
    sys::prctl,
    unistd::{Pid, setsid},
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
};

use super::{
    control::{self, ExecReply},
    process::{
        child::{Child, reap},
        user::ResolvedUser,
    },
    run,
    seccomp::listener::SeccompListener,
    start::{host::HostProgram, init, program::Program},
    stdio::{InstalledStdio, terminal},
    user_namespace::{self, UserNamespace},
};
use crate::{
    ContainerSpec, Error, ExecSpec,
    error::Context as _,
    host::{
        cgroup::{self, CgroupLayout, hierarchy},
        process_tree,
    },
    state::records::{self, RunningRecord, StartIntent},
};

/// Maximum exec shims per container that stay alive to serve the seccomp listener of background
/// processes, which 32-bit programs need to create sockets. On older kernels a zombie also keeps a
/// shim alive, so every probe could leave one behind.
const MAX_LINGERING_SHIMS: i64 = 32;

/// Runs one exec in the container at `directory` and returns the shim's exit code.
pub fn run(directory: &Path, control: UnixStream) -> u8 {
    let mut listener = None;
    let final_reply = match start(directory, &control) {
        Ok(RunningExec { mut child, kill_on_drop, host_process }) => {
            // Keep the process running even if the agent is gone.
            let _ = control::write_reply(&control, &ExecReply::Started);
            supervise(&mut child, kill_on_drop.then_some(&control), host_process.as_ref());
            listener = child.listener;
            let code = reap(child.pid).map_or(crate::status::LOST_EXIT_CODE, |(code, ..)| code);
            if host_process.is_some() {
                process_tree::kill_descendants();
            }
            ExecReply::Exited(code)
        }
        Err(Error::NotFound(_)) => ExecReply::NoContainer,
        Err(error) => ExecReply::Refused(error.to_string()),
    };
    let _ = control::write_reply(&control, &final_reply);
    drop(control);
    // Processes that the program left in the background still use its filter.
    let Some(_slot) = claim_lingering_slot(&directory.join(records::RUNNING)) else { return 0 };
    while let Some(active) = listener {
        listener = wait_for_events([Some(active.poll_fd())])
            .ok()
            .and_then(|[events]| active.handle(events, None));
    }
    0
}

/// Locks one of the first `MAX_LINGERING_SHIMS` bytes of `record` until the result is dropped.
fn claim_lingering_slot(record: &Path) -> Option<File> {
    let file = File::options().write(true).open(record).ok()?;
    let is_claimed = (0..MAX_LINGERING_SHIMS).any(|slot| {
        let lock = libc::flock {
            l_type: libc::F_WRLCK as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: slot,
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&file, FcntlArg::F_OFD_SETLK(&lock)).is_ok()
    });
    is_claimed.then_some(file)
}

struct RunningExec {
    child: Child,
    kill_on_drop: bool,
    /// A pidfd for the main process on the host, where no PID namespace ends the exec with it.
    host_process: Option<OwnedFd>,
}

/// The child's inputs, prepared in the parent, where errors are easier to report.
struct ExecPlan {
    intent: StartIntent,
    layout: &'static CgroupLayout,
    /// A pidfd for the container's init process.
    container: OwnedFd,
    /// The init process's v2 cgroup. Nested Docker and systemd move to a child cgroup, after which
    /// the container's own cannot be joined.
    unified: Option<String>,
    program: Program,
    user: Option<ResolvedUser>,
    users: Option<UserNamespace>,
    tty: bool,
}

impl ExecPlan {
    /// Returns the container's cgroup for a controller.
    fn find_cgroup(&self, controller: &str) -> &str {
        self.unified.as_deref().unwrap_or_else(|| self.intent.cgroup_for(self.layout, controller))
    }
}

fn start(directory: &Path, control: &UnixStream) -> Result<RunningExec, Error> {
    let streams =
        control::receive_descriptors(control).context(|| "receive the stdio descriptors".into())?;
    let request = control::read_request(control).context(|| "read the request".into())?;
    let intent: StartIntent = read_record(directory, records::CONTAINER)?;
    let running: RunningRecord = read_record(directory, records::RUNNING)?;
    let container = running.init.open().context(|| "open the container's init process".into())?;
    let container = container.ok_or_else(|| Error::NotFound(directory.display().to_string()))?;
    let ExecSpec { kill_on_drop, tty, .. } = request;
    if let Some(host) = &intent.spec.host {
        let spec = ContainerSpec { args: request.args, tty, ..intent.spec.clone() };
        let child =
            HostProgram::new(spec, host, &intent, run::detect_layout()?, running.restricts_devices)
                .start(|| install_stdio(tty, &streams, control))?;
        return Ok(RunningExec { child, kill_on_drop, host_process: Some(container) });
    }
    let plan = build_plan(directory, &request, intent, &running, container)?;
    // Container processes cannot inspect a non-dumpable process through `/proc`.
    prctl::set_dumpable(false).context(|| "make the shim non-dumpable".into())?;
    // This affects only future children.
    setns(plan.container.as_fd(), CloneFlags::CLONE_NEWPID)
        .context(|| "join the container's PID namespace".into())?;
    let cgroup =
        hierarchy::open_clone_target(plan.layout, |controller| Some(plan.find_cgroup(controller)))?;
    let work = |report: BorrowedFd<'_>| child_main(&plan, &streams, control, report);
    let child = Child::start(0, cgroup.as_ref().map(|file| file.as_fd()), work)?;
    // Only the child may keep its ends of the pipes open.
    drop(streams);
    Ok(RunningExec { child, kill_on_drop, host_process: None })
}

fn read_record<T: serde::de::DeserializeOwned>(directory: &Path, name: &str) -> Result<T, Error> {
    let value = records::read(&directory.join(name)).context(|| format!("read {name}"))?;
    value.ok_or_else(|| Error::NotFound(directory.display().to_string()))
}

fn build_plan(
    directory: &Path,
    request: &ExecSpec,
    intent: StartIntent,
    running: &RunningRecord,
    container: OwnedFd,
) -> Result<ExecPlan, Error> {
    let layout = run::detect_layout()?;
    let unified = match layout {
        CgroupLayout::V2 { .. } => {
            fs::read_to_string(format!("/proc/{}/cgroup", running.init.pid)).unwrap_or_default()
        }
        _ => String::new(),
    };
    let unified = cgroup::find_v2_path_within(&unified, &intent.cgroup).map(str::to_owned);
    let mut spec = intent.spec.clone();
    spec.args = request.args.clone();
    if request.tty {
        terminal::set_default_term(&mut spec.env);
    }
    let restricts_devices = running.restricts_devices || layout.restricts_devices();
    let program = Program::new(&spec, &intent.sandbox.spec, restricts_devices)?;
    let user = records::read(&directory.join(records::USER)).context(|| "read user.json".into())?;
    let users = UserNamespace::open(&intent, Some(&container))?;
    Ok(ExecPlan { intent, users, layout, container, unified, program, user, tty: request.tty })
}

/// Enters the container and executes the program. Returns only on failure, with the reason.
fn child_main(
    plan: &ExecPlan,
    streams: &[OwnedFd],
    control: &UnixStream,
    report: BorrowedFd<'_>,
) -> String {
    let install = || install_stdio(plan.tty, streams, control);
    let installed = enter(plan)
        .and_then(|()| user_namespace::enter(&plan.intent, plan.users.as_ref(), install));
    installed.map_or_else(
        |error| error.to_string(),
        |streams| plan.program.execute(plan.user.clone(), None, streams, report, || Ok(())),
    )
}

fn install_stdio(
    tty: bool,
    streams: &[OwnedFd],
    control: &UnixStream,
) -> Result<InstalledStdio, Error> {
    match streams {
        _ if tty => InstalledStdio::install_terminal(control),
        [rest @ .., stdout, stderr] => InstalledStdio::install_pipes(rest.first(), stdout, stderr),
        _ => Err(Error::Failed("the agent sent too few stdio descriptors".into())),
    }
}

fn enter(plan: &ExecPlan) -> Result<(), Error> {
    init::set_oom_score(plan.intent.spec.resources.oom_score_adj)?;
    hierarchy::move_self(plan.layout, |controller| Some(plan.find_cgroup(controller)))?;
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWCGROUP;
    setns(plan.container.as_fd(), namespaces)
        .context(|| "join the container's namespaces".into())?;
    setsid().context(|| "create a session".into())?;
    Ok(())
}

/// Returns when the child has exited, or has been killed because `caller` closed its socket or
/// `host_process` exited. The caller sends nothing after its request.
fn supervise(child: &mut Child, caller: Option<&UnixStream>, host_process: Option<&OwnedFd>) {
    loop {
        let readable = |descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN);
        let fds = [
            Some(readable(child.pidfd.as_fd())),
            caller.map(|caller| readable(caller.as_fd())),
            host_process.map(|pidfd| readable(pidfd.as_fd())),
            child.listener.as_ref().map(SeccompListener::poll_fd),
        ];
        let Ok([exited, hung_up, orphaned, notified]) = wait_for_events(fds) else { return };
        if !exited.is_empty() {
            return;
        }
        if !(hung_up | orphaned).is_empty() {
            // The child leads its process group and is not reaped yet, so the PID cannot have been
            // reused.
            let _ = nix::sys::signal::killpg(
                Pid::from_raw(child.pid),
                nix::sys::signal::Signal::SIGKILL,
            );
            let _ =
                nix::sys::signal::kill(Pid::from_raw(child.pid), nix::sys::signal::Signal::SIGKILL);
            return;
        }
        child.serve_listener(notified);
    }
}

/// Waits for an event on any of `fds`, and returns the events of each.
fn wait_for_events<const N: usize>(
    fds: [Option<PollFd<'_>>; N],
) -> rustix::io::Result<[PollFlags; N]> {
    let mut present: Vec<PollFd<'_>> = fds.iter().flatten().cloned().collect();
    retry_on_intr(|| poll(&mut present, None))?;
    let mut present = present.into_iter();
    Ok(fds.map(|fd| fd.and_then(|_| present.next()).map_or(PollFlags::empty(), |fd| fd.revents())))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lingering_slots_are_limited() {
        let record = tempfile::NamedTempFile::new().unwrap();
        let _slots: Vec<File> = (0..MAX_LINGERING_SHIMS)
            .map(|_| claim_lingering_slot(record.path()).unwrap())
            .collect();
        assert!(claim_lingering_slot(record.path()).is_none());
    }
}
