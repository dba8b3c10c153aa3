//! Removes the tracking finalizer from Pods that no Job will count (spec/jobs.md 4.12).

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::Client;
use piecework_api::owner::GroupKind;
use piecework_client::{Api, informer::Cache, path::find};
use piecework_reconcile::{
    job::{Settings, orphan},
    ownership::{self, ObjectRef, TRACKING_FINALIZER},
};

use super::adoption;
use crate::{worker::Requeue, writes};

/// Syncs tracked Pods whose Job is missing or finished.
pub struct OrphanController {
    pub client: Client,
    pub jobs: Cache<Job>,
    pub pods: Cache<Pod>,
    pub settings: Settings,
}

impl OrphanController {
    /// Waits until the Job and Pod caches are synced.
    pub async fn wait_for_caches(&self) {
        self.jobs.synced().await;
        self.pods.synced().await;
    }

    /// Removes the Pod's finalizer if the API server confirms that no Job needs it.
    pub async fn sync(&self, key: String) -> Result<Requeue, kube::Error> {
        let Some(pod) = self
            .pods
            .get(&key)
            .filter(|pod| ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER))
        else {
            return Ok(Requeue::No);
        };
        // The Job may have reached the cache after the Pod.
        if super::has_live_job(&self.jobs, &pod) {
            return Ok(Requeue::No);
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let job = match ownership::controller(&pod.metadata) {
            Some(owner) if GroupKind::JOB.matches(owner) => {
                find(&Api::<Job>::namespaced(self.client.clone(), namespace), &owner.name).await?
            }
            _ => None,
        };
        let candidates = adoption::find_candidate_jobs(&self.jobs, &pod);
        if orphan::should_remove_finalizer(
            &pod,
            job.as_ref(),
            candidates.iter().map(AsRef::as_ref),
            &self.settings,
        ) {
            let pods: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
            // A live Pod may be adopted concurrently, and its new Job would need the finalizer.
            let if_unchanged = pod.metadata.deletion_timestamp.is_none();
            writes::remove_finalizer(
                &pods,
                &ObjectRef::from_meta(&pod.metadata),
                TRACKING_FINALIZER,
                if_unchanged,
            )
            .await?;
        }
        Ok(Requeue::No)
    }
}
