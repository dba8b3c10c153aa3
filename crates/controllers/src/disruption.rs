//! Keeps the status of PodDisruptionBudgets.
//!
//! In: changes of budgets and of Pods. Out: writes of `status`, Events. Never: decides (that is `reconcile::disruption`); overwrites an
//! eviction that the API server granted meanwhile: the write carries the version that the decision saw.

use crate::{
    Tasks,
    informers::{BY_NAMESPACE, Informers},
    worker::{Again, CATCH_UP, work},
    writes,
};
use k8s_openapi::api::{core::v1::Pod, policy::v1::PodDisruptionBudget};
use kube::Client;
use piecework_api::pod::is_ready;
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    owner::object_reference,
    patch::{is_conflict, is_not_found},
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_reconcile::{disruption, label_selector};
use std::sync::Arc;

/// Name in Events, as upstream's.
const COMPONENT: &str = "controllermanager";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    tasks.follow_clock(&queue);
    let budgets = &mut informers.disruption_budgets;
    budgets.informer.add_index(BY_NAMESPACE, |budget: &PodDisruptionBudget| budget.metadata.namespace.iter().cloned().collect());
    let added = queue.clone();
    budgets.informer.add_handler(move |delta: &Delta<PodDisruptionBudget>| added.add(object_key(&delta.object().metadata)));
    let (added, cache) = (queue.clone(), budgets.cache.clone());
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        let (old, new) = delta.sides();
        if let (Some(old), Some(new)) = (old, new)
            && decisive(old) == decisive(new)
        {
            return;
        }
        let namespace = delta.object().metadata.namespace.as_deref().unwrap_or_default();
        for budget in cache.by_index(BY_NAMESPACE, namespace) {
            if [old, new].into_iter().flatten().any(|pod| selects(&budget, pod)) {
                added.add(object_key(&budget.metadata));
            }
        }
    });
    let shell = Arc::new(Shell {
        client: client.clone(),
        recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
        budgets: informers.disruption_budgets.cache.clone(),
        pods: informers.pods.cache.clone(),
        clock: clock.clone(),
    });
    tasks.spawn(async move {
        shell.budgets.synced().await;
        shell.pods.synced().await;
        work(queue, "disruption", |key| shell.sync(key)).await;
    });
}

/// What of a Pod a budget depends on.
fn decisive(pod: &Pod) -> impl PartialEq + '_ {
    (&pod.metadata.labels, pod.metadata.deletion_timestamp.is_some(), &pod.metadata.uid, is_ready(pod))
}

fn selects(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    label_selector::matches(selector, pod.metadata.labels.as_ref())
}

struct Shell {
    client: Client,
    recorder: Recorder,
    budgets: Cache<PodDisruptionBudget>,
    pods: Cache<Pod>,
    clock: Arc<dyn Clock>,
}

impl Shell {
    async fn sync(&self, key: String) -> Result<Again, kube::Error> {
        let Some(budget) = self.budgets.get(&key).filter(|budget| budget.metadata.deletion_timestamp.is_none()) else {
            return Ok(Again::No);
        };
        let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
        let selected: Vec<Arc<Pod>> = self.pods.by_index(BY_NAMESPACE, namespace).into_iter().filter(|pod| selects(&budget, pod)).collect();
        let now = self.clock.now();
        let plan = disruption::reconcile(&budget, &selected, now);
        if selected.is_empty() {
            self.tell(&budget, EventType::Normal, "NoPods", "No matching pods found".into());
        }
        if let Some(problem) = plan.problem {
            let message = format!("Failed to calculate the number of expected pods: {problem}");
            self.tell(&budget, EventType::Warning, "CalculateExpectedPodCountFailed", message);
        }
        if let Some(message) = plan.unmanaged {
            self.tell(&budget, EventType::Warning, "UnmanagedPods", message);
        }
        if let Some(status) = plan.status {
            let api: Api<PodDisruptionBudget> = Api::namespaced(self.client.clone(), namespace);
            let mut wanted = (*budget).clone();
            wanted.status = Some(status);
            match api.replace_status(budget.metadata.name.as_deref().unwrap_or_default(), &writes::parameters(), &wanted).await {
                Ok(_) => {}
                // Another picture will come.
                Err(error) if is_conflict(&error) || is_not_found(&error) => return Ok(Again::No),
                Err(error) => return Err(error),
            }
        }
        Ok(Again::at(plan.look_again, now))
    }

    fn tell(&self, budget: &PodDisruptionBudget, event_type: EventType, reason: &str, message: String) {
        self.recorder.publish(EventNote { object: object_reference(budget), event_type, reason: reason.into(), message });
    }
}
