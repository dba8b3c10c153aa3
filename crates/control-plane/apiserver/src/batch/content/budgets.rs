//! Measures what is stored for each member of a team, and finds their budgets (spec/team.md).
//!
//! Everything that refuses or evicts goes by this report, which counts nothing that can be
//! reclaimed. So none of them has to reclaim first.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use piecework_api::{
    admission::quota::parse_hard_limits, meta, quantity::Quantity, reserved::BUDGET_RESOURCE,
};
use piecework_batch_api::{
    team::read_annotation,
    usage::storage::{
        MemberStorage, NODE_ANNOTATION, NodeStorage, StorageKind, StorageReport,
        compute_default_budget,
    },
};
use piecework_content::{Allowance, BlobStore};
use piecework_history::{Archive, NamespaceSize};
use piecework_json::Value;
use tokio::time::{Instant, timeout};

use super::{Content, find_namespace};
use crate::{
    batch::history::{HistoryMode, executor::Pool},
    error::ApiResult,
    storage::lookup,
};

/// For how long a report is reused. One that was slow to make lasts longer.
const MIN_REPORT_AGE: Duration = Duration::from_millis(500);
const MAX_REPORT_AGE: Duration = Duration::from_secs(10);
/// After this time, a request continues with the previous report.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delivered output may always take this fraction of a budget, so that one runaway Pod does not
/// cost its member all small results.
const DELIVERED_DIVISOR: u64 = 10;

/// The latest [`StorageReport`].
#[derive(Default)]
pub(super) struct ReportCache {
    report: Mutex<Arc<StorageReport>>,
    /// Locked during a measurement.
    expires_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    /// The members who have deleted something that the report still counts, and when.
    outdated: Mutex<BTreeMap<String, Instant>>,
}

impl ReportCache {
    /// Makes a member's next request wait for a new measurement.
    pub(super) fn invalidate(&self, namespace: &str) {
        if self.find(namespace).is_some() {
            self.outdated.lock().insert(namespace.to_owned(), Instant::now());
        }
    }

    fn find(&self, namespace: &str) -> Option<MemberStorage> {
        self.report.lock().items.iter().find(|member| member.namespace == namespace).cloned()
    }
}

impl Content {
    /// Returns a recent report. A failing or hung archive or bucket makes it older.
    pub(crate) async fn report_storage(self: &Arc<Self>) -> Arc<StorageReport> {
        self.refresh_report(|| !self.reports.outdated.lock().is_empty()).await;
        self.reports.report.lock().clone()
    }

    /// Returns the storage of a namespace, if it is a member's.
    pub(crate) async fn find_member(
        self: &Arc<Self>,
        namespace: &str,
    ) -> ApiResult<Option<MemberStorage>> {
        if !self.is_member(namespace).await? {
            return Ok(None);
        }
        let reports = &self.reports;
        let is_outdated =
            || reports.find(namespace).is_none() || reports.outdated.lock().contains_key(namespace);
        self.refresh_report(is_outdated).await;
        Ok(reports.find(namespace))
    }

    /// Measures again if the report is old or `is_outdated`. Only in the latter case does it wait
    /// for another request's measurement, so that one member cannot delay the others.
    async fn refresh_report(self: &Arc<Self>, is_outdated: impl Fn() -> bool + Send + Sync) {
        let refresh = async {
            let turn = self.reports.expires_at.clone();
            let mut expires_at = match turn.clone().try_lock_owned() {
                Ok(guard) => guard,
                Err(_) if is_outdated() => turn.lock_owned().await,
                Err(_) => return,
            };
            if !is_outdated() && *expires_at > Some(Instant::now()) {
                return;
            }
            let content = self.clone();
            // A task, so that a slow measurement still serves later requests.
            let measurement = tokio::spawn(async move {
                let started = Instant::now();
                match content.measure_members().await {
                    Ok(report) => *content.reports.report.lock() = Arc::new(report),
                    Err(error) => tracing::debug!(%error, "failed to measure members' storage"),
                }
                content.reports.outdated.lock().retain(|_, deleted_at| *deleted_at > started);
                let age = (started.elapsed() * 10).clamp(MIN_REPORT_AGE, MAX_REPORT_AGE);
                *expires_at = Some(Instant::now() + age);
            });
            let _ = measurement.await;
        };
        if self.options.mode == HistoryMode::Server {
            let _ = timeout(MEASUREMENT_TIMEOUT, refresh).await;
        }
    }

    pub(super) async fn is_member(&self, namespace: &str) -> ApiResult<bool> {
        let found = find_namespace(&self.storage, namespace).await?;
        Ok(found.is_some_and(|found| read_annotation(&found.object).is_some()))
    }

