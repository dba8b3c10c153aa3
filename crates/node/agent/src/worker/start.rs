//! Starts one container attempt. Retries are scheduled by the state machine.

use std::{io, path::Path, pin::pin, sync::Arc};

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_api::gpu_share::GpuShare;
use piecework_batch_api::attempts::FailedPlacement;
use piecework_client::error_log::format_api_error;
use piecework_images::engine::EngineImage;
use piecework_runtime::{ContainerSpec, ContainerState, ContainerStatus, account::PodAccount};
use tokio::time::timeout;

use super::{
    account, cancellation::Cancellation, exit, last_retry, pod_volumes::PodVolumes, sources,
};
use crate::{
    batch::{charges, launch},
    context::{Context, events, permits::StartKind},
    devices::manager::DeviceError,
    host::{disk, stats::DiskSpace},
    images::{access, selection::PodImages, volumes::add_layers},
    limits::{DEVICE_WAIT_POLL_PERIOD, MAX_PREVIOUS_LOGS},
    node_status::self_check,
    pod::{
        attempt::AttemptState,
        observed::{
            CANCELLED, FAILED_MOUNT, Observation, PodEviction, SANDBOX_CHANGED, WAITING_FOR_DEVICES,
        },
        spec::is_command,
    },
    resolve::{
        ResolveError, allocation,
        container::{ContainerInputs, build_container_spec},
        downward::NodeFacts,
        gpu_libraries,
        host_process::inherit_environment,
        sources::{SourceRefs, collect_refs},
        volumes::{HostPathKind, VolumePreparation},
    },
    volumes::{
        confinement, env_files, host_paths, mount_points,
        setup::{self, can_run_inline},
    },
};

const CONFIG_ERROR: &str = "CreateContainerConfigError";
const CREATE_ERROR: &str = "CreateContainerError";

/// Why a container did not start, as its status and Events show it.
struct StartError {
    reason: &'static str,
    message: String,
}

impl StartError {
    const CANCELLED: Self = Self { reason: CANCELLED, message: String::new() };

    fn new(reason: &'static str, error: impl ToString) -> Self {
        Self { reason, message: error.to_string() }
    }
}

impl From<ResolveError> for StartError {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::Config(_) => config_error(error),
            ResolveError::Volume { .. } | ResolveError::Claim { .. } => {
                Self::new(FAILED_MOUNT, error)
            }
        }
    }
}

fn config_error(error: impl ToString) -> StartError {
    StartError::new(CONFIG_ERROR, error)
}

fn create_error(error: impl ToString) -> StartError {
    StartError::new(CREATE_ERROR, error)
}

/// The container whose PID namespace an ephemeral container joins.
#[derive(Debug, Clone)]
pub struct TargetContainer {
    pub name: String,
    /// ID of its running attempt, if any.
    pub id: Option<String>,
}

/// Worker state needed to start a container.
pub struct StartParams {
    pub pod_ip: Option<String>,
    pub target: Option<TargetContainer>,
    pub images: Arc<PodImages>,
    pub volumes: Arc<PodVolumes>,
    pub cancellation: Cancellation,
}

