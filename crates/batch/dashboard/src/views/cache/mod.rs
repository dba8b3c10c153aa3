//! State that keeps polling cheap. Nothing is read for a view that no browser shows.

mod records;
mod throttle;
mod watch;

use std::{sync::Arc, time::Duration};

use http::{Extensions, StatusCode};
use k8s_openapi::api::{batch::v1::CronJob, core::v1::Node};
use parking_lot::Mutex;
use piecework_client::{informer::decoding::decode_full, path::cluster_path, untyped::ApiClient};
use piecework_explain::queue::UNFINISHED_PODS;
use piecework_jobs::history::bucket::estimate_items;

use self::{records::RecordCache, throttle::Throttle, watch::WatchCache};
use super::{
    job_row::JobEntry,
    namespaces::build_path,
    nodes::{NodeRow, PodDemand},
    rates::RateTracker,
};
use crate::ApiError;

/// How long cached data outlives the last request for it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The caches of one gateway, and therefore of one user.
#[derive(Default)]
pub struct Caches {
    jobs: WatchCache<JobEntry>,
    cron_jobs: WatchCache<CronJob>,
    nodes: WatchCache<NodeRow>,
    pods: WatchCache<PodDemand>,
    pub(super) records: RecordCache,
    /// One [`Throttle`] for each type of result, which the views define.
    throttles: Mutex<Extensions>,
    pub(super) rates: RateTracker,
}

impl Caches {
    /// Returns the throttle of the reads that produce a `T`.
    pub(super) fn throttle<T: Send + Sync + 'static>(&self) -> Arc<Throttle<T>> {
        self.throttles.lock().get_or_insert_default::<Arc<Throttle<T>>>().clone()
    }

    pub(super) async fn list_jobs(
        &self,
        client: &ApiClient,
        namespace: Option<&str>,
    ) -> Result<Vec<Arc<JobEntry>>, ApiError> {
        let path = build_path("/apis/batch/v1", namespace, "jobs");
        let summarize = |job: &str| decode_full(job).map(estimate_items).map(JobEntry::from_job);
        self.jobs.list(client, &path, "", summarize).await
    }

    pub(super) async fn list_cron_jobs(
        &self,
        client: &ApiClient,
        namespace: Option<&str>,
    ) -> Result<Vec<Arc<CronJob>>, ApiError> {
        let path = build_path("/apis/batch/v1", namespace, "cronjobs");
        self.cron_jobs.list(client, &path, "", decode_full).await
    }

    pub(super) async fn list_nodes(
        &self,
        client: &ApiClient,
    ) -> Result<Vec<Arc<NodeRow>>, ApiError> {
        self.nodes
            .list(client, &cluster_path::<Node>(), "", |node| decode_full(node).map(NodeRow::new))
            .await
    }

    pub(super) async fn list_unfinished_pods(
        &self,
        client: &ApiClient,
        namespace: Option<&str>,
    ) -> Result<Vec<Arc<PodDemand>>, ApiError> {
        let path = build_path("/api/v1", namespace, "pods");
        self.pods
            .list(client, &path, UNFINISHED_PODS, |pod| Ok(PodDemand::new(&decode_full(pod)?)))
            .await
    }
}

fn build_timeout_error() -> ApiError {
    ApiError::new(StatusCode::BAD_GATEWAY, "Unreachable", "the server did not respond in time")
}
