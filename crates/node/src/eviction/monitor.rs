//! Keeps the node from running out of memory, disk and process numbers: looks, tells the Node's conditions, wins back images and old logs,
//! then evicts Pods, one at a time (upstream's eviction of nodes under pressure, hard thresholds).
//!
//! In: the machine, the Pods of this node. Out: `Context::pressures`, evictions, Events about the Node. Never: a second eviction before
//! what the first one frees is free, or had its time; a decision (`crate::pressure` decides).
//!
//! The kernel wakes it when processes wait for memory. Disks and process numbers give no such sign: for them it looks every
//! `PRESSURE_PERIOD`, as the kubelet does.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use piecework_client::informer::Cache;
use piecework_client::recorder::{EventNote, EventType};
use piecework_runtime::SandboxUsage;

use super::image_gc::Collector;
use super::usage::{self, OnDisk};
use crate::Eviction;
use crate::context::Context;
use crate::context::events;
use crate::host::disk;
use crate::host::disk_usage::{self, Size};
use crate::host::psi::MemoryStalls;
use crate::host::stats;
use crate::limits::{EVICTION_WAIT_SECONDS, PRESSURE_PERIOD};
use crate::pod::observed::Evicted;
use crate::pod::spec;
use crate::pressure::old_logs;
use crate::pressure::ranking::{self, Candidate, Share};
use crate::pressure::signal::{Observations, Pressure, Signal};
use crate::pressure::state::{Judgement, Pressures, Scarce, State};

/// What one Pod uses of what is scarce; of the rest nothing is known.
struct Used {
    pod: Arc<Pod>,
    processes: Option<SandboxUsage>,
    disk: OnDisk,
}

/// Looks after one node.
pub struct Keeper<'a> {
    context: Arc<Context>,
    pods: Cache<Pod>,
    eviction: Eviction,
    images: &'a Collector,
    state: State,
    /// The last Pod that was asked to leave, and when.
    leaving: Option<(String, Timestamp)>,
    /// For one that leaves anyway, since the last eviction. On a busy node there is always another.
    has_waited: bool,
}

impl<'a> Keeper<'a> {
    pub fn new(context: Arc<Context>, pods: Cache<Pod>, eviction: Eviction, images: &'a Collector) -> Self {
        Keeper { context, pods, eviction, images, state: State::default(), leaving: None, has_waited: false }
    }

    /// Before the Node is announced: one that said that all is well would get Pods, and fail them.
    pub async fn begin(&mut self) {
        if !self.eviction.thresholds.is_empty() {
            self.judge().await;
        }
    }

    /// Looks for ever.
    pub async fn watch(mut self) -> Infallible {
        if self.eviction.thresholds.is_empty() {
            return std::future::pending().await;
        }
        self.pods.synced().await;
        let mut stalls = MemoryStalls::watch();
        loop {
            self.look().await;
            tokio::select! {
                biased;
                () = stalls.next() => {}
                () = tokio::time::sleep(PRESSURE_PERIOD) => {}
            }
        }
    }

    async fn look(&mut self) {
        let Some(scarce) = self.judge().await.scarce else { return self.has_waited = false };
        tracing::warn!(
            signal = scarce.signal.name(),
            available = scarce.observed.available,
            threshold = scarce.threshold,
            "the node is low on resources"
        );
        self.tell_node(EventType::Warning, "EvictionThresholdMet", format!("Attempting to reclaim {}", scarce.signal.resource()));
        if self.leaving.is_none() && scarce.signal.is_disk() && !std::mem::replace(&mut self.has_waited, true) {
            self.leaving = self.leaves_anyway().await.map(|uid| (uid, self.context.clock.now()));
        }
        if self.is_leaving().await {
            return;
        }
        let Some(scarce) = self.win_back_images(scarce).await else { return };
        self.evict(&scarce).await;
    }

    /// Looks at the machine and says what follows for the Node.
    async fn judge(&mut self) -> Judgement {
        let observations = self.observe().await;
        let transition = SignedDuration::try_from(self.eviction.transition).unwrap_or(SignedDuration::MAX);
        let judgement = self.state.judge(&self.eviction.thresholds, &observations, transition, self.context.clock.now());
        let before = self.context.pressures.send_replace(judgement.pressures.clone());
        for reason in changes(&before, &judgement.pressures) {
            let message = format!("Node {} status is now: {reason}", self.context.facts.node_name);
            self.tell_node(EventType::Normal, reason, message);
        }
        judgement
    }

