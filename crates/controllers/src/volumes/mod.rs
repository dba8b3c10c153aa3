//! The shell of claims and volumes, and the provisioner of the class `local`: directories on this machine.
//!
//! In: claims, volumes, classes, nodes and the Pods that use claims. Out: the steps of `reconcile::volumes`, in the API and below the
//! directory of volumes. With several servers, each makes volumes on its own machine while it leads.
//! Never: a directory removed without asking the API server whether its claim is really gone and its volume as it was seen, or one outside
//! the directory of volumes; the protection of a claim removed without asking it for Pods.

mod dirty;
pub(crate) mod ephemeral;
mod in_use;
#[cfg(test)]
mod tests;

use crate::{
    Tasks,
    informers::Informers,
    limits,
    worker::{Again, CATCH_UP, work},
    writes::{self, FIELD_MANAGER},
};
use dirty::{Concern, Concerns, Part, Storage};
use futures::{StreamExt, TryFutureExt, stream};
use k8s_openapi::api::{
    core::v1::{
        Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
        VolumeNodeAffinity,
    },
    storage::v1::StorageClass,
};
use kube::{Client, api::PropagationPolicy};
use piecework_api::pod;
use piecework_client::Api;
use piecework_client::{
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
    volumes::{self, DEFAULT_CLASS, PROVISIONER, Step, Usage, VOLUME_PROTECTION, World},
};
use piecework_scheduler::claims;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// Index of Pods that have not ended by [`in_use::keys_of_pod`].
const BY_CLAIM: &str = "claim";
/// The same of Pods on nodes, also the thousands of a large Job that have ended: it counts only whether there is one.
const BY_HELD_CLAIM: &str = "held claim";
/// Name in Events, as upstream's.
const COMPONENT: &str = "persistentvolume-controller";
/// Mode of a new volume: containers may run as any user.
const VOLUME_MODE: u32 = 0o777;

/// The machine that holds the volumes of the class `local`.
#[derive(Debug, Clone)]
pub struct HostVolumes {
    /// It need not exist yet.
    pub directory: PathBuf,
    /// Name of its Node: Pods with such a volume run there.
    pub node: String,
}

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, host: Option<HostVolumes>, tasks: &mut Tasks) {
    let shell = Arc::new(Shell::new(informers, client, clock, host));
    let changed = shell.changed.clone();
    informers.claims.informer.add_handler(move |delta: &Delta<PersistentVolumeClaim>| changed.add(Concern::of_claim(delta)));
    let changed = shell.changed.clone();
    informers.volumes.informer.add_handler(move |delta: &Delta<PersistentVolume>| changed.add(Concern::of_volume(delta)));
    let changed = shell.changed.clone();
    informers.storage_classes.informer.add_handler(move |_: &Delta<StorageClass>| changed.add([Concern::Unbound]));
    let changed = shell.changed.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| match delta {
        Delta::Updated { old, new } if old.metadata.labels == new.metadata.labels => {}
        _ => changed.add([Concern::Everything]),
    });
    let changed = shell.changed.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        if concerns_claims(delta) {
            changed.add(claims::keys(delta.object()).map(Concern::Claim));
        }
    });
    let eraser = shell.clone();
    tasks.spawn(async move { work(eraser.erasures.queue.clone(), "volumes to erase", |()| eraser.erase_all()).await });
    tasks.spawn(async move {
        shell.synced().await;
        // Once, however many tries that takes: whoever deletes it afterwards means it.
        let once: Workqueue<()> = Workqueue::new(CATCH_UP);
        if shell.host.is_some() {
            once.add(());
        }
        tokio::join!(
            work(once, "the default storage class", |()| shell.make_class().map_ok(|()| Again::No)),
            work(shell.changed.queue.clone(), "volumes", |()| shell.sync()),
            shell.tell_again()
        );
    });
}

/// Whether a claim may be used now that was not, or the other way round.
fn concerns_claims(delta: &Delta<Pod>) -> bool {
    let (old, new) = delta.sides();
    claims::names(delta.object()).next().is_some() && old.map(|pod| usage_of(pod)) != new.map(|pod| usage_of(pod))
}

fn usage_of(pod: &Pod) -> Usage {
    let node = pod::node(pod).map(str::to_owned);
    let held = node.is_some();
    if pod::has_ended(pod) {
        return Usage { held, ..Usage::default() };
    }
    let refused = node.is_none() && pod::condition(pod, "PodScheduled").is_some_and(|condition| condition.status == "False");
    Usage { held, wanted: true, node, waiting: pod.metadata.name.iter().filter(|_| refused).cloned().collect() }
}

