//! Adds up what the node holds for each team member, publishes it, and enforces their budgets.
//!
//! Logs that the history also has, and images, uploads and cache directories that none of a
//! member's Pods use, are not published. They stay only while the budget has room for them. The
//! policy is in [`crate::pressure::budget`].

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::SystemTime,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_batch_api::usage::storage::{
    MemberStorage, NODE_ANNOTATION, NodeStorage, StorageAmounts, StorageKind, StorageReport,
};
use piecework_client::{
    Api,
    patch::{Patch, patch},
};
use piecework_images::Image;
use serde_json::json;

use super::{
    image_gc::{self, ImageUsers},
    journals::PausedJournals,
    usage::measure_path,
};
use crate::{
    batch::{
        charges::{self, MemberNotes},
        files,
        history::{attempt::is_fully_reported, job_pod},
    },
    context::{Context, events},
    host::{disk, disk_usage::TreeSize, stats::DiskSpace},
    limits::NODE_WRITE_TIMEOUT,
    pod::{observed::PodEviction, spec},
    pressure::budget,
    registration::COMPONENT,
};

/// What a scan has found before it turns to the members.
pub struct NodeScan<'a> {
    pub context: &'a Context,
    pub pods: &'a [Arc<Pod>],
    /// The sizes of the members' unfinished Pods, and the bytes of output in those, by UID.
    pub pod_sizes: BTreeMap<String, (TreeSize, u64)>,
    pub disk: DiskSpace,
    /// The free bytes below which the node evicts Pods.
    pub reserve: u64,
}

/// What the node holds for one member. Amounts are bytes.
#[derive(Default)]
struct Holdings {
    amounts: StorageAmounts,
    /// What can grow: claims and caches by their directory, Pods by that of their volumes, and
    /// their output by that of their journal.
    sizes: BTreeMap<PathBuf, u64>,
    /// The entries of `sizes` to which each unfinished Pod can write, by UID.
    writers: BTreeMap<String, Vec<PathBuf>>,
    /// The output of unfinished Pods that is on its way to the history.
    output_bytes: u64,
    /// Finished Pods whose logs the history also has.
    archived_pods: Vec<Arc<Pod>>,
    archived_log_bytes: u64,
    unused_images: Vec<Image>,
    /// The size of unused images, uploads and cache directories.
    unused_bytes: u64,
}

impl Holdings {
    fn add(&mut self, kind: StorageKind, bytes: u64) {
        let amount = self.amounts.entry(kind).or_default();
        *amount = amount.saturating_add(bytes);
    }
}

/// Sizes of trees that do not change, by path and version.
type CachedSizes = BTreeMap<(PathBuf, Option<SystemTime>), TreeSize>;

/// What one scan passes on to the next.
#[derive(Default)]
pub struct BudgetEnforcer {
    /// The server's last answer, which applies while it is unreachable.
    report: StorageReport,
    mark: budget::DiskMark,
    /// [`Holdings::sizes`] of each member when they were last within their budget.
    baselines: Option<BTreeMap<String, BTreeMap<PathBuf, u64>>>,
    /// By namespace.
    paused: BTreeMap<String, PausedJournals>,
    cached: CachedSizes,
    /// The previous scan's `cached`, less what this one has taken over.
    previous: CachedSizes,
}

impl BudgetEnforcer {
    /// Notes that the node holds nothing for any member, so that all they store later is growth.
    pub fn record_absence(&mut self, scan: &NodeScan<'_>) {
        self.baselines = Some(BTreeMap::new());
        self.mark.update(&[], &scan.context.facts.node_name, &scan.disk, scan.reserve);
    }

