//! Creates and removes a Pod's sandbox and its files. Logs are kept until the Pod object is
//! deleted.

use std::{io, path::PathBuf};

use k8s_openapi::api::{core::v1::Pod, node::v1::RuntimeClass};
use piecework_client::{Api, error_log::format_api_error};
use piecework_runtime::{Error, SandboxStatus, host::features::Unavailable, resolver};

use super::{
    account::{self, AccountError},
    cancellation::Cancellation,
};
use crate::{
    context::{Context, events, permits::StartKind},
    eviction::runaways,
    host::{disk, paths::parse_log_directory_uid},
    host_limitations::{check_fs_group, check_user_namespace_conflicts},
    network::{policy::PolicyError, state::NetworkError},
    node_status::self_check,
    pod::observed::{Observation, VolumeState},
    records,
    resolve::{ConfigError, dns, sandbox::build_sandbox_spec},
    volumes::setup,
};

/// Why a Pod's sandbox could not be created.
#[derive(Debug, thiserror::Error)]
enum SandboxError {
    #[error("the Pod has no spec")]
    NoSpec,
    #[error("failed to read RuntimeClass {name:?}: {}", format_api_error(source))]
    RuntimeClass { name: String, source: Box<kube::Error> },
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error(transparent)]
    Runtime(#[from] Error),
    #[error(transparent)]
    Task(#[from] io::Error),
}

/// Creates the Pod's namespaces, network and cgroup.
pub async fn create(context: &Context, pod: &Pod, cancellation: &Cancellation) -> Observation {
    cancellation.run_unless_cancelled(runaways::make_room(context, pod)).await;
    let creation = cancellation.run_unless_cancelled(try_create(context, pod));
    let result = match context.permits.run_start(pod, StartKind::Sandbox, creation).await {
        // The permit is released first, so that many Pods can share one rule update.
        Some(Ok(sandbox)) => Some(apply_policies(context, pod, &sandbox).await.map(|()| sandbox)),
        other => other,
    };
    match result {
        None => Observation::SandboxFailed {
            message: "sandbox creation was cancelled".into(),
            at: context.clock.now(),
        },
        Some(Ok(SandboxStatus { ip, created_at, .. })) => {
            context.network.backlog.flush().await;
            Observation::SandboxReady { ip, created_at }
        }
        Some(Err(error)) => {
            let message = error.to_string();
            self_check::interrupt_if_faulty(context, pod).await;
            events::publish_warning(
                context,
                pod,
                None,
                "FailedCreatePodSandBox",
                format!("Failed to create pod sandbox: {message}"),
            );
            Observation::SandboxFailed { message, at: context.clock.now() }
        }
    }
}

/// Applies NetworkPolicies, which do not cover Pods on the host network.
async fn apply_policies(
    context: &Context,
    pod: &Pod,
    sandbox: &SandboxStatus,
) -> Result<(), SandboxError> {
    let uses_host_network = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    if uses_host_network || context.network.cluster.is_none() {
        return Ok(());
    }
    Ok(context.network.policies.protect(pod, sandbox).await?)
}

async fn try_create(context: &Context, pod: &Pod) -> Result<SandboxStatus, SandboxError> {
    let spec = pod.spec.as_ref().ok_or(SandboxError::NoSpec)?;
    let account = account::find(context, pod).await?;
    if account.is_none() {
        check_user_namespace_conflicts(spec)?;
        check_fs_group(spec)?;
    }
    let own_network = spec.host_network != Some(true);
    let uses_cluster_dns = spec.dns_policy.as_deref() == Some("ClusterFirstWithHostNet");
    let cluster_dns =
        if own_network || uses_cluster_dns { context.network.ensure_ready().await? } else { None };
    let host = match dns::needs_host_resolv_conf(spec, cluster_dns.as_ref()) {
        true => disk::run_blocking(move || resolver::read_host_resolv_conf(own_network)).await?,
        false => String::new(),
    };
    let mut runtime_spec = build_sandbox_spec(pod, cluster_dns.as_ref(), &host)?;
    runtime_spec.own_users &= account.is_none();
    runtime_spec.account = account;
    if let Some(class) = spec.runtime_class_name.as_deref().filter(|name| !name.is_empty()) {
        runtime_spec.runtime_handler = Some(fetch_runtime_handler(context, class).await?);
    }
    if !own_network {
        context.network.prepare_host_network().await;
        // Programs resolve their own host name, and the node's name need not resolve.
        runtime_spec.hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    }
    Ok(context.runtime.create_sandbox(&runtime_spec).await?)
}

async fn fetch_runtime_handler(context: &Context, class: &str) -> Result<String, SandboxError> {
    match Api::<RuntimeClass>::all(context.client.clone()).get(class).await {
        Ok(class) => Ok(class.handler),
        Err(error) => Err(SandboxError::RuntimeClass { name: class.into(), source: error.into() }),
    }
}

/// Removes the sandbox, its containers and the Pod's volumes.
pub(super) async fn remove(context: &Context, uid: &str) -> Observation {
    match context.runtime.remove_sandbox(uid).await {
        Ok(()) | Err(Error::NotFound(_)) => context.network.policies.forget(uid),
        Err(error) => {
            tracing::warn!(uid, %error, "failed to remove sandbox; will retry");
            return Observation::SandboxRemoveFailed { at: context.clock.now() };
        }
    }
    context.devices.release(uid);
    if let Err(error) = remove_files(context, uid).await {
        tracing::warn!(uid, %error, "failed to remove Pod volumes and record; will retry");
        return Observation::SandboxRemoveFailed { at: context.clock.now() };
    }
    Observation::SandboxRemoved
}

/// Removes the writable volumes. Anything left is retried when the sandbox is removed.
pub async fn remove_volumes(context: &Context, uid: &str) -> Observation {
    let volumes = context.paths.volumes(uid);
    let _ = disk::run_blocking(move || setup::remove_all(&volumes)).await;
    Observation::Volumes(VolumeState::Removed)
}

/// Removes the Pod's volumes and record.
async fn remove_files(context: &Context, uid: &str) -> io::Result<()> {
    let volumes = context.paths.volumes(uid);
    let files = context.paths.tmpfs_volumes(uid);
    let record = context.paths.record(uid);
    let tmpfs = context.tmpfs.clone();
    let was_last = tmpfs.remove(&files)?;
    // The tmpfs files are small enough to remove inline. The disk is only checked here, because
    // even a no-op removal blocks while it is stalled.
    if !was_last && !volumes.exists() && !record.exists() {
        return Ok(());
    }
    let remove = move || {
        setup::remove_all(&volumes)?;
        tmpfs.unmount_if_empty()?;
        records::remove(&record)
    };
    disk::run_blocking(remove).await?
}

/// Removes the volumes and logs of a deleted Pod. If `logs` is `None`, the log directory is found
/// by UID.
pub async fn discard(context: &Context, uid: &str, logs: Option<PathBuf>) -> Observation {
    if let Err(error) = remove_files(context, uid).await {
        tracing::warn!(
            uid,
            %error,
            "failed to remove Pod volumes and record; will retry at the next agent start"
        );
    }
    let leftovers = match logs {
        Some(logs) => vec![logs],
        None => find_log_directories(context, uid).await,
    };
    disk::remove_directories(leftovers).await;
    Observation::Discarded
}

/// Finds the log directories of a Pod whose name is unknown.
pub async fn find_log_directories(context: &Context, uid: &str) -> Vec<PathBuf> {
    let logs = context.paths.logs();
    let names = disk::list_names(logs.clone()).await;
    names
        .iter()
        .filter(|name| parse_log_directory_uid(name) == Some(uid))
        .map(|name| logs.join(name))
        .collect()
}
