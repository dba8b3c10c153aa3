//! A container from intent to exit record, and perhaps another one after it.
//!
//! In: `container.json`, durable. Out: a line to the agent whenever the records on disk have news.
//! Never: runs a container that an agent has given up; leaves without an exit record unless it is killed.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use jiff::{SignedDuration, Timestamp};

use super::{
    confinement,
    oom::OomGroup,
    process::{
        child::Child,
        init::{self, Init},
        program::Program,
    },
    rootfs::{Root, bind_mounts, devices::Devices, image_volumes::ImageVolume, scratch::Scratch},
    stdio::{self, attach::Attachment, log::LogFile, terminal},
    supervise,
};
use crate::{
    ContainerSpec, Error, Exit, clock,
    error::Context as _,
    linux::{
        cgroup::{Layout, hierarchy},
        containers::rootfs_pool,
        process::ProcessIdentity,
        rootless,
        shims::{liveness::Attendance, pool},
        state::records::{self, Claim, Intent, Running},
    },
    sys::mount,
};

/// Where a shim writes what nobody else reports.
const LOG: &str = "shim.log";
/// Containers that one shim serves, one after the other: each leaves a little in its memory.
const CONTAINERS_PER_SHIM: usize = 100;
/// How long a container runs before its start is told. Of one that has ended by then only the end is told, which spares everybody a report.
const SHORT_RUN: SignedDuration = SignedDuration::from_millis(3);

/// Runs the container of `directory`, then those that the agent names on `report` (`linux::idle_shims`); the exit code of the shim process.
pub fn containers(mut directory: PathBuf, report: &File) -> u8 {
    for served in 1.. {
        let Some(Attended { attendance, may_serve_again }) = attend(&directory, report) else { return 1 };
        let mut offer = report;
        if !may_serve_again || served == CONTAINERS_PER_SHIM || offer.write_all(&[pool::FREE]).is_err() {
            attendance.keep_to_the_end();
            break;
        }
        drop(attendance);
        let Some(next) = pool::next_container(report) else { break };
        directory = next;
    }
    0
}

/// The same for one container only.
pub fn container(directory: &Path, report: &File) -> u8 {
    attend(directory, report).map_or(1, |_| 0)
}

/// A container that has ended; its exit is recorded.
struct Attended {
    attendance: Attendance,
    /// Nobody of a container has come near this process, and it is in the namespaces that it began in.
    may_serve_again: bool,
}

fn attend(directory: &Path, report: &File) -> Option<Attended> {
    let tell = |error: &Error| {
        complain(directory, error);
        super::tell(format_args!("shim: {error}"));
    };
    claim_and_run(directory, report).inspect_err(tell).ok()
}

/// Keeps a text for people who look into the container's directory.
fn complain(directory: &Path, error: &dyn std::fmt::Display) {
    if let Ok(mut file) = fs::OpenOptions::new().create(true).append(true).open(directory.join(LOG)) {
        let _ = writeln!(file, "{} {error}", clock::now());
    }
}

/// The machine's cgroups, looked at once, also for processes that are forked from this one.
pub fn layout() -> Result<&'static Layout, Error> {
    static LAYOUT: OnceLock<Layout> = OnceLock::new();
    if LAYOUT.get().is_none() {
        let _ = LAYOUT.set(hierarchy::detect()?);
    }
    LAYOUT.get().ok_or_else(|| Error::Failed("the cgroup layout is not known".into()))
}

/// Of this shim, which forks no other.
fn identity() -> io::Result<ProcessIdentity> {
    static OWN: OnceLock<ProcessIdentity> = OnceLock::new();
    match OWN.get() {
        Some(own) => Ok(own.clone()),
        None => ProcessIdentity::of(std::process::id() as i32).map(|own| OWN.get_or_init(|| own).clone()),
    }
}

