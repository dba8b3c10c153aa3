//! Starts one attempt of one container.
//!
//! In: the Pod, container and attempt that `step` chose. Out: one observation. Never: retries (the machine decides when).

use std::io;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_client::error_log::plain;
use piecework_runtime::{ContainerSpec, ContainerState, ContainerStatus};

use super::cancellation::Withdrawal;
use super::pod_volumes::PodVolumes;
use super::{exit, sources};
use crate::context::Context;
use crate::context::events;
use crate::context::permits::Making;
use crate::host::disk;
use crate::limits::LOGS_OF_EARLIER_RUNS;
use crate::pod::attempt::AttemptState;
use crate::pod::observed::{FAILED_MOUNT, Observation, SANDBOX_CHANGED, WITHDRAWN};
use crate::resolve::Unmade;
use crate::resolve::container::{Ingredients, container_spec};
use crate::resolve::downward::NodeFacts;
use crate::resolve::sources::{Wanted, wanted};
use crate::volumes::env_files;
use crate::volumes::setup::is_quick;
use crate::volumes::token_pool::TokenVolume;

const CONFIG: &str = "CreateContainerConfigError";
const CREATE: &str = "CreateContainerError";

/// A container whose processes another one is to see.
#[derive(Debug, Clone)]
pub struct Target {
    pub name: String,
    /// Of its run; `None`: it does not run.
    pub id: Option<String>,
}

/// What the worker of a Pod knows of a start beside the Pod itself.
pub struct Circumstances {
    pub pod_ip: Option<String>,
    pub target: Option<Target>,
    pub volumes: Arc<PodVolumes>,
    pub withdrawal: Withdrawal,
}

/// Resolves everything, prepares volumes, starts.
pub async fn start(context: &Context, pod: &Pod, container: &Container, attempt: u32, circumstances: Circumstances) -> Observation {
    match try_start(context, pod, container, attempt, circumstances).await {
        Ok(status) => {
            let name = container.name.as_str();
            // One that has ended already is not waited for any more.
            let state = match status.state {
                ContainerState::Exited(exit) => {
                    let log = context.paths.log(pod, name, attempt);
                    ContainerState::Exited(exit::with_message(exit, Some(container), &log).await)
                }
                running => running,
            };
            match &state {
                ContainerState::Exited(exit) if exit.start_error.is_some() => {
                    let why = exit.start_error.clone().unwrap_or_default();
                    events::normal(context, pod, name, "Created", format!("Created container: {name}"));
                    events::warning(context, pod, Some(name), "Failed", format!("Error: {why}"));
                }
                _ => {
                    events::normal(context, pod, name, "Created", format!("Created container: {name}"));
                    events::normal(context, pod, name, "Started", format!("Started container {name}"));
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
        Err((reason, message)) => {
            if reason == FAILED_MOUNT {
                events::warning(context, pod, None, FAILED_MOUNT, message.clone());
            } else if reason != WITHDRAWN {
                events::warning(context, pod, Some(&container.name), "Failed", format!("Error: {message}"));
            }
            Observation::StartRefused { container: container.name.clone(), attempt, reason, message, at: context.clock.now() }
        }
    }
}

/// Removes the logs of runs before `oldest`: of a container that is restarted for ever only so many are kept.
fn forget_logs(directory: &Path, oldest: u32) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let run = name.to_str().and_then(|name| name.split_once(".log")).and_then(|(run, _)| run.parse::<u32>().ok());
        if run.is_some_and(|run| run < oldest) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Reason and message of a start that was refused.
fn refusal(unmade: Unmade) -> (&'static str, String) {
    match unmade {
        Unmade::Config(error) => (CONFIG, error.0),
        volume @ (Unmade::Volume { .. } | Unmade::Claim { .. }) => (FAILED_MOUNT, volume.to_string()),
    }
}

async fn try_start(
    context: &Context,
    pod: &Pod,
    container: &Container,
    attempt: u32,
    Circumstances { pod_ip, target, volumes, withdrawal }: Circumstances,
) -> Result<ContainerStatus, (&'static str, String)> {
    let config = |message: String| (CONFIG, message);
    let create = |message: String| (CREATE, message);
    let pod_spec = pod.spec.as_ref().ok_or_else(|| config("the Pod has no spec".to_owned()))?;
    volumes.complete(context, pod, pod_spec).await.map_err(refusal)?;
    let reference = container.image.clone().unwrap_or_default();
    let image = context
        .images
        .get(&reference)
        .await
        .map_err(|error| create(error.to_string()))?
        .ok_or_else(|| create(format!("image {reference:?} was removed before the container started")))?;
    let wanted = Wanted { has_no_tokens_yet: volumes.is_blank(), ..wanted(pod_spec, container) };
    let mut sources = sources::fetch(context, pod, &wanted).await.map_err(|error| config(plain(&error)))?;
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    sources.file_values = env_files::read_values(container, context.paths.volumes(uid)).await.map_err(config)?;
    let host_network = pod_spec.host_network == Some(true);
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let links = context.network.links(namespace, host_network, pod_spec.enable_service_links != Some(false)).await.map_err(config)?;
    let ingredients = Ingredients {
        pod,
        container,
        attempt,
        image: &image,
        sources: &sources,
        facts: &NodeFacts { pod_ip, ..context.facts.clone() },
        links: &links,
        volumes: volumes.places(context, uid),
        seccomp_profiles: context.paths.seccomp_profiles(),
        log_path: context.paths.log(pod, &container.name, attempt),
    };
    let sees_processes_of = match target {
        Some(Target { name, id: None }) => return Err(config(format!("unable to find target container {name}"))),
        target => target.and_then(|target| target.id),
    };
    let (specification, plan) = container_spec(&ingredients).map_err(refusal)?;
    context.host_paths.answer(&plan.preparations).await.map_err(refusal)?;
    if attempt > LOGS_OF_EARLIER_RUNS {
        let logs = context.paths.container_logs(pod, &container.name);
        let forget = move || forget_logs(&logs, attempt - LOGS_OF_EARLIER_RUNS).map_err(|error| format!("{}: {error}", logs.display()));
        disk::work(forget).await.flatten().map_err(create)?;
    }
    let (memory, files) = (context.memory.clone(), context.paths.files(uid));
    let is_quick = is_quick(pod_spec, &plan.preparations) && memory.is_ready();
    let (spares, token) = (Arc::clone(&context.spare_volumes), TokenVolume::of(pod, &plan.preparations));
    let prepare = move |volumes: &PodVolumes| {
        volumes.make(&memory, &files, &plan.preparations, token.map(|token| (&*spares, token))).map_err(refusal)?;
        crate::volumes::mount_points::make(&plan.mounts, &files)
            .map_err(|error| create(format!("make a place for a volume in another: {error}")))
    };
    if is_quick { prepare(&volumes) } else { volumes.work(prepare).await.map_err(create)? }?;
    let specification = ContainerSpec { sees_processes_of, ..specification };
    let started = context.turns.make(pod, Making::Container, withdrawal.unless(context.runtime.start_container(&specification)));
    started.await.ok_or((WITHDRAWN, String::new()))?.map_err(|error| match error {
        piecework_runtime::Error::NotFound(what) if what == uid => (SANDBOX_CHANGED, "the Pod's sandbox has died; it is made anew".into()),
        error => create(error.to_string()),
    })
}
