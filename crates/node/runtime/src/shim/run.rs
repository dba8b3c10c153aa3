//! A shim's main loop: claims a container, runs it and records its exit, then optionally takes
//! another.
//!
//! The agent is notified after each record. A claimed container gets an exit record unless the shim
//! is killed.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use super::{
    lent_nodes::LentNodes,
    oom::OomGroup,
    pid_range::PidRange,
    process::child::Child,
    protocol,
    rootfs::{
        Rootfs, bind_mounts, caller_directory, device_mounts,
        device_nodes::ResolvedNode,
        devices::Devices,
        image_volumes::ImageVolume,
        scratch::{self, Scratch},
    },
    start::{
        host::{self, HostProgram},
        host_devices,
        init::{self, InitProcess},
        program::Program,
    },
    stdio::{self, ChildStdio, attach::AttachServer, log::LogFile, terminal},
    supervise,
    user_namespace::UserNamespace,
};
use crate::{
    ContainerSpec, Error, Exit, ExitUsage, HookStage, HostProcess, NodeFault, SandboxSpec, clock,
    error::Context as _,
    full_disk,
    host::{
        cgroup::{CgroupLayout, allocation::SharedOomCounter, hierarchy, usage},
        confinement,
        peak_memory::MemorySampler,
        process::ProcessIdentity,
        process_tree, rootless,
    },
    shim::hooks::ContainerHooks,
    state::{
        liveness::LivenessGuard,
        overlay,
        records::{self, RunningRecord, ShimClaim, StartIntent},
    },
    sys::mount,
};

/// The shim's error log in the container directory.
const LOG: &str = "shim.log";
/// Limits reuse, because each container grows the shim's memory slightly.
const MAX_CONTAINERS_PER_SHIM: usize = 100;
/// The delay before a start is reported. If the container exits sooner, only its exit is reported.
const START_REPORT_DELAY: SignedDuration = SignedDuration::from_millis(3);
/// The termination message of a container that the shim has killed for its use of memory.
const SAMPLED_OOM_MESSAGE: &str =
    "its sampled memory use exceeded the limit (the node has no memory cgroup)";

/// Runs the container at `directory`, then any that the agent sends on `report` (see
/// `linux::shims::pool`). `stdin` is for the first one. Returns the shim's exit code.
pub fn run_containers(mut directory: PathBuf, report: &File, mut stdin: Option<OwnedFd>) -> u8 {
    for count in 1.. {
        let Some(ContainerCompletion { liveness, reusable }) =
            run_and_log(&directory, report, stdin.take())
        else {
            return 1;
        };
        let mut writer = report;
        if !reusable
            || count == MAX_CONTAINERS_PER_SHIM
            || writer.write_all(&[protocol::FREE]).is_err()
        {
            liveness.hold_until_exit();
            break;
        }
        drop(liveness);
        let Some(next) = protocol::read_next_container(report) else { break };
        directory = next;
    }
    0
}

/// Runs a single container and returns the shim's exit code.
pub fn run_container(directory: &Path, report: &File) -> u8 {
    run_and_log(directory, report, None).map_or(1, |_| 0)
}

/// The shim's state after recording an exit.
struct ContainerCompletion {
    liveness: LivenessGuard,
    /// The shim was never exposed to a container and is still in its original namespaces.
    reusable: bool,
}

fn run_and_log(
    directory: &Path,
    report: &File,
    stdin: Option<OwnedFd>,
) -> Option<ContainerCompletion> {
    let log_error = |error: &Error| {
        append_to_log(directory, error);
        super::log_line(format_args!("shim: {error}"));
    };
    claim_and_run(directory, report, stdin).inspect_err(log_error).ok()
}

/// Appends an error to the container's `shim.log`.
fn append_to_log(directory: &Path, error: &dyn std::fmt::Display) {
    if let Ok(mut file) = fs::OpenOptions::new().create(true).append(true).open(directory.join(LOG))
    {
        let _ = writeln!(file, "{} {error}", clock::now());
    }
}