fn claim_and_run(directory: &Path, report: &File) -> Result<Attended, Error> {
    let intent: Intent = records::read(&directory.join(records::CONTAINER))
        .context(|| format!("read {}", directory.join(records::CONTAINER).display()))?
        .ok_or_else(|| Error::NotFound(directory.display().to_string()))?;
    let me = identity().context(|| "read own identity".into())?;
    let attendance = Attendance::begin(directory).context(|| "attend to the container".into())?;
    if !records::claim(&directory.join(records::SHIM), &Claim::Shim(me)).context(|| "claim the container".into())? {
        return Err(Error::Failed(format!("container {} belongs to another shim or was given up", intent.spec.id)));
    }
    let layout = layout()?;
    let mut attachment = None;
    let exit = match start(directory, &intent, layout) {
        Ok(mut started) => {
            let tell = || -> Result<(), Error> {
                // It is not reaped before this.
                let init = ProcessIdentity::of(started.pid).context(|| "read the container's identity".into())?;
                let running = Running { init, started_at: started.started_at, restricts_devices: started.restricts_devices };
                records::write(&directory.join(records::RUNNING), &running, false).context(|| "write running.json".into())?;
                notify(report);
                Ok(())
            };
            let short = if intent.spec.start_matters { SignedDuration::ZERO } else { SHORT_RUN };
            let (ending, attached) = supervise::until_exit(started.container, short, tell, || end_companions(&intent, layout))?;
            attachment = Some(attached);
            Exit {
                exit_code: ending.exit_code,
                signal: ending.signal,
                oom_killed: ending.oom_killed || hierarchy::oom_kills(layout, &intent.cgroup) > 0,
                start_error: None,
                lost: false,
                started_at: Some(started.started_at),
                finished_at: ending.finished_at,
                termination_message: started.scratch.termination_message(),
            }
        }
        Err(error) => Exit::start_error(error.to_string(), clock::now()),
    };
    // Not synced: what a crash of the machine takes is a container that was lost with it, unless its end was told, and that is durable
    // elsewhere.
    let recorded = records::write(&directory.join(records::EXIT), &exit, false).context(|| "write exit.json".into());
    notify(report);
    if let Some(attachment) = attachment {
        attachment.linger();
    }
    if let Err(error) = hierarchy::discard_for(layout, &intent.cgroup, |controller| intent.cgroup_for(layout, controller) == intent.cgroup)
    {
        complain(directory, &error);
    }
    if !rootfs_pool::may_serve_again(&intent.root) {
        rootfs_pool::discard(&intent.root);
    }
    // As a precaution, a shim is reused only after an ordinary exit.
    let may_serve_again = intent.has_own_processes() && exit.start_error.is_none() && exit.signal.is_none();
    recorded.map(|()| Attended { attendance, may_serve_again })
}

/// Tells the waiting agent that the records on disk have news. An agent that is gone reads them later.
fn notify(mut report: &File) {
    let _ = report.write_all(&[pool::NEWS]);
}

/// With a process namespace of its own all processes of the container have ended with its first one; without, they end now, so that
/// everything that will ever be written is in the pipes.
fn end_companions(intent: &Intent, layout: &Layout) {
    if !intent.has_own_processes()
        && let Err(error) = hierarchy::kill(layout, &intent.cgroup)
    {
        super::tell(format_args!("shim: {error}"));
    }
}

struct Started {
    container: supervise::Supervised,
    /// Of its first process.
    pid: i32,
    started_at: Timestamp,
    restricts_devices: bool,
    scratch: Scratch,
}

