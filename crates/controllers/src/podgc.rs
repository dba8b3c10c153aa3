//! The Pod garbage collector's shell (spec/jobs.md 9.8): looks every 20 s, and sooner after many new Pods.
//!
//! In: the Pod and Node caches, the clock. Out: Pods failed and force-deleted; stale marks to leave taken back. Never: takes a node for
//! gone without asking the API server.

use crate::{
    Tasks,
    informers::Informers,
    limits,
    writes::{self, FIELD_MANAGER},
};
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Client;
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    patch::{Patch, is_not_found, patch_status},
    path::find,
};
use piecework_reconcile::{
    ownership::ObjectRef,
    podgc::{self, Cause, INTERVAL, NODE_GONE_MESSAGE, Removal, TERMINATED_THRESHOLD},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    let shell =
        Shell { client: client.clone(), clock: clock.clone(), pods: informers.pods.cache.clone(), nodes: informers.nodes.cache.clone() };
    let many_new = Arc::new(Notify::new());
    let (wake, mut new) = (many_new.clone(), 0);
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        new += usize::from(matches!(delta, Delta::Added(_)));
        if new == limits::POD_GC_NEW_PODS {
            new = 0;
            wake.notify_one();
        }
    });
    tasks.spawn(async move {
        shell.pods.synced().await;
        shell.nodes.synced().await;
        let mut missing = BTreeMap::new();
        let mut ticks = tokio::time::interval(Duration::try_from(INTERVAL).unwrap_or(Duration::from_secs(20)));
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                () = many_new.notified() => {}
            }
            missing = shell.look(missing).await;
        }
    });
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
}

impl Shell {
    async fn look(&self, missing: BTreeMap<String, jiff::Timestamp>) -> BTreeMap<String, jiff::Timestamp> {
        let now = self.clock.now();
        let pods = self.pods.list();
        let known = self.nodes.list();
        let nodes: BTreeSet<String> = known.iter().map(|node| object_key(&node.metadata)).collect();
        let out_of_service = podgc::out_of_service(known.iter().map(AsRef::as_ref));
        let missing = podgc::missing(&pods, &nodes, &missing, now);
        let removals = podgc::collect(&pods, &nodes, &out_of_service, &missing, TERMINATED_THRESHOLD, now);
        // A large Job can end more Pods between two looks than could be deleted one after the other.
        let removed = stream::iter(&removals).for_each_concurrent(limits::POD_GC_REQUESTS, |removal| async {
            if let Err(error) = self.remove(removal, &pods, now).await {
                crate::worker::complain("Pod to collect", &removal.pod.name, &error);
            }
        });
        removed.await;
        for pod in pods.iter().filter(|pod| podgc::is_spared(pod, now)) {
            if let Err(error) = self.unmark(pod, now).await {
                tracing::debug!(pod = pod.metadata.name, %error, "a Pod stays marked to leave; the next look tries again");
            }
        }
        missing
    }

    async fn remove(&self, removal: &Removal, pods: &[Arc<Pod>], now: jiff::Timestamp) -> Result<(), kube::Error> {
        if removal.cause == Cause::NodeGone && self.node_exists(removal, pods).await? {
            return Ok(());
        }
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &removal.pod.namespace);
        if removal.fail_first {
            let generation = shown(removal, pods).and_then(|pod| pod.metadata.generation);
            let document = json!({"metadata": {"uid": removal.pod.uid}, "status": failure(removal.cause, generation, now)});
            match patch_status::<Pod>(&api, &removal.pod.name, FIELD_MANAGER, &Patch::Strategic(document)).await {
                Err(error) if is_not_found(&error) => return Ok(()),
                outcome => drop(outcome?),
            }
        }
        writes::delete_at_once(&api, &removal.pod).await.map(drop)
    }

    /// Only as it was seen: it may be marked anew.
    async fn unmark(&self, pod: &Pod, now: jiff::Timestamp) -> Result<(), kube::Error> {
        let pod = ObjectRef::of(&pod.metadata);
        let mut condition = writes::disruption_target(None, "", "", now);
        condition["status"] = json!("False");
        let document = json!({"metadata": {"resourceVersion": pod.resource_version}, "status": {"conditions": [condition]}});
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace);
        patch_status::<Pod>(&api, &pod.name, FIELD_MANAGER, &Patch::Strategic(document)).await.map(drop)
    }

    async fn node_exists(&self, removal: &Removal, pods: &[Arc<Pod>]) -> Result<bool, kube::Error> {
        let Some(node) = shown(removal, pods).and_then(|pod| pod.spec.as_ref()?.node_name.clone()) else { return Ok(true) };
        Ok(find(&Api::<Node>::all(self.client.clone()), &node).await?.is_some())
    }
}

fn shown<'a>(removal: &Removal, pods: &'a [Arc<Pod>]) -> Option<&'a Pod> {
    pods.iter().find(|pod| pod.metadata.uid.as_deref() == Some(&removal.pod.uid)).map(AsRef::as_ref)
}

/// The status of a Pod that nobody else will end. `generation`: what was looked at.
fn failure(cause: Cause, generation: Option<i64>, now: jiff::Timestamp) -> Value {
    let mut status = json!({"phase": "Failed"});
    if let Some(generation) = generation {
        status["observedGeneration"] = Value::from(generation);
    }
    if cause == Cause::NodeGone {
        status["conditions"] = json!([writes::disruption_target(generation, "DeletionByPodGC", NODE_GONE_MESSAGE, now)]);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_says_which_generation_it_speaks_of() {
        let now = jiff::Timestamp::UNIX_EPOCH;
        let lost = failure(Cause::NodeGone, Some(3), now);
        assert_eq!((&lost["observedGeneration"], &lost["conditions"][0]["observedGeneration"]), (&json!(3), &json!(3)));
        assert_eq!(failure(Cause::Unscheduled, None, now), json!({"phase": "Failed"}));
    }
}
