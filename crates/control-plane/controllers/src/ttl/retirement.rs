//! Tracks the finished commands of a personal server, and asks its history before one is deleted.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use k8s_openapi::api::batch::v1::Job;
use kube::{Client, ResourceExt, api::GetParams, core::Request};
use parking_lot::Mutex;
use piecework_batch_api::history::{GROUP, JobOutcome, JobRecord, RESOURCE, VERSION};
use piecework_client::{informer::Delta, workqueue::Workqueue};
use piecework_reconcile::{batch::retirement::RecentCommands, ownership};

use crate::{informers::Informers, worker::Requeue};

/// How long the history gets to record an outcome that it still lacks.
pub(super) const RECORD_DELAY: Duration = Duration::from_secs(60);
/// How often to ask whether a rerun has repaired doubtful results. That reads all their records.
pub(super) const DOUBT_DELAY: Duration = Duration::from_hours(1);

/// Returns whether the results of a complete command are known to be whole and current. Only
/// clients judge results, so the server's owner supplies this.
pub type RetirementCheck = fn(Client, Job) -> BoxFuture<'static, bool>;

/// Keeps `recent` up to date, and enqueues each command that drops out of it.
pub(super) fn watch(
    informers: &mut Informers,
    queue: Workqueue<String>,
    recent: Arc<Mutex<RecentCommands>>,
) {
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        let mut recent = recent.lock();
        if let Delta::Updated { old, .. } | Delta::Deleted(old) = delta {
            recent.remove(old);
        }
        if let Delta::Updated { new, .. } | Delta::Added(new) = delta
            && let Some(name) = recent.insert(new)
        {
            queue.add(format!("{}/{name}", new.namespace().unwrap_or_default()));
        }
    });
}

/// Returns when to ask again, unless the history has the Job's outcome and will keep it after the
/// Job's deletion, and the Job passes `check`.
pub(super) async fn find_delay(
    client: &Client,
    job: &Job,
    check: RetirementCheck,
) -> kube::Result<Option<Requeue>> {
    let namespace = job.namespace().unwrap_or_default();
    let request =
        Request::new(format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/{RESOURCE}"))
            .get(ownership::uid(&job.metadata), &GetParams::default());
    match client.request::<JobRecord>(request.map_err(kube::Error::BuildRequest)?).await {
        Ok(record) if record.ends_with_job => Ok(Some(Requeue::No)),
        Ok(record) if record.outcome == JobOutcome::Active => {
            Ok(Some(Requeue::After(RECORD_DELAY)))
        }
        Ok(_) => {
            let has_passed = check(client.clone(), job.clone()).await;
            Ok((!has_passed).then_some(Requeue::After(DOUBT_DELAY)))
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 410) => Ok(Some(Requeue::No)),
        Err(error) => Err(error),
    }
}
