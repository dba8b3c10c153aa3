//! The agent's main loop: runs a worker for each active Pod on this node and cleans up orphaned
//! Pods.
//!
//! Each Pod UID has at most one worker, which receives the Pod's updates from the informer. Orphan
//! cleanup starts only after the initial list is complete.

pub mod admission;
pub mod device_monitor;
mod log_cleanup;
pub mod pod_cache;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use admission::Admission;
use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use log_cleanup::LogRemovalQueue;
use piecework_client::informer::{Cache, Delta, Informer};
use piecework_runtime::SandboxStatus;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    context::Context,
    worker::{Leftovers, RemainingFiles, Worker, WorkerExit},
};
use crate::{
    Error,
    host::{disk, paths::parse_log_directory_uid},
    limits::SHUTDOWN_OVERRUN,
    pod::{
        record::PodRecord,
        resources::Requests,
        spec::{has_started, has_terminated, is_deleted},
    },
    pressure::state::Pressures,
    records,
    resolve::dns,
};

/// Per-Pod state of the agent, keyed by UID.
struct Agent {
    context: Arc<Context>,
    /// Sandboxes from a previous agent process that have no worker yet.
    recovered_sandboxes: BTreeMap<String, SandboxStatus>,
    records: BTreeMap<String, PodRecord>,
    /// Pods with volumes or a record from a previous agent process that have no worker yet.
    pods_with_files: BTreeSet<String>,
    workers: JoinSet<WorkerExit>,
    /// Sends the latest version of each Pod to its worker. `None` means that the Pod was deleted.
    updates: BTreeMap<String, watch::Sender<Option<Arc<Pod>>>>,
    /// Finished Pods. They have no worker until they are deleted.
    finished_pods: BTreeMap<String, RemainingFiles>,
    log_removal: LogRemovalQueue,
    shutdown: watch::Receiver<bool>,
    admission: Admission,
}

