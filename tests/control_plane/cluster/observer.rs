//! Watches etcd directly and feeds every change to the simulation's auditors. Also counts Lease
//! renewals, which serve as the test's clock.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use piecework_sim::audit::{Audit, JOBS, PODS, Violation};
use piecework_store::{EtcdStore, Store, Watch};
use tokio::{sync::watch, time::timeout};

const LEASES: &str = "/coordination.k8s.io/leases/";
/// The number of recent log lines shown on failure.
const MAX_LOG_LINES: usize = 150;
/// A cluster with a quorum writes every second, so this much silence fails the test.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The heartbeats allowed for settling after the last failure: about three minutes.
const SETTLE_HEARTBEATS: u64 = 900;

/// Audits the store. Changes are processed only while one of the `wait_*` methods runs.
pub struct Observer {
    pub audit: Audit,
    /// Publishes the heartbeat count.
    pub heartbeat: watch::Sender<u64>,
    changes: Watch,
    heartbeats: u64,
    lines: VecDeque<String>,
    name: String,
    _store: Arc<EtcdStore>,
}

impl Observer {
    /// Starts watching the store at its current revision.
    pub async fn new(store: Arc<EtcdStore>) -> Self {
        let changes = store.watch("", store.revision().await.unwrap()).await.unwrap();
        let audit = Audit::default();
        let heartbeat = watch::channel(0).0;
        Observer {
            audit,
            heartbeat,
            changes,
            heartbeats: 0,
            lines: VecDeque::new(),
            name: String::new(),
            _store: store,
        }
    }

    /// Sets the label that prefixes failure messages.
    pub fn set_name(&mut self, name: String) {
        self.name = name;
    }

    /// Adds a line to the recent history shown on failure.
    pub fn log(&mut self, line: String) {
        if self.lines.len() == MAX_LOG_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// Panics with `reason`, the recent history and the status of every Job.
    pub fn fail(&self, reason: &str) -> ! {
        let lines: Vec<&str> = self.lines.iter().map(String::as_str).collect();
        panic!(
            "{}: {reason}\n{}\n{}",
            self.name,
            lines.join("\n"),
            self.audit.summarize_jobs().join("\n")
        );
    }

    fn fail_on_violation(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.fail(&format!("{violation:?}"));
        }
    }

    async fn process_batch(&mut self) {
        let changes = match timeout(IDLE_TIMEOUT, self.changes.recv()).await {
            Ok(Some(Ok(changes))) => changes,
            Ok(other) => self.fail(&format!("the watch of etcd ended: {other:?}")),
            Err(_) => self.fail("nothing was written for a minute"),
        };
        self.heartbeats +=
            changes.iter().filter(|change| change.key.starts_with(LEASES)).count() as u64;
        self.heartbeat.send_replace(self.heartbeats);
        let mut lines = Vec::new();
        let result = self.audit.observe(&changes, &mut |line| lines.push(line));
        for line in lines.into_iter().filter(|line| !line.contains(LEASES)) {
            self.log(line);
        }
        self.fail_on_violation(result);
    }

    /// Audits changes until `count` more Lease renewals have happened.
    pub async fn wait_for_heartbeats(&mut self, count: u64) {
        let target = self.heartbeats + count;
        while self.heartbeats < target {
            self.process_batch().await;
        }
    }

    async fn wait_until(&mut self, unmet: impl Fn(&Audit) -> Option<String>) {
        let deadline = self.heartbeats + SETTLE_HEARTBEATS;
        while let Some(reason) = unmet(&self.audit) {
            if self.heartbeats > deadline {
                self.fail(&reason);
            }
            self.process_batch().await;
        }
    }

    /// Audits the changes up to the creation of `count` Jobs. Earlier Lease renewals would otherwise
    /// cut a failure short, and a cluster without Jobs would count as settled.
    pub async fn wait_for_jobs(&mut self, count: usize) {
        while self.audit.count(JOBS) < count {
            self.process_batch().await;
        }
    }

    /// Waits until every Job and Pod has finished.
    pub async fn wait_until_settled(&mut self) {
        self.wait_until(Audit::describe_pending_work).await;
    }

    /// Checks Job counters against Pod outcomes.
    pub fn check_counters(&self) {
        self.fail_on_violation(self.audit.check_final_state(&[], &[]));
    }

    /// Waits until no Job or Pod is left.
    pub async fn wait_until_empty(&mut self) {
        self.wait_until(|audit| {
            [JOBS, PODS]
                .into_iter()
                .find(|prefix| audit.count(prefix) > 0)
                .map(|prefix| format!("{prefix} is not empty"))
        })
        .await;
    }
}
