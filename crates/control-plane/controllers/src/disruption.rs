//! The PodDisruptionBudget status controller.
//!
//! `piecework_reconcile::disruption` computes the status. Writes are conditional on the cached
//! resource version, so they cannot overwrite a concurrently granted eviction.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};
use kube::Client;
use piecework_api::{
    pod::is_ready,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
};
use piecework_batch_api::items::COMPLETION_INDEX_ANNOTATION;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    owner::object_reference,
    patch::{is_conflict, is_not_found},
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_reconcile::{disruption, label_selector};

use crate::{
    Tasks,
    informers::{BY_NAMESPACE, Informers},
    limits,
    worker::{CONFLICT_RETRY, Requeue, duration_until, run_workers},
    workloads::scales::ScaleFinder,
    writes,
};

/// The Event source, as upstream.
const COMPONENT: &str = "controllermanager";
/// Index of Pods by [`format_label`], so that a budget does not unpack unrelated waiting Pods.
const BY_LABEL: &str = "label";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    tasks.requeue_on_clock_jump(&queue);
    informers.pods.informer.add_index(BY_LABEL, |pod: &Pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let labels = pod.metadata.labels.iter().flatten();
        labels.filter_map(|label| format_label(namespace, label)).collect()
    });
    let budgets = &mut informers.disruption_budgets;
    budgets.informer.add_index(BY_NAMESPACE, |budget: &PodDisruptionBudget| {
        budget.metadata.namespace.iter().cloned().collect()
    });
    let handler_queue = queue.clone();
    budgets.informer.add_handler(move |delta: &Delta<PodDisruptionBudget>| {
        handler_queue.add(object_key(&delta.object().metadata))
    });
    let handler_queue = queue.clone();
    let cache = budgets.cache.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        let (old, new) = delta.old_and_new();
        if let (Some(old), Some(new)) = (old, new)
            && relevant_fields(old) == relevant_fields(new)
        {
            return;
        }
        let namespace = delta.object().metadata.namespace.as_deref().unwrap_or_default();
        for budget in cache.by_index(BY_NAMESPACE, namespace) {
            if [old, new].into_iter().flatten().any(|pod| selects(&budget, pod)) {
                handler_queue.add(object_key(&budget.metadata));
            }
        }
    });
    let handler_queue = queue.clone();
    let cache = informers.disruption_budgets.cache.clone();
    let scales = ScaleFinder::new(informers, move |namespace| {
        for budget in cache.by_index(BY_NAMESPACE, namespace) {
            handler_queue.add(object_key(&budget.metadata));
        }
    });
    let controller = Arc::new(DisruptionController {
        scales,
        client: client.clone(),
        recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
        budgets: informers.disruption_budgets.cache.clone(),
        pods: informers.pods.cache.clone(),
        clock: clock.clone(),
    });
    tasks.spawn(async move {
        controller.budgets.synced().await;
        controller.pods.synced().await;
        controller.scales.synced().await;
        let sync = move |key| controller.clone().sync(key);
        run_workers(queue, "disruption", limits::POLICY_WORKERS, sync).await;
    });
}

/// Returns the Pod fields that affect a budget.
fn relevant_fields(pod: &Pod) -> impl PartialEq + '_ {
    (
        &pod.metadata.labels,
        pod.metadata.deletion_timestamp.is_some(),
        &pod.metadata.uid,
        &pod.metadata.owner_references,
        is_ready(pod),
    )
}

/// Returns a label's index value. The labels generated for every Job's Pods are not indexed.
fn format_label(namespace: &str, (key, value): (&String, &String)) -> Option<String> {
    let key = key.as_str();
    let is_generated = JOB_NAME_LABELS.contains(&key)
        || CONTROLLER_UID_LABELS.contains(&key)
        || key == COMPLETION_INDEX_ANNOTATION;
    (!is_generated).then(|| [namespace, "/", key, "=", value].concat())
}

fn list_selected(pods: &Cache<Pod>, budget: &PodDisruptionBudget) -> Vec<Arc<Pod>> {
    let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
    let labels =
        budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    let label = labels.into_iter().flatten().find_map(|label| format_label(namespace, label));
    let candidates = match label {
        Some(label) => pods.by_index(BY_LABEL, &label),
        None => pods.by_index(BY_NAMESPACE, namespace),
    };
    candidates.into_iter().filter(|pod| selects(budget, pod)).collect()
}

fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    label_selector::matches(selector, pod.metadata.labels.as_ref())
}

struct DisruptionController {
    client: Client,
    recorder: Recorder,
    budgets: Cache<PodDisruptionBudget>,
    pods: Cache<Pod>,
    scales: ScaleFinder,
    clock: Arc<dyn Clock>,
}

impl DisruptionController {
    async fn sync(self: Arc<Self>, key: String) -> Result<Requeue, kube::Error> {
        let Some(budget) =
            self.budgets.get(&key).filter(|budget| budget.metadata.deletion_timestamp.is_none())
        else {
            return Ok(Requeue::No);
        };
        let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
        let selected = list_selected(&self.pods, &budget);
        let custom = if budget.spec.as_ref().is_some_and(disruption::needs_scale) {
            self.scales.fetch_custom(&self.client, namespace, &selected).await
        } else {
            BTreeMap::new()
        };
        let now = self.clock.now();
        let plan = disruption::reconcile(
            &budget,
            &selected,
            |owner| {
                let found = self.scales.find(namespace, owner).map(Ok);
                found
                    .or_else(|| custom.get(&owner.uid).cloned())
                    .unwrap_or_else(|| Err(disruption::explain_missing_scale(owner)))
            },
            now,
        );
        if selected.is_empty() {
            self.publish_event(
                &budget,
                EventType::Normal,
                "NoPods",
                "No matching pods found".into(),
            );
        }
        if let Some(problem) = plan.error {
            let message = format!("Failed to calculate the number of expected pods: {problem}");
            self.publish_event(
                &budget,
                EventType::Warning,
                "CalculateExpectedPodCountFailed",
                message,
            );
        }
        if let Some(message) = plan.unmanaged_warning {
            self.publish_event(&budget, EventType::Warning, "UnmanagedPods", message);
        }
        if let Some(status) = plan.status {
            let api: Api<PodDisruptionBudget> = Api::namespaced(self.client.clone(), namespace);
            let mut updated = (*budget).clone();
            updated.status = Some(status);
            match api
                .replace_status(
                    budget.metadata.name.as_deref().unwrap_or_default(),
                    &writes::post_params(),
                    &updated,
                )
                .await
            {
                Ok(_) => {}
                // The conflicting change triggers another sync.
                Err(error) if is_conflict(&error) || is_not_found(&error) => {
                    return Ok(Requeue::No);
                }
                Err(error) => return Err(error),
            }
        }
        // Custom workloads are not watched.
        let reread = (!custom.is_empty()).then_some(limits::CUSTOM_SCALE_PERIOD);
        let expiry = plan.requeue_at.map(|deadline| duration_until(deadline, now));
        Ok(expiry.into_iter().chain(reread).min().map_or(Requeue::No, Requeue::After))
    }

    fn publish_event(
        &self,
        budget: &PodDisruptionBudget,
        event_type: EventType,
        reason: &str,
        message: String,
    ) {
        self.recorder.publish(EventNote {
            object: object_reference(budget),
            event_type,
            reason: reason.into(),
            message,
        });
    }
}
