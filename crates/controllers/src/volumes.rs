//! The shell of claims and volumes, and the provisioner of the class `local`: directories on this machine.
//!
//! In: claims, volumes, classes, nodes and the Pods that use claims. Out: the steps of `reconcile::volumes`, in the API and below the
//! directory of volumes. With several servers, each makes volumes on its own machine while it leads.
//! Never: a directory removed without asking the API server whether its claim is really gone and its volume as it was seen, or one outside
//! the directory of volumes.

use crate::{
    Tasks,
    informers::Informers,
    work::{Again, CATCH_UP, work},
    writes::{self, FIELD_MANAGER},
};
use futures::TryFutureExt;
use k8s_openapi::api::{
    core::v1::{
        Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
        Volume, VolumeNodeAffinity,
    },
    storage::v1::StorageClass,
};
use kube::{Api, Client, api::PropagationPolicy};
use piecework_api::{pod, volume_binding::claim_name};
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
    ownership::{self, ObjectRef},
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

/// Index of Pods that have not ended by `namespace/claim`, with `/` and the Pod's UID after it for a claim that is made for the Pod.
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
    // One key: a claim may get any volume, and there are few.
    let queue: Workqueue<()> = Workqueue::new(CATCH_UP);
    let changed = queue.clone();
    informers.claims.informer.add_handler(move |_: &Delta<PersistentVolumeClaim>| changed.add(()));
    let changed = queue.clone();
    informers.volumes.informer.add_handler(move |_: &Delta<PersistentVolume>| changed.add(()));
    let changed = queue.clone();
    informers.storage_classes.informer.add_handler(move |_: &Delta<StorageClass>| changed.add(()));
    let changed = queue.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        if !matches!(delta, Delta::Updated { .. }) {
            changed.add(());
        }
    });
    let changed = queue.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        if concerns_claims(delta) {
            changed.add(());
        }
    });
    let shell = Arc::new(Shell::new(informers, client, clock, host));
    let eraser = shell.clone();
    tasks.spawn(async move { work(eraser.erasures.clone(), "volumes to erase", |()| eraser.erase_all()).await });
    tasks.spawn(async move {
        shell.synced().await;
        // Once, however many tries that takes: whoever deletes it afterwards means it.
        let once: Workqueue<()> = Workqueue::new(CATCH_UP);
        if shell.host.is_some() {
            once.add(());
        }
        tokio::join!(
            work(once, "the default storage class", |()| shell.make_class().map_ok(|()| Again::No)),
            work(queue, "volumes", |()| shell.sync())
        );
    });
}

