//! Finds the Pod of a local run that `logs` names, in a run in progress or in the local history.
//!
//! As with Jobs, a name means the Pod that was created last, which may be on the chosen server.

use std::{path::PathBuf, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use piecework_cli::{
    JobReference, ServerFlags,
    options::{LogsOptions, RecordedPod},
};
use piecework_client::{
    path::{cluster_path, object_path},
    untyped::{ApiClient, Silent, append_query},
};
use piecework_jobs::object::requests::{decode, list_typed};
use piecework_manifests::error::RunError;

use super::{
    job_location::{limit_lookup, request_job},
    namespace, print_note,
    run_location::{connect, list_histories, list_runs},
    selection::{self, Selection},
};
use crate::data_dir::live_run::LiveRun;

/// Where the log of a local Pod is.
pub enum PodLocation {
    Run(Arc<LiveRun>),
    /// The history of a data directory.
    History(PathBuf),
}

struct LocalPod {
    namespace: String,
    created_at: Timestamp,
    location: PodLocation,
    /// Set if it is in a history.
    job_uid: Option<String>,
}

/// Returns where the Pod of `options` is if it is a local one, and completes `options` for that
/// place.
///
/// # Errors
///
/// Fails if local runs have used its name in several namespaces.
pub async fn locate_pod(
    flags: &ServerFlags,
    options: &mut LogsOptions,
) -> Result<Option<PodLocation>, RunError> {
    let Some(name) = options.find_pod_name().map(str::to_owned) else { return Ok(None) };
    let may_be_job = options.target.as_ref() == Some(&name);
    let mut pods = Vec::new();
    for history in list_histories(flags) {
        if may_be_job && history.list_namespaces(&name).is_ok_and(|used| !used.is_empty()) {
            return Ok(None);
        }
        // The command reports a broken archive if it finds no other Pod.
        let attempts = history.open_archive().list_local_attempts(&name).unwrap_or_default();
        pods.extend(attempts.into_iter().map(|(job, attempt)| LocalPod {
            namespace: job.namespace,
            created_at: attempt.created_at,
            location: PodLocation::History(history.data_dir.clone()),
            job_uid: Some(job.uid),
        }));
    }
    let wanted = options.scope.namespace.as_ref();
    // A Pod that still exists comes before every record, including its own.
    for run in list_runs(flags).into_iter().rev().filter(|run| !run.is_stopped()) {
        let live = limit_lookup(list_live(&run, &name)).await.unwrap_or_default();
        let run = Arc::new(run);
        for pod in live {
            pods.insert(
                0,
                LocalPod {
                    namespace: pod.namespace().unwrap_or_default(),
                    created_at: pod.creation_timestamp().map(|time| time.0).unwrap_or_default(),
                    location: PodLocation::Run(run.clone()),
                    job_uid: None,
                },
            );
        }
    }
    pods.retain(|pod| wanted.is_none_or(|wanted| *wanted == pod.namespace));
    let Some(last) = pods.first() else { return Ok(None) };
    let reference = JobReference { namespace: wanted.cloned(), name: name.clone() };
    if has_server_later(flags, &reference, may_be_job, last.created_at).await {
        return Ok(None);
    }
    // The same manifest may have been applied to the server since, with its own namespace.
    let reference = JobReference { namespace: Some(last.namespace.clone()), ..reference };
    if wanted.is_none() && has_server_later(flags, &reference, may_be_job, last.created_at).await {
        options.scope.namespace = reference.namespace;
        return Ok(None);
    }
    let title = format!("pod/{name}");
    namespace::choose(&title, &Vec::from_iter(pods.iter().map(|pod| &*pod.namespace)))?;
    let LocalPod { namespace, created_at, location, job_uid } = pods.swap_remove(0);
    print_note(&match &location {
        PodLocation::Run(run) => format!("Using {title} of {}.", run.describe()),
        PodLocation::History(path) => {
            format!("Using {title} from {created_at:.0} in the local history ({}).", path.display())
        }
    });
    options.scope.namespace = Some(namespace);
    options.recorded_pod = job_uid.map(|job_uid| RecordedPod { name, job_uid });
    Ok(Some(location))
}

async fn list_live(run: &LiveRun, name: &str) -> anyhow::Result<Vec<Arc<Pod>>> {
    let client = ApiClient::new(connect(run).await?, Silent);
    let selector = format!("metadata.name={name}");
    let path = append_query(&cluster_path::<Pod>(), &[("fieldSelector", &selector)]);
    Ok(list_typed(&client, &path).await?)
}

/// Returns whether the chosen server has a Job of this name, or a Pod no older than `time`.
/// A server that cannot be asked must not keep the user from a local Pod.
async fn has_server_later(
    flags: &ServerFlags,
    reference: &JobReference,
    may_be_job: bool,
    time: Timestamp,
) -> bool {
    let Ok(Selection::Server(server)) = selection::select(flags).await else { return false };
    let lookup = async {
        if may_be_job && request_job(&server, reference).await?.is_some() {
            return Ok(true);
        }
        let client = ApiClient::new(server.client.clone(), Silent);
        let namespace = reference.namespace.as_deref().unwrap_or(client.default_namespace());
        let pod: Pod = decode(&client.get(&object_path::<Pod>(namespace, &reference.name)).await?)?;
        Ok(pod.creation_timestamp().is_some_and(|created| created.0 >= time))
    };
    limit_lookup(lookup).await.unwrap_or(false)
}