/// What has to be looked at for the step to be planned again.
fn subject(step: &Step) -> Vec<Concern> {
    match step {
        // It may be that a claim has chosen it.
        Step::PatchVolume { volume, .. } => vec![Concern::Volume(volume.name.clone()), Concern::Unbound],
        Step::VolumeStatus { volume, .. } | Step::Erase { volume, .. } | Step::Release { volume, .. } => {
            vec![Concern::Volume(volume.name.clone())]
        }
        Step::PatchClaim { claim, .. }
        | Step::Unprotect { claim, .. }
        | Step::ClaimStatus { claim, .. }
        | Step::Provision { claim, .. }
        | Step::Tell { claim, .. } => {
            vec![Concern::Claim(key_of(claim))]
        }
    }
}

fn key_of(claim: &ObjectRef) -> String {
    format!("{}/{}", claim.namespace, claim.name)
}

fn only_on(node: &str) -> VolumeNodeAffinity {
    let here = NodeSelectorRequirement { key: "kubernetes.io/hostname".into(), operator: "In".into(), values: Some(vec![node.to_owned()]) };
    let term = NodeSelectorTerm { match_expressions: Some(vec![here]), ..NodeSelectorTerm::default() };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}

/// Removes the directory of a volume; one that is gone already is fine.
async fn erase(host: &HostVolumes, path: &Path) -> Result<(), StepError> {
    let remove = {
        let (directory, path) = (host.directory.clone(), path.to_owned());
        move || {
            if !is_in(&directory, &path) {
                // Where an earlier data directory was, there may be nothing left.
                if !path.try_exists()? {
                    return Ok(());
                }
                return Err(io::Error::other(format!("is not in {}, so it is not removed", directory.display())));
            }
            let removed = piecework_fs::remove_tree(&path);
            // The volume goes next, durably: a directory that a loss of power brought back would be nobody's.
            std::fs::File::open(&directory)?.sync_all().and(removed)
        }
    };
    match tokio::task::spawn_blocking(remove).await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(StepError::Directory { path: path.to_owned(), source }),
        _ => Ok(()),
    }
}

/// Whether the path is of something in this directory, also by way of a link that was left where the data directory has been.
fn is_in(directory: &Path, path: &Path) -> bool {
    let is_directory = |above: &Path| {
        above == directory || above.canonicalize().is_ok_and(|above| directory.canonicalize().is_ok_and(|directory| above == directory))
    };
    path.file_name().is_some() && path.parent().is_some_and(is_directory)
}

struct Shell {
    client: Client,
    recorder: Recorder,
    /// None: this server has no machine for volumes of its own; claims and volumes are bound, protected and released all the same.
    host: Option<HostVolumes>,
    storage: Storage,
    classes: Cache<StorageClass>,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    /// The last Event of each claim, by "namespace/name".
    told: Mutex<BTreeMap<String, String>>,
    changed: Concerns,
    /// Volumes to erase. A worker of its own does it: millions of files take long, and Pods wait for what is bound and made.
    erasures: Concerns,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
    #[error("the cache does not show a claim yet")]
    UnseenClaim,
}

impl Shell {
    fn new(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, host: Option<HostVolumes>) -> Self {
        let claims_if = |pod: &Pod, indexed: bool| if indexed { in_use::keys_of_pod(pod) } else { Vec::new() };
        informers.pods.informer.add_index(BY_CLAIM, move |pod: &Pod| claims_if(pod, !pod::has_ended(pod)));
        informers.pods.informer.add_index(BY_HELD_CLAIM, move |pod: &Pod| claims_if(pod, pod::node(pod).is_some()));
        Shell {
            client: client.clone(),
            recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
            host,
            storage: Storage::new(informers),
            classes: informers.storage_classes.cache.clone(),
            nodes: informers.nodes.cache.clone(),
            pods: informers.pods.cache.clone(),
            told: Mutex::default(),
            changed: Concerns::new(),
            erasures: Concerns::new(),
        }
    }

    async fn synced(&self) {
        self.pods.synced().await;
        self.storage.claims.synced().await;
        self.storage.volumes.synced().await;
        self.classes.synced().await;
        self.nodes.synced().await;
    }

