//! Gives every Pod of this node its worker while there is something to do, and cleans up after Pods that went away unseen.
//!
//! In: the runtime's record at start, the watch on Pods of this node. Out: workers, fed with versions of their Pod.
//! Never: two workers for one uid; a removal of something of a Pod before the first list is complete.

pub mod admission;
mod log_cleanup;
pub mod pod_cache;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::{Cache, Delta, Informer};
use piecework_runtime::SandboxStatus;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::context::Context;
use super::worker::{End, Left, Remains, Worker};
use crate::Error;
use crate::host::disk;
use crate::host::paths::uid_of_log_directory;
use crate::limits::SHUTDOWN_OVERRUN;
use crate::pod::record::Record;
use crate::pod::resources::Requests;
use crate::pod::spec::{has_begun, has_ended, is_deleted};
use crate::pressure::state::Pressures;
use crate::records;
use crate::resolve::dns;
use admission::Admission;
use log_cleanup::LogRemoval;

/// Pods by uid, as the workers see them.
struct Agent {
    context: Arc<Context>,
    on_disk: BTreeMap<String, SandboxStatus>,
    records: BTreeMap<String, Record>,
    /// Pods of which an earlier agent has left volumes or a record, until they have a worker.
    with_files: BTreeSet<String>,
    workers: JoinSet<End>,
    updates: BTreeMap<String, watch::Sender<Option<Arc<Pod>>>>,
    /// Pods that are over, by uid: they have no worker until they are deleted.
    over: BTreeMap<String, Left>,
    log_removal: LogRemoval,
    shutdown: watch::Receiver<bool>,
    admission: Admission,
}

/// Runs until shutdown. `informer` follows the Pods of this node.
pub async fn run(
    context: Arc<Context>,
    mut informer: Informer<Pod>,
    cache: Cache<Pod>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), Error> {
    let on_disk = context.runtime.list().await?;
    let on_disk: BTreeMap<String, SandboxStatus> = on_disk.into_iter().map(|sandbox| (sandbox.id.clone(), sandbox)).collect();
    // Pods of an earlier agent run already, and miss their Services.
    let mut awaited = on_disk.values().any(|sandbox| sandbox.ip.is_some());
    let shared = Arc::clone(&context);
    let mut network = Box::pin(shared.network.insist().fuse());
    let records = records::load_all(context.paths.records()).await;
    let mut with_files: BTreeSet<String> = records.keys().cloned().collect();
    with_files.extend(disk::names(context.paths.all_volumes()).await);
    with_files.extend(disk::names(context.paths.memory()).await);
    let facts = &context.facts;
    let capacity =
        Requests { cpu_millis: facts.cpu_millis, memory_bytes: facts.memory_bytes, storage_bytes: facts.ephemeral_storage_bytes };
    let admission = Admission::new(capacity, context.max_pods);
    let (workers, updates, stop) = (JoinSet::new(), BTreeMap::new(), shutdown.clone());
    let (over, log_removal) = (BTreeMap::new(), LogRemoval::default());
    let mut agent = Agent { context, on_disk, records, with_files, workers, updates, over, log_removal, shutdown: stop, admission };
    // Without a bound of its own: the informer runs in this very task, so what one look of it brings is all that can wait here.
    let (sender, mut deltas) = mpsc::unbounded_channel();
    informer.add_handler(move |delta: &Delta<Pod>| {
        // An error means that the agent has stopped.
        let _ = sender.send(delta.clone());
    });
    let following = informer.run();
    tokio::pin!(following);
    let mut expiring = Box::pin(shared.spare_volumes.expire());
    let mut swept = false;
    let mut overrun = Box::pin(async { tokio::time::sleep_until(shared.host_shutdown.begun().await + SHUTDOWN_OVERRUN).await });
    let mut stopping = false;
    // During a host shutdown the workers still need the informer and the network.
    while !stopping || (shared.host_shutdown.has_begun() && !agent.workers.is_empty()) {
        tokio::select! {
            biased;
            _ = async { shutdown.wait_for(|stop| *stop).await.is_ok() }, if !stopping => stopping = true,
            () = &mut overrun => {
                tracing::warn!(pods = agent.workers.len(), "Pods did not stop within the shutdown grace period");
                agent.workers.shutdown().await;
                break;
            }
            Some(delta) = deltas.recv() => {
                let mut news = vec![delta];
                news.extend(std::iter::from_fn(|| deltas.try_recv().ok()));
                agent.settle(&news);
                news.into_iter().for_each(|delta| agent.take(delta));
            }
            // The queue is empty here, so everything of the first list has or had its worker.
            () = cache.synced(), if !swept => {
                swept = true;
                awaited |= cache.list().iter().any(|pod| has_begun(pod) && !has_ended(pod) && dns::asks_from_host(pod));
                agent.sweep().await;
            }
            Some(finished) = agent.workers.join_next() => agent.finished(finished),
            () = agent.log_removal.finish(), if !agent.log_removal.is_idle() => {}
            () = &mut network, if awaited => {}
            () = &mut expiring => {}
            _ = &mut following => {}
        }
    }
    // A worker may wait for what this has begun; now it goes on with that itself.
    drop(network);
    while let Some(finished) = agent.workers.join_next().await {
        agent.finished(finished);
    }
    agent.log_removal.finish().await;
    agent.context.spare_volumes.clear().await;
    agent.context.recorder.finish().await;
    Ok(())
}