    /// A container runtime's own store is taken to lie where everything else does.
    fn image_directory(&self) -> &std::path::Path {
        self.context.images.root().unwrap_or(self.context.paths.data())
    }

    async fn observe(&self) -> Observations {
        let (node, images) = (self.context.paths.data().to_owned(), self.image_directory().to_owned());
        disk::work(move || stats::observe(&node, &images)).await.unwrap_or_default()
    }

    /// A Pod whose volumes are about to go: it has just ended, or is over a limit of its own.
    async fn leaves_anyway(&self) -> Option<String> {
        let with_volumes = disk::names(self.context.paths.all_volumes()).await;
        let is_asked = |uid: &String| self.context.evictions.borrow().contains_key(uid);
        let leaving = |pod: Arc<Pod>| pod.metadata.uid.clone().filter(|uid| spec::has_ended(&pod) || is_asked(uid));
        self.pods.list().into_iter().filter_map(leaving).find(|uid| with_volumes.contains(uid))
    }

    /// Room of the last one may not be free yet: its containers are being ended, its volumes removed.
    async fn is_leaving(&mut self) -> bool {
        let Some((uid, since)) = &self.leaving else { return false };
        let there = self.pods.list().iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid) && !spec::has_ended(pod));
        let volumes = self.context.paths.volumes(uid);
        let there = there || disk::work(move || volumes.exists()).await.unwrap_or(true);
        let waited = self.context.clock.now().duration_since(*since);
        // Either way: the clock may have been set back.
        if there && waited.abs() < SignedDuration::from_secs(EVICTION_WAIT_SECONDS) {
            return true;
        }
        self.leaving = None;
        false
    }

    /// Images that nobody uses go first. None: that was enough.
    async fn win_back_images(&mut self, scarce: Scarce) -> Option<Scarce> {
        let (node, images) = (self.context.paths.data(), self.image_directory());
        let helps = match scarce.signal {
            Signal::ImageDiskAvailable | Signal::ImageInodesFree => true,
            signal => signal.is_disk() && stats::share_filesystem(node, images),
        };
        if !helps {
            return Some(scarce);
        }
        if let Err(error) = self.images.remove_unused(&self.context, &self.pods).await {
            tracing::warn!(error, "images could not be removed");
        }
        self.judge().await.scarce
    }

    /// Asks the first in the order to leave, unless the logs of Pods that have ended take more.
    async fn evict(&mut self, scarce: &Scarce) {
        let active = self.pods.list().into_iter().filter(|pod| !spec::has_ended(pod) && spec::has_begun(pod) && !ranking::is_critical(pod));
        let mut all = Vec::new();
        for pod in active {
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            let asked = self.context.evictions.borrow().contains_key(&uid);
            if !asked {
                all.push(self.measure(pod, scarce.signal).await);
            }
        }
        if self.remove_old_logs(scarce, all.iter().filter_map(|used| used.of(scarce.signal)).max().unwrap_or(0)).await {
            return;
        }
        // Measuring may have taken minutes.
        if self.judge().await.scarce.is_none_or(|now| now.signal != scarce.signal) {
            return;
        }
        let mut order: Vec<Candidate> = all.iter().map(|used| Candidate::new(&used.pod, scarce.signal, used.of(scarce.signal))).collect();
        ranking::order(&mut order);
        let first = order.first().and_then(|first| all.iter().find(|used| used.pod.metadata.uid.as_deref() == Some(first.uid.as_str())));
        let Some(used) = first else {
            tracing::warn!(signal = scarce.signal.name(), "the node is low on resources, and there is no Pod to evict");
            return;
        };
        let uid = used.pod.metadata.uid.clone().unwrap_or_default();
        let message = ranking::message(&used.pod, scarce, &used.shares(scarce.signal));
        self.context.evict(&uid, Evicted { message, by_pressure: true });
        (self.leaving, self.has_waited) = (Some((uid, self.context.clock.now())), false);
    }

    /// `largest`: the most that a Pod takes which runs. Out: whether any have gone.
    async fn remove_old_logs(&self, scarce: &Scarce, largest: i64) -> bool {
        let taken = match scarce.signal {
            Signal::NodeDiskAvailable => |size: Size| size.bytes,
            Signal::NodeInodesFree => |size: Size| size.inodes,
            _ => return false,
        };
        let ended: Vec<Arc<Pod>> = self.pods.list().into_iter().filter(|pod| spec::has_ended(pod)).collect();
        let places: Vec<PathBuf> = ended.iter().map(|pod| self.context.paths.pod_logs(pod)).collect();
        let measure = move |place: &PathBuf| i64::try_from(disk_usage::of(place).map_or(0, taken)).unwrap_or(i64::MAX);
        let logs: Vec<i64> = disk::work(move || places.iter().map(measure).collect()).await.unwrap_or_default();
        let mut any = false;
        for pod in old_logs::to_remove(&logs, largest, scarce).into_iter().map(|place| &ended[place]) {
            match disk::remove_directory(&self.context.paths.pod_logs(pod)).await {
                Ok(()) => {
                    let message = format!("The node was low on resource: {}. The Pod's logs were removed.", scarce.signal.resource());
                    events::warning(&self.context, pod, None, "LogsRemoved", message);
                    any = true;
                }
                Err(error) => tracing::warn!(%error, "logs could not be removed"),
            }
        }
        any
    }

    async fn measure(&self, pod: Arc<Pod>, signal: Signal) -> Used {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if signal.is_disk() {
            let disk = usage::measure(&self.context, &pod).await;
            return Used { pod, processes: None, disk };
        }
        let processes = self.context.runtime.usage(uid).await.ok().flatten();
        Used { pod, processes, disk: OnDisk::default() }
    }

    fn tell_node(&self, event_type: EventType, reason: &str, message: String) {
        let name = self.context.facts.node_name.clone();
        // As upstream: the name stands for the uid, which the agent need not know.
        let object = ObjectReference { kind: Some("Node".into()), name: Some(name.clone()), uid: Some(name), ..ObjectReference::default() };
        self.context.recorder.publish(EventNote { object, event_type, reason: reason.into(), message });
    }
}