/// Resolves the container's spec, sets up its volumes and starts it.
pub async fn start(
    context: &Context,
    pod: &Pod,
    container: &Container,
    attempt: u32,
    params: StartParams,
) -> Observation {
    match try_start(context, pod, container, attempt, params).await {
        Ok(status) => {
            let name = container.name.as_str();
            // No exit watcher runs for a container that has already exited, so fill in its message
            // here.
            let state = match status.state {
                ContainerState::Exited(exit) => {
                    let log = context.paths.log(pod, name, attempt);
                    let exit = exit::convert_times(context, exit);
                    ContainerState::Exited(
                        exit::apply_message_policy(exit, Some(container), &log).await,
                    )
                }
                ContainerState::Running { started_at } => {
                    ContainerState::Running { started_at: context.clock.convert_real(started_at) }
                }
            };
            match &state {
                ContainerState::Exited(exit) if exit.start_error.is_some() => {
                    let error = exit.start_error.clone().unwrap_or_default();
                    events::publish_normal(
                        context,
                        pod,
                        name,
                        "Created",
                        format!("Created container: {name}"),
                    );
                    events::publish_warning(
                        context,
                        pod,
                        Some(name),
                        "Failed",
                        format!("Error: {error}"),
                    );
                }
                _ => {
                    events::publish_normal(
                        context,
                        pod,
                        name,
                        "Created",
                        format!("Created container: {name}"),
                    );
                    events::publish_normal(
                        context,
                        pod,
                        name,
                        "Started",
                        format!("Started container {name}"),
                    );
                }
            }
            Observation::State {
                container: container.name.clone(),
                attempt,
                id: status.id,
                image: status.image,
                image_id: status.image_id,
                state: AttemptState::from(state),
            }
        }
        Err(StartError { reason, message }) => {
            self_check::interrupt_if_faulty(context, pod).await;
            if reason == FAILED_MOUNT || reason == WAITING_FOR_DEVICES {
                events::publish_warning(context, pod, None, reason, message.clone());
            } else if reason != CANCELLED {
                events::publish_warning(
                    context,
                    pod,
                    Some(&container.name),
                    "Failed",
                    format!("Error: {message}"),
                );
            }
            Observation::StartFailed {
                container: container.name.clone(),
                attempt,
                reason,
                message,
                at: context.clock.now(),
            }
        }
    }
}

/// Removes the logs of attempts before `oldest`, to bound the disk usage of a restarting container.
fn prune_logs(directory: &Path, oldest: u32) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let run = name
            .to_str()
            .and_then(|name| name.split_once(".log"))
            .and_then(|(run, _)| run.parse::<u32>().ok());
        if run.is_some_and(|run| run < oldest) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Describes a host path that a volume requires, and that this node lacks or `account` cannot use.
async fn find_unusable_source(
    context: &Context,
    preparations: &[(String, VolumePreparation)],
    account: Option<&PodAccount>,
) -> Option<String> {
    for (_, preparation) in preparations {
        let VolumePreparation::HostPath { path, kind } = preparation else { continue };
        let path = path.clone();
        let kind = *kind;
        let owner = account.cloned();
        let node = context.facts.node_name.clone();
        let check = move || {
            let is_missing = match setup::read_file_type(&path, owner.as_ref()) {
                Ok(found) => kind == HostPathKind::Directory && !found.is_dir(),
                Err(error) => owner.is_none() || error.kind() == io::ErrorKind::NotFound,
            };
            if is_missing
                && !matches!(kind, HostPathKind::DirectoryOrCreate | HostPathKind::FileOrCreate)
            {
                return Some(format!(
                    "node {node} has no {} to mount; create it there, or mount a shared directory",
                    path.display()
                ));
            }
            setup::prepare_host_path(&path, kind, Some(&owner?))
                .err()
                .map(|error| error.to_string())
        };
        if let Ok(Some(message)) = host_paths::run_blocking(account, check).await {
            return Some(message);
        }
    }
    None
}

