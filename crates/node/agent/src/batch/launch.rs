//! Rewrites a container's spec so that the runner executes its command, alone or in a batch.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_api::InvalidValue;
use piecework_batch_api::{
    extensions::{UMASK_ANNOTATION, parse_umask},
    files::{
        CACHE_DIRECTORY, CACHE_VARIABLE, COLLECT_ANNOTATION, WORK_DIRECTORY, parse_patterns,
        stores_files,
    },
    items::{
        Placeholder,
        batch::{Assignment, AssignmentError, slots},
        raw_bytes,
    },
};
use piecework_runner::{
    COMMAND, DIRECTORY,
    control::CONTROL_FILE,
    handover::{self, OUTBOX_FILE, REQUEST_FILE, RESPONSE_FILE},
    install::{PROGRAM_DIRECTORY, install},
    journal::{FIRST_FRAME, format_name},
    plan::{
        LOADER_VARIABLES, PLAN_FILE, PLAN_VARIABLE, Plan, PlannedFiles, PlannedItem, UPLOAD_FILE,
        WITHHELD_PREFIX,
    },
};
use piecework_runtime::{ContainerSpec, Mount, MountOwner, account::PodAccount};

use super::{
    files::{
        item_cache::CacheOwner,
        spare,
        upload::{self, UploadError},
    },
    history::job_pod::find_command_container,
    journal::{self, control},
};
use crate::{
    context::Context,
    host::disk,
    images::{selection::PodImages, stop_signal},
    limits::{MAX_COMMAND_LOG_BYTES, MIN_GRACE_SECONDS},
    pod::spec::{
        find_annotation, find_runner_timeout, has_work_directory, is_timed_by_runner,
        termination_grace_seconds,
    },
    resolve::{
        ConfigError, container::ContainerInputs, environment::build_environment,
        process::build_arguments,
    },
    volumes::host_directory,
};

