//! Another program in a running container: the shim that puts it there and waits for it.
//!
//! In: a container's records, a request with descriptors on a socket. Out: what became of it, on the same socket.
//! Never: enters the container's mount namespace itself (its child does); a program with more rights than the container's own.

use std::{
    fs,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
    sys::prctl,
    unistd::{Pid, setsid},
};

use super::{
    child::{Child, reap},
    control::{self, Reply},
    init,
    program::Program,
    run,
    standard_streams::Installed,
    terminal,
};
use crate::{
    Error, ExecSpec,
    error::Context as _,
    linux::{
        cgroup::{self, Layout},
        cgroup_tree,
        records::{self, Intent, Running},
    },
};

/// Runs one program in the container of `directory`; the exit code of the shim process.
pub fn run(directory: &Path, control: UnixStream) -> u8 {
    let last = match start(directory, &control) {
        Ok(Started { child, handle, ends_with_caller }) => {
            // An agent that is gone does not hear it; the program runs all the same.
            let _ = control::say(&control, &Reply::Started);
            if ends_with_caller {
                end_with_caller(child, &handle, &control);
            }
            Reply::Exited(reap(child.as_raw()).map_or(crate::status::LOST_EXIT_CODE, |(code, _)| code))
        }
        Err(Error::NotFound(_)) => Reply::NoContainer,
        Err(error) => Reply::Refused(error.to_string()),
    };
    let _ = control::say(&control, &last);
    0
}

struct Started {
    child: Pid,
    handle: OwnedFd,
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
    let cgroup = cgroup_tree::birthplace(plan.layout, |controller| plan.cgroup(controller))?;
    let work = |report: BorrowedFd<'_>| inside(&plan, &streams, control, report);
    let Child { pid, handle } = Child::start(0, cgroup.as_ref().map(|file| file.as_fd()), work)?;
    // The program's ends are the program's alone.
    drop(streams);
    Ok(Started { child: Pid::from_raw(pid), handle, ends_with_caller: request.ends_with_caller })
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
    Ok(Plan { intent, layout, container, unified, program, tty: request.tty })
}

/// The child: into the container, and into its program. Returns only the reason why not.
fn inside(plan: &Plan, streams: &[OwnedFd], control: &UnixStream, report: BorrowedFd<'_>) -> String {
    let installed = enter(plan).and_then(|()| match streams {
        _ if plan.tty => Installed::terminal(control),
        [rest @ .., stdout, stderr] => Installed::pipes(rest.first(), stdout, stderr),
        _ => Err(Error::Failed("the agent handed over too few streams".into())),
    });
    installed.map_or_else(|error| error.to_string(), |streams| plan.program.execute(streams, report))
}

fn enter(plan: &Plan) -> Result<(), Error> {
    init::set_oom_score(plan.intent.spec.resources.oom_score_adj)?;
    cgroup_tree::move_self(plan.layout, |controller| plan.cgroup(controller))?;
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWCGROUP;
    setns(plan.container.as_fd(), namespaces).context(|| "join the container's namespaces".into())?;
    setsid().context(|| "make a session".into())?;
    Ok(())
}

/// Returns when the child has ended. A caller that is gone has closed its end of the socket; it says nothing after the request.
fn end_with_caller(child: Pid, handle: &OwnedFd, control: &UnixStream) {
    let mut fds = [PollFd::new(handle.as_fd(), PollFlags::POLLIN), PollFd::new(control.as_fd(), PollFlags::POLLIN)];
    loop {
        match poll(&mut fds, PollTimeout::NONE) {
            Err(nix::Error::EINTR) => continue,
            Err(_) => return,
            Ok(_) => {}
        }
        let ready = |fd: &PollFd<'_>| fd.revents().is_some_and(|events| !events.is_empty());
        if ready(&fds[0]) {
            return;
        }
        if ready(&fds[1]) {
            // The session that it leads; the child cannot be reaped in between, so the number is still its own.
            let _ = nix::sys::signal::killpg(child, nix::sys::signal::Signal::SIGKILL);
            let _ = nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL);
            return;
        }
    }
}