async fn try_start(
    context: &Context,
    pod: &Pod,
    container: &Container,
    attempt: u32,
    StartParams { pod_ip, target, images, volumes, cancellation }: StartParams,
) -> Result<ContainerStatus, StartError> {
    let pod_spec = pod.spec.as_ref().ok_or_else(|| config_error("the Pod has no spec"))?;
    // Check again, because the Pod can have gained an ephemeral container.
    let account = account::find(context, pod).await.map_err(config_error)?;
    volumes.ensure_required(context, pod, pod_spec, account.as_ref()).await?;
    let reference = container.image.clone().unwrap_or_default();
    let selected = images
        .get(&reference)
        .ok_or_else(|| create_error(format!("image {reference:?} has not been pulled")))?;
    let mut image = access::find(context, pod, &images, &selected)
        .await
        .map_err(create_error)?
        .ok_or_else(|| {
            create_error(format!("image {reference:?} was removed before the container started"))
        })?;
    if EngineImage::parse(&selected).is_some() {
        // Docker has a new ID after every build, so the first copy of the image names it.
        image.digests.retain(|name| EngineImage::parse(name).is_some());
    } else if selected.contains('@') && (selected != reference || image.digests.contains(&selected))
    {
        // All nodes report the same name, whichever others they have for the image.
        image.digests = vec![selected];
    }
    let refs =
        SourceRefs { has_no_tokens_yet: volumes.is_blank(), ..collect_refs(pod_spec, container) };
    let mut sources = sources::fetch(context, pod, &refs)
        .await
        .map_err(|error| config_error(format_api_error(&error)))?;
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    sources.file_values = env_files::read_values(container, context.paths.volumes(uid))
        .await
        .map_err(config_error)?;
    let host_network = pod_spec.host_network == Some(true);
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let container = &mut container.clone();
    let host = inherit_environment(container, &mut image.config, &sources, account.as_ref());
    if is_command(pod, container) {
        let entries = image.config.env.iter().filter_map(|entry| entry.split_once('='));
        let mut variables = entries.map(|(name, value)| (name.into(), value.into())).collect();
        if host.is_some() {
            // A temporary agent was started for this work, but its secrets are not for members.
            let fills_in = context.devices.config.is_temporary && account.is_none();
            allocation::replace(&mut variables, &context.variables, fills_in);
        }
        allocation::narrow(&mut variables, pod_spec, container);
        image.config.env = variables.iter().map(|(name, text)| format!("{name}={text}")).collect();
    }
    let wants_links = pod_spec.enable_service_links != Some(false);
    let links = match host {
        // Kubernetes clients would take the variables to mean that they run in a cluster.
        Some(_) => Vec::new(),
        None => context
            .network
            .build_service_links(namespace, host_network, wants_links)
            .await
            .map_err(config_error)?,
    };
    let inputs = ContainerInputs {
        pod,
        container,
        attempt,
        image: &image,
        sources: &sources,
        facts: &NodeFacts { pod_ip, ..context.facts.clone() },
        links: &links,
        volumes: volumes.dirs(context, uid),
        seccomp_profiles: context.paths.seccomp_profiles(),
        log_path: context.paths.log(pod, &container.name, attempt),
    };
    let target_container = match target {
        Some(TargetContainer { name, id: None }) => {
            return Err(config_error(format!("unable to find target container {name}")));
        }
        target => target.and_then(|target| target.id),
    };
    let (mut runtime_spec, plan) = build_container_spec(&inputs)?;
    add_layers(context, pod, container, &images, &mut runtime_spec.mounts).await?;
    volumes.ensure_reachable(context, &plan.preparations, account.as_ref()).await?;
    if runtime_spec.is_command
        && let Some(message) =
            find_unusable_source(context, &plan.preparations, account.as_ref()).await
    {
        // A manifest waits for the path, as on Kubernetes. A command would wait unnoticed.
        context.evict(uid, PodEviction { message, by_pressure: false });
        return Err(StartError::CANCELLED);
    }
    if runtime_spec.needs_all_input() && context.runtime.hides_lost_input() {
        let message = "piping input to a command requires the built-in runtime; pass a file with \
                       --upload, or add < /dev/null if it reads none";
        context.evict(uid, PodEviction { message: message.into(), by_pressure: false });
        return Err(StartError::CANCELLED);
    }
    if attempt > MAX_PREVIOUS_LOGS {
        let logs = context.paths.container_logs(pod, &container.name);
        let prune =
            move || prune_logs(&logs, attempt - MAX_PREVIOUS_LOGS).map_err(disk::add_path(&logs));
        disk::run_blocking(prune).await.flatten().map_err(create_error)?;
    }
    let tmpfs = context.tmpfs.clone();
    let files = context.paths.tmpfs_volumes(uid);
    let inline = can_run_inline(pod_spec, &plan.preparations) && tmpfs.is_ready();
    if account.is_some() {
        // An account cannot shield its processes from the OOM killer.
        let score = &mut runtime_spec.resources.oom_score_adj;
        *score = (*score).max(Some(0));
    }
    volumes.charge_files(pod, &plan.preparations)?;
    let mut mounts = std::mem::take(&mut runtime_spec.mounts);
    let owner = account.clone();
    let prepare = move |volumes: &PodVolumes| {
        let account = owner.as_ref();
        volumes.set_up(&tmpfs, &files, &plan.preparations, account)?;
        if account.is_some() {
            confinement::assign_owners(&mut mounts, &plan.preparations);
        }
        let created = mount_points::create(&mounts, &files, account);
        created.map(|()| mounts).map_err(|error| {
            create_error(format!("failed to create a nested mount point: {error}"))
        })
    };
    runtime_spec.mounts = if inline {
        prepare(&volumes)
    } else {
        volumes.run_blocking(account.as_ref(), prepare).await.map_err(create_error)?
    }?;
    runtime_spec.host = host;
    launch::prepare(context, &inputs, &images, account.as_ref(), &mut runtime_spec)
        .await
        .map_err(create_error)?;
    if account.is_some() {
        confinement::forbid_chown(&mut runtime_spec);
        let claims = confinement::list_writable_claims(&runtime_spec.mounts);
        charges::record_start(context, pod, &claims)
            .map_err(|error| create_error(format!("failed to record the Pod's claims: {error}")))?;
    }
    let failed = FailedPlacement::list_devices(pod, &context.facts.node_name);
    last_retry::wait_for_other_device(context, pod, &failed, &cancellation).await;
    let mut acquiring = pin!(context.devices.acquire(uid, pod, &container.name, &failed));
    let acquired = loop {
        if let Ok(result) = timeout(DEVICE_WAIT_POLL_PERIOD, &mut acquiring).await {
            break result;
        }
        // Once the Pod has devices, their record is being written, which must finish.
        if cancellation.is_set() && context.devices.get_allocation(uid).is_none() {
            return Err(StartError::CANCELLED);
        }
    };
    let mut devices = acquired.map_err(|error| match error {
        DeviceError::Unavailable { .. }
        | DeviceError::NoRoom { .. }
        | DeviceError::HeldByOtherAgent(_)
        | DeviceError::Occupied(_)
        | DeviceError::Contended => StartError::new(WAITING_FOR_DEVICES, error),
        _ => create_error(error),
    })?;
    if let Some(share) = GpuShare::from_pod(pod).filter(|_| !devices.is_empty()) {
        gpu_libraries::add_defaults(&mut runtime_spec.env, share);
    }
    if let Some(host) = &mut runtime_spec.host {
        context.devices.confine(host, &devices);
        for (name, value) in context.devices.config.visible.iter() {
            // Without the variable, a process that is not confined would use any GPU.
            if runtime_spec.env.iter().all(|(existing, _)| existing != name) {
                runtime_spec.env.push((name.into(), value.into()));
            }
        }
        // These prepare a container's root filesystem.
        devices.hooks.clear();
    }
    let runtime_spec = ContainerSpec {
        devices,
        target_container,
        max_log_bytes: context.max_log_bytes.or(runtime_spec.max_log_bytes),
        ..runtime_spec
    };
    if let Some(space) = DiskSpace::read(context.paths.data()) {
        context.disk_at_start.lock().insert(uid.to_owned(), space);
    }
    let started = context.permits.run_start(pod, StartKind::Container, async {
        if context.holds.is_held(pod) {
            return None;
        }
        cancellation.run_unless_cancelled(context.runtime.start_container(&runtime_spec)).await
    });
    started.await.ok_or(StartError::CANCELLED)?.map_err(|error| match error {
        piecework_runtime::Error::NotFound(id) if id == uid => {
            StartError::new(SANDBOX_CHANGED, "the Pod's sandbox has died and will be recreated")
        }
        error => create_error(error),
    })
}
