//! Reads which workloads of a temporary server are making progress and which are waiting.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Event, Pod},
};
use piecework_api::{
    owner::GroupKind,
    pod::{node, phase},
};
use piecework_batch_api::extensions::DEPENDENCIES_MET_CONDITION;
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_explain::{Blocker, Cause, describe_operator_hold, kueue::WorkloadLookup, startup};
use piecework_jobs::{
    object::requests::{self, list_typed},
    state::kueue,
};
use piecework_reconcile::{
    job::{conditions::is_finished, template::build_pod},
    ownership,
};
use serde_json::Value;

use super::template::rebase;
use crate::fields::read_group_kind;

/// The controllers that create the Pods of services.
const SERVICE_PATHS: [&str; 3] =
    ["/apis/apps/v1/replicasets", "/apis/apps/v1/statefulsets", "/api/v1/replicationcontrollers"];

/// Identifies the top-level owner of Pods.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// The state of one owner's Pods.
#[derive(Default)]
pub struct Activity {
    /// The first blocker found, with the UID of the Pod or controller that it holds up.
    pub blocked: Option<(String, Blocker)>,
    /// A Pod that is running or about to.
    pub worker: Option<Arc<Pod>>,
    /// Set if `worker` is expected to end.
    pub is_finite: bool,
    pod_count: u64,
}

/// A snapshot of all workloads.
#[derive(Default)]
pub struct Observation {
    pub activities: BTreeMap<Owner, Activity>,
    /// The number of Pods that Jobs have counted as succeeded or failed, and at least 1 if any Pod
    /// has failed.
    pub finished_pods: i64,
}

impl Observation {
    /// Reads the snapshot. The lists are not taken at the same instant.
    pub async fn read(client: &ApiClient) -> Result<Self, Failure> {
        let mut services = BTreeMap::new();
        for path in SERVICE_PATHS {
            for object in list(client, path).await?.0 {
                let replicas = object["spec"]["replicas"].as_u64().unwrap_or(1);
                services.insert(
                    read_text(&object["metadata"]["uid"]),
                    (find_service_owner(&object), replicas),
                );
            }
        }
        let unfinished = [("fieldSelector", "status.phase!=Succeeded,status.phase!=Failed")];
        let mut groups: BTreeMap<Owner, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in
            list_typed::<Pod>(client, &append_query(&cluster_path::<Pod>(), &unfinished)).await?
        {
            let service =
                ownership::controller(&pod.metadata).and_then(|owner| services.get(&owner.uid));
            let owner = service.map_or_else(|| find_pod_owner(&pod), |(owner, _)| owner.clone());
            groups.entry(owner).or_default().push(pod);
        }
        let mut observation = Self::default();
        for (owner, pods) in groups {
            let activity = observe_pods(client, &owner.kind, pods).await?;
            observation.activities.insert(owner, activity);
        }
        for (uid, (owner, replicas)) in services {
            let activity = observation.activities.entry(owner.clone()).or_default();
            if activity.pod_count < replicas && activity.blocked.is_none() {
                activity.blocked = read_event_blocker(client, &uid, &owner.kind).await?;
            }
        }
        for job in list_typed(client, &cluster_path::<Job>()).await? {
            observation.observe_job(client, &job).await?;
        }
        if observation.finished_pods == 0 {
            // Jobs do not count interrupted Pods.
            let (failed, ..) =
                list(client, "/api/v1/pods?fieldSelector=status.phase%3DFailed").await?;
            observation.finished_pods = i64::from(!failed.is_empty());
        }
        Ok(observation)
    }

    async fn observe_job(&mut self, client: &ApiClient, job: &Job) -> Result<(), Failure> {
        let status = job.status.clone().unwrap_or_default();
        self.finished_pods +=
            status.succeeded.into_iter().chain(status.failed).map(i64::from).sum::<i64>();
        let is_dependent = status.conditions.iter().flatten().any(|condition| {
            condition.type_ == DEPENDENCIES_MET_CONDITION && condition.status == "False"
        });
        let Some(pod) = build_pod(job) else { return Ok(()) };
        let activity = self.activities.entry(find_pod_owner(&pod)).or_default();
        let is_over = is_finished(job) || job.metadata.deletion_timestamp.is_some();
        if is_over || is_dependent || activity.pod_count > 0 {
            return Ok(());
        }
        let uid = ownership::uid(&job.metadata);
        let queued = read_kueue_blocker(client, job).await;
        activity.blocked = match queued.or_else(|| startup::find_job_blockers(job).pop()) {
            Some(blocker) => Some((uid.to_owned(), blocker)),
            None => read_event_blocker(client, uid, "Job").await?,
        };
        // The Job is between two Pods.
        if activity.blocked.is_none() {
            activity.worker = Some(Arc::new(pod));
            activity.is_finite = true;
        }
        Ok(())
    }
}

