//! Detects Pods that still have the tracking finalizer but will not be counted by any Job
//! (spec/jobs.md 4.12).

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::owner::GroupKind;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;

use super::{conditions, is_managed, state::Settings};
use crate::{
    label_selector,
    ownership::{self, TRACKING_FINALIZER},
};

/// Returns whether the Pod's tracking finalizer should be removed.
///
/// `job` is the Job named by its controller reference, if that exists. `others` are Jobs that might
/// adopt it.
pub fn should_remove_finalizer<'a>(
    pod: &Pod,
    job: Option<&Job>,
    others: impl IntoIterator<Item = &'a Job>,
    settings: &Settings,
) -> bool {
    if !ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) {
        return false;
    }
    match ownership::controller(&pod.metadata) {
        // A member could otherwise block a drain by giving a Job's Pod to another owner.
        Some(owner) if !GroupKind::JOB.matches(owner) => pod
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|all| all.contains_key(ACCOUNT_ANNOTATION)),
        Some(owner) => match job.filter(|job| ownership::uid(&job.metadata) == owner.uid) {
            Some(job) => is_managed(job, settings) && conditions::is_finished(job),
            None => true,
        },
        // Keep the finalizer if a live Job is about to adopt the Pod. Terminating Pods are never
        // adopted.
        None if pod.metadata.deletion_timestamp.is_some() => true,
        None => !others.into_iter().any(|job| {
            let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            job.metadata.namespace == pod.metadata.namespace
                && job.metadata.deletion_timestamp.is_none()
                && !conditions::is_finished(job)
                && label_selector::matches(selector, pod.metadata.labels.as_ref())
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::test_cluster::{self, TestCluster};

    #[test]
    fn removes_finalizer_only_from_orphans() {
        let settings = Settings::default();
        let cluster = TestCluster::with_job(|_| {});
        let job = &cluster.job;
        let mut pod = crate::job::template::build_pod(job).unwrap();
        assert!(!should_remove_finalizer(&pod, Some(job), [job], &settings), "a live Job's Pod");
        assert!(should_remove_finalizer(&pod, None, [], &settings), "the Job is gone");
        let mut successor = job.clone();
        successor.metadata.uid = Some("other".into());
        assert!(
            should_remove_finalizer(&pod, Some(&successor), [&successor], &settings),
            "another Job of the same name"
        );
        let mut finished = job.clone();
        conditions::set(
            finished.status.get_or_insert_default(),
            conditions::COMPLETE,
            "True",
            "r",
            "m",
            cluster.now,
        );
        assert!(
            should_remove_finalizer(&pod, Some(&finished), [&finished], &settings),
            "the Job has finished"
        );
        let mut foreign = finished.clone();
        foreign.spec.as_mut().unwrap().managed_by = Some("example.com/x".into());
        assert!(
            !should_remove_finalizer(&pod, Some(&foreign), [&foreign], &settings),
            "an externally managed Job"
        );
        pod.metadata.owner_references.as_mut().unwrap()[0].kind = "ReplicaSet".into();
        assert!(!should_remove_finalizer(&pod, None, [], &settings), "another kind of controller");
        let account = (ACCOUNT_ANNOTATION.into(), "alice:1001".into());
        pod.metadata.annotations.get_or_insert_default().extend([account]);
        assert!(should_remove_finalizer(&pod, None, [], &settings), "a member's Pod");
        pod.metadata.owner_references = None;
        assert!(!should_remove_finalizer(&pod, None, [job], &settings), "about to be adopted");
        assert!(should_remove_finalizer(&pod, None, [&finished], &settings), "an orphan");
        pod.metadata.deletion_timestamp =
            Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(cluster.now));
        assert!(should_remove_finalizer(&pod, None, [job], &settings), "a terminating orphan");
        pod = test_cluster::adopt_pod(job, &pod);
        pod.metadata.finalizers = None;
        assert!(!should_remove_finalizer(&pod, None, [], &settings), "has no finalizer");
    }
}