/// Whether a claim may be used now that was not, or the other way round.
fn concerns_claims(delta: &Delta<Pod>) -> bool {
    let (old, new) = delta.sides();
    let changed = old.map(|pod| usage_of(pod)) != new.map(|pod| usage_of(pod));
    changed && [old, new].into_iter().flatten().any(|pod| claims::names(pod).next().is_some())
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

fn is_erasure(step: &Step) -> bool {
    matches!(step, Step::Erase { .. })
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
            piecework_removal::remove_tree(&path)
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
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    /// The last Event of each claim, by uid.
    told: Mutex<BTreeMap<String, String>>,
    /// There are volumes to erase. A worker of its own does it: millions of files take long, and Pods wait for what is bound and made.
    erasures: Workqueue<()>,
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Request(#[from] kube::Error),
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
}

impl Shell {
    fn new(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, host: Option<HostVolumes>) -> Self {
        let claims_if = |pod: &Pod, indexed: bool| -> Vec<String> {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let key = |volume: &Volume| {
                let claim = format!("{namespace}/{}", claim_name(pod, volume)?);
                // The claim of an earlier Pod of this name has to go before this one can have its own.
                Some(if volume.ephemeral.is_some() { format!("{claim}/{}", ownership::uid(&pod.metadata)) } else { claim })
            };
            pod.spec.iter().filter(|_| indexed).flat_map(|spec| spec.volumes.iter().flatten()).filter_map(key).collect()
        };
        informers.pods.informer.add_index(BY_CLAIM, move |pod: &Pod| claims_if(pod, !pod::has_ended(pod)));
        informers.pods.informer.add_index(BY_HELD_CLAIM, move |pod: &Pod| claims_if(pod, pod::node(pod).is_some()));
        Shell {
            client: client.clone(),
            recorder: Recorder::new(client.clone(), COMPONENT, clock.clone()),
            host,
            claims: informers.claims.cache.clone(),
            volumes: informers.volumes.cache.clone(),
            classes: informers.storage_classes.cache.clone(),
            nodes: informers.nodes.cache.clone(),
            pods: informers.pods.cache.clone(),
            told: Mutex::default(),
            erasures: Workqueue::new(CATCH_UP),
        }
    }

    async fn synced(&self) {
        self.pods.synced().await;
        self.claims.synced().await;
        self.volumes.synced().await;
        self.classes.synced().await;
        self.nodes.synced().await;
    }

    async fn sync(&self) -> Result<Again, StepError> {
        let (erasures, others): (Vec<Step>, Vec<Step>) = self.plan().into_iter().partition(is_erasure);
        if !erasures.is_empty() {
            self.erasures.add(());
        }
        self.take_all(others).await
    }

    async fn erase_all(&self) -> Result<Again, StepError> {
        self.take_all(self.plan().into_iter().filter(is_erasure).collect()).await
    }

    fn plan(&self) -> Vec<Step> {
        let (claims, volumes, classes, nodes) = (self.claims.list(), self.volumes.list(), self.classes.list(), self.nodes.list());
        let mut usage = BTreeMap::new();
        for claim in &claims {
            let of = ObjectRef::of(&claim.metadata);
            let key = format!("{}/{}", of.namespace, of.name);
            let of_owner = ownership::controller(&claim.metadata).map(|owner| format!("{key}/{}", owner.uid));
            let keys = || std::iter::once(&key).chain(&of_owner);
            let mut all = Usage { held: keys().any(|key| self.pods.any_by_index(BY_HELD_CLAIM, key)), ..Usage::default() };
            for pod in keys().flat_map(|key| self.pods.by_index(BY_CLAIM, key)) {
                let one = usage_of(&pod);
                all.held |= one.held;
                all.wanted |= one.wanted;
                all.node = all.node.or(one.node);
                all.waiting.extend(one.waiting);
            }
            usage.insert((of.namespace, of.name), all);
        }
        let host = self.host.as_ref().map(|host| host.node.as_str());
        let present: BTreeSet<&str> = claims.iter().map(|claim| ownership::uid(&claim.metadata)).collect();
        self.told().retain(|uid, _| present.contains(uid.as_str()));
        volumes::reconcile(&World { claims: &claims, volumes: &volumes, classes: &classes, nodes: &nodes, host, usage: &usage })
    }

    async fn take_all(&self, steps: Vec<Step>) -> Result<Again, StepError> {
        let mut failed = None;
        for step in steps {
            match self.take(step).await {
                Ok(()) => {}
                // The cache is behind: the change that made it so brings us back.
                Err(StepError::Request(error)) if is_conflict(&error) || is_not_found(&error) || is_already_exists(&error) => {}
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(Again::No), Err)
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
            Step::PatchClaim { claim, patch: document } => {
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
                if self.is_gone(&of).await? {
                    self.volume_status(&volume, status).await?;
                }
            }
            Step::Erase { volume, path, of } => {
                let Some(host) = &self.host else { return Ok(()) };
                // The directory of another machine is removed when that machine's controllers work.
                let here = self
                    .volumes
                    .get(&volume.name)
                    .is_some_and(|known| known.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()) == Some(&only_on(&host.node)));
                if here && self.is_gone(&of).await? {
                    // Only as it was seen: others may have been erased since, and somebody may have said meanwhile that it is to be kept.
                    self.volume_status(&volume, json!({"phase": "Released"})).await?;
                    erase(host, Path::new(&path)).await?;
                    writes::delete(&volumes, &volume, PropagationPolicy::Background, None).await?;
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

    async fn is_gone(&self, of: &ObjectReference) -> Result<bool, kube::Error> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), of.namespace.as_deref().unwrap_or_default());
        let found = find(&claims, of.name.as_deref().unwrap_or_default()).await?;
        Ok(found.is_none_or(|found| found.metadata.uid != of.uid))
    }

    async fn provision(&self, host: &HostVolumes, claim: &ObjectRef, mut volume: PersistentVolume) -> Result<(), StepError> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let path = host.directory.join(&name);
        let make = {
            let path = path.clone();
            let above = host.directory.clone();
            move || {
                std::fs::create_dir_all(&path)?;
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(VOLUME_MODE))?;
                // Nobody makes it again, and the volume that names it will be durable.
                [&path, &above].into_iter().try_for_each(|directory| std::fs::File::open(directory)?.sync_all())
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
        let text = format!("{reason}: {message}");
        if self.told().insert(claim.uid.clone(), text.clone()).as_ref() == Some(&text) {
            return;
        }
        let key = format!("{}/{}", claim.namespace, claim.name);
        let Some(object) = self.claims.get(&key) else { return };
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::job::applier_tests::api_server;
    use piecework_client::clock::SystemClock;
    use piecework_reconcile::volumes::PROVISIONED_BY;

    /// Two are to be erased. Then somebody saves one of them, which the caches do not show yet.
    #[tokio::test]
    async fn what_is_to_be_kept_after_all_is_not_erased() {
        let (router, _directory) = api_server().await;
        let client = Client::new(router, "default");
        let place = tempfile::tempdir().unwrap();
        let at = |name: &str| place.path().join(name);
        let api: Api<PersistentVolume> = Api::all(client.clone());
        for name in ["kept", "erased"] {
            std::fs::create_dir(at(name)).unwrap();
            let spec = json!({
                "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "persistentVolumeReclaimPolicy": "Delete",
                "hostPath": {"path": at(name)}, "nodeAffinity": only_on("n"),
                "claimRef": {"namespace": "default", "name": "gone", "uid": "1"},
            });
            let volume = json!({"metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}}, "spec": spec});
            api.create(&writes::parameters(), &serde_json::from_value(volume).unwrap()).await.unwrap();
        }
        let host = HostVolumes { directory: place.path().to_owned(), node: "n".into() };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let (mut informers, mut tasks) = (Informers::new(&client), Tasks::default());
        let shell = Shell::new(&mut informers, &client, &clock, Some(host));
        informers.run(&mut tasks);
        shell.synced().await;
        // The caches stand still from now on.
        drop(tasks);
        let keep = Patch::Merge(json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
        patch(&api, "kept", "test", &keep).await.unwrap();
        shell.sync().await.unwrap();
        assert!(at("kept").exists() && at("erased").exists(), "other claims would wait for it");
        shell.erase_all().await.unwrap();
        assert!(at("kept").exists() && !at("erased").exists());
        assert!(api.get_opt("erased").await.unwrap().is_none() && api.get_opt("kept").await.unwrap().is_some());
    }

    #[test]
    fn only_what_is_in_the_directory_of_volumes_is_removed() {
        let place = tempfile::tempdir().unwrap();
        let at = |name: &str| place.path().join(name);
        std::fs::create_dir_all(at("new/volumes/pvc-1")).unwrap();
        std::os::unix::fs::symlink(at("new"), at("old")).unwrap();
        // The data directory was moved from `old` to `new`.
        for (path, wanted) in [
            ("new/volumes/pvc-1", true),
            ("old/volumes/pvc-1", true),
            ("new/volumes/gone", true),
            ("new/volumes", false),
            ("new/volumes/..", false),
            ("new/volumes/pvc-1/below", false),
            ("never/volumes/pvc-1", false),
        ] {
            assert_eq!(is_in(&at("new/volumes"), &at(path)), wanted, "{path}");
        }
    }

    #[test]
    fn the_end_of_a_pod_concerns_its_claims_and_so_does_its_removal() {
        let pod = |phase: &str, volumes: Value| -> Arc<Pod> {
            let spec = json!({"nodeName": "n", "containers": [], "volumes": volumes});
            Arc::new(serde_json::from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap())
        };
        let claims = || json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let (running, over, other) = (pod("Running", claims()), pod("Succeeded", claims()), pod("Running", json!([])));
        assert!(concerns_claims(&Delta::Updated { old: running.clone(), new: over.clone() }));
        assert!(concerns_claims(&Delta::Deleted(running.clone())) && concerns_claims(&Delta::Added(running.clone())));
        assert!(concerns_claims(&Delta::Deleted(over.clone())) && usage_of(&over).held && !usage_of(&over).wanted);
        assert!(!concerns_claims(&Delta::Updated { old: running.clone(), new: running }));
        assert!(!concerns_claims(&Delta::Updated { old: other, new: pod("Succeeded", json!([])) }));
    }
}
