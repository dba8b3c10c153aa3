//! Applies the plans of `piecework_reconcile::replica_set` to ReplicaSets and
//! ReplicationControllers.

use std::sync::Arc;

use k8s_openapi::api::{apps::v1::ReplicaSet, core::v1::Pod};
use kube::{Error, api::PropagationPolicy};
use piecework_client::{
    informer::{Cache, Delta, object_key},
    metadata_only,
    recorder::EventType,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    ownership::{ObjectRef, build_controller_reference},
    replica_set::{self, Plan, ReplicaOwner},
    workload,
};

use super::{Context, Namespaced, create_queue, dependents};
use crate::{
    Tasks,
    informers::{BY_NAMESPACE, Informers, Watched},
    limits::{WORKLOAD_RECHECK_PERIOD, WORKLOAD_WORKERS},
    worker::{Requeue, run_workers},
    writes::{self, FIELD_MANAGER},
};

/// Index of owners with the `ReplicaFailure` condition, by namespace.
const FAILING: &str = "failing";

/// Starts the controller for the kind whose informer `select` returns.
pub(super) fn start<K: Namespaced + ReplicaOwner>(
    informers: &mut Informers,
    select: fn(&mut Informers) -> &mut Watched<K>,
    context: Context,
    tasks: &mut Tasks,
) {
    let queue = create_queue(tasks);
    let Watched { informer, cache, .. } = select(informers);
    let owners = cache.clone();
    informer.add_index(BY_NAMESPACE, |owner: &K| owner.meta().namespace.iter().cloned().collect());
    informer.add_index(FAILING, |owner: &K| {
        owner.meta().namespace.iter().filter(|_| is_failing(owner)).cloned().collect()
    });
    let handler_queue = queue.clone();
    informer.add_handler(move |delta: &Delta<K>| match delta {
        // Each retry may write a different message, which must not cut its backoff short.
        Delta::Updated { old, new }
            if K::meta(old).generation == K::meta(new).generation
                && is_failing::<K>(old)
                && is_failing::<K>(new) => {}
        _ => handler_queue.add(object_key(K::meta(delta.object()))),
    });
    dependents::watch(&mut informers.pods, owners.clone(), queue.clone());
    retry_failures_on_change(&mut informers.service_accounts, owners.clone(), queue.clone());
    retry_failures_on_change(&mut informers.quotas, owners.clone(), queue.clone());
    let pods = informers.pods.cache.clone();
    let controller = Arc::new(ReplicaController { context, owners, pods });
    tasks.spawn(async move {
        controller.owners.synced().await;
        controller.pods.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, K::URL_PATH_SEGMENT, WORKLOAD_WORKERS, sync).await;
    });
}

fn is_failing<K: ReplicaOwner>(owner: &K) -> bool {
    replica_set::find_failure(&owner.to_replica_set()).is_some()
}

/// Retries rejected creations at once when an object that admission reads has changed.
fn retry_failures_on_change<K: Namespaced, D: Namespaced>(
    dependency: &mut Watched<D>,
    owners: Cache<K>,
    queue: Workqueue<String>,
) {
    dependency.informer.add_handler(move |delta: &Delta<D>| {
        let namespace = D::meta(delta.object()).namespace.as_deref().unwrap_or_default();
        for owner in owners.by_index(FAILING, namespace) {
            queue.add(object_key(K::meta(&owner)));
        }
    });
}

struct ReplicaController<K> {
    context: Context,
    owners: Cache<K>,
    pods: Cache<Pod>,
}

impl<K: Namespaced + ReplicaOwner> ReplicaController<K> {
    async fn sync(&self, key: String) -> Result<Requeue, Error> {
        let Some(cached) = self.owners.get(&key) else { return Ok(Requeue::No) };
        let set = cached.to_replica_set();
        let pods = dependents::list_cached(&self.pods, &set.metadata);
        let now = self.context.clock.now();
        let plan = replica_set::reconcile(&set, &pods, now);
        if !plan.changes_pods() && cached.with_changed_status(plan.status).is_none() {
            return Ok(Requeue::deadline(plan.requeue_at, now));
        }
        let current =
            dependents::refresh(&self.context, &*cached, &set.spec.selector, pods).await?;
        if let Some((owner, pods)) = current {
            let set = owner.to_replica_set();
            let plan = replica_set::reconcile(&set, &pods, self.context.clock.now());
            self.apply(&owner, &set, plan).await?;
        }
        Ok(Requeue::After(WORKLOAD_RECHECK_PERIOD))
    }

    async fn apply(&self, owner: &K, set: &ReplicaSet, mut plan: Plan) -> Result<(), Error> {
        let pods = self.context.api::<Pod>(owner);
        let reference = build_controller_reference(owner);
        dependents::update_ownership(&pods, &reference, &plan.adopt, &plan.release).await?;
        let (reason, verb, outcome) = if plan.create > 0 {
            ("FailedCreate", "creating", self.create_pods(owner, set, plan.create).await)
        } else {
            let requests = plan.delete.iter().map(|pod| self.delete_pod(owner, pod)).collect();
            ("FailedDelete", "deleting", writes::run_all(requests).await)
        };
        if let Err(error) = &outcome {
            if writes::is_namespace_terminating(error) {
                return Ok(());
            }
            let message = writes::format_error_message(error);
            let note = format!("Error {verb}: {message}");
            self.context.publish(owner, EventType::Warning, reason, note);
            let failure =
                replica_set::build_failure(set, reason, message, self.context.clock.now());
            plan.status.conditions.get_or_insert_default().push(failure);
        }
        if let Some(updated) = owner.with_changed_status(plan.status) {
            metadata_only::replace_status(&self.context.api(owner), FIELD_MANAGER, &updated)
                .await?;
        }
        outcome
    }

    /// Creates Pods in batches of doubling size, so that a rejected template costs one request.
    async fn create_pods(&self, owner: &K, set: &ReplicaSet, count: usize) -> Result<(), Error> {
        let Some(template) = &set.spec.template else { return Ok(()) };
        let pod = workload::build_pod(owner, template);
        let mut created = 0;
        while created < count {
            let batch = (created + 1).min(count - created);
            let requests = (0..batch).map(|_| self.create_pod(owner, &pod)).collect();
            writes::run_all(requests).await?;
            created += batch;
        }
        Ok(())
    }

    async fn create_pod(&self, owner: &K, pod: &Pod) -> Result<(), Error> {
        let stored = metadata_only::create(&self.context.api(owner), FIELD_MANAGER, pod).await?;
        let message = format!("Created pod: {}", stored.name.unwrap_or_default());
        self.context.publish(owner, EventType::Normal, "SuccessfulCreate", message);
        Ok(())
    }

    async fn delete_pod(&self, owner: &K, pod: &ObjectRef) -> Result<(), Error> {
        writes::delete(&self.context.api::<Pod>(owner), pod, PropagationPolicy::Background).await?;
        let message = format!("Deleted pod: {}", pod.name);
        self.context.publish(owner, EventType::Normal, "SuccessfulDelete", message);
        Ok(())
    }
}
