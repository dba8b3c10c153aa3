//! Applies the plans of `piecework_reconcile::deployment`.

use std::{cmp::Ordering, sync::Arc};

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use kube::{Error, ResourceExt, api::PropagationPolicy};
use piecework_client::{
    informer::{Cache, Delta, object_key},
    metadata_only,
    patch::{is_already_exists, is_transient},
    recorder::EventType,
};
use piecework_reconcile::{
    deployment::{self, CREATE_ERROR, Plan},
    ownership::build_controller_reference,
};

use super::{Context, create_queue, dependents};
use crate::{
    Tasks,
    informers::{BY_NAMESPACE, Informers},
    limits::{WORKLOAD_RECHECK_PERIOD, WORKLOAD_WORKERS},
    worker::{Requeue, run_workers},
    writes::{self, FIELD_MANAGER},
};

pub(super) fn start(informers: &mut Informers, context: Context, tasks: &mut Tasks) {
    let queue = create_queue(tasks);
    let informer = &mut informers.deployments.informer;
    informer.add_index(BY_NAMESPACE, |owner: &Deployment| owner.namespace().into_iter().collect());
    let handler_queue = queue.clone();
    informer.add_handler(move |delta: &Delta<Deployment>| {
        handler_queue.add(object_key(&delta.object().metadata));
    });
    let deployments = informers.deployments.cache.clone();
    dependents::watch(&mut informers.replica_sets, deployments.clone(), queue.clone());
    let sets = informers.replica_sets.cache.clone();
    let controller = Arc::new(DeploymentController { context, deployments, sets });
    tasks.spawn(async move {
        controller.deployments.synced().await;
        controller.sets.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "deployments", WORKLOAD_WORKERS, sync).await;
    });
}

struct DeploymentController {
    context: Context,
    deployments: Cache<Deployment>,
    sets: Cache<ReplicaSet>,
}

impl DeploymentController {
    async fn sync(&self, key: String) -> Result<Requeue, Error> {
        let Some(cached) = self.deployments.get(&key) else { return Ok(Requeue::No) };
        let sets = dependents::list_cached(&self.sets, &cached.metadata);
        let now = self.context.clock.now();
        let plan = deployment::reconcile(&cached, &sets, now);
        if plan.is_empty() {
            return Ok(Requeue::deadline(plan.requeue_at, now));
        }
        let current =
            dependents::refresh(&self.context, &*cached, &cached.spec.selector, sets).await?;
        if let Some((owner, sets)) = current {
            let plan = deployment::reconcile(&owner, &sets, self.context.clock.now());
            self.apply(&owner, &plan).await?;
        }
        Ok(Requeue::After(WORKLOAD_RECHECK_PERIOD))
    }

    async fn apply(&self, owner: &Deployment, plan: &Plan) -> Result<(), Error> {
        let sets = self.context.api::<ReplicaSet>(owner);
        let reference = build_controller_reference(owner);
        dependents::update_ownership(&sets, &reference, &plan.adopt, &plan.release).await?;
        if let Some(set) = &plan.create {
            match metadata_only::create(&sets, FIELD_MANAGER, set).await {
                Ok(_) => self.publish_scaling(owner, set, 0),
                Err(error) if is_already_exists(&error) => {
                    return self.resolve_collision(owner, set).await;
                }
                Err(error) if writes::is_namespace_terminating(&error) => return Ok(()),
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) => {
                    self.report_rejection(owner, set, &error).await?;
                    return Err(error);
                }
            }
        }
        for update in &plan.update {
            sets.replace(&update.set.name_any(), &writes::post_params(), &update.set).await?;
            self.publish_scaling(owner, &update.set, update.previous_replicas);
        }
        for set in &plan.delete {
            writes::delete_if_unchanged(&sets, set, PropagationPolicy::Background).await?;
        }
        match &plan.status {
            Some(updated) => self.write_status(updated).await,
            None => Ok(()),
        }
    }

    /// Changes the hash if an unrelated ReplicaSet has the name of `set`.
    async fn resolve_collision(&self, owner: &Deployment, set: &ReplicaSet) -> Result<(), Error> {
        let existing = self.context.api::<ReplicaSet>(owner).get(&set.name_any()).await?;
        if deployment::is_current(owner, &existing) {
            return Ok(());
        }
        let mut updated = owner.clone();
        let collisions = updated.status.get_or_insert_default().collision_count.get_or_insert(0);
        *collisions = collisions.saturating_add(1);
        self.write_status(&updated).await
    }

    async fn report_rejection(
        &self,
        owner: &Deployment,
        set: &ReplicaSet,
        error: &Error,
    ) -> Result<(), Error> {
        let cause = writes::format_error_message(error);
        let message = format!("Failed to create new replica set {:?}: {cause}", set.name_any());
        self.context.publish(owner, EventType::Warning, CREATE_ERROR, message.clone());
        let mut updated = owner.clone();
        let status = updated.status.get_or_insert_default();
        deployment::record_create_error(status, message, self.context.clock.now());
        self.write_status(&updated).await
    }

    async fn write_status(&self, updated: &Deployment) -> Result<(), Error> {
        let api = self.context.api(updated);
        metadata_only::replace_status(&api, FIELD_MANAGER, updated).await.map(drop)
    }

    fn publish_scaling(&self, owner: &Deployment, set: &ReplicaSet, from: i32) {
        let to = set.spec.replicas.unwrap_or(1);
        let direction = match to.cmp(&from) {
            Ordering::Greater => "up",
            Ordering::Less => "down",
            Ordering::Equal => return,
        };
        let name = set.name_any();
        let message = format!("Scaled {direction} replica set {name} from {from} to {to}");
        self.context.publish(owner, EventType::Normal, "ScalingReplicaSet", message);
    }
}