async fn observe_pods(
    client: &ApiClient,
    kind: &str,
    mut pods: Vec<Arc<Pod>>,
) -> Result<Activity, Failure> {
    let mut activity = Activity { pod_count: pods.len() as u64, ..Activity::default() };
    // A Pod that has a node may be what keeps the others from getting one.
    pods.sort_by_cached_key(|pod| (node(pod).is_none(), pod.metadata.creation_timestamp.clone()));
    // The Events of the oldest starting Pod stand for those of its siblings.
    let mut event_blocker = None;
    for pod in pods {
        let uid = ownership::uid(&pod.metadata);
        let is_running = startup::has_running_container(&pod);
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        let blocked = match startup::find_pod_blocker(&pod) {
            _ if is_terminating => None,
            Some(blocker) => Some((uid.to_owned(), rebase(blocker, kind))),
            None if is_running || phase(&pod) != "Pending" => None,
            None => {
                if event_blocker.is_none() {
                    event_blocker = Some(read_event_blocker(client, uid, kind).await?);
                }
                event_blocker.clone().flatten()
            }
        };
        let restarts =
            pod.spec.as_ref().is_some_and(|spec| spec.restart_policy.as_deref() == Some("Always"));
        activity.is_finite |= is_terminating || (blocked.is_none() && !restarts);
        if is_running || blocked.is_none() {
            activity.worker = Some(pod);
        }
        activity.blocked = activity.blocked.or(blocked);
    }
    Ok(activity)
}

/// Treats Kueue like a quota, in which the other Jobs of the run make room when they end.
async fn read_kueue_blocker(client: &ApiClient, job: &Job) -> Option<Blocker> {
    describe_operator_hold(job)?;
    let entry = kueue::find_entry(client, job).await?;
    let message = format!("the Job waits for {}", entry.describe());
    let blocker = Blocker::new(Cause::Quota, "metadata.labels", message)
        .with_remedy("give it a LocalQueue and a ClusterQueue with enough quota", []);
    (!matches!(entry.workload, WorkloadLookup::NotInstalled)).then_some(blocker)
}

/// Interprets the latest Event of the object with this UID.
async fn read_event_blocker(
    client: &ApiClient,
    uid: &str,
    owner_kind: &str,
) -> Result<Option<(String, Blocker)>, Failure> {
    // The scheduler's Events can be stored after the node's.
    let selector = format!("involvedObject.uid={uid},reason!=Scheduled,reason!=FailedScheduling");
    let (events, _) =
        list(client, &append_query(&cluster_path::<Event>(), &[("fieldSelector", &selector)]))
            .await?;
    // Timestamps have whole seconds, whereas the revisions of this server are ordered.
    let revision =
        |event: &&Value| event["metadata"]["resourceVersion"].as_str()?.parse::<u64>().ok();
    let Some(latest) = events.iter().max_by_key(revision) else { return Ok(None) };
    let blocker = startup::find_event_blocker(&requests::decode(latest)?);
    Ok(blocker.map(|blocker| (uid.to_owned(), rebase(blocker, owner_kind))))
}

fn find_pod_owner(pod: &Pod) -> Owner {
    let (kind, name) = match ownership::controller(&pod.metadata) {
        Some(owner) => (GroupKind::from_owner(owner).format_unambiguous(), owner.name.clone()),
        None => ("Pod".to_owned(), pod.metadata.name.clone().unwrap_or_default()),
    };
    Owner { kind, namespace: pod.metadata.namespace.clone().unwrap_or_default(), name }
}

fn find_service_owner(object: &Value) -> Owner {
    let metadata = &object["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let (kind, name) = match owners.find(|owner| read_group_kind(owner) == GroupKind::DEPLOYMENT) {
        Some(owner) => (&owner["kind"], &owner["name"]),
        None => (&object["kind"], &metadata["name"]),
    };
    let [kind, namespace, name] = [kind, &metadata["namespace"], name].map(read_text);
    Owner { kind, namespace, name }
}

fn read_text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