/// Returns the host's cgroup layout, cached for this process and its forks.
pub fn detect_layout() -> Result<&'static CgroupLayout, Error> {
    static LAYOUT: OnceLock<CgroupLayout> = OnceLock::new();
    if LAYOUT.get().is_none() {
        let _ = LAYOUT.set(hierarchy::detect()?);
    }
    LAYOUT.get().ok_or_else(|| Error::Failed("the cgroup layout is not known".into()))
}

/// Returns this shim's identity. Caching is safe because shims do not fork other shims.
fn read_own_identity() -> io::Result<ProcessIdentity> {
    static IDENTITY: OnceLock<ProcessIdentity> = OnceLock::new();
    match IDENTITY.get() {
        Some(cached) => Ok(cached.clone()),
        None => ProcessIdentity::from_pid(std::process::id() as i32)
            .map(|cached| IDENTITY.get_or_init(|| cached).clone()),
    }
}

fn claim_and_run(
    directory: &Path,
    report: &File,
    stdin: Option<OwnedFd>,
) -> Result<ContainerCompletion, Error> {
    let intent: StartIntent = records::read(&directory.join(records::CONTAINER))
        .context(|| format!("read {}", directory.join(records::CONTAINER).display()))?
        .ok_or_else(|| Error::NotFound(directory.display().to_string()))?;
    let shim = read_own_identity().context(|| "read own identity".into())?;
    let liveness = LivenessGuard::acquire(directory).context(|| "open the liveness FIFO".into())?;
    if !records::claim(&directory.join(records::SHIM), &ShimClaim::Shim(shim))
        .context(|| "claim the container".into())?
    {
        return Err(Error::Failed(format!(
            "container {} belongs to another shim or was abandoned",
            intent.spec.id
        )));
    }
    let layout = detect_layout()?;
    let mut attach_server = None;
    let hooks = ContainerHooks::find(directory, &intent);
    let has_memory_cgroup = !hierarchy::list_missing_controllers(layout).contains(&"memory");
    let shared_oom = (!has_memory_cgroup).then(SharedOomCounter::open).flatten();
    let exit = match start(directory, &intent, layout, hooks.as_ref(), stdin) {
        Ok(started) => {
            let record_start = || -> Result<(), Error> {
                // The child is not reaped yet, so its PID is still valid.
                let init = ProcessIdentity::from_pid(started.pid)
                    .context(|| "read the container's identity".into())?;
                let running = RunningRecord {
                    init,
                    started_at: started.started_at,
                    restricts_devices: started.restricts_devices,
                };
                write_record(&intent, &directory.join(records::RUNNING), &running)
                    .context(|| "write running.json".into())?;
                notify(report);
                Ok(())
            };
            let report_delay = if intent.spec.always_report_start {
                SignedDuration::ZERO
            } else {
                START_REPORT_DELAY
            };
            let limit = intent.spec.resources.memory_limit_bytes;
            let limit = limit.filter(|bytes| *bytes > 0).map(i64::unsigned_abs);
            let mut memory = MemorySampler::for_cgroup(layout, &intent.cgroup, limit);
            let (status, server) = supervise::run_until_exit(
                started.container,
                &mut memory,
                report_delay,
                record_start,
                || kill_remaining_processes(&intent, layout),
            )?;
            attach_server = Some(server);
            let oom_killed = status.oom_killed
                || hierarchy::read_oom_kills(layout, &intent.cgroup) > 0
                || shared_oom.is_some_and(|mut counter| counter.has_killed(status.exit_code));
            let charged = usage::read_at_exit(layout, &intent.cgroup);
            let cpu_microseconds = charged.cpu_microseconds.or(status.usage.cpu_microseconds);
            let peak_memory_bytes = match charged.peak_memory_bytes {
                // The kernel reclaims the cache before it kills.
                Some(peak) if oom_killed => Some(peak),
                peak => memory.finish(status.usage.peak_memory_bytes, peak),
            };
            let message = started.message.as_ref().map(scratch::read_termination_message);
            let termination_message = match message.unwrap_or_default() {
                own if own.is_empty() && memory.has_exceeded_limit() => SAMPLED_OOM_MESSAGE.into(),
                own => own,
            };
            Exit {
                exit_code: status.exit_code,
                signal: status.signal,
                oom_killed,
                start_error: None,
                lost: false,
                fault: None,
                started_at: Some(started.started_at),
                finished_at: status.finished_at,
                termination_message,
                usage: ExitUsage { cpu_microseconds, peak_memory_bytes },
            }
        }
        Err(error) => {
            kill_remaining_processes(&intent, layout);
            Exit {
                fault: find_start_fault(&intent, &error),
                ..Exit::start_error(error.to_string(), clock::now())
            }
        }
    };
    // Do this first, because the exit record lets the agent give the devices to another Pod.
    for error in hooks.iter().flat_map(ContainerHooks::run_poststop) {
        super::log_line(format_args!("shim: container {}: {error}", intent.spec.id));
    }
    // Not synced. After a host crash the container counts as lost, unless its exit already reached
    // the API server.
    let recorded = write_record(&intent, &directory.join(records::EXIT), &exit)
        .context(|| "write exit.json".into());
    notify(report);
    if let Some(attach_server) = attach_server {
        attach_server.linger();
    }
    if let Err(error) = hierarchy::discard_for(layout, &intent.cgroup, |controller| {
        intent.cgroup_for(layout, controller) == intent.cgroup
    }) {
        append_to_log(directory, &error);
    }
    overlay::discard(&intent.root);
    // As a precaution, a shim is reused only after an ordinary exit.
    let reusable =
        intent.has_private_pid_namespace() && exit.start_error.is_none() && exit.signal.is_none();
    recorded.map(|()| ContainerCompletion { liveness, reusable })
}

