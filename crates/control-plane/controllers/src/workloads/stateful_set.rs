//! Applies the plans of `piecework_reconcile::stateful_set`.

use std::{slice, sync::Arc};

use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSet},
    core::v1::{PersistentVolumeClaim, Pod},
};
use kube::{Error, ResourceExt, api::PropagationPolicy::Background};
use piecework_client::{
    informer::{Cache, Delta, object_key},
    metadata_only,
    patch::Patch,
    recorder::EventType,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    ownership::{ObjectRef, build_controller_reference},
    stateful_set::{self, Action, Plan, Snapshot},
};
use serde_json::{Value, json};

use super::{Context, Namespaced, create_queue, dependents};
use crate::{
    Tasks,
    informers::{BY_NAMESPACE, Informers, Watched},
    limits::{WORKLOAD_RECHECK_PERIOD, WORKLOAD_WORKERS},
    worker::{Requeue, run_workers},
    writes::{self, FIELD_MANAGER},
};

/// Index of claims by their key less the last `-SUFFIX`, and of sets by these prefixes of their
/// claims, Pods and revisions.
const BY_PREFIX: &str = "name prefix";
/// Index of sets with fewer Pods than replicas, by namespace.
const INCOMPLETE: &str = "incomplete";

pub(super) fn start(informers: &mut Informers, context: Context, tasks: &mut Tasks) {
    let queue = create_queue(tasks);
    add_indexes(informers);
    let sets = informers.stateful_sets.cache.clone();
    let handler_queue = queue.clone();
    informers.stateful_sets.informer.add_handler(move |delta: &Delta<StatefulSet>| {
        handler_queue.add(object_key(&delta.object().metadata));
    });
    dependents::watch(&mut informers.pods, sets.clone(), queue.clone());
    dependents::watch(&mut informers.controller_revisions, sets.clone(), queue.clone());
    // Claims may have no owner, and the object of another owner may hold a name that a set needs.
    watch(&mut informers.claims, BY_PREFIX, format_prefix, &sets, &queue);
    watch(&mut informers.pods, BY_PREFIX, format_prefix, &sets, &queue);
    watch(&mut informers.controller_revisions, BY_PREFIX, format_prefix, &sets, &queue);
    // Retry rejected creations at once when an object that admission reads has changed.
    watch(&mut informers.service_accounts, INCOMPLETE, ResourceExt::namespace, &sets, &queue);
    watch(&mut informers.quotas, INCOMPLETE, ResourceExt::namespace, &sets, &queue);

    let controller = Arc::new(StatefulSetController {
        context,
        sets,
        pods: informers.pods.cache.clone(),
        claims: informers.claims.cache.clone(),
        revisions: informers.controller_revisions.cache.clone(),
    });
    tasks.spawn(async move {
        controller.sets.synced().await;
        controller.pods.synced().await;
        controller.claims.synced().await;
        controller.revisions.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "statefulsets", WORKLOAD_WORKERS, sync).await;
    });
}

fn add_indexes(informers: &mut Informers) {
    let sets = &mut informers.stateful_sets.informer;
    sets.add_index(BY_NAMESPACE, |set: &StatefulSet| Vec::from_iter(set.namespace()));
    sets.add_index(BY_PREFIX, |set: &StatefulSet| {
        format_claim_prefixes(set).chain([object_key(&set.metadata)]).collect()
    });
    sets.add_index(INCOMPLETE, |set: &StatefulSet| {
        let present = set.status.as_ref().map(|status| status.replicas);
        Vec::from_iter(set.namespace().filter(|_| present < set.spec.replicas))
    });
    let claims = &mut informers.claims.informer;
    claims
        .add_index(BY_PREFIX, |claim: &PersistentVolumeClaim| Vec::from_iter(format_prefix(claim)));
    let revisions = &mut informers.controller_revisions.informer;
    revisions.add_index(BY_NAMESPACE, |revision: &ControllerRevision| {
        Vec::from_iter(revision.namespace())
    });
}

/// When an object changes, queues the sets that have its value in `index`.
fn watch<K: Namespaced>(
    watched: &mut Watched<K>,
    index: &'static str,
    compute_value: fn(&K) -> Option<String>,
    sets: &Cache<StatefulSet>,
    queue: &Workqueue<String>,
) {
    let sets = sets.clone();
    let queue = queue.clone();
    watched.informer.add_handler(move |delta: &Delta<K>| {
        if !sets.is_empty()
            && let Some(value) = compute_value(delta.object())
        {
            sets.by_index(index, &value)
                .iter()
                .for_each(|set| queue.add(object_key(&set.metadata)));
        }
    });
}

fn format_prefix<K: Namespaced>(object: &K) -> Option<String> {
    let (prefix, _) = object.meta().name.as_ref()?.rsplit_once('-')?;
    Some(format!("{}/{prefix}", object.meta().namespace.as_ref()?))
}

fn format_claim_prefixes(set: &StatefulSet) -> impl Iterator<Item = String> {
    let namespace = set.namespace().unwrap_or_default();
    stateful_set::format_claim_prefixes(set).map(move |(_, prefix)| format!("{namespace}/{prefix}"))
}

struct StatefulSetController {
    context: Context,
    sets: Cache<StatefulSet>,
    pods: Cache<Pod>,
    claims: Cache<PersistentVolumeClaim>,
    revisions: Cache<ControllerRevision>,
}

