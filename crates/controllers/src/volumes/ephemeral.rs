//! Makes the claims of `ephemeral` volumes; the garbage collector takes them away with their Pods.
//!
//! In: Pods and claims. Out: claims, and an Event where one cannot be had. Never: a change of a claim that is there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Client;
use piecework_api::volume_binding::not_made_for;
use piecework_client::Api;
use piecework_client::{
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
    worker::{Again, CATCH_UP, work},
    writes::{self, namespace_terminating, said},
};

/// Index of Pods by `namespace/claim` of the claims that there should be for them.
const BY_OWN_CLAIM: &str = "own claim";
/// Name in Events, as upstream's.
const COMPONENT: &str = "ephemeral_volume";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    let own_claims = |pod: &Pod| -> Vec<String> { ephemeral::claims(pod).iter().map(|claim| object_key(&claim.metadata)).collect() };
    informers.pods.informer.add_index(BY_OWN_CLAIM, own_claims);
    let added = queue.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        if delta.sides().1.is_some_and(|pod| !own_claims(pod).is_empty()) {
            added.add(object_key(&delta.object().metadata));
        }
    });
    // Also the claim of an earlier Pod of that name makes way so.
    let (added, pods) = (queue.clone(), informers.pods.cache.clone());
    informers.claims.informer.add_handler(move |delta: &Delta<PersistentVolumeClaim>| {
        if let Delta::Deleted(claim) = delta {
            pods.by_index(BY_OWN_CLAIM, &object_key(&claim.metadata)).iter().for_each(|pod| added.add(object_key(&pod.metadata)));
        }
    });
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let shell = Shell { client: client.clone(), recorder, pods: informers.pods.cache.clone(), claims: informers.claims.cache.clone() };
    tasks.spawn(async move {
        shell.pods.synced().await;
        shell.claims.synced().await;
        work(queue, "ephemeral volumes", |key| shell.sync(key)).await;
    });
}

struct Shell {
    client: Client,
    recorder: Recorder,
    pods: Cache<Pod>,
    claims: Cache<PersistentVolumeClaim>,
}

impl Shell {
    async fn sync(&self, key: String) -> Result<Again, kube::Error> {
        let Some(pod) = self.pods.get(&key) else { return Ok(Again::No) };
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default());
        for claim in ephemeral::claims(&pod) {
            if let Some(present) = self.claims.get(&object_key(&claim.metadata)) {
                not_made_for(&present, &pod).into_iter().for_each(|why| self.warn(&pod, why));
                continue;
            }
            match api.create(&writes::parameters(), &claim).await {
                Err(error) if !is_already_exists(&error) && !namespace_terminating(&error) => {
                    self.warn(&pod, format!("create PVC {}: {}", claim.metadata.name.unwrap_or_default(), said(&error)));
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(Again::No)
    }

    fn warn(&self, pod: &Pod, why: String) {
        let (object, message) = (object_reference(pod), format!("ephemeral volume: {why}"));
        self.recorder.publish(EventNote { object, event_type: EventType::Warning, reason: "FailedBinding".to_owned(), message });
    }
}
