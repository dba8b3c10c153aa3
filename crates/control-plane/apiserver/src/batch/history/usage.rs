//! Charges each Pod once for the capacity that it held (ADR 0058).
//!
//! The transaction that ends a Pod also stores its charge, under a key that the API does not serve.
//! A server later moves such pending charges to the archive, many at a time.

use std::time::Duration;

use jiff::Timestamp;
use piecework_api::{kinds::Kind, meta};
use piecework_batch_api::usage::{UsageReport, charge_pod, find_finish, holds_capacity};
use piecework_history::{Archive, PodCharge};
use piecework_json::Value;
use piecework_store::{Expect, Op, Transaction};
use tokio::time::timeout;

use super::{History, HistoryMode, executor::Pool, parse_time, pods};
use crate::{error::ApiResult, strategy::HistoryRole};

const PREFIX: &str = "/usage-charges/single/";
/// The space that pending charges may take in the store, in bytes.
const MAX_PENDING_BYTES: usize = 16 << 20;
/// After a crash the same batch is sent again, so the archive must remember at least this many Pods
/// to recognize the duplicates.
const CHARGES_PER_BATCH: usize = 1000;
/// etcd limits the operations in a transaction.
const DELETES_PER_TRANSACTION: usize = 100;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);
/// The field selector for [`holds_capacity`].
const HOLDING: &str = "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed";

impl History {
    /// Returns the operation to commit with a write that releases a Pod's capacity. `new` is `None`
    /// for a removal.
    pub(crate) fn prepare_charge(
        &self,
        kind: &Kind,
        old: &Value,
        new: Option<&Value>,
    ) -> Option<Op> {
        if self.find_role(kind) != Some(HistoryRole::Pod)
            || !holds_capacity(old)
            || new.is_some_and(holds_capacity)
        {
            return None;
        }
        // Usage reports have counted the Pod as running until now, so the charge ends now too. The
        // exception is a Pod that finished while this server was down.
        let pod = new.unwrap_or(old);
        let finish = find_finish(pod).filter(|time| time.as_second() < self.started_at.as_second());
        let charge = build_charge(pod, finish.unwrap_or(self.storage.now()))?;
        if self.storage.store.usage(PREFIX).in_directory >= MAX_PENDING_BYTES {
            self.executor.note_loss();
            return None;
        }
        self.executor.written.notify_one();
        let value = serde_json::to_vec(&charge).ok()?.into();
        Some(Op::Put {
            key: format!("{PREFIX}{}", charge.uid).into(),
            expect: Expect::Anything,
            value,
        })
    }

    /// Moves the pending charges to the archive. Cancel safe.
    async fn archive_charges(&self) -> ApiResult<()> {
        let store = &self.storage.store;
        let _consumer = self.charge_consumer.lock().await;
        loop {
            let page = store.list(PREFIX, None, CHARGES_PER_BATCH, None).await?;
            let charges: Vec<PodCharge> = page
                .entries
                .iter()
                .filter_map(|entry| serde_json::from_slice(&entry.value).ok())
                .collect();
            self.write_charges(charges).await?;
            for entries in page.entries.chunks(DELETES_PER_TRANSACTION) {
                let ops: Vec<Op> = entries
                    .iter()
                    .map(|entry| Op::Delete { key: entry.key.clone(), expect: Expect::Anything })
                    .collect();
                store.commit(Transaction { ops, relaxed: false }).await?;
            }
            if page.next.is_none() {
                return Ok(());
            }
        }
    }

    /// Archives any pending charges. It waits only briefly, because history must keep working while
    /// the store does not. The maintenance task retries what remains.
    pub(super) async fn flush_charges(&self) {
        if self.storage.store.usage(PREFIX).in_directory > 0
            && !matches!(timeout(FLUSH_TIMEOUT, self.archive_charges()).await, Ok(Ok(())))
        {
            self.executor.written.notify_one();
        }
    }

    /// Returns the usage of finished and running Pods. `with_local` includes `piecework run`.
    pub(crate) async fn report_usage(
        &self,
        since: Timestamp,
        until: Timestamp,
        with_local: bool,
    ) -> ApiResult<UsageReport> {
        let now = self.storage.now();
        let mut running = Vec::<PodCharge>::new();
        // Running Pods are read before the pending charges, so that a Pod that ends in between is
        // not missed. The archive drops the duplicate.
        self.visit_pods(HOLDING, |pod| running.extend(build_charge(&pod, now))).await?;
        // A full disk must not prevent reading. The executor has a warning for the reader.
        let _ = self.archive_charges().await;
        let report = move |archive: &Archive| {
            archive.report_usage(since, until.min(now), &running, with_local)
        };
        self.executor.run(Pool::Scan, report).await
    }

    /// Charges the Pods that are about to disappear with a temporary store.
    pub(super) async fn charge_remaining_pods(&self) -> ApiResult<()> {
        let mut pods = Vec::new();
        let mut charges = Vec::<PodCharge>::new();
        self.visit_pods(HOLDING, |pod| pods.push(pod)).await?;
        for pod in pods {
            let created = parse_time(&pod["metadata"]["creationTimestamp"]).unwrap_or_default();
            // A Pod that is older than this server was left by a killed run, possibly days ago.
            let end = if created.as_second() < self.started_at.as_second() {
                self.find_last_exit(&pod).await
            } else {
                Some(self.storage.now())
            };
            charges.extend(end.and_then(|end| build_charge(&pod, end)));
        }
        self.write_charges(charges).await
    }

    async fn find_last_exit(&self, pod: &Value) -> Option<Timestamp> {
        let job = pods::find_owner(pod)?.uid.to_owned();
        let pod = meta::uid(pod).to_owned();
        let list = move |archive: &Archive| archive.list_pod_attempts(&job, &pod);
        let attempts = self.executor.run(Pool::Read, list).await.ok()?;
        let started = attempts.iter().filter(|attempt| attempt.started_at.is_some());
        started.map(|attempt| attempt.finished_at).max()
    }

    async fn write_charges(&self, charges: Vec<PodCharge>) -> ApiResult<()> {
        if charges.is_empty() {
            return Ok(());
        }
        let is_local = self.mode != HistoryMode::Server;
        let write = move |archive: &Archive| archive.charge_pods(is_local, &charges);
        self.executor.run(Pool::Write, write).await?;
        if self.mode == HistoryMode::Server {
            // The caller durably deletes the charges from the store, so they must be synced first.
            self.executor.run(Pool::Maintenance, Archive::sync).await?;
        }
        Ok(())
    }
}

fn build_charge(pod: &Value, now: Timestamp) -> Option<PodCharge> {
    Some(PodCharge { usage: charge_pod(pod, now)?, uid: meta::uid(pod).to_owned() })
}