    async fn sync(&self) -> Result<Again, StepError> {
        let (planned, mut steps) = (self.plan(self.changed.take()), Vec::new());
        let in_use = in_use::now(&self.client, &planned).await;
        let may_be_used = |claim: &ObjectRef| match (&in_use, self.storage.claims.get(&key_of(claim))) {
            (Ok(used), Some(claim)) => in_use::keys_of_claim(&claim).iter().any(|key| used.contains(key)),
            (used, _) => used.is_err(),
        };
        for step in planned {
            match step {
                Step::Erase { .. } => self.erasures.add(subject(&step)),
                Step::Unprotect { ref claim, .. } if may_be_used(claim) => self.changed.look_again(subject(&step)),
                step => steps.push(self.try_take(step, &self.changed)),
            }
        }
        // Together: each waits for a sync.
        writes::each(steps).await?;
        in_use?;
        Ok(Again::No)
    }

    /// Events expire, and why a claim waits is said nowhere else.
    async fn tell_again(&self) {
        loop {
            tokio::time::sleep(limits::CLAIM_EVENT_PERIOD).await;
            let told = std::mem::take(&mut *self.told());
            self.changed.add(told.into_keys().map(Concern::Claim));
        }
    }

    async fn erase_all(&self) -> Result<Again, StepError> {
        let erasures = self.plan(self.erasures.take()).into_iter().filter(|step| matches!(step, Step::Erase { .. }));
        let erasures: Vec<_> = erasures.map(|step| self.try_take(step, &self.erasures)).collect();
        let outcomes: Vec<_> = stream::iter(erasures).buffer_unordered(limits::ERASURES).collect().await;
        outcomes.into_iter().collect::<Result<(), _>>().map(|()| Again::No)
    }

    fn plan(&self, concerns: BTreeSet<Concern>) -> Vec<Step> {
        for concern in &concerns {
            if let Concern::Claim(key) = concern
                && self.storage.claims.get(key).is_none()
            {
                self.told().remove(key);
            }
        }
        let (Part { claims, volumes }, classes, nodes) = (self.storage.around(concerns), self.classes.list(), self.nodes.list());
        let mut usage = BTreeMap::new();
        for claim in &claims {
            let of = ObjectRef::of(&claim.metadata);
            let keys = in_use::keys_of_claim(claim);
            let mut all = Usage { held: keys.iter().any(|key| self.pods.any_by_index(BY_HELD_CLAIM, key)), ..Usage::default() };
            for pod in keys.iter().flat_map(|key| self.pods.by_index(BY_CLAIM, key)) {
                let one = usage_of(&pod);
                all.held |= one.held;
                all.wanted |= one.wanted;
                all.node = all.node.or(one.node);
                all.waiting.extend(one.waiting);
            }
            usage.insert((of.namespace, of.name), all);
        }
        let host = self.host.as_ref().map(|host| host.node.as_str());
        volumes::reconcile(&World { claims: &claims, volumes: &volumes, classes: &classes, nodes: &nodes, host, usage: &usage })
    }

    /// What has failed is kept in `again`.
    async fn try_take(&self, step: Step, again: &Concerns) -> Result<(), StepError> {
        let subject = subject(&step);
        match self.take(step).await {
            // The cache is behind: the change that made it so brings us back.
            Err(StepError::Request(error)) if is_conflict(&error) || is_not_found(&error) || is_already_exists(&error) => Ok(()),
            Err(StepError::UnseenClaim) => {
                again.look_again(subject);
                Ok(())
            }
            Err(error) => {
                again.keep(subject);
                Err(error)
            }
            Ok(()) => Ok(()),
        }
    }

    fn told(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, String>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn take(&self, step: Step) -> Result<(), StepError> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let claims = |of: &ObjectRef| -> Api<PersistentVolumeClaim> { Api::namespaced(self.client.clone(), &of.namespace) };
        match step {
            Step::PatchVolume { volume, patch: document } => {
                patch(&volumes, &volume.name, FIELD_MANAGER, &Patch::Merge(document)).await?;
            }
            Step::PatchClaim { claim, patch: document } | Step::Unprotect { claim, patch: document } => {
                patch(&claims(&claim), &claim.name, FIELD_MANAGER, &Patch::Merge(document)).await?;
            }
            Step::VolumeStatus { volume, status } => self.volume_status(&volume, status).await?,
            Step::ClaimStatus { claim, status } => {
                let lost = status["phase"] == "Lost";
                let document = json!({"metadata": {"resourceVersion": claim.resource_version}, "status": status});
                patch_status(&claims(&claim), &claim.name, FIELD_MANAGER, &Patch::Merge(document)).await?;
                if lost {
                    self.tell(
                        &claim,
                        true,
                        "ClaimLost",
                        "Bound claim has lost its PersistentVolume. Data on the volume is lost!".to_owned(),
                    );
                }
            }
            Step::Provision { claim, volume } => {
                if let Some(host) = &self.host {
                    self.provision(host, &claim, *volume).await?;
                }
            }
            Step::Release { volume, status, of } => {
                self.confirm_gone(&of).await?;
                self.volume_status(&volume, status).await?;
            }
            Step::Erase { volume, path, of } => {
                self.confirm_gone(&of).await?;
                // Only as it was seen: others may have been erased since, and somebody may have said meanwhile that it is to be kept.
                self.volume_status(&volume, json!({"phase": "Released"})).await?;
                // The directory of another machine is removed when that machine's controllers work.
                let affinity = self.storage.volumes.get(&volume.name).and_then(|known| known.spec.as_ref()?.node_affinity.clone());
                if let Some(host) = self.host.as_ref().filter(|host| affinity == Some(only_on(&host.node))) {
                    erase(host, Path::new(&path)).await?;
                    writes::delete(&volumes, &volume, PropagationPolicy::Background).await?;
                    // Last: it keeps a volume that somebody deleted while its directory was in use.
                    writes::remove_finalizer(&volumes, &volume, VOLUME_PROTECTION, false).await?;
                }
            }
            Step::Tell { claim, warning, reason, message } => self.tell(&claim, warning, reason, message),
        }
        Ok(())
    }

