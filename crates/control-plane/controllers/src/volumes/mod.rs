//! The PersistentVolume controller and the provisioner of the `local` class.
//!
//! Applies the steps planned by `piecework_reconcile::volumes`. Local volumes are directories on
//! the host of the current leader.
//!
//! Destructive steps are confirmed with the API server first. A directory is removed only if it is
//! inside the volume root, its claim is deleted and its volume is unchanged. A claim loses its
//! protection only if no Pod uses it.

mod dirty;
pub(crate) mod ephemeral;
mod in_use;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use dirty::{DirtyKey, DirtySet, RelatedObjects, StorageCaches};
use futures::{FutureExt, TryFutureExt};
use k8s_openapi::api::{
    core::v1::{
        Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference,
        PersistentVolume, PersistentVolumeClaim, Pod, VolumeNodeAffinity,
    },
    storage::v1::StorageClass,
};
use kube::{Client, api::PropagationPolicy};
use parking_lot::Mutex;
use piecework_api::pod;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta},
    owner::object_reference,
    patch::{Patch, is_already_exists, is_conflict, is_not_found, patch, patch_status},
    path::find,
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    ownership::ObjectRef,
    volumes::{self, ClaimUsage, PROVISIONER, StorageSnapshot, VOLUME_PROTECTION, VolumeStep},
};
use piecework_scheduler::claims;
use serde_json::{Value, json};

use crate::{
    Tasks,
    informers::Informers,
    limits,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    write_pool::{PlannedWrite, WritePool},
    writes::{self, FIELD_MANAGER},
};

/// Index of non-terminal Pods by [`in_use::build_pod_keys`].
const BY_CLAIM: &str = "claim";
/// Like [`BY_CLAIM`], for all bound Pods. It includes finished Pods and can be large, so only test
/// for existence.
const BY_HELD_CLAIM: &str = "held claim";
/// The Event source, as upstream.
const COMPONENT: &str = "persistentvolume-controller";
/// Mode of a new volume: containers may run as any user.
const VOLUME_MODE: u32 = 0o777;

/// The host that stores volumes of the `local` class.
#[derive(Debug, Clone)]
pub struct HostVolumes {
    /// The volume root, created on demand.
    pub directory: PathBuf,
    /// The host's Node name. Pods that use its volumes are scheduled there.
    pub node: String,
}

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    host: Option<HostVolumes>,
    class_aliases: Vec<String>,
    tasks: &mut Tasks,
) {
    let controller = Arc::new(VolumeController::new(informers, client, clock, host));
    let dirty = controller.dirty.clone();
    informers.claims.informer.add_handler(move |delta: &Delta<PersistentVolumeClaim>| {
        dirty.add(DirtyKey::for_claim(delta))
    });
    let dirty = controller.dirty.clone();
    informers
        .volumes
        .informer
        .add_handler(move |delta: &Delta<PersistentVolume>| dirty.add(DirtyKey::for_volume(delta)));
    let dirty = controller.dirty.clone();
    informers
        .storage_classes
        .informer
        .add_handler(move |_: &Delta<StorageClass>| dirty.add([DirtyKey::Unbound]));
    let dirty = controller.dirty.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| match delta {
        Delta::Updated { old, new } if old.metadata.labels == new.metadata.labels => {}
        _ => dirty.add([DirtyKey::Everything]),
    });
    let dirty = controller.dirty.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        if affects_claim_usage(delta) {
            dirty.add(claims::keys(delta.object()).map(DirtyKey::Claim));
        }
    });
    let eraser = controller.clone();
    tasks.spawn(async move {
        let pool = create_pool(&eraser.erasures, limits::MAX_CONCURRENT_VOLUME_DELETES);
        run_worker(eraser.erasures.queue.clone(), "volumes to erase", |()| eraser.erase_all(&pool))
            .await;
    });
    tasks.spawn(async move {
        controller.wait_for_cache_sync().await;
        // Retry until the classes are created once. A later deletion is deliberate.
        let default_class_queue: Workqueue<()> = Workqueue::new(CONFLICT_RETRY);
        if controller.host.is_some() {
            default_class_queue.add(());
        }
        let pool = create_pool(&controller.dirty, limits::REQUESTS_PER_STAGE);
        tokio::join!(
            run_worker(default_class_queue, "default storage class", |()| controller
                .ensure_classes(&class_aliases)
                .map_ok(|()| Requeue::No)),
            run_worker(controller.dirty.queue.clone(), "volumes", |()| controller.sync(&pool)),
            controller.repeat_events()
        );
    });
}

