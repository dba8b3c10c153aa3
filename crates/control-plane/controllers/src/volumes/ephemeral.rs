//! Creates the claims for `ephemeral` volumes.
//!
//! Existing claims are left unchanged, and the garbage collector deletes them with their Pods.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Client;
use piecework_api::volume_binding::check_ownership;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    owner::object_reference,
    patch::is_already_exists,
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_reconcile::volumes::ephemeral;

use crate::{
    Tasks,
    informers::Informers,
    limits,
    worker::{CONFLICT_RETRY, Requeue, run_workers},
    writes::{self, format_error_message, is_namespace_terminating},
};

/// Index of Pods by the `namespace/name` of their ephemeral claims.
const BY_EPHEMERAL_CLAIM: &str = "own claim";
/// The Event source, as upstream.
const COMPONENT: &str = "ephemeral_volume";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    let claim_keys = |pod: &Pod| -> Vec<String> {
        ephemeral::build_claims(pod).iter().map(|claim| object_key(&claim.metadata)).collect()
    };
    informers.pods.informer.add_index(BY_EPHEMERAL_CLAIM, claim_keys);
    let handler_queue = queue.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        if delta.old_and_new().1.is_some_and(|pod| !claim_keys(pod).is_empty()) {
            handler_queue.add(object_key(&delta.object().metadata));
        }
    });
    // This also unblocks a Pod whose claim name was held by an earlier Pod of the same name.
    let handler_queue = queue.clone();
    let pods = informers.pods.cache.clone();
    informers.claims.informer.add_handler(move |delta: &Delta<PersistentVolumeClaim>| {
        if let Delta::Deleted(claim) = delta {
            pods.by_index(BY_EPHEMERAL_CLAIM, &object_key(&claim.metadata))
                .iter()
                .for_each(|pod| handler_queue.add(object_key(&pod.metadata)));
        }
    });
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let controller = Arc::new(EphemeralVolumeController {
        client: client.clone(),
        recorder,
        pods: informers.pods.cache.clone(),
        claims: informers.claims.cache.clone(),
    });
    tasks.spawn(async move {
        controller.pods.synced().await;
        controller.claims.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "ephemeral volumes", limits::EPHEMERAL_VOLUME_WORKERS, sync).await;
    });
}

struct EphemeralVolumeController {
    client: Client,
    recorder: Recorder,
    pods: Cache<Pod>,
    claims: Cache<PersistentVolumeClaim>,
}

impl EphemeralVolumeController {
    async fn sync(&self, key: String) -> Result<Requeue, kube::Error> {
        let Some(pod) = self.pods.get(&key) else { return Ok(Requeue::No) };
        let api: Api<PersistentVolumeClaim> = Api::namespaced(
            self.client.clone(),
            pod.metadata.namespace.as_deref().unwrap_or_default(),
        );
        for claim in ephemeral::build_claims(&pod) {
            if let Some(existing) = self.claims.get(&object_key(&claim.metadata)) {
                check_ownership(&existing, &pod)
                    .into_iter()
                    .for_each(|cause| self.publish_warning(&pod, cause));
                continue;
            }
            match api.create(&writes::post_params(), &claim).await {
                Err(error) if !is_already_exists(&error) && !is_namespace_terminating(&error) => {
                    self.publish_warning(
                        &pod,
                        format!(
                            "create PVC {}: {}",
                            claim.metadata.name.unwrap_or_default(),
                            format_error_message(&error)
                        ),
                    );
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(Requeue::No)
    }

    fn publish_warning(&self, pod: &Pod, cause: String) {
        let object = object_reference(pod);
        let message = format!("ephemeral volume: {cause}");
        self.recorder.publish(EventNote {
            object,
            event_type: EventType::Warning,
            reason: "FailedBinding".to_owned(),
            message,
        });
    }
}