/// Runs the agent until shutdown. `informer` must watch the Pods bound to this node.
///
/// # Errors
///
/// Returns [`Error::Containers`] if the runtime cannot list its sandboxes.
pub async fn run(
    context: Arc<Context>,
    mut informer: Informer<Pod>,
    cache: Cache<Pod>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), Error> {
    let recovered_sandboxes = context.runtime.list().await?;
    context.network.policies.adopt(&recovered_sandboxes);
    let recovered_sandboxes: BTreeMap<String, SandboxStatus> =
        recovered_sandboxes.into_iter().map(|sandbox| (sandbox.id.clone(), sandbox)).collect();
    // Pods started by a previous agent process are running and need Service networking now.
    let mut needs_network = recovered_sandboxes.values().any(|sandbox| sandbox.ip.is_some());
    let shared = Arc::clone(&context);
    let mut network = Box::pin(shared.network.retry_until_ready().fuse());
    let records = records::load_all(context.paths.records()).await;
    let mut pods_with_files: BTreeSet<String> = records.keys().cloned().collect();
    pods_with_files.extend(disk::list_names(context.paths.all_volumes()).await);
    pods_with_files.extend(disk::list_names(context.paths.tmpfs_root()).await);
    pods_with_files.extend(context.devices.list_holders());
    let facts = &context.facts;
    let capacity = Requests {
        cpu_millis: facts.cpu_millis,
        memory_bytes: context.allocatable_memory_bytes,
        storage_bytes: facts.ephemeral_storage_bytes,
    };
    let admission = Admission::new(capacity, context.max_pods)
        .with_huge_pages(context.huge_pages.clone())
        .with_devices(context.devices.watch_capacity());
    let workers = JoinSet::new();
    let updates = BTreeMap::new();
    let stop = shutdown.clone();
    let finished_pods = BTreeMap::new();
    let log_removal = LogRemovalQueue::default();
    let mut agent = Agent {
        context,
        recovered_sandboxes,
        records,
        pods_with_files,
        workers,
        updates,
        finished_pods,
        log_removal,
        shutdown: stop,
        admission,
    };
    // Effectively bounded: the informer runs in this task, so only the deltas from one poll can
    // queue up.
    let (sender, mut deltas) = mpsc::unbounded_channel();
    informer.add_handler(move |delta: &Delta<Pod>| {
        // Sending fails only after the agent has stopped.
        let _ = sender.send(delta.clone());
    });
    let informer_task = informer.run();
    tokio::pin!(informer_task);
    let mut orphans_cleaned = false;
    let mut overrun = Box::pin(async {
        tokio::time::sleep_until(shared.host_shutdown.wait().await + SHUTDOWN_OVERRUN).await
    });
    let mut stopping = false;
    // During a host shutdown the workers still need the informer and the network.
    while !stopping || (shared.host_shutdown.has_begun() && !agent.workers.is_empty()) {
        tokio::select! {
            biased;
            _ = async {
                shutdown.wait_for(|stop| *stop).await.is_ok()
            }, if !stopping => stopping = true,
            () = &mut overrun => {
                tracing::warn!(
                    pods = agent.workers.len(),
                    "Pods did not stop within the shutdown grace period"
                );
                agent.workers.shutdown().await;
                break;
            }
            Some(delta) = deltas.recv() => {
                let mut batch = vec![delta];
                batch.extend(std::iter::from_fn(|| deltas.try_recv().ok()));
                agent.update_admission(&batch);
                batch.into_iter().for_each(|delta| agent.handle_delta(delta));
            }
            // The queue is empty here, so every Pod in the initial list has been dispatched.
            () = cache.synced(), if !orphans_cleaned => {
                orphans_cleaned = true;
                needs_network |= cache.list().iter().any(|pod| {
                    has_started(pod) && !has_terminated(pod) && dns::uses_cluster_dns_from_host(pod)
                });
                agent.clean_up_orphans().await;
            }
            Some(finished) = agent.workers.join_next() => agent.handle_worker_exit(finished),
            () = agent.log_removal.finish(), if !agent.log_removal.is_idle() => {}
            () = &mut network, if needs_network => {}
            _ = &mut informer_task => {}
        }
    }
    // A worker may be waiting on network setup started by this future. Dropping it lets the worker
    // take over.
    drop(network);
    while let Some(finished) = agent.workers.join_next().await {
        agent.handle_worker_exit(finished);
    }
    agent.log_removal.finish().await;
    // It may have been busy when the last Pod was removed.
    agent.context.tmpfs.try_unmount().await;
    agent.context.recorder.finish().await;
    Ok(())
}

impl Agent {
    /// Accounts for running and finished Pods before any new Pod is admitted. This is needed
    /// because a list is ordered by name.
    fn update_admission(&mut self, batch: &[Delta<Pod>]) {
        for delta in batch {
            let pod = delta.object();
            let Some(uid) = pod.metadata.uid.as_ref() else { continue };
            if has_terminated(pod) || matches!(delta, Delta::Deleted(_)) {
                self.admission.release(uid);
            } else if self.recovered_sandboxes.contains_key(uid) || has_started(pod) {
                // Started Pods are admitted regardless of node pressure.
                self.admission.admit(uid, pod, true, &Pressures::new());
            }
        }
    }

    fn handle_delta(&mut self, delta: Delta<Pod>) {
        match delta {
            Delta::Updated { old, new } => {
                self.resume_if_rolled_back(old, &new);
                self.handle_update(new);
            }
            Delta::Added(pod) => self.handle_update(pod),
            // Also covers a Pod that was replaced by another with the same name.
            Delta::Deleted(pod) => self.handle_delete(&pod),
        }
    }

    /// Respawns the worker of a finished Pod that appears unfinished after a store rollback. The
    /// worker receives the finished version first, so that it knows the outcome.
    fn resume_if_rolled_back(&mut self, finished_pod: Arc<Pod>, latest: &Pod) {
        let uid = latest.metadata.uid.as_ref().filter(|_| !has_terminated(latest));
        if let Some(uid) = uid.filter(|uid| self.finished_pods.remove(*uid).is_some()) {
            self.spawn_worker(uid.clone(), Some(finished_pod));
        }
    }

