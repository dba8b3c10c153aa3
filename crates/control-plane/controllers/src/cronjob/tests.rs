//! CronJob controller tests with an in-process API server, frozen caches and a manual clock.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
};
use jiff::{SignedDuration, Timestamp};
use kube::{
    Resource,
    api::{ListParams, PostParams},
    core::NamespaceResourceScope,
};
use parking_lot::Mutex;
use piecework_client::informer::Informer;
use serde_json::json;
use tower::ServiceExt;

use super::*;
use crate::job::applier_tests::start_api_server;

#[derive(Clone)]
struct ManualClock(Arc<Mutex<Timestamp>>);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        *self.0.lock()
    }
}

/// Returns a synced cache that receives no further updates.
async fn frozen_cache<K>(client: &Client) -> Cache<K>
where
    K: crate::informers::Watchable + Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    let (mut informer, cache) =
        Informer::<K>::new(Api::default_namespaced(client.clone()), ListParams::default());
    informer.add_index(BY_OWNER, |object: &K| {
        object.meta().owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()
    });
    let task = tokio::spawn(informer.run());
    cache.synced().await;
    task.abort();
    cache
}

/// The first write of a CronJob's status fails.
fn fail_first_status_write(
    router: Router,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = !, Future: Send> + Clone
{
    let has_failed = Arc::new(AtomicBool::new(false));
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        let has_failed = has_failed.clone();
        async move {
            if request.method() == Method::PUT
                && request.uri().path().ends_with("/status")
                && !has_failed.swap(true, Ordering::Relaxed)
            {
                return Ok((StatusCode::SERVICE_UNAVAILABLE, "lost").into_response());
            }
            router.oneshot(request.map(axum::body::Body::new)).await
        }
    })
}

/// Creates a CronJob that runs every minute and keeps no history, with a controller whose clock is
/// one minute ahead.
async fn setup(client: &Client, policy: &str) -> (CronJobController, ManualClock) {
    let template = json!({
        "spec": {
            "template": {
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
            },
        },
    });
    let spec = json!({
        "schedule": "* * * * *",
        "concurrencyPolicy": policy,
        "jobTemplate": template,
        "successfulJobsHistoryLimit": 0,
    });
    let cron_job =
        piecework_codec::from_value(json!({"metadata": {"name": "tick"}, "spec": spec})).unwrap();
    let created = Api::<CronJob>::default_namespaced(client.clone())
        .create(&PostParams::default(), &cron_job)
        .await
        .unwrap();
    let created_at = created.metadata.creation_timestamp.unwrap().0;
    let clock = ManualClock(Arc::new(Mutex::new(created_at + SignedDuration::from_mins(1))));
    let (write_cache, shared): (_, Arc<dyn Clock>) =
        (WriteCache::default(), Arc::new(clock.clone()));
    let recorder = Recorder::new(client.clone(), COMPONENT, shared.clone());
    let controller = CronJobController {
        client: client.clone(),
        cron_jobs: frozen_cache(client).await,
        jobs: frozen_cache(client).await,
        clock: shared,
        local_zone: || TimeZone::UTC,
        records_edits: false,
        applier: CronJobApplier::new(client.clone(), recorder, write_cache.clone(), Arc::default()),
        write_cache,
    };
    (controller, clock)
}

#[tokio::test]
async fn failed_history_deletion_does_not_block_run() {
    let (router, _directory) = start_api_server().await;
    let guarded = tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        async move {
            if request.method() == Method::DELETE {
                return Ok((StatusCode::FORBIDDEN, "denied by webhook").into_response());
            }
            router.oneshot(request.map(axum::body::Body::new)).await
        }
    });
    let client = Client::new(guarded, "default");
    let (mut controller, clock) = setup(&client, "Forbid").await;
    controller.sync("default/tick".into()).await.unwrap();
    let jobs: Api<Job> = Api::default_namespaced(client.clone());
    let mut first = jobs.list(&ListParams::default()).await.unwrap().items.remove(0);
    let now = first.metadata.creation_timestamp.clone();
    let name = first.metadata.name.clone().unwrap();
    let conditions = ["SuccessCriteriaMet", "Complete"]
        .map(|condition| json!({"type": condition, "status": "True"}));
    first.status = serde_json::from_value(
        json!({"startTime": now, "completionTime": now, "conditions": conditions}),
    )
    .unwrap();
    jobs.replace_status(&name, &PostParams::default(), &first).await.unwrap();
    controller.jobs = frozen_cache(&client).await;
    *clock.0.lock() += SignedDuration::from_mins(1);
    let requeue = controller.sync("default/tick".into()).await.unwrap();
    assert!(
        matches!(requeue, Requeue::After(delay) if delay <= limits::CRON_HISTORY_RETRY),
        "the deletion should be retried: {requeue:?}"
    );
    assert_eq!(jobs.list(&ListParams::default()).await.unwrap().items.len(), 2);
}

/// After a failed status write, the Job is in neither the status nor the cache, but the next run
/// must still find it. Regression test for simulation seed 2000025.
#[tokio::test]
async fn tracks_job_after_failed_status_write() {
    for (policy, expected_jobs) in [("Replace", 1), ("Forbid", 1), ("Allow", 2)] {
        let (router, _directory) = start_api_server().await;
        let client = Client::new(fail_first_status_write(router), "default");
        let (controller, clock) = setup(&client, policy).await;
        let jobs: Api<Job> = Api::default_namespaced(client.clone());
        let names = async || -> Vec<String> {
            jobs.list(&ListParams::default())
                .await
                .unwrap()
                .items
                .into_iter()
                .filter_map(|job| job.metadata.name)
                .collect()
        };
        assert!(
            controller.sync("default/tick".into()).await.is_err(),
            "{policy}: the status write should fail"
        );
        let first = names().await;
        *clock.0.lock() += SignedDuration::from_mins(1);
        assert!(controller.sync("default/tick".into()).await.is_ok(), "{policy}");
        let second = names().await;
        assert_eq!(
            (first.len(), second.len()),
            (1, expected_jobs),
            "{policy}: {first:?}, then {second:?}"
        );
        assert_eq!(
            second.contains(&first[0]),
            policy != "Replace",
            "{policy}: {first:?}, then {second:?}"
        );
    }
}
