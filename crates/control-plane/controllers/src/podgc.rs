//! The Pod garbage collector (spec/jobs.md 9.8).
//!
//! Runs every 20 s, or sooner after a burst of new Pods. It fails and force-deletes collectable
//! Pods and clears stale `DisruptionTarget` conditions. A missing node is confirmed with the API
//! server first.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Client;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    patch::{Patch, is_not_found, patch_status},
    path::find,
};
use piecework_reconcile::{
    ownership::ObjectRef,
    podgc::{self, INTERVAL, NODE_GONE_MESSAGE, PodRemoval, RemovalCause, TERMINATED_THRESHOLD},
};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::{
    Tasks,
    informers::Informers,
    limits,
    writes::{self, FIELD_MANAGER},
};

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let controller = PodGcController {
        client: client.clone(),
        clock: clock.clone(),
        pods: informers.pods.cache.clone(),
        nodes: informers.nodes.cache.clone(),
    };
    let burst = Arc::new(Notify::new());
    let wake = burst.clone();
    let mut added = 0;
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        added += usize::from(matches!(delta, Delta::Added(_)));
        if added == limits::POD_GC_NEW_PODS {
            added = 0;
            wake.notify_one();
        }
    });
    tasks.spawn(async move {
        controller.pods.synced().await;
        controller.nodes.synced().await;
        let mut missing = BTreeMap::new();
        let mut ticks =
            tokio::time::interval(Duration::try_from(INTERVAL).unwrap_or(Duration::from_secs(20)));
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                () = burst.notified() => {}
            }
            missing = controller.sync(missing).await;
        }
    });
}

struct PodGcController {
    client: Client,
    clock: Arc<dyn Clock>,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
}

impl PodGcController {
    /// Runs one collection. Takes and returns the time since which each node has been missing.
    async fn sync(
        &self,
        missing: BTreeMap<String, jiff::Timestamp>,
    ) -> BTreeMap<String, jiff::Timestamp> {
        let now = self.clock.now();
        // Pods that only wait for a node are never collected.
        let pods = self.pods.list_except_packable();
        let cached_nodes = self.nodes.list();
        let nodes: BTreeSet<String> =
            cached_nodes.iter().map(|node| object_key(&node.metadata)).collect();
        let out_of_service =
            podgc::find_out_of_service_nodes(cached_nodes.iter().map(AsRef::as_ref));
        let missing = podgc::track_missing_nodes(&pods, &nodes, &missing, now);
        let removals =
            podgc::collect(&pods, &nodes, &out_of_service, &missing, TERMINATED_THRESHOLD, now);
        // Sequential deletion could not keep up with a large Job.
        let removed =
            stream::iter(&removals).for_each_concurrent(limits::POD_GC_REQUESTS, |removal| async {
                if let Err(error) = self.remove(removal, &pods, now).await {
                    crate::worker::log_sync_error("pod-gc", &removal.pod.name, &error);
                }
            });
        removed.await;
        for pod in pods.iter().filter(|pod| podgc::has_stale_disruption(pod, now)) {
            if let Err(error) = self.clear_disruption_target(pod, now).await {
                tracing::debug!(
                    pod = pod.metadata.name,
                    %error,
                    "failed to clear a stale DisruptionTarget condition; will retry"
                );
            }
        }
        missing
    }

    async fn remove(
        &self,
        removal: &PodRemoval,
        pods: &[Arc<Pod>],
        now: jiff::Timestamp,
    ) -> Result<(), kube::Error> {
        if removal.cause == RemovalCause::NodeGone && self.node_exists(removal, pods).await? {
            return Ok(());
        }
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &removal.pod.namespace);
        if removal.fail_first {
            let generation = find_cached(removal, pods).and_then(|pod| pod.metadata.generation);
            let document = json!({
                "metadata": {"uid": removal.pod.uid},
                "status": build_failed_status(removal.cause, generation, now),
            });
            match patch_status::<Pod>(
                &api,
                &removal.pod.name,
                FIELD_MANAGER,
                &Patch::Strategic(document),
            )
            .await
            {
                Err(error) if is_not_found(&error) => return Ok(()),
                outcome => drop(outcome?),
            }
        }
        writes::force_delete(&api, &removal.pod).await.map(drop)
    }

    /// Sets `DisruptionTarget` to `False`. The write is conditional on the cached version, because
    /// the condition may have been set again.
    async fn clear_disruption_target(
        &self,
        pod: &Pod,
        now: jiff::Timestamp,
    ) -> Result<(), kube::Error> {
        let pod = ObjectRef::from_meta(&pod.metadata);
        let mut condition = writes::build_disruption_target(None, "", "", now);
        condition["status"] = json!("False");
        let document = json!({
            "metadata": {"resourceVersion": pod.resource_version},
            "status": {"conditions": [condition]},
        });
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace);
        patch_status::<Pod>(&api, &pod.name, FIELD_MANAGER, &Patch::Strategic(document))
            .await
            .map(drop)
    }

    async fn node_exists(
        &self,
        removal: &PodRemoval,
        pods: &[Arc<Pod>],
    ) -> Result<bool, kube::Error> {
        let Some(node) =
            find_cached(removal, pods).and_then(|pod| pod.spec.as_ref()?.node_name.clone())
        else {
            return Ok(true);
        };
        Ok(find(&Api::<Node>::all(self.client.clone()), &node).await?.is_some())
    }
}

/// Fails and deletes a Pod whose Node is about to be deleted. Fails with a conflict if the cached
/// Pod is out of date, because its agent's last status must stand.
pub(crate) async fn remove_from_lost_node(
    client: &Client,
    pod: &Pod,
    now: jiff::Timestamp,
) -> Result<(), kube::Error> {
    let object = ObjectRef::from_meta(&pod.metadata);
    let api: Api<Pod> = Api::namespaced(client.clone(), &object.namespace);
    let document = Patch::Strategic(json!({
        "metadata": {"resourceVersion": object.resource_version},
        "status": build_failed_status(RemovalCause::NodeGone, pod.metadata.generation, now),
    }));
    patch_status::<Pod>(&api, &object.name, FIELD_MANAGER, &document).await?;
    writes::force_delete(&api, &object).await.map(drop)
}

fn find_cached<'a>(removal: &PodRemoval, pods: &'a [Arc<Pod>]) -> Option<&'a Pod> {
    pods.iter().find(|pod| pod.metadata.uid.as_deref() == Some(&removal.pod.uid)).map(AsRef::as_ref)
}

/// Builds the terminal status for a Pod that no node will finish. `generation` becomes
/// `observedGeneration`.
fn build_failed_status(
    cause: RemovalCause,
    generation: Option<i64>,
    now: jiff::Timestamp,
) -> Value {
    let mut status = json!({"phase": "Failed"});
    if let Some(generation) = generation {
        status["observedGeneration"] = Value::from(generation);
    }
    if cause == RemovalCause::NodeGone {
        status["conditions"] = json!([writes::build_disruption_target(
            generation,
            "DeletionByPodGC",
            NODE_GONE_MESSAGE,
            now
        )]);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_status_sets_observed_generation() {
        let now = jiff::Timestamp::UNIX_EPOCH;
        let status = build_failed_status(RemovalCause::NodeGone, Some(3), now);
        assert_eq!(
            (&status["observedGeneration"], &status["conditions"][0]["observedGeneration"]),
            (&json!(3), &json!(3))
        );
        assert_eq!(
            build_failed_status(RemovalCause::Unscheduled, None, now),
            json!({"phase": "Failed"})
        );
    }
}
