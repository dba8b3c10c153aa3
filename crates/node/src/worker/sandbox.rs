//! Makes and removes the sandbox of a Pod, with what belongs to it on disk.
//!
//! In: the Pod or its uid. Out: one observation. Never: removes logs with the sandbox (they stay until the Pod object is gone).

use std::io;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;
use piecework_runtime::{Error, SandboxStatus, resolver};

use super::cancellation::Withdrawal;
use crate::context::Context;
use crate::context::events;
use crate::context::permits::Making;
use crate::host::disk;
use crate::host::paths::uid_of_log_directory;
use crate::pod::observed::{Observation, Volumes};
use crate::records;
use crate::resolve::{dns, sandbox::sandbox_spec};
use crate::volumes::setup;
use crate::volumes::token_pool::TokenVolume;

/// Namespaces, network, cgroup.
pub async fn create(context: &Context, pod: &Pod, withdrawal: &Withdrawal) -> Observation {
    match context.turns.make(pod, Making::Sandbox, withdrawal.unless(make(context, pod))).await {
        None => Observation::SandboxFailed { message: "it was not wanted any more".into(), at: context.clock.now() },
        Some(Ok(SandboxStatus { ip, created_at, .. })) => Observation::SandboxReady { ip, created_at },
        Some(Err(message)) => {
            events::warning(context, pod, None, "FailedCreatePodSandBox", format!("Failed to create pod sandbox: {message}"));
            Observation::SandboxFailed { message, at: context.clock.now() }
        }
    }
}

async fn make(context: &Context, pod: &Pod) -> Result<SandboxStatus, String> {
    let spec = pod.spec.as_ref().ok_or("the Pod has no spec")?;
    let own_network = spec.host_network != Some(true);
    let cluster_names = spec.dns_policy.as_deref() == Some("ClusterFirstWithHostNet");
    let names = if own_network || cluster_names { context.network.ready().await? } else { None };
    let host = match dns::needs_host(spec, names.as_ref()) {
        true => disk::work(move || resolver::of_machine(own_network)).await?,
        false => String::new(),
    };
    let mut specification = sandbox_spec(pod, names.as_ref(), &host)?;
    if !own_network {
        context.network.prepare_host_network().await;
        // Programs resolve their own host name, and the node's name need not resolve.
        let hostname = nix::unistd::gethostname().map_err(|error| format!("failed to read the host name: {error}"))?;
        specification.hostname = hostname.to_string_lossy().into_owned();
    }
    context.runtime.create_sandbox(&specification).await.map_err(|error| error.to_string())
}

/// The sandbox, what still runs in it, and the Pod's volumes. `token`: one that may serve another Pod.
pub(super) async fn remove(context: &Context, uid: &str, token: Option<TokenVolume>) -> Observation {
    match context.runtime.remove_sandbox(uid).await {
        Ok(()) | Err(Error::NotFound(_)) => {}
        Err(error) => {
            tracing::warn!(uid, %error, "cannot remove a sandbox yet");
            return Observation::SandboxRemoveFailed { at: context.clock.now() };
        }
    }
    if let Err(error) = remove_files(context, uid, token).await {
        tracing::warn!(uid, %error, "cannot remove the volumes and the record of a Pod yet");
        return Observation::SandboxRemoveFailed { at: context.clock.now() };
    }
    Observation::SandboxRemoved
}

/// Those that containers write to. What stays is tried again with the sandbox.
pub async fn remove_volumes(context: &Context, uid: &str) -> Observation {
    let volumes = context.paths.volumes(uid);
    let _ = disk::work(move || setup::remove_all(&volumes)).await;
    Observation::Volumes(Volumes::Removed)
}

/// Volumes and the agent's record, at one go.
async fn remove_files(context: &Context, uid: &str, token: Option<TokenVolume>) -> io::Result<()> {
    let (volumes, files, record) = (context.paths.volumes(uid), context.paths.files(uid), context.paths.record(uid));
    let memory = context.memory.clone();
    let is_spare = token.is_some_and(|token| context.spare_volumes.keep(&files, token));
    let last = !is_spare && memory.remove(&files)?;
    // What lies in memory is small: handing it to another thread would cost more than the work. The disk is only looked at: a removal
    // there, even of nothing, waits while it stands still.
    if !last && !volumes.exists() && !record.exists() {
        return Ok(());
    }
    let remove = move || {
        setup::remove_all(&volumes)?;
        memory.close_empty()?;
        records::remove(&record)
    };
    disk::work(remove).await.map_err(io::Error::other)?
}

/// The last traces of a Pod that is gone: volumes and `logs`. Those of a Pod that went unseen are looked for by its uid.
pub async fn discard(context: &Context, uid: &str, logs: Option<PathBuf>) -> Observation {
    if let Err(error) = remove_files(context, uid, None).await {
        tracing::warn!(uid, %error, "cannot remove the volumes and the record of a Pod; the next start of the agent tries again");
    }
    let leftovers = match logs {
        Some(logs) => vec![logs],
        None => {
            let logs = context.paths.logs();
            let names = disk::names(logs.clone()).await;
            names.iter().filter(|name| uid_of_log_directory(name) == Some(uid)).map(|name| logs.join(name)).collect()
        }
    };
    disk::remove_directories(leftovers).await;
    Observation::Discarded
}