    /// Measures the members of `notes` and acts on the result. Returns all members' storage.
    pub async fn enforce(
        &mut self,
        scan: &NodeScan<'_>,
        notes: &[MemberNotes],
    ) -> Vec<MemberStorage> {
        let context = scan.context;
        let node = &context.facts.node_name;
        let fetched = charges::fetch_report(context).await;
        let is_current = fetched.is_some();
        if let Some(report) = fetched {
            self.report = report;
        }
        let (images, users) = list_images(scan, notes).await;
        self.previous = std::mem::take(&mut self.cached);
        let mut holdings = BTreeMap::new();
        for member in notes {
            holdings.insert(&member.namespace, self.measure(scan, member, &images, &users).await);
        }

        let mut report = self.report.clone();
        for member in &mut report.items {
            let amounts = holdings.get(&member.namespace).map(|held| held.amounts.clone());
            member.nodes.insert(node.clone(), amounts.unwrap_or_default());
        }
        let members = budget::select_budgets(&report, node, &scan.disk);
        self.mark.update(&members, node, &scan.disk, scan.reserve);
        let published = budget::select_budgets(&self.report, node, &scan.disk);
        let mut changes = published.iter().zip(&members);
        let mut should_publish = changes.any(|(old, new)| budget::is_noticeable(old, new, node));
        let is_first = self.baselines.is_none();
        let baselines = self.baselines.get_or_insert_default();
        for (namespace, held) in holdings {
            let Some(member) = members.iter().find(|member| member.namespace == *namespace) else {
                if is_current && held.writers.is_empty() {
                    remove_unused(context, namespace, &held, &users).await;
                    // This fails until the namespace's claims are gone.
                    should_publish |= std::fs::remove_dir(context.paths.member(namespace)).is_ok();
                    baselines.remove(namespace);
                    self.paused.remove(namespace);
                }
                continue;
            };
            let baseline = baselines.entry(namespace.clone()).or_default();
            let filling = self.mark.describe_filling(member, node, &scan.disk, scan.reserve);
            let headroom = budget::compute_headroom(member);
            let spare_bytes = held.archived_log_bytes + held.unused_bytes + member.delivered_bytes;
            if spare_bytes > headroom || filling.is_some() {
                remove_logs(context, &held.archived_pods, &mut self.cached).await;
            }
            let is_short = scan.disk.available() + held.archived_log_bytes <= scan.reserve;
            let filling = filling.filter(|_| is_short);
            let counts_output = filling.is_some();
            let is_over =
                member.used_bytes().saturating_sub(held.output_bytes) > member.budget_bytes;
            match is_over.then(|| member.describe()).or(filling).filter(|_| !is_first) {
                Some(message) => {
                    stop_writers(context, &held, baseline, member, counts_output, &message)
                }
                None => baseline.clone_from(&held.sizes),
            }
            let paused = self.paused.entry(namespace.clone()).or_default();
            for uid in paused.update(&context.paths, held.writers.keys(), member.budget_bytes) {
                context.evict(uid, PodEviction { message: member.describe(), by_pressure: false });
            }
            if held.unused_bytes > headroom {
                remove_unused(context, namespace, &held, &users).await;
            }
        }
        if should_publish {
            publish(context, &members).await;
        }
        members
    }