    fn handle_update(&mut self, pod: Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        if has_terminated(&pod) {
            self.admission.release(&uid);
        }
        match self.updates.get(&uid) {
            Some(worker) => {
                worker.send_replace(Some(pod));
            }
            None if self.finished_pods.contains_key(&uid) && !is_deleted(&pod) => {}
            None => {
                self.finished_pods.remove(&uid);
                self.spawn_worker(uid, Some(pod));
            }
        }
    }

    fn handle_delete(&mut self, pod: &Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.as_ref() else { return };
        self.admission.release(uid);
        match self.finished_pods.remove(uid) {
            Some(RemainingFiles::OnlyLogs) => {
                self.log_removal.add(self.context.paths.pod_logs(pod))
            }
            Some(RemainingFiles::Unknown) => self.spawn_worker(uid.clone(), Some(Arc::clone(pod))),
            None => {}
        }
        if let Some(worker) = self.updates.get(uid) {
            worker.send_replace(None);
        }
    }

    fn spawn_worker(&mut self, uid: String, pod: Option<Arc<Pod>>) {
        if self.context.host_shutdown.has_begun() {
            // The Pod waits for the next boot. Rejecting it would count against its Job.
            return;
        }
        let started = self.recovered_sandboxes.contains_key(&uid)
            || pod.as_ref().is_some_and(|pod| has_started(pod));
        let pressures = self.context.pressures.borrow().clone();
        let rejection =
            pod.as_ref().and_then(|pod| self.admission.admit(&uid, pod, started, &pressures));
        let (sender, updates) = watch::channel(pod);
        let sandbox = self.recovered_sandboxes.remove(&uid);
        let has_files = self.pods_with_files.remove(&uid);
        let leftovers =
            Leftovers { sandbox, has_files, record: self.records.remove(&uid).unwrap_or_default() };
        let worker =
            Worker::new(Arc::clone(&self.context), uid.clone(), updates, leftovers, rejection);
        let mut shutdown = self.shutdown.clone();
        let gone = WorkerExit::Gone { uid: uid.clone() };
        self.workers.spawn(async move {
            let worker = if started {
                worker.restore_log_messages().await.restore_job().await
            } else {
                tokio::select! {
                    biased;
                    worker = worker.check_placement() => worker,
                    Ok(_) = shutdown.wait_for(|stop| *stop) => return gone,
                }
            };
            worker.run(shutdown).await
        });
        self.updates.insert(uid, sender);
    }

    fn handle_worker_exit(&mut self, finished: Result<WorkerExit, tokio::task::JoinError>) {
        match finished {
            Ok(WorkerExit::Gone { uid }) => {
                self.context.forget_pod(&uid);
                self.updates.remove(&uid);
            }
            Ok(WorkerExit::Finished { uid, pod, remaining }) => {
                self.context.forget_pod(&uid);
                // Handle any update that arrived while the worker was exiting.
                let latest = self.updates.remove(&uid).map(|worker| worker.borrow().clone());
                self.finished_pods.insert(uid, remaining);
                match latest {
                    Some(Some(latest)) => {
                        self.resume_if_rolled_back(pod, &latest);
                        self.handle_update(latest);
                    }
                    Some(None) => self.handle_delete(&pod),
                    None => {}
                }
            }
            // Like a controller panic, a worker panic terminates the process. The next process
            // recovers from disk, whereas a Pod without a worker would hang forever.
            Err(error) => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    /// Spawns a cleanup worker for each Pod that has local state but no longer exists in the API.
    async fn clean_up_orphans(&mut self) {
        let mut leftovers: BTreeSet<String> = self.recovered_sandboxes.keys().cloned().collect();
        leftovers.extend(self.pods_with_files.iter().cloned());
        let logs = disk::list_names(self.context.paths.logs()).await;
        leftovers.extend(
            logs.iter().filter_map(|name| parse_log_directory_uid(name)).map(str::to_owned),
        );
        for uid in leftovers {
            if !self.updates.contains_key(&uid) && !self.finished_pods.contains_key(&uid) {
                tracing::info!(uid, "cleaning up orphaned Pod");
                self.spawn_worker(uid, None);
            }
        }
    }
}
