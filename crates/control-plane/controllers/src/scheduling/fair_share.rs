//! The API calls of the fair order: loading past usage, and ending backfill (spec/scheduling.md).

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::BACKFILL_OVERRUN_REASON;
use piecework_batch_api::usage::{self, UsageReport};
use piecework_client::{Api, patch::is_not_found, recorder::EventType};
use piecework_reconcile::ownership::ObjectRef;
use piecework_scheduler::{Memory, SCHEDULER_NAME, SchedulingOrder};

use super::{
    Scheduler,
    writer::{PodAction, PodWriter},
};
use crate::{limits, writes};

/// The age in half-lives beyond which usage is not loaded. Under 1% of it would be left.
const LOADED_HALF_LIVES: u32 = 7;

impl Scheduler {
    /// Starts from the recorded usage, if the server has any.
    pub(super) async fn load_usage(&mut self) {
        if self.order != SchedulingOrder::Fair {
            return;
        }
        match tokio::time::timeout(limits::USAGE_LOAD_TIMEOUT, self.fetch_usage()).await {
            Ok(Ok(report)) => self.memory = Memory::from_usage(&report, self.policy),
            Ok(Err(error)) if is_not_found(&error) => {}
            Ok(Err(error)) => tracing::warn!(%error, "fair share starts without past usage"),
            Err(_) => tracing::warn!("loading past usage timed out; fair share starts without it"),
        }
    }

    async fn fetch_usage(&self) -> kube::Result<UsageReport> {
        let period = self.policy.half_life.saturating_mul(LOADED_HALF_LIVES);
        let since = self.clock.now().checked_sub(period).unwrap_or_default();
        let request = http::Request::get(format!("{}?since={since}", usage::PATH))
            .body(Vec::new())
            .map_err(kube::Error::HttpError)?;
        self.client.request(request).await
    }

    /// Plans to evict the backfilled Pods that have delayed a holder for as long as they may.
    pub(super) fn plan_backfill_evictions(&self, now: Timestamp) -> Vec<(Arc<Pod>, PodAction)> {
        let overdue = self.memory.list_overdue_backfill(now).into_iter();
        overdue
            .filter(|pod| {
                pod.metadata.deletion_grace_period_seconds.is_none_or(|seconds| seconds > 1)
            })
            .map(|pod| (pod.clone(), PodAction::EndBackfill))
            .collect()
    }
}

impl PodWriter {
    pub(super) async fn evict_backfilled_pod(&self, pod: &Pod) -> kube::Result<()> {
        let message = format!(
            "{SCHEDULER_NAME}: the pod has used reserved capacity for longer than its timeout and \
             grace period"
        );
        if self.evict(pod, BACKFILL_OVERRUN_REASON, &message).await? {
            let reference = ObjectRef::from_meta(&pod.metadata);
            let api: Api<Pod> = Api::namespaced(self.client.clone(), &reference.namespace);
            writes::cut_grace_period(&api, &reference).await?;
            self.publish_event(pod, EventType::Warning, BACKFILL_OVERRUN_REASON, message);
        }
        Ok(())
    }
}