impl Agent {
    /// A list names Pods in the order of their names. Who runs already, and who has ended, must count before anybody new is let in.
    fn settle(&mut self, news: &[Delta<Pod>]) {
        for delta in news {
            let pod = delta.object();
            let Some(uid) = pod.metadata.uid.as_ref() else { continue };
            if has_ended(pod) || matches!(delta, Delta::Deleted(_)) {
                self.admission.release(uid);
            } else if self.on_disk.contains_key(uid) || has_begun(pod) {
                // Never refused, whatever the node is short of.
                self.admission.admit(uid, pod, true, &Pressures::new());
            }
        }
    }

    fn take(&mut self, delta: Delta<Pod>) {
        match delta {
            Delta::Updated { old, new } => {
                self.resume(old, &new);
                self.put(new);
            }
            Delta::Added(pod) => self.put(pod),
            // Also when its name has another Pod by now.
            Delta::Deleted(pod) => self.gone(&pod),
        }
    }

    /// A store that was set back shows a Pod that is over as it was before: its worker has to know how it ended.
    fn resume(&mut self, ended: Arc<Pod>, newest: &Pod) {
        let uid = newest.metadata.uid.as_ref().filter(|_| !has_ended(newest));
        if let Some(uid) = uid.filter(|uid| self.over.remove(*uid).is_some()) {
            self.hire(uid.clone(), Some(ended));
        }
    }

    fn put(&mut self, pod: Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        if has_ended(&pod) {
            self.admission.release(&uid);
        }
        match self.updates.get(&uid) {
            Some(worker) => {
                worker.send_replace(Some(pod));
            }
            None if self.over.contains_key(&uid) && !is_deleted(&pod) => {}
            None => {
                self.over.remove(&uid);
                self.hire(uid, Some(pod));
            }
        }
    }

    fn gone(&mut self, pod: &Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.as_ref() else { return };
        self.admission.release(uid);
        match self.over.remove(uid) {
            Some(Left::OnlyLogs) => self.log_removal.add(self.context.paths.pod_logs(pod)),
            Some(Left::Unknown) => self.hire(uid.clone(), Some(Arc::clone(pod))),
            None => {}
        }
        if let Some(worker) = self.updates.get(uid) {
            worker.send_replace(None);
        }
    }

    fn hire(&mut self, uid: String, pod: Option<Arc<Pod>>) {
        if self.context.host_shutdown.has_begun() {
            // The Pod waits for the next boot. Rejecting it would count against its Job.
            return;
        }
        let begun = self.on_disk.contains_key(&uid) || pod.as_ref().is_some_and(|pod| has_begun(pod));
        let pressures = self.context.pressures.borrow().clone();
        let refused = pod.as_ref().and_then(|pod| self.admission.admit(&uid, pod, begun, &pressures));
        let (sender, updates) = watch::channel(pod);
        let (sandbox, has_files) = (self.on_disk.remove(&uid), self.with_files.remove(&uid));
        let remains = Remains { sandbox, has_files, record: self.records.remove(&uid).unwrap_or_default() };
        let worker = Worker::new(Arc::clone(&self.context), uid.clone(), updates, remains, refused);
        let shutdown = self.shutdown.clone();
        self.workers.spawn(async move {
            let worker = if begun { worker.recalled().await } else { worker.placed().await };
            worker.run(shutdown).await
        });
        self.updates.insert(uid, sender);
    }

    fn finished(&mut self, finished: Result<End, tokio::task::JoinError>) {
        match finished {
            Ok(End::Gone { uid }) => {
                self.context.forget_eviction(&uid);
                self.updates.remove(&uid);
            }
            Ok(End::Over { uid, pod, left }) => {
                self.context.forget_eviction(&uid);
                // What came while the worker ended.
                let newest = self.updates.remove(&uid).map(|worker| worker.borrow().clone());
                self.over.insert(uid, left);
                match newest {
                    Some(Some(newest)) => {
                        self.resume(pod, &newest);
                        self.put(newest);
                    }
                    Some(None) => self.gone(&pod),
                    None => {}
                }
            }
            // As a panic of a controller does, it ends this process: the next one finds on disk what there is, and without a worker the Pod
            // would hang for ever.
            Err(error) => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    /// What is on this machine of Pods that the API does not know: a worker without a Pod removes it.
    async fn sweep(&mut self) {
        let mut leftovers: BTreeSet<String> = self.on_disk.keys().cloned().collect();
        leftovers.extend(self.with_files.iter().cloned());
        let logs = disk::names(self.context.paths.logs()).await;
        leftovers.extend(logs.iter().filter_map(|name| uid_of_log_directory(name)).map(str::to_owned));
        for uid in leftovers {
            if !self.updates.contains_key(&uid) && !self.over.contains_key(&uid) {
                tracing::info!(uid, "removing what is left of a Pod that is gone");
                self.hire(uid, None);
            }
        }
    }
}