/// Waits up to half a minute for space, because a command without its record would run again. The
/// records are on the data disk if the agent cannot mount.
#[allow(clippy::disallowed_methods, reason = "free space has no event")]
fn write_record(intent: &StartIntent, path: &Path, record: &impl Serialize) -> io::Result<()> {
    let deadline = clock::instant() + Duration::from_secs(30);
    loop {
        let may_wait = intent.spec.is_command && clock::instant() < deadline;
        match records::write(path, record, false) {
            Err(error) if may_wait && full_disk::is_out_of_space(&error) => {
                std::thread::sleep(Duration::from_millis(100));
            }
            result => return result,
        }
    }
}

/// Returns the node's part in a start error. The child's errors are only text, so this also checks
/// the disk.
fn find_start_fault(intent: &StartIntent, error: &Error) -> Option<NodeFault> {
    if matches!(error, Error::Io { source, .. } if full_disk::is_out_of_space(source))
        || full_disk::is_full(&intent.root)
    {
        return Some(NodeFault::DiskFull);
    }
    error.is_transient().then_some(NodeFault::RuntimeFailed)
}

/// Notifies the agent of a new record. If the agent is down, it reads the records after restarting.
fn notify(mut report: &File) {
    let _ = report.write_all(&[protocol::RECORD_WRITTEN]);
}

/// Kills any processes that outlived init, so that the pipes hold all remaining output. With a
/// private PID namespace, the kernel has already done so.
fn kill_remaining_processes(intent: &StartIntent, layout: &CgroupLayout) {
    if !intent.has_private_pid_namespace()
        && let Err(error) = hierarchy::kill(layout, &intent.cgroup)
    {
        super::log_line(format_args!("shim: {error}"));
    }
    if intent.spec.host.is_some() {
        process_tree::kill_descendants();
    }
}

struct RunningContainer {
    container: supervise::SupervisedContainer,
    /// The init process's PID.
    pid: i32,
    started_at: Timestamp,
    restricts_devices: bool,
    message: Option<File>,
    /// Keeps the image's layers locked.
    _scratch: Option<Scratch>,
}

/// A container's or host process's first process, after its exec.
struct StartedProcess {
    child: Child,
    oom: Option<OomGroup>,
    restricts_devices: bool,
    message: Option<File>,
    scratch: Option<Scratch>,
}