    async fn measure_members(&self) -> ApiResult<StorageReport> {
        let mut namespaces = lookup::list_objects(&self.storage, "v1", "Namespace", None).await?;
        namespaces.retain(|namespace| read_annotation(&namespace.object).is_some());
        let now = self.storage.real_now();
        let measure = move |archive: &Archive| archive.measure_namespaces(now);
        let results = match self.history.as_ref().filter(|_| !namespaces.is_empty()) {
            Some(history) => history.executor.run(Pool::Read, measure).await,
            None => Ok(BTreeMap::new()),
        };
        let results = results.ok();
        let members =
            namespaces.iter().map(|found| self.measure_member(&found.object, results.as_ref()));
        let mut members = join_all(members).await.into_iter().collect::<ApiResult<Vec<_>>>()?;
        for node in lookup::list_objects(&self.storage, "v1", "Node", None).await? {
            let text = node.object["metadata"]["annotations"][NODE_ANNOTATION].as_str();
            let mut held: NodeStorage =
                text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
            let name = meta::name(&node.object);
            let capacity = node.object["status"]["capacity"]["ephemeral-storage"].as_str();
            let capacity = capacity.and_then(|text| Quantity::parse(text).ok());
            let capacity = capacity.map_or(u64::MAX, |bytes| bytes.value().unsigned_abs());
            for member in &mut members {
                let Some(amounts) = held.remove(&member.namespace) else { continue };
                member.nodes.insert(name.to_owned(), amounts);
                if member.is_default_budget && self.options.node.as_deref() != Some(name) {
                    member.node_budgets.insert(name.to_owned(), compute_default_budget(capacity));
                }
            }
        }
        if let Some(disk) = self.options.directory.measure_disk() {
            for member in members.iter_mut().filter(|member| member.is_default_budget) {
                member.budget_bytes = compute_default_budget(disk.capacity);
            }
        }
        for (member, namespace) in members.iter().zip(&namespaces) {
            self.reclaim_delivered(&member.select_budget(None), meta::uid(&namespace.object)).await;
        }
        Ok(StorageReport { items: members, server_node: self.options.node.clone() })
    }

    /// Drops the delivered output for which a member's budget has no room.
    async fn reclaim_delivered(&self, member: &MemberStorage, namespace_uid: &str) {
        let headroom = member.budget_bytes.saturating_sub(member.used_bytes());
        let room = headroom.max(member.budget_bytes / DELIVERED_DIVISOR);
        if let Some(history) = self.history.as_ref().filter(|_| member.delivered_bytes > room) {
            let uid = namespace_uid.to_owned();
            let now = self.storage.real_now();
            // An error is hidden from the executor, which would warn that history is missing.
            let reclaim = move |archive: &Archive| Ok(archive.reclaim_delivered(&uid, room, now));
            if let Ok(Err(error)) = history.executor.run(Pool::Download, reclaim).await {
                tracing::debug!(%error, "failed to drop delivered output");
            }
        }
    }

    /// Finds a member's quota and what the server holds. What cannot be read keeps its last size.
    async fn measure_member(
        &self,
        namespace: &Value,
        results: Option<&BTreeMap<String, NamespaceSize>>,
    ) -> ApiResult<MemberStorage> {
        let name = meta::name(namespace);
        let uid = meta::uid(namespace);
        let MemberStorage { mut server, mut delivered_bytes, .. } =
            self.reports.find(name).unwrap_or_default();
        if let Some(results) = results {
            let size = results.get(uid).copied().unwrap_or_default();
            server.insert(StorageKind::Results, size.kept);
            delivered_bytes = size.delivered;
        }
        let repository = self.open_repository(&format!("{name}.{uid}"));
        if let Ok(limits) = repository.limits().await
            && let Ok(tagged) = repository.measure_tagged().await
        {
            server.insert(StorageKind::Images, tagged.min(limits.used_bytes));
            server.insert(StorageKind::Files, limits.used_bytes.saturating_sub(tagged));
        }
        let quotas = lookup::list_objects(&self.storage, "v1", "ResourceQuota", Some(name)).await?;
        let budget = (quotas.iter())
            .filter_map(|quota| parse_hard_limits(&quota.object).remove(BUDGET_RESOURCE))
            .map(|limit| limit.value().unsigned_abs())
            .min();
        Ok(MemberStorage {
            namespace: name.to_owned(),
            budget_bytes: budget.unwrap_or(u64::MAX),
            is_default_budget: budget.is_none(),
            server,
            delivered_bytes,
            ..MemberStorage::default()
        })
    }
}

/// Returns how much of a member's budget is left for files and images. For an upload from a node,
/// the storage of Pods is not counted, because the files are moving out of it.
pub(super) fn compute_allowance(member: &MemberStorage, is_from_node: bool) -> Allowance {
    let member = member.select_budget(None);
    let used =
        if is_from_node { member.sum_without(StorageKind::Pods) } else { member.used_bytes() };
    let content = member.server.iter().filter(|(kind, _)| **kind != StorageKind::Results);
    let others = used.saturating_sub(content.map(|(_, bytes)| bytes).sum());
    Allowance { bytes: member.budget_bytes.saturating_sub(others), advice: member.describe() }
}

#[cfg(test)]
mod tests {
    use crate::tests::storage_budgets::start;

    #[tokio::test]
    async fn only_the_member_who_deleted_waits_for_a_measurement() {
        let server = start("10Mi").await;
        let content = server.api.registry.admission.content.get().unwrap();
        content.find_member("bob").await.unwrap();
        let _measurement = content.reports.expires_at.lock().await;
        content.request_collection(Some("bob")).await;
        tokio::select! {
            biased;
            _ = content.find_member("bob") => panic!("bob did not wait, or alice did"),
            alice = content.find_member("alice") => assert!(alice.unwrap().is_some()),
        }
    }
}