impl StatefulSetController {
    async fn sync(&self, key: String) -> Result<Requeue, Error> {
        let Some(set) = self.sets.get(&key) else { return Ok(Requeue::No) };
        let cached = self.read_caches(&set);
        let now = self.context.clock.now();
        let plan = stateful_set::reconcile(&set, &cached, now);
        if plan.actions.is_empty() && plan.status.is_none() {
            if let Some(message) = plan.warning {
                let set: &StatefulSet = &set;
                self.context.publish(set, EventType::Warning, "BlockedByUnreadyPod", message);
            }
            return Ok(Requeue::deadline(plan.requeue_at, now));
        }
        if let Some((set, snapshot)) = self.refresh(&set, cached).await? {
            let plan = stateful_set::reconcile(&set, &snapshot, self.context.clock.now());
            self.apply(set, plan).await?;
        }
        Ok(Requeue::After(WORKLOAD_RECHECK_PERIOD))
    }

    fn read_caches(&self, set: &StatefulSet) -> Snapshot {
        Snapshot {
            pods: dependents::list_cached(&self.pods, &set.metadata),
            claims: format_claim_prefixes(set)
                .flat_map(|prefix| self.claims.by_index(BY_PREFIX, &prefix))
                .collect(),
            revisions: self.revisions.by_index(BY_NAMESPACE, &set.namespace().unwrap_or_default()),
        }
    }

    /// Reads the set and its objects from the API. Returns `None` if its spec has changed.
    async fn refresh(
        &self,
        set: &StatefulSet,
        cached: Snapshot,
    ) -> Result<Option<(StatefulSet, Snapshot)>, Error> {
        let context = &self.context;
        let selector = &set.spec.selector;
        let pods = dependents::refresh(context, set, selector, cached.pods).await?;
        let claims = dependents::refresh(context, set, selector, cached.claims).await?;
        let revisions = dependents::refresh(context, set, selector, cached.revisions).await?;
        let (Some((_, pods)), Some((_, claims)), Some((set, revisions))) =
            (pods, claims, revisions)
        else {
            return Ok(None);
        };
        Ok(Some((set, Snapshot { pods, claims, revisions })))
    }

    async fn apply(&self, mut set: StatefulSet, plan: Plan) -> Result<(), Error> {
        // The status goes first, because it records the revision for Pods below the partition.
        if plan.status.is_some() {
            set.status = plan.status;
            metadata_only::replace_status(&self.context.api(&set), FIELD_MANAGER, &set).await?;
        }
        for action in plan.actions {
            match self.perform(&set, action).await {
                Err(error) if writes::is_namespace_terminating(&error) => break,
                result => result?,
            }
        }
        Ok(())
    }

    async fn perform(&self, set: &StatefulSet, action: Action) -> Result<(), Error> {
        let pods = self.context.api::<Pod>(set);
        let revisions = self.context.api::<ControllerRevision>(set);
        let owner = build_controller_reference(set);
        match &action {
            Action::AdoptRevision(revision) => {
                dependents::update_ownership(&revisions, &owner, slice::from_ref(revision), &[])
                    .await
            }
            Action::ReleaseRevision(revision) => {
                dependents::update_ownership(&revisions, &owner, &[], slice::from_ref(revision))
                    .await
            }
            Action::CreateRevision(revision) => self.create(set, revision.as_ref()).await,
            Action::RenumberRevision(revision, number) => {
                self.patch::<ControllerRevision>(set, revision, json!({"revision": number})).await
            }
            Action::DeleteRevision(revision) => {
                writes::delete_if_unchanged(&revisions, revision, Background).await.map(drop)
            }
            Action::CreateClaim(claim) => self.create(set, claim.as_ref()).await,
            Action::SetClaimOwners(claim, owners) => {
                let patch = json!({"metadata": {"ownerReferences": owners}});
                self.patch::<PersistentVolumeClaim>(set, claim, patch).await
            }
            Action::AdoptPod(pod) => {
                dependents::update_ownership(&pods, &owner, slice::from_ref(pod), &[]).await
            }
            Action::ReleasePod(pod) => {
                dependents::update_ownership(&pods, &owner, &[], slice::from_ref(pod)).await
            }
            Action::CreatePod(pod) => self.create(set, pod.as_ref()).await,
            Action::LabelPod(pod, labels) => {
                self.patch::<Pod>(set, pod, json!({"metadata": {"labels": labels}})).await
            }
            Action::DeletePod(pod) => {
                let result = writes::delete(&pods, pod, Background).await.map(drop);
                self.report(set, "Delete", &format!("Pod {}", pod.name), result.as_ref().err());
                result
            }
        }
    }

    async fn create<K: Namespaced>(&self, set: &StatefulSet, object: &K) -> Result<(), Error> {
        let result = metadata_only::create(&self.context.api(set), FIELD_MANAGER, object).await;
        let description = format!("{} {}", K::kind(&()), object.name_any());
        self.report(set, "Create", &description, result.as_ref().err());
        result.map(drop)
    }

    /// Applies a merge patch, unless the object has changed since it was read.
    async fn patch<K: Namespaced>(
        &self,
        set: &StatefulSet,
        object: &ObjectRef,
        mut patch: Value,
    ) -> Result<(), Error> {
        patch["metadata"]["uid"] = json!(object.uid);
        patch["metadata"]["resourceVersion"] = json!(object.resource_version);
        let api = self.context.api::<K>(set);
        metadata_only::patch(&api, &object.name, FIELD_MANAGER, &Patch::Merge(patch))
            .await
            .map(drop)
    }

    /// Publishes an Event with a reason such as `SuccessfulCreate` or `FailedDelete`.
    fn report(&self, set: &StatefulSet, verb: &str, object: &str, error: Option<&Error>) {
        let (event_type, outcome, message) = match error.map(writes::format_error_message) {
            None => (EventType::Normal, "Successful", format!("{verb}d {object}")),
            Some(cause) => {
                (EventType::Warning, "Failed", format!("{verb} {object} failed: {cause}"))
            }
        };
        self.context.publish(set, event_type, &format!("{outcome}{verb}"), message);
    }
}