/// Creates the container's cgroup and returns whether it restricts device access.
fn create_cgroup(
    intent: &StartIntent,
    layout: &CgroupLayout,
    nodes: &[ResolvedNode],
) -> Result<bool, Error> {
    let privileged = intent.spec.security.privileged;
    if intent.shared_cgroup.is_some() {
        hierarchy::create(layout, &intent.cgroup)?;
        if layout.is_shared("devices") {
            return Ok(true);
        }
    } else {
        hierarchy::create_for(layout, &intent.cgroup, |_| true)?;
        hierarchy::disable_release_agent(layout, &intent.cgroup);
        if privileged {
            hierarchy::enable_optional_controllers(layout, &intent.cgroup);
        }
    }
    let rules: Vec<_> = nodes.iter().filter_map(ResolvedNode::build_rule).collect();
    Ok(!privileged && hierarchy::restrict_devices(layout, &intent.cgroup, &rules)?)
}

fn start(
    directory: &Path,
    intent: &StartIntent,
    layout: &'static CgroupLayout,
    hooks: Option<&ContainerHooks<'_>>,
    stdin: Option<OwnedFd>,
) -> Result<RunningContainer, Error> {
    let spec = &intent.spec;
    let owner = intent.owner.as_ref().map(open_owner).transpose()?;
    let log = LogFile::open(&spec.log_path, spec.max_log_bytes)
        .context(|| format!("open log {}", spec.log_path.display()))?;
    let attach_server = AttachServer::open(directory)?;
    let (shim_ends, child_ends) = stdio::create_pair(spec, stdin)?;
    let StartedProcess { child, oom, restricts_devices, message, scratch } = match &spec.host {
        Some(host) => start_on_host(intent, host, layout, child_ends)?,
        None => start_in_container(directory, intent, layout, hooks, child_ends)?,
    };
    let pid = child.pid;
    let started_at = clock::now();
    let streams = shim_ends.connect().inspect_err(|_| child.kill())?;
    if let Some(hooks) = hooks {
        hooks.run(HookStage::Poststart, pid).inspect_err(|_| child.kill())?;
    }
    let container =
        supervise::SupervisedContainer::new(child, oom, streams, spec, owner, log, attach_server);
    Ok(RunningContainer {
        container,
        pid,
        started_at,
        restricts_devices,
        message,
        _scratch: scratch,
    })
}

fn open_owner(owner: &ProcessIdentity) -> Result<OwnedFd, Error> {
    let pidfd = owner.open().context(|| "watch the temporary server".into())?;
    pidfd.ok_or_else(|| Error::Failed("the temporary server has exited".into()))
}

fn start_on_host(
    intent: &StartIntent,
    host: &HostProcess,
    layout: &'static CgroupLayout,
    child_ends: ChildStdio,
) -> Result<StartedProcess, Error> {
    hierarchy::create_for(layout, &intent.cgroup, host::joins_controller)?;
    hierarchy::disable_release_agent(layout, &intent.cgroup);
    hierarchy::apply_limits(layout, &intent.cgroup, &intent.spec.resources, true)?;
    let restricts_devices = host_devices::restrict(intent, layout)?;
    let oom = OomGroup::watch(layout, &intent.cgroup);
    let mut program =
        HostProgram::new(intent.spec.clone(), host, intent, layout, restricts_devices);
    let message = Some(program.pass_files()?);
    let child = program.start(|| child_ends.install())?;
    Ok(StartedProcess { child, oom, restricts_devices, message, scratch: None })
}

