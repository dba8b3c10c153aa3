//! Which Pods belong to a Job: kept, adopted, released (spec/jobs.md 4.4).
//!
//! In: the Job and candidate Pods. Out: the Job's Pods as they will be after adoption, and what to patch. Never: takes a Pod that another
//! controller owns.

use super::{
    memory::Known,
    pod_summary::{self, Member},
};
use crate::{
    label_selector,
    ownership::{self, ObjectRef},
};
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Claim<'a> {
    /// The Job's Pods, as they came.
    pub mine: Vec<Member<'a>>,
    pub adopt: Vec<ObjectRef>,
    pub release: Vec<ObjectRef>,
    /// Pods that only lose the finalizer: their Job is on its way out and takes them along, but does not count them any more.
    pub free: Vec<ObjectRef>,
}

/// The reference every Pod of the Job carries.
pub fn owner_reference(job: &Job) -> OwnerReference {
    ownership::controlled_by(job)
}

pub fn claim<'a>(job: &Job, spec: &JobSpec, pods: &'a [Arc<Pod>], known: &Known) -> Claim<'a> {
    let job_uid = ownership::uid(&job.metadata);
    let deleting = job.metadata.deletion_timestamp.is_some();
    let mut mine = Vec::with_capacity(pods.len());
    let (mut adopted, mut released, mut freed) = (Vec::new(), Vec::new(), Vec::new());
    for pod in pods.iter().map(Arc::as_ref).filter(|pod| pod.metadata.namespace == job.metadata.namespace) {
        let selected = || label_selector::matches(spec.selector.as_ref(), pod.metadata.labels.as_ref());
        match ownership::controller(&pod.metadata) {
            Some(owner) if owner.uid != job_uid => {}
            Some(_) if selected() => mine.push(Member::of(pod, false, spec, known)),
            Some(_) if !deleting => released.push(pod),
            // Nobody else would: the Job waits for the Pod, and the Pod for its finalizer.
            Some(_) if Member::of(pod, false, spec, known).tracked() => freed.push(pod),
            None if !deleting && !super::pods::deleting(pod) && selected() => {
                adopted.push(pod);
                mine.push(Member::of(pod, true, spec, known));
            }
            _ => {}
        }
    }
    Claim { mine, adopt: references(adopted), release: references(released), free: references(freed) }
}

fn references(mut pods: Vec<&Pod>) -> Vec<ObjectRef> {
    pods.sort_unstable_by_key(|pod| pod_summary::order(pod));
    pods.into_iter().map(|pod| ObjectRef::of(&pod.metadata)).collect()
}