    async fn measure(
        &mut self,
        scan: &NodeScan<'_>,
        notes: &MemberNotes,
        images: &[Image],
        users: &ImageUsers,
    ) -> Holdings {
        let paths = &scan.context.paths;
        let mut held = Holdings::default();
        let is_own = |pod: &&Arc<Pod>| pod.metadata.namespace.as_ref() == Some(&notes.namespace);
        for pod in scan.pods.iter().filter(is_own) {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            if spec::has_terminated(pod) {
                let logs = self.measure_cached(paths.pod_logs(pod), None).await;
                // The cache drops the owner of a finished Pod, so only this file shows a Job.
                let job_file = paths.pod_logs(pod).join(job_pod::FILE_NAME);
                let is_archived = self.measure_cached(job_file, None).await.inodes > 0
                    && is_fully_reported(pod)
                    && !scan.context.history.is_disabled();
                if is_archived {
                    held.archived_pods.push(Arc::clone(pod));
                    held.archived_log_bytes += scan.disk.to_bytes(logs);
                } else {
                    held.add(StorageKind::Pods, scan.disk.to_bytes(logs));
                }
                continue;
            }
            let (mut size, output_bytes) = scan.pod_sizes.get(uid).copied().unwrap_or_default();
            held.add(StorageKind::Pods, scan.disk.to_bytes(size));
            held.output_bytes += output_bytes;
            size.bytes = size.bytes.saturating_sub(output_bytes);
            held.sizes.insert(paths.volumes(uid), scan.disk.to_bytes(size));
            held.sizes.insert(paths.batch(uid), output_bytes);
            let mut targets = charges::list_claims(&paths.claim_links(uid));
            targets.push(paths.volumes(uid));
            held.writers.insert(uid.to_owned(), targets);
        }
        for claim in &notes.claims {
            let size = match held.writers.values().any(|targets| targets.contains(claim)) {
                true => measure_path(claim.clone()).await,
                false => self.measure_cached(claim.clone(), notes.started_at).await,
            };
            held.add(StorageKind::Claims, scan.disk.to_bytes(size));
            held.sizes.insert(claim.clone(), scan.disk.to_bytes(size));
        }
        self.measure_caches(scan, notes, &mut held).await;

        let is_used = |image: &&Image| {
            users.get(&image.id).into_iter().flatten().any(|uid| held.writers.contains_key(uid))
        };
        let (used, unused): (Vec<&Image>, Vec<&Image>) =
            images.iter().filter(|image| notes.image_ids.contains(&image.id)).partition(is_used);
        let mut counted = BTreeSet::new();
        held.add(StorageKind::Images, self.measure_images(scan, &used, &mut counted).await);
        held.unused_bytes += self.measure_images(scan, &unused, &mut counted).await;
        held.unused_images = unused.into_iter().cloned().collect();

        let uploads = scan.context.uploads.clone();
        let namespace = notes.namespace.clone();
        let sizes = disk::run_blocking(move || uploads.measure(&namespace)).await;
        let (used_bytes, unused_bytes) = sizes.unwrap_or_default();
        held.add(StorageKind::Files, used_bytes);
        held.unused_bytes += unused_bytes;
        held.amounts.retain(|_, bytes| *bytes > 0);
        held
    }

    async fn measure_caches(
        &mut self,
        scan: &NodeScan<'_>,
        notes: &MemberNotes,
        held: &mut Holdings,
    ) {
        for cache in scan.context.item_caches.list(Some(&notes.namespace)) {
            let contents = cache.contents();
            if !cache.is_used(&scan.context.paths) {
                let size = self.measure_cached(contents.clone(), notes.started_at).await;
                held.unused_bytes += scan.disk.to_bytes(size);
                // Without a baseline, the next Pod would seem to have written all of it.
                held.sizes.insert(contents, scan.disk.to_bytes(size));
                continue;
            }
            let bytes = scan.disk.to_bytes(measure_path(contents.clone()).await);
            held.add(StorageKind::Pods, bytes);
            for (uid, targets) in &mut held.writers {
                if cache.is_used_by(&scan.context.paths.volumes(uid)) {
                    targets.push(contents.clone());
                }
            }
            held.sizes.insert(contents, bytes);
        }
    }

    /// Returns the bytes of the images' archives, and of their layers that are not `counted` yet.
    async fn measure_images(
        &mut self,
        scan: &NodeScan<'_>,
        images: &[&Image],
        counted: &mut BTreeSet<PathBuf>,
    ) -> u64 {
        let mut bytes = images.iter().map(|image| image.size_bytes).fold(0, u64::saturating_add);
        for layer in images.iter().flat_map(|image| &image.layers) {
            if counted.insert(layer.clone()) {
                let size = self.measure_cached(layer.clone(), None).await;
                bytes = bytes.saturating_add(scan.disk.to_bytes(size));
            }
        }
        bytes
    }

    /// Measures a tree that changes only together with `version`.
    async fn measure_cached(&mut self, path: PathBuf, version: Option<SystemTime>) -> TreeSize {
        let key = (path, version);
        let size = match self.previous.remove(&key).or_else(|| self.cached.get(&key).copied()) {
            Some(size) => size,
            None => measure_path(key.0.clone()).await,
        };
        self.cached.insert(key, size);
        size
    }
}