fn start(directory: &Path, intent: &Intent, layout: &'static Layout) -> Result<Started, Error> {
    let (spec, sandbox) = (&intent.spec, &intent.sandbox.spec);
    let privileged = spec.security.privileged;
    let restricts_devices = if intent.shared_cgroup.is_some() {
        hierarchy::create(layout, &intent.cgroup)?;
        layout.restricts_devices()
    } else {
        hierarchy::create_for(layout, &intent.cgroup, |_| true)?;
        hierarchy::end_quietly(layout, &intent.cgroup);
        if privileged {
            hierarchy::enable_optional_controllers(layout, &intent.cgroup);
        }
        !privileged && hierarchy::restrict_devices(layout, &intent.cgroup)?
    };
    let program = program(spec, &sandbox.hostname, restricts_devices)?;
    // Before anybody is inside: nothing can hit the shim.
    hierarchy::limit(layout, &intent.cgroup, &spec.resources, true)?;
    let oom = OomGroup::watch(layout, &intent.cgroup);
    let prepared = intent.root.join(rootfs_pool::MOUNTED);
    let prepared = match mount::private_tree(&prepared) {
        Ok(tree) => Some(tree),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).context(|| format!("open {}", prepared.display())),
    };
    if prepared.is_none() {
        rootfs_pool::make_own(&intent.root)?;
    }
    let (upper, work) = (intent.root.join(rootfs_pool::UPPER), intent.root.join(rootfs_pool::WORK));
    let own = prepared.is_none().then_some([upper.as_path(), work.as_path()]);
    let (etc, private_etc) = bind_mounts::etc_files(intent)?;
    let root = Root {
        prepared,
        scratch: Scratch::make(intent, &private_etc, own)?,
        volumes: bind_mounts::volumes(&spec.mounts)?,
        image_volumes: ImageVolume::create_all(intent)?,
        etc,
        cgroups: bind_mounts::cgroups(intent, layout)?,
        devices: Devices::find(privileged).context(|| "find the nodes of /dev".into())?,
        shared: shared(intent)?,
    };
    let log = LogFile::open(&spec.log_path).context(|| format!("open log {}", spec.log_path.display()))?;
    let attachment = Attachment::open(directory)?;
    let (near, far) = stdio::pair(spec)?;
    let user_record = File::create(directory.join(records::USER)).context(|| "create user.json".into())?;
    let init = Init { intent, layout, root, program, namespaces: init::open_namespaces(intent)?, streams: far, user_record };
    let cgroup = hierarchy::birthplace(layout, |controller| Some(intent.cgroup_for(layout, controller)))?;
    let flags = init::clone_flags(intent, &init.root)?;
    // Where it shares its processes, others see the child before it has given up its rights: they must not trace it. The exec ends this.
    nix::sys::prctl::set_dumpable(false).context(|| "hide the shim".into())?;
    let child = Child::start(flags, cgroup.as_ref().map(|file| file.as_fd()), |report| init.become_program(report))?;
    let started_at = clock::now();
    let scratch = init.root.scratch;
    drop(init.streams);
    let streams = near.connect().inspect_err(|_| child.kill())?;
    let pid = child.pid;
    let container = supervise::Supervised::new(child, oom, streams, spec.stdin_once, log, attachment);
    Ok(Started { container, pid, started_at, restricts_devices, scratch })
}

/// What comes with namespaces that are not the container's alone.
fn shared(intent: &Intent) -> Result<Vec<(&'static str, OwnedFd)>, Error> {
    let sandbox = &intent.sandbox.spec;
    let mut shared = Vec::new();
    let (target, ..) = confinement::SHARED_MEMORY;
    let memory = if sandbox.host_ipc { Some(Path::new(target)) } else { intent.shared_memory.as_deref() };
    if let Some(memory) = memory {
        shared.push((target, mount::private_tree(memory).context(|| format!("share {target}"))?));
    }
    // Without root a new one shows only a network of one's own.
    if rootless::is_inside() && !sandbox.own_network {
        let step = || "share /sys".into();
        let tree = mount::open_tree(None, Path::new("/sys"), true).context(step)?;
        mount::set_attributes(mount::Mounted::Tree(tree.as_fd()), libc::MOUNT_ATTR_RDONLY, libc::MS_PRIVATE, true).context(step)?;
        shared.push(("/sys", tree));
    }
    Ok(shared)
}

/// The container's program; one with a terminal knows of it.
fn program(spec: &ContainerSpec, hostname: &str, restricts_devices: bool) -> Result<Program, Error> {
    let mut spec = spec.clone();
    if spec.tty {
        terminal::announce(&mut spec.env);
    }
    Program::new(&spec, hostname, restricts_devices)
}

/// The report pipe of a shim that was started by hand: its standard output.
pub fn standard_report() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// Puts `from` in place of descriptor `to`.
pub fn replace(from: &impl AsRawFd, to: i32) -> io::Result<()> {
    nix::unistd::dup2(from.as_raw_fd(), to).map(|_| ()).map_err(io::Error::from)
}