/// The steps that one worker has in flight.
type StepPool = tokio::sync::Mutex<WritePool<Result<(), StepError>>>;

/// Creates the pool for the worker of `dirty`.
fn create_pool(dirty: &DirtySet, concurrency: usize) -> StepPool {
    let queue = dirty.queue.clone();
    StepPool::new(WritePool::new(concurrency, move || queue.add(())))
}

/// Returns `true` if the change affects how the Pod uses its claims.
fn affects_claim_usage(delta: &Delta<Pod>) -> bool {
    let (old, new) = delta.old_and_new();
    claims::names(delta.object()).next().is_some()
        && old.map(|pod| compute_claim_usage(pod)) != new.map(|pod| compute_claim_usage(pod))
}

fn compute_claim_usage(pod: &Pod) -> ClaimUsage {
    let node = pod::node(pod).map(str::to_owned);
    let has_scheduled_pod = node.is_some();
    if pod::has_terminated(pod) {
        return ClaimUsage { has_scheduled_pod, ..ClaimUsage::default() };
    }
    let is_unschedulable = node.is_none()
        && pod::condition(pod, "PodScheduled").is_some_and(|condition| condition.status == "False");
    ClaimUsage {
        has_scheduled_pod,
        has_active_pod: true,
        node,
        unschedulable_pods: pod
            .metadata
            .name
            .iter()
            .filter(|_| is_unschedulable)
            .cloned()
            .collect(),
    }
}

/// Returns the claim or volume that `step` is for. Only a claim has a namespace.
fn get_target(step: &VolumeStep) -> &ObjectRef {
    match step {
        VolumeStep::PatchVolume { volume, .. }
        | VolumeStep::VolumeStatus { volume, .. }
        | VolumeStep::Erase { volume, .. }
        | VolumeStep::Release { volume, .. } => volume,
        VolumeStep::PatchClaim { claim, .. }
        | VolumeStep::Unprotect { claim, .. }
        | VolumeStep::ClaimStatus { claim, .. }
        | VolumeStep::Provision { claim, .. }
        | VolumeStep::EmitEvent { claim, .. } => claim,
    }
}

/// Returns the keys to mark dirty so that `step` is planned again.
fn collect_dirty_keys(step: &VolumeStep) -> Vec<DirtyKey> {
    let target = get_target(step);
    match step {
        // An unbound claim may have selected this volume.
        VolumeStep::PatchVolume { .. } => {
            vec![DirtyKey::Volume(target.name.clone()), DirtyKey::Unbound]
        }
        _ if target.namespace.is_empty() => vec![DirtyKey::Volume(target.name.clone())],
        _ => vec![DirtyKey::Claim(claim_key(target))],
    }
}

fn claim_key(claim: &ObjectRef) -> String {
    format!("{}/{}", claim.namespace, claim.name)
}

