//! Decides which Pods a Job keeps, adopts or releases (spec/jobs.md 4.4). Pods owned by another
//! controller are ignored.

use std::sync::Arc;

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};

use super::{
    pod_summary::{self, PodSummary},
    state::TrackedState,
};
use crate::{
    label_selector,
    ownership::{self, ObjectRef},
};

/// The result of matching candidate Pods against a Job.
#[derive(Debug, Default)]
pub struct ClaimedPods<'a> {
    /// The Job's Pods after adoption, in input order.
    pub owned: Vec<PodSummary<'a>>,
    /// Orphans that match the selector.
    pub adopt: Vec<ObjectRef>,
    /// Controlled Pods that no longer match the selector.
    pub release: Vec<ObjectRef>,
    /// Pods of a terminating Job that no longer match its selector. They lose the tracking
    /// finalizer without being counted, and are deleted with the Job.
    pub untrack: Vec<ObjectRef>,
}

/// Returns the controller reference for the Job's Pods.
pub fn build_owner_reference(job: &Job) -> OwnerReference {
    ownership::build_controller_reference(job)
}

/// Classifies `pods` by their controller reference and the Job's selector.
pub fn claim_pods<'a>(
    job: &Job,
    spec: &JobSpec,
    pods: &'a [Arc<Pod>],
    state: &TrackedState,
) -> ClaimedPods<'a> {
    let job_uid = ownership::uid(&job.metadata);
    let deleting = job.metadata.deletion_timestamp.is_some();
    let mut owned = Vec::with_capacity(pods.len());
    let mut adopted = Vec::new();
    let mut released = Vec::new();
    let mut untracked = Vec::new();
    for pod in
        pods.iter().map(Arc::as_ref).filter(|pod| pod.metadata.namespace == job.metadata.namespace)
    {
        let selected =
            || label_selector::matches(spec.selector.as_ref(), pod.metadata.labels.as_ref());
        match ownership::controller(&pod.metadata) {
            Some(owner) if owner.uid != job_uid => {}
            Some(_) if selected() => owned.push(PodSummary::new(pod, false, spec, state)),
            Some(_) if !deleting => released.push(pod),
            // Avoid a deadlock: the Job's deletion waits for the Pod, which waits for this
            // finalizer.
            Some(_) if PodSummary::new(pod, false, spec, state).is_tracked() => untracked.push(pod),
            None if !deleting && !super::pods::is_deleting(pod) && selected() => {
                adopted.push(pod);
                owned.push(PodSummary::new(pod, true, spec, state));
            }
            _ => {}
        }
    }
    ClaimedPods {
        owned,
        adopt: to_sorted_references(adopted),
        release: to_sorted_references(released),
        untrack: to_sorted_references(untracked),
    }
}

fn to_sorted_references(mut pods: Vec<&Pod>) -> Vec<ObjectRef> {
    pods.sort_unstable_by_key(|pod| pod_summary::sort_key(pod));
    pods.into_iter().map(|pod| ObjectRef::from_meta(&pod.metadata)).collect()
}