    async fn volume_status(&self, volume: &ObjectRef, status: Value) -> Result<(), kube::Error> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let document = json!({"metadata": {"uid": volume.uid, "resourceVersion": volume.resource_version}, "status": status});
        patch_status(&volumes, &volume.name, FIELD_MANAGER, &Patch::Merge(document)).await.map(drop)
    }

    async fn confirm_gone(&self, of: &ObjectReference) -> Result<(), StepError> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), of.namespace.as_deref().unwrap_or_default());
        let found = find(&claims, of.name.as_deref().unwrap_or_default()).await?;
        if found.is_some_and(|found| found.metadata.uid == of.uid) { Err(StepError::UnseenClaim) } else { Ok(()) }
    }

    async fn provision(&self, host: &HostVolumes, claim: &ObjectRef, mut volume: PersistentVolume) -> Result<(), StepError> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let path = host.directory.join(&name);
        let make = {
            let path = path.clone();
            move || {
                std::fs::create_dir_all(&path)?;
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(VOLUME_MODE))?;
                // Nobody makes it again, and the volume that names it will be durable.
                path.ancestors().take(3).try_for_each(|directory| std::fs::File::open(directory)?.sync_all())
            }
        };
        if let Err(source) = tokio::task::spawn_blocking(make).await.unwrap_or_else(|error| Err(io::Error::other(error))) {
            let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default();
            let message = format!("failed to provision volume with StorageClass {class:?}: {}: {source}", path.display());
            self.tell(claim, true, "ProvisioningFailed", message);
            return Err(StepError::Directory { path, source });
        }
        if let Some(spec) = volume.spec.as_mut() {
            spec.node_affinity = Some(only_on(&host.node));
            if let Some(source) = spec.host_path.as_mut() {
                source.path = path.display().to_string();
            }
        }
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        api.create(&writes::parameters(), &volume).await?;
        self.tell(claim, false, "ProvisioningSucceeded", format!("Successfully provisioned volume {name} using {PROVISIONER}"));
        Ok(())
    }

    fn tell(&self, claim: &ObjectRef, warning: bool, reason: &str, message: String) {
        let (key, text) = (key_of(claim), format!("{} {reason}: {message}", claim.uid));
        let Some(object) = self.storage.claims.get(&key) else { return };
        if self.told().insert(key, text.clone()).as_ref() == Some(&text) {
            return;
        }
        let event_type = if warning { EventType::Warning } else { EventType::Normal };
        self.recorder.publish(EventNote { object: object_reference(&*object), event_type, reason: reason.to_owned(), message });
    }

    /// The class that makes directories here, the default unless somebody says otherwise. One that is there stays as it is.
    async fn make_class(&self) -> Result<(), kube::Error> {
        let class = StorageClass {
            metadata: kube::core::ObjectMeta {
                name: Some(DEFAULT_CLASS.into()),
                annotations: Some([("storageclass.kubernetes.io/is-default-class".to_owned(), "true".to_owned())].into()),
                ..Default::default()
            },
            provisioner: PROVISIONER.into(),
            reclaim_policy: Some("Delete".into()),
            volume_binding_mode: Some("WaitForFirstConsumer".into()),
            ..StorageClass::default()
        };
        let api: Api<StorageClass> = Api::all(self.client.clone());
        if api.get_opt(DEFAULT_CLASS).await?.is_some() {
            return Ok(());
        }
        match api.create(&writes::parameters(), &class).await {
            Err(error) if !is_already_exists(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