/// Why a container cannot be set up to start the runner.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("{COLLECT_ANNOTATION} {0}")]
    Patterns(InvalidValue),
    #[error("cannot mount {mount}; choose a path outside {reserved}")]
    ReservedMount { mount: String, reserved: &'static str },
    #[error("failed to create the cache directory: {0}")]
    CacheDirectory(io::Error),
    #[error("failed to create the working directory: {0}")]
    WorkDirectory(io::Error),
    #[error("failed to create {}: {source}", directory.display())]
    RunnerFiles { directory: PathBuf, source: io::Error },
    #[error("failed to install the runner in {}: {source}", directory.display())]
    Install { directory: PathBuf, source: io::Error },
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Namespace(#[from] piecework_images::Error),
    #[error(transparent)]
    Plan(#[from] serde_json::Error),
    #[error(transparent)]
    Upload(#[from] UploadError),
    #[error(transparent)]
    Task(#[from] io::Error),
}

/// Changes `spec` to start the runner, if it has a command, a batch or files to transfer.
pub async fn prepare(
    context: &Context,
    inputs: &ContainerInputs<'_>,
    images: &PodImages,
    account: Option<&PodAccount>,
    spec: &mut ContainerSpec,
) -> Result<(), LaunchError> {
    let assignment = match journal::find_container(inputs.pod) == Some(&spec.name) {
        true => Assignment::from_pod(inputs.pod)?,
        false => None,
    };
    let has_files = has_work_directory(inputs.pod, &spec.name);
    if assignment.is_none() && !spec.is_command && !has_files {
        return Ok(());
    }
    let mut plan = build_plan(inputs, spec);
    if let Some(assignment) = &assignment {
        add_items(&mut plan, inputs, assignment, spec)?;
    }
    Box::pin(add_cache(context, inputs, images, spec)).await?;
    plan.awaits_records = find_command_container(inputs.pod) == Some(&spec.name);
    plan.has_journal = plan.awaits_records || assignment.is_some();
    if plan.has_journal && inputs.attempt > 0 {
        // The journal belongs to the container's first attempt, so a restart must not run items.
        // Without a command, the runner exits with an error that says so.
        spec.args.clear();
    }
    if plan.awaits_records {
        plan.copies_to_log = context.runtime.has_log_readers();
        spec.max_log_bytes = Some(MAX_COMMAND_LOG_BYTES);
    }
    if has_files {
        plan.files = Some(Box::pin(add_item_files(context, inputs.pod, account, spec)).await?);
        plan.caller_directory = None;
    }
    if has_files || is_timed_by_runner(inputs.pod) {
        let timeout = find_runner_timeout(inputs.pod).map(i64::unsigned_abs);
        plan.timeout = plan.timeout.or(timeout.map(Duration::from_secs));
    }
    plan.has_control = control::find_container(inputs.pod) == Some(&spec.name);
    if plan.has_control {
        add_control(context, inputs.pod, spec).await?;
    }
    spec.env = withhold_loader_variables(std::mem::take(&mut spec.env));
    spec.env.retain(|(name, _)| name != PLAN_VARIABLE);
    if spec.host.is_some() {
        // The shim runs the same executable as the agent.
        spec.args.splice(..0, ["/proc/self/exe".into(), COMMAND.into()]);
    } else {
        let command = context.runner_command.get_or_try_init(|| install_runner(context)).await?;
        spec.args.splice(..0, command.iter().cloned());
        spec.mounts.push(build_mount(&context.paths.runner(), PROGRAM_DIRECTORY, true));
    }
    if assignment.is_none() {
        let json = serde_json::to_string(&plan)?;
        spec.env.push((PLAN_VARIABLE.into(), json));
    }
    if plan.has_journal && inputs.attempt == 0 {
        add_journal(context, plan, spec).await?;
    }
    Ok(())
}

/// Gives a command its user's cache directory, unless its container names another one.
async fn add_cache(
    context: &Context,
    inputs: &ContainerInputs<'_>,
    images: &PodImages,
    spec: &mut ContainerSpec,
) -> Result<(), LaunchError> {
    let mut variables = inputs.container.env.iter().flatten();
    if !spec.is_command || variables.any(|variable| variable.name == CACHE_VARIABLE) {
        return Ok(());
    }
    let namespace_uid = images.fetch_namespace_uid(context, inputs.pod).await;
    let owner = CacheOwner {
        namespace: inputs.pod.metadata.namespace.clone().unwrap_or_default(),
        namespace_uid: namespace_uid?.into(),
        user: spec.user.split(':').next().unwrap_or_default().into(),
        is_host: spec.host.is_some(),
    };
    let caches = context.item_caches.clone();
    let uid = spec.sandbox.clone();
    let source = disk::run_blocking(move || caches.acquire(&owner, &uid)).await?;
    let source = source.map_err(LaunchError::CacheDirectory)?;
    let path = match spec.host {
        Some(_) => source.display().to_string(),
        None => CACHE_DIRECTORY.into(),
    };
    // The user's own --mount at this path takes precedence.
    if spec.host.is_none() && spec.mounts.iter().all(|mount| mount.target != path) {
        let target = path.clone();
        spec.mounts.push(Mount { source, target, owner: MountOwner::Pod, ..Mount::default() });
    }
    set_variable(spec, CACHE_VARIABLE, path);
    Ok(())
}

fn set_variable(spec: &mut ContainerSpec, name: &str, value: String) {
    spec.env.retain(|(existing, _)| existing != name);
    spec.env.push((name.into(), value));
}

async fn add_control(
    context: &Context,
    pod: &Pod,
    spec: &mut ContainerSpec,
) -> Result<(), LaunchError> {
    let directory = context.paths.batch(&spec.sandbox);
    let initial = control::read(pod);
    pass_file(spec, directory.join(CONTROL_FILE), CONTROL_FILE, true);
    let create = move || {
        control::create(&directory, &initial)
            .map_err(|source| LaunchError::RunnerFiles { directory, source })
    };
    context.holds.add(&context.client, pod, disk::run_blocking(create).await??);
    Ok(())
}

async fn add_journal(
    context: &Context,
    plan: Plan,
    spec: &mut ContainerSpec,
) -> Result<(), LaunchError> {
    let directory = context.paths.batch(&spec.sandbox);
    for name in (0..plan.slots.max(1)).map(format_name) {
        pass_file(spec, directory.join(&name), &name, false);
    }
    if !plan.items.is_empty() {
        pass_file(spec, directory.join(PLAN_FILE), PLAN_FILE, true);
    }
    let create = move || {
        create_files(&directory, &plan)
            .map_err(|source| LaunchError::RunnerFiles { directory, source })
    };
    disk::run_blocking(create).await?
}

/// Passes the upload and the outbox, and replaces the working directory.
async fn add_item_files(
    context: &Context,
    pod: &Pod,
    account: Option<&PodAccount>,
    spec: &mut ContainerSpec,
) -> Result<PlannedFiles, LaunchError> {
    let patterns = find_annotation(pod, COLLECT_ANNOTATION).map(parse_patterns).transpose();
    let patterns = patterns.map_err(LaunchError::Patterns)?;
    let paths = context.paths.clone();
    let uid = spec.sandbox.clone();
    let account = account.cloned();
    let is_host = spec.host.is_some();
    let spare_prefix = spare::build_prefix(pod);
    let create = move || -> io::Result<PathBuf> {
        handover::create_files(&paths.batch(&uid))?;
        spare_prefix.inspect(|prefix| spare::take(&paths, prefix, &uid));
        if is_host {
            return host_directory::reserve(&paths.volumes(&uid), account);
        }
        let parent = paths.work(&uid);
        fs::create_dir_all(&parent)?;
        fs::set_permissions(&parent, Permissions::from_mode(0o777)).map(|()| parent)
    };
    let parent = disk::run_blocking(create).await?;
    let parent = parent.map_err(LaunchError::WorkDirectory)?;
    let directory = set_work_directory(spec, parent)?;
    let link = context.paths.upload(&spec.sandbox);
    let shared = context.paths.batch(&spec.sandbox);
    let has_upload = upload::link(context, pod, link.clone()).await?;
    if has_upload {
        pass_file(spec, link, UPLOAD_FILE, true);
    }
    if stores_files(|key| find_annotation(pod, key)) {
        for name in [OUTBOX_FILE, REQUEST_FILE, RESPONSE_FILE] {
            pass_file(spec, shared.join(name), name, name == RESPONSE_FILE);
        }
    }
    Ok(PlannedFiles { directory, has_upload, patterns, restart: spec.attempt })
}

/// Returns the working directory as the runner sees it. The runner creates it in the node's
/// directory `parent`, so that it belongs to the item's user.
fn set_work_directory(spec: &mut ContainerSpec, parent: PathBuf) -> Result<PathBuf, LaunchError> {
    let (target, name) = WORK_DIRECTORY.rsplit_once('/').unwrap_or_default();
    let directory = if spec.host.is_some() {
        spec.working_dir = "/".into();
        parent.join(name)
    } else {
        if let Some(mount) =
            spec.mounts.iter().find(|mount| Path::new(&mount.target).starts_with(target))
        {
            return Err(LaunchError::ReservedMount {
                mount: mount.target.clone(),
                reserved: target,
            });
        }
        spec.mounts.push(Mount {
            source: parent,
            target: target.into(),
            pod_private: true,
            owner: MountOwner::Pod,
            ..Mount::default()
        });
        spec.working_dir = WORK_DIRECTORY.into();
        PathBuf::from(WORK_DIRECTORY)
    };
    set_variable(spec, "PWD", directory.display().to_string());
    Ok(directory)
}

/// Each file is passed on its own, so the container cannot replace it with a link or a FIFO.
fn pass_file(spec: &mut ContainerSpec, path: PathBuf, name: &str, read_only: bool) {
    match &mut spec.host {
        Some(host) => host.files.push((name.into(), path)),
        None => spec.mounts.push(build_mount(&path, name, read_only)),
    }
}

async fn install_runner(context: &Context) -> Result<Vec<String>, LaunchError> {
    let directory = context.paths.runner();
    let cache = context.runner_cache.clone();
    let copy = move || {
        install(&directory, cache.as_deref())
            .map_err(|source| LaunchError::Install { directory, source })
    };
    disk::run_blocking(copy).await?
}

fn build_plan(inputs: &ContainerInputs<'_>, spec: &ContainerSpec) -> Plan {
    let grace_seconds = termination_grace_seconds(inputs.pod).max(MIN_GRACE_SECONDS);
    let has_raw_bytes = spec.env.iter().any(|(name, _)| name == raw_bytes::VARIABLE);
    Plan {
        raw_byte_base: has_raw_bytes.then_some(raw_bytes::BASE),
        grace_period: Duration::from_secs(grace_seconds.unsigned_abs()),
        stop_signal: stop_signal::select(inputs.container, &inputs.image.config),

        termination_message_path: spec.termination_message_path.clone(),
        is_command: spec.is_command,
        copies_to_log: true,
        has_unreadable_input: piecework_batch_api::variables::has_unreadable_input(
            inputs.container,
        ),
        umask: find_annotation(inputs.pod, UMASK_ANNOTATION).and_then(parse_umask),
        caller_directory: spec.find_caller_directory().map(Path::to_owned),
        scratch_volumes: list_scratch_volumes(spec),
        has_terminal: spec.tty,
        awaits_client: spec.tty && spec.stdin_once,
        ..Plan::default()
    }
}

/// Lists the writable volumes that vanish with the Pod. One that contains a mount from the host is
/// left out, because the runner must not touch the host's files.
fn list_scratch_volumes(spec: &ContainerSpec) -> Vec<String> {
    let (private, shared): (Vec<_>, Vec<_>) =
        spec.mounts.iter().partition(|mount| mount.pod_private);
    (private.iter().filter(|mount| !mount.read_only).map(|mount| &mount.target))
        .chain(&spec.image_volumes)
        .filter(|target| !shared.iter().any(|mount| Path::new(&mount.target).starts_with(target)))
        .cloned()
        .collect()
}

/// Adds a batch's items, and gives `spec` a command and an environment that refer to their values.
fn add_items(
    plan: &mut Plan,
    inputs: &ContainerInputs<'_>,
    assignment: &Assignment,
    spec: &mut ContainerSpec,
) -> Result<(), ConfigError> {
    let ContainerInputs { pod, image, sources, facts, links, .. } = *inputs;
    // The Pod's spec was written before its UID was chosen, so no argument or variable can contain
    // this prefix by accident.
    let reference_prefix = format!("batch-item-{}-", spec.sandbox);
    let mut container = inputs.container.clone();
    let placeholders =
        insert_references(&mut container, &reference_prefix, assignment.inputs.is_some());
    let env = build_environment(pod, &container, &image.config.env, sources, facts, links)?;
    spec.args = build_arguments(&container, &image.config, &env.expandable)?;
    spec.env = env.variables;
    let items = assignment.items().map(|item| {
        let evaluate = Placeholder::bind(item.index, item.input);
        let values = placeholders.iter().copied().filter_map(evaluate).collect();
        PlannedItem { index: item.index, input: item.input.map(str::to_owned), values }
    });
    plan.items = items.collect();
    plan.timeout = assignment.timeout;
    plan.reference_prefix = reference_prefix;
    plan.slots = slots::count_usable(pod);
    // The items that were meant for further slots go to other Pods at once.
    let lacks_slots = plan.slots < slots::count_assigned(pod);
    plan.time_slice = if lacks_slots { Some(Duration::ZERO) } else { assignment.time_slice };
    plan.max_fails = assignment.max_fails.map(u32::from);
    Ok(())
}

/// Replaces each variable that depends on the item with a reference, which the runner fills in.
/// Returns the placeholders in the order of the references' numbers.
fn insert_references(
    container: &mut Container,
    prefix: &str,
    has_inputs: bool,
) -> Vec<Placeholder> {
    let mut used = Vec::new();
    for variable in container.env.iter_mut().flatten() {
        let field = variable.value_from.as_ref().and_then(|source| source.field_ref.as_ref());
        if let Some(found) = field.and_then(|field| Placeholder::from_field_path(&field.field_path))
            && (has_inputs || found == Placeholder::Index)
        {
            let number = used.iter().position(|known| *known == found).unwrap_or_else(|| {
                used.push(found);
                used.len() - 1
            });
            variable.value = Some(format!("{prefix}{number};"));
            variable.value_from = None;
        }
    }
    used
}

/// Passes variables such as `LD_PRELOAD` under another name, so that they affect the items and not
/// the runner. The originals are emptied instead of removed, or a CRI runtime would take them from
/// the image.
fn withhold_loader_variables(mut variables: Vec<(String, String)>) -> Vec<(String, String)> {
    let withheld: Vec<_> = variables
        .iter_mut()
        .filter(|(name, _)| LOADER_VARIABLES.contains(&name.as_str()))
        .map(|(name, value)| (format!("{WITHHELD_PREFIX}{name}"), std::mem::take(value)))
        .collect();
    variables.extend(withheld);
    variables
}

fn build_mount(source: &Path, name: &str, read_only: bool) -> Mount {
    let source = source.to_owned();
    let target = format!("{DIRECTORY}/{name}");
    Mount { source, target, read_only, owner: MountOwner::Node, no_suid: true, ..Mount::default() }
}

/// Creates the files for any container user. An existing journal is kept, because a start that
/// seemed to fail may have succeeded.
pub(crate) fn create_files(directory: &Path, plan: &Plan) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let create = |name: &str, mode| {
        let path = directory.join(name);
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.set_permissions(Permissions::from_mode(mode)).map(|()| file)
    };
    for slot in 0..plan.slots.max(1) {
        let mut journal = create(&format_name(slot), 0o666)?;
        if journal.metadata()?.len() == 0 {
            // Allocate the journal's header now, so that it can be updated on a full disk.
            journal.write_all(&[0; FIRST_FRAME as usize])?;
        }
    }
    if plan.items.is_empty() {
        return Ok(());
    }
    let mut file = create(PLAN_FILE, 0o644)?;
    let json = serde_json::to_vec(plan)?;
    file.write_all(&json)?;
    file.set_len(json.len() as u64)
}