impl Used {
    /// How much of what is scarce; None: not known.
    fn of(&self, signal: Signal) -> Option<i64> {
        let whole = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        match signal {
            Signal::MemoryAvailable => self.processes.as_ref().map(|usage| usage.memory_bytes),
            Signal::PidsAvailable => self.processes.as_ref().map(|usage| usage.processes),
            Signal::NodeDiskAvailable | Signal::ImageDiskAvailable => Some(whole(self.disk.bytes())),
            Signal::NodeInodesFree | Signal::ImageInodesFree => Some(whole(self.disk.inodes)),
        }
    }

    fn shares(&self, signal: Signal) -> Vec<Share<'_>> {
        match signal {
            Signal::MemoryAvailable => {
                let each = self.processes.iter().flat_map(|usage| &usage.containers);
                each.map(|(container, bytes)| Share { container, bytes: *bytes }).collect()
            }
            Signal::NodeDiskAvailable | Signal::ImageDiskAvailable => {
                let each = self.disk.usage.containers.iter();
                each.map(|(container, bytes)| Share { container, bytes: i64::try_from(*bytes).unwrap_or(i64::MAX) }).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Reasons of the Events about conditions that changed, as upstream names them.
fn changes(before: &Pressures, now: &Pressures) -> Vec<&'static str> {
    let name = |pressure: &Pressure, holds: bool| match (pressure, holds) {
        (Pressure::Memory, true) => "NodeHasInsufficientMemory",
        (Pressure::Memory, false) => "NodeHasSufficientMemory",
        (Pressure::Disk, true) => "NodeHasDiskPressure",
        (Pressure::Disk, false) => "NodeHasNoDiskPressure",
        (Pressure::Pid, true) => "NodeHasInsufficientPID",
        (Pressure::Pid, false) => "NodeHasSufficientPID",
    };
    let changed = before.symmetric_difference(now);
    changed.map(|pressure| name(pressure, now.contains(pressure))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_tell_what_changed() {
        let [memory, disk] = [Pressures::from([Pressure::Memory]), Pressures::from([Pressure::Disk])];
        assert_eq!(changes(&memory, &memory), Vec::<&str>::new());
        assert_eq!(changes(&memory, &disk), ["NodeHasSufficientMemory", "NodeHasDiskPressure"]);
    }
}