/// Lists the images and their users, and drops the notes about removed images. If that fails, no
/// image is charged or removed.
async fn list_images(scan: &NodeScan<'_>, notes: &[MemberNotes]) -> (Vec<Image>, ImageUsers) {
    let context = scan.context;
    if notes.iter().any(|member| !member.image_ids.is_empty())
        && let Ok(images) = context.images.list().await
        && let Ok(users) = image_gc::list_image_users(context, scan.pods).await
    {
        for member in notes {
            for id in member.image_ids.iter().filter(|id| images.iter().all(|it| it.id != **id)) {
                let _ = std::fs::remove_file(context.paths.member_image(&member.namespace, id));
            }
        }
        return (images, users);
    }
    Default::default()
}

/// Fails the Pods that have added storage since `baseline`. Output counts only if `counts_output`.
fn stop_writers(
    context: &Context,
    held: &Holdings,
    baseline: &BTreeMap<PathBuf, u64>,
    member: &MemberStorage,
    counts_output: bool,
    message: &str,
) {
    for (uid, targets) in &held.writers {
        // Collected files count in the store and in their Pod until the item has ended. A container
        // can hand over anything, so no more than a budget is excused.
        let handed_over = charges::read_handover(&context.paths, uid).min(member.budget_bytes);
        let has_grown = |path: &PathBuf| {
            let excused = if *path == context.paths.volumes(uid) { handed_over } else { 0 };
            let size = held.sizes.get(path).map_or(0, |size| size.saturating_sub(excused));
            budget::has_grown(baseline.get(path).copied(), size)
        };
        if targets.iter().any(has_grown) || (counts_output && has_grown(&context.paths.batch(uid)))
        {
            context.evict(uid, PodEviction { message: message.to_owned(), by_pressure: false });
        }
    }
}

/// Removes the logs of finished Pods, and forgets their sizes.
async fn remove_logs(context: &Context, pods: &[Arc<Pod>], sizes: &mut CachedSizes) {
    for pod in pods {
        let logs = context.paths.pod_logs(pod);
        if disk::remove_directory(&logs).await.is_ok() {
            let message = "The storage budget had no room for the Pod's logs. The history has \
                           its output; see `piecework logs`.";
            events::publish_warning(context, pod, None, "LogsRemoved", message.to_owned());
        }
        sizes.remove(&(logs.join(job_pod::FILE_NAME), None));
        sizes.remove(&(logs, None));
    }
}

/// Removes a member's unused uploads, cache directories and images.
async fn remove_unused(context: &Context, namespace: &str, held: &Holdings, users: &ImageUsers) {
    files::remove_unused(context, Some(namespace.to_owned())).await;
    for image in &held.unused_images {
        // A member cannot be held to an image that only others need.
        let must_stay =
            users.contains_key(&image.id) || !image.pulled || image_gc::is_shared(context);
        if must_stay || image_gc::remove_image(context, &image.id).await {
            let _ = std::fs::remove_file(context.paths.member_image(namespace, &image.id));
        }
    }
}

/// Writes the Node's annotation. After a failure, the next scan still finds the server's outdated.
async fn publish(context: &Context, members: &[MemberStorage]) {
    let node = &context.facts.node_name;
    let storage: NodeStorage = (members.iter())
        .filter_map(|member| Some((member.namespace.clone(), member.nodes.get(node)?.clone())))
        .filter(|(_, amounts)| !amounts.is_empty())
        .collect();
    let annotations = json!({NODE_ANNOTATION: json!(storage).to_string()});
    let change = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let nodes = Api::<Node>::all(context.client.clone());
    let write = patch(&nodes, node, COMPONENT, &change);
    if let Ok(Err(error)) = tokio::time::timeout(NODE_WRITE_TIMEOUT, write).await {
        tracing::warn!(%error, "failed to publish the members' storage; retrying");
    }
}