fn start_in_container(
    directory: &Path,
    intent: &StartIntent,
    layout: &'static CgroupLayout,
    hooks: Option<&ContainerHooks<'_>>,
    child_ends: ChildStdio,
) -> Result<StartedProcess, Error> {
    let spec = &intent.spec;
    let sandbox = &intent.sandbox.spec;
    let privileged = spec.security.privileged;
    let device_nodes: Vec<_> =
        spec.devices.nodes.iter().map(ResolvedNode::resolve).collect::<Result<_, _>>()?;
    if let Some(hooks) = hooks {
        hooks.write_bundle(&device_nodes)?;
    }
    let restricts_devices = create_cgroup(intent, layout, &device_nodes)?;
    let program = build_program(spec, sandbox, restricts_devices)?;
    // Apply the limits while the cgroup is empty. The shim itself stays outside.
    hierarchy::apply_limits(layout, &intent.cgroup, &spec.resources, true)?;
    let oom = OomGroup::watch(layout, &intent.cgroup);
    let prepared = intent.root.join(overlay::MOUNTED);
    let prepared = match mount::open_private_tree(&prepared) {
        Ok(tree) => Some(tree),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).context(|| format!("open {}", prepared.display())),
    };
    if prepared.is_none() {
        overlay::create_directories(&intent.root)?;
    }
    let upper = intent.root.join(overlay::UPPER);
    let work = intent.root.join(overlay::WORK);
    let overlay_dirs = prepared.is_none().then_some([upper.as_path(), work.as_path()]);
    let (etc, private_etc) = bind_mounts::open_etc_files(intent)?;
    let writable_layer = caller_directory::expose_writable_layer(spec, &upper);
    let root = Rootfs {
        prepared,
        scratch: Scratch::new(intent, &private_etc, overlay_dirs)?,
        volumes: bind_mounts::open_volumes(
            spec.mounts.iter().filter(|mount| mount.layers.is_none()).chain(&writable_layer),
            sandbox.account.as_ref(),
        )?,
        mounts_images: spec.mounts.iter().any(|mount| mount.layers.is_some()),
        image_volumes: ImageVolume::create_all(intent)?,
        etc,
        cgroups: bind_mounts::open_cgroups(intent, layout)?,
        devices: Devices::find(privileged).context(|| "find the nodes of /dev".into())?,
        device_nodes,
        lent_nodes: LentNodes::prepare(intent)?,
        device_mounts: spec
            .devices
            .mounts
            .iter()
            .map(device_mounts::open)
            .collect::<Result<_, _>>()?,
        hook_root: hooks.map(ContainerHooks::root_path),
        shared: open_shared_mounts(intent)?,
        users: UserNamespace::open(intent, None)?,
    };
    let user_record =
        File::create(directory.join(records::USER)).context(|| "create user.json".into())?;
    let init = InitProcess {
        intent,
        layout,
        root,
        program,
        hooks,
        namespaces: init::open_namespaces(intent)?,
        streams: child_ends,
        user_record,
        pid_range: PidRange::prepare(intent)?,
    };
    let mut child = init.start()?;
    child.lent_nodes = init.root.lent_nodes;
    child.pid_range = init.pid_range;
    let mut scratch = init.root.scratch;
    let message = scratch.message.take();
    Ok(StartedProcess { child, oom, restricts_devices, message, scratch: Some(scratch) })
}

/// Opens the mounts that belong to namespaces shared with the Pod or the host.
fn open_shared_mounts(intent: &StartIntent) -> Result<Vec<(&'static str, OwnedFd)>, Error> {
    let sandbox = &intent.sandbox.spec;
    let mut shared = Vec::new();
    let (target, ..) = confinement::SHARED_MEMORY;
    let memory =
        if sandbox.host_ipc { Some(Path::new(target)) } else { intent.shared_memory.as_deref() };
    if let Some(memory) = memory {
        shared.push((
            target,
            mount::open_private_tree(memory).context(|| format!("share {target}"))?,
        ));
    }
    // In rootless mode, mounting a new sysfs requires owning the network namespace.
    if rootless::is_active() && !sandbox.own_network {
        let step = || "share /sys".into();
        let tree = mount::open_tree(None, Path::new("/sys"), true).context(step)?;
        mount::set_attributes(
            mount::MountRef::Tree(tree.as_fd()),
            libc::MOUNT_ATTR_RDONLY,
            libc::MS_PRIVATE,
            true,
        )
        .context(step)?;
        shared.push(("/sys", tree));
    }
    Ok(shared)
}

/// Builds the container's program, setting `TERM` if it has a TTY.
fn build_program(
    spec: &ContainerSpec,
    sandbox: &SandboxSpec,
    restricts_devices: bool,
) -> Result<Program, Error> {
    let mut spec = spec.clone();
    if spec.tty {
        terminal::set_default_term(&mut spec.env);
    }
    Program::new(&spec, sandbox, restricts_devices)
}

/// Returns stdout as the report channel of a manually started shim.
pub fn open_stdout_report() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}