fn build_node_affinity(node: &str) -> VolumeNodeAffinity {
    let requirement = NodeSelectorRequirement {
        key: "kubernetes.io/hostname".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm {
        match_expressions: Some(vec![requirement]),
        ..NodeSelectorTerm::default()
    };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}

/// Removes a volume's directory. A missing directory is not an error.
async fn erase_directory(host: &HostVolumes, path: &Path) -> Result<(), StepError> {
    let remove = {
        let directory = host.directory.clone();
        let path = path.to_owned();
        move || {
            if !is_direct_child(&directory, &path) {
                // The path may belong to a former data directory that no longer exists.
                if !path.try_exists()? {
                    return Ok(());
                }
                return Err(io::Error::other(format!(
                    "cannot remove a directory outside the volume root {}",
                    directory.display()
                )));
            }
            let removed = piecework_fs::remove_tree(&path);
            // Sync before the volume object is deleted, so that a power loss cannot leave an
            // orphaned directory.
            std::fs::File::open(&directory)?.sync_all().and(removed)
        }
    };
    match tokio::task::spawn_blocking(remove)
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)))
    {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(StepError::Directory { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Returns `true` if `path` is directly inside `directory`, even through a symlink left by moving
/// the data directory.
fn is_direct_child(directory: &Path, path: &Path) -> bool {
    let is_directory = |parent: &Path| {
        parent == directory
            || parent.canonicalize().is_ok_and(|parent| {
                directory.canonicalize().is_ok_and(|directory| parent == directory)
            })
    };
    path.file_name().is_some() && path.parent().is_some_and(is_directory)
}

struct VolumeController {
    client: Client,
    recorder: Recorder,
    /// `None` disables local provisioning. Claims and volumes are still bound, protected and
    /// released.
    host: Option<HostVolumes>,
    storage: StorageCaches,
    classes: Cache<StorageClass>,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    /// The last Event of each claim, by "namespace/name".
    last_events: Mutex<BTreeMap<String, String>>,
    dirty: DirtySet,
    /// Volumes to erase. A separate worker keeps slow deletions from delaying binding and
    /// provisioning.
    erasures: DirtySet,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
    #[error("the claim is not in the cache yet")]
    UncachedClaim,
}

impl VolumeController {
    fn new(
        informers: &mut Informers,
        client: &Client,
        clock: &Arc<dyn Clock>,
        host: Option<HostVolumes>,
    ) -> Self {
        let index_keys_if = |pod: &Pod, indexed: bool| {
            if indexed { in_use::build_pod_keys(pod) } else { Vec::new() }
        };
        informers
            .pods
            .informer
            .add_index(BY_CLAIM, move |pod: &Pod| index_keys_if(pod, !pod::has_terminated(pod)));
        informers.pods.informer.add_index(BY_HELD_CLAIM, move |pod: &Pod| {
            index_keys_if(pod, pod::node(pod).is_some())
        });
        VolumeController {
            client: client.clone(),
            recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
            host,
            storage: StorageCaches::new(informers),
            classes: informers.storage_classes.cache.clone(),
            nodes: informers.nodes.cache.clone(),
            pods: informers.pods.cache.clone(),
            last_events: Mutex::default(),
            dirty: DirtySet::new(),
            erasures: DirtySet::new(),
        }
    }

    async fn wait_for_cache_sync(&self) {
        self.pods.synced().await;
        self.storage.claims.synced().await;
        self.storage.volumes.synced().await;
        self.classes.synced().await;
        self.nodes.synced().await;
    }

    async fn sync(self: &Arc<Self>, pool: &StepPool) -> Result<Requeue, StepError> {
        let planned = self.plan(self.dirty.take());
        let mut steps = Vec::new();
        let in_use = in_use::fetch_used_keys(&self.client, &planned).await;
        let may_be_used =
            |claim: &ObjectRef| match (&in_use, self.storage.claims.get(&claim_key(claim))) {
                (Ok(used), Some(claim)) => {
                    in_use::build_claim_keys(&claim).iter().any(|key| used.contains(key))
                }
                (used, _) => used.is_err(),
            };
        for step in planned {
            match step {
                VolumeStep::Erase { .. } => self.erasures.add(collect_dirty_keys(&step)),
                VolumeStep::Unprotect { ref claim, .. } if may_be_used(claim) => {
                    self.dirty.recheck_later(collect_dirty_keys(&step))
                }
                step => steps.push(step),
            }
        }
        self.apply_all(steps, &self.dirty, pool).await?;
        in_use?;
        Ok(Requeue::No)
    }

    /// Periodically repeats claim Events, which expire and are the only record of why a claim is
    /// pending.
    async fn repeat_events(&self) {
        loop {
            tokio::time::sleep(limits::CLAIM_EVENT_PERIOD).await;
            let last_events = std::mem::take(&mut *self.last_events.lock());
            self.dirty.add(last_events.into_keys().map(DirtyKey::Claim));
        }
    }

    async fn erase_all(self: &Arc<Self>, pool: &StepPool) -> Result<Requeue, StepError> {
        let mut steps = self.plan(self.erasures.take());
        steps.retain(|step| matches!(step, VolumeStep::Erase { .. }));
        self.apply_all(steps, &self.erasures, pool).await.map(|()| Requeue::No)
    }

    /// Applies steps concurrently, because each write waits for an fsync. Returns the first error
    /// since the last call.
    async fn apply_all(
        self: &Arc<Self>,
        steps: Vec<VolumeStep>,
        retry_set: &DirtySet,
        pool: &StepPool,
    ) -> Result<(), StepError> {
        let mut pool = pool.lock().await;
        let earlier = pool.take_outcomes();
        let mut batch = Vec::new();
        for step in steps {
            let ObjectRef { uid: key, namespace: lane, .. } = get_target(&step).clone();
            if pool.is_busy(&key) {
                // The end of the earlier step wakes the worker.
                retry_set.defer(collect_dirty_keys(&step));
                continue;
            }
            let controller = self.clone();
            let retry_set = retry_set.clone();
            let requests = async move { controller.apply_or_requeue(step, &retry_set).await };
            batch.push(PlannedWrite { key, lane, is_optional: false, requests: requests.boxed() });
        }
        pool.run(batch).await;
        earlier.into_iter().chain(pool.take_outcomes()).collect()
    }

    fn plan(&self, dirty: BTreeSet<DirtyKey>) -> Vec<VolumeStep> {
        for dirty_key in &dirty {
            if let DirtyKey::Claim(key) = dirty_key
                && self.storage.claims.get(key).is_none()
            {
                self.last_events.lock().remove(key);
            }
        }
        let (RelatedObjects { claims, volumes }, classes, nodes) =
            (self.storage.collect_related(dirty), self.classes.list(), self.nodes.list());
        let mut usage = BTreeMap::new();
        for claim in &claims {
            let claim_ref = ObjectRef::from_meta(&claim.metadata);
            let keys = in_use::build_claim_keys(claim);
            let mut total = ClaimUsage {
                has_scheduled_pod: keys
                    .iter()
                    .any(|key| self.pods.any_by_index(BY_HELD_CLAIM, key)),
                ..ClaimUsage::default()
            };
            // The rest matters only for choosing a volume, and a whole backlog may share the claim.
            let is_unbound = piecework_api::volume_binding::volume_name(claim).is_none();
            let keys = keys.iter().filter(|_| is_unbound);
            for pod in keys.flat_map(|key| self.pods.by_index(BY_CLAIM, key)) {
                let pod_usage = compute_claim_usage(&pod);
                total.has_scheduled_pod |= pod_usage.has_scheduled_pod;
                total.has_active_pod |= pod_usage.has_active_pod;
                total.node = total.node.or(pod_usage.node);
                total.unschedulable_pods.extend(pod_usage.unschedulable_pods);
            }
            usage.insert((claim_ref.namespace, claim_ref.name), total);
        }
        let host = self.host.as_ref().map(|host| host.node.as_str());
        volumes::reconcile(&StorageSnapshot {
            claims: &claims,
            volumes: &volumes,
            classes: &classes,
            nodes: &nodes,
            host,
            usage: &usage,
        })
    }

    /// Applies a step, adding its keys to `retry_set` if it fails.
    async fn apply_or_requeue(
        &self,
        step: VolumeStep,
        retry_set: &DirtySet,
    ) -> Result<(), StepError> {
        let dirty_keys = collect_dirty_keys(&step);
        match self.apply(step).await {
            // The cache is stale, and its update triggers another sync.
            Err(StepError::Request(error))
                if is_conflict(&error) || is_not_found(&error) || is_already_exists(&error) =>
            {
                Ok(())
            }
            Err(StepError::UncachedClaim) => {
                retry_set.recheck_later(dirty_keys);
                Ok(())
            }
            Err(error) => {
                retry_set.defer(dirty_keys);
                Err(error)
            }
            Ok(()) => Ok(()),
        }
    }

    async fn apply(&self, step: VolumeStep) -> Result<(), StepError> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let claims = |claim_ref: &ObjectRef| -> Api<PersistentVolumeClaim> {
            Api::namespaced(self.client.clone(), &claim_ref.namespace)
        };
        match step {
            VolumeStep::PatchVolume { volume, patch: document } => {
                patch(&volumes, &volume.name, FIELD_MANAGER, &Patch::Merge(document)).await?;
            }
            VolumeStep::PatchClaim { claim, patch: document }
            | VolumeStep::Unprotect { claim, patch: document } => {
                patch(&claims(&claim), &claim.name, FIELD_MANAGER, &Patch::Merge(document)).await?;
            }
            VolumeStep::VolumeStatus { volume, status } => {
                self.patch_volume_status(&volume, status).await?
            }
            VolumeStep::ClaimStatus { claim, status } => {
                let lost = status["phase"] == "Lost";
                let document = json!({
                    "metadata": {"resourceVersion": claim.resource_version},
                    "status": status,
                });
                patch_status(&claims(&claim), &claim.name, FIELD_MANAGER, &Patch::Merge(document))
                    .await?;
                if lost {
                    self.publish_event(
                        &claim,
                        true,
                        "ClaimLost",
                        "Bound claim has lost its PersistentVolume. Data on the volume is lost!"
                            .to_owned(),
                    );
                }
            }
            VolumeStep::Provision { claim, volume } => {
                if let Some(host) = &self.host {
                    self.provision(host, &claim, *volume).await?;
                }
            }
            VolumeStep::Release { volume, status, claim_ref } => {
                self.confirm_claim_deleted(&claim_ref).await?;
                self.patch_volume_status(&volume, status).await?;
            }
            VolumeStep::Erase { volume, path, claim_ref } => {
                self.confirm_claim_deleted(&claim_ref).await?;
                // This conditional write fails if the reclaim policy changed while the step was
                // queued.
                self.patch_volume_status(&volume, json!({"phase": "Released"})).await?;
                // A directory on another host is removed when that host is the leader.
                let affinity = self
                    .storage
                    .volumes
                    .get(&volume.name)
                    .and_then(|cached| cached.spec.as_ref()?.node_affinity.clone());
                if let Some(host) = self
                    .host
                    .as_ref()
                    .filter(|host| affinity == Some(build_node_affinity(&host.node)))
                {
                    erase_directory(host, Path::new(&path)).await?;
                    writes::delete(&volumes, &volume, PropagationPolicy::Background).await?;
                    // Remove the finalizer last, so that a deleted volume outlives its directory.
                    writes::remove_finalizer(&volumes, &volume, VOLUME_PROTECTION, false).await?;
                }
            }
            VolumeStep::EmitEvent { claim, warning, reason, message } => {
                self.publish_event(&claim, warning, reason, message)
            }
        }
        Ok(())
    }

    async fn patch_volume_status(
        &self,
        volume: &ObjectRef,
        status: Value,
    ) -> Result<(), kube::Error> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let document = json!({
            "metadata": {"uid": volume.uid, "resourceVersion": volume.resource_version},
            "status": status,
        });
        patch_status(&volumes, &volume.name, FIELD_MANAGER, &Patch::Merge(document)).await.map(drop)
    }

    async fn confirm_claim_deleted(&self, claim_ref: &ObjectReference) -> Result<(), StepError> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(
            self.client.clone(),
            claim_ref.namespace.as_deref().unwrap_or_default(),
        );
        let claim = find(&claims, claim_ref.name.as_deref().unwrap_or_default()).await?;
        if claim.is_some_and(|claim| claim.metadata.uid == claim_ref.uid) {
            Err(StepError::UncachedClaim)
        } else {
            Ok(())
        }
    }

    async fn provision(
        &self,
        host: &HostVolumes,
        claim: &ObjectRef,
        mut volume: PersistentVolume,
    ) -> Result<(), StepError> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let path = host.directory.join(&name);
        let create = {
            let path = path.clone();
            move || {
                std::fs::create_dir_all(&path)?;
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(VOLUME_MODE))?;
                // The directory must be as durable as the volume object, because it is never
                // recreated.
                path.ancestors()
                    .take(3)
                    .try_for_each(|directory| std::fs::File::open(directory)?.sync_all())
            }
        };
        if let Err(source) = tokio::task::spawn_blocking(create)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
        {
            let class = volume
                .spec
                .as_ref()
                .and_then(|spec| spec.storage_class_name.as_deref())
                .unwrap_or_default();
            let message = format!(
                "failed to provision volume with StorageClass {class:?}: {}: {source}",
                path.display()
            );
            self.publish_event(claim, true, "ProvisioningFailed", message);
            return Err(StepError::Directory { path, source });
        }
        if let Some(spec) = volume.spec.as_mut() {
            spec.node_affinity = Some(build_node_affinity(&host.node));
            if let Some(source) = spec.host_path.as_mut() {
                source.path = path.display().to_string();
            }
        }
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        api.create(&writes::post_params(), &volume).await?;
        self.publish_event(
            claim,
            false,
            "ProvisioningSucceeded",
            format!("Successfully provisioned volume {name} using {PROVISIONER}"),
        );
        Ok(())
    }

    fn publish_event(&self, claim: &ObjectRef, warning: bool, reason: &str, message: String) {
        let key = claim_key(claim);
        let text = format!("{} {reason}: {message}", claim.uid);
        let Some(object) = self.storage.claims.get(&key) else { return };
        if self.last_events.lock().insert(key, text.clone()).as_ref() == Some(&text) {
            return;
        }
        let event_type = if warning { EventType::Warning } else { EventType::Normal };
        self.recorder.publish(EventNote {
            object: object_reference(&*object),
            event_type,
            reason: reason.to_owned(),
            message,
        });
    }

    /// Creates the default StorageClass and its aliases, unless they exist.
    async fn ensure_classes(&self, aliases: &[String]) -> Result<(), kube::Error> {
        self.ensure_class(&volumes::build_default_class()).await?;
        for name in aliases {
            let metadata =
                kube::core::ObjectMeta { name: Some(name.clone()), ..Default::default() };
            self.ensure_class(&StorageClass { metadata, ..volumes::build_default_class() }).await?;
        }
        Ok(())
    }

    async fn ensure_class(&self, class: &StorageClass) -> Result<(), kube::Error> {
        let api: Api<StorageClass> = Api::all(self.client.clone());
        let name = class.metadata.name.as_deref().unwrap_or_default();
        if let Some(StorageClass { provisioner, .. }) = api.get_opt(name).await? {
            if provisioner != PROVISIONER {
                tracing::warn!(
                    "StorageClass {name} already exists with provisioner {provisioner}; delete it \
                     and restart the server to provision its claims on this host"
                );
            }
            return Ok(());
        }
        match api.create(&writes::post_params(), class).await {
            Err(error) if !is_already_exists(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
