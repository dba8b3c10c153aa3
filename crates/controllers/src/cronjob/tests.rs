//! The CronJob shell against an API server in this process, with caches that stand still and a clock that the test sets. Nothing waits for
//! time.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::job::applier_tests::api_server;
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
use piecework_client::informer::Informer;
use serde_json::json;
use std::{
    convert::Infallible,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};
use tower::ServiceExt;

#[derive(Clone)]
struct SetClock(Arc<Mutex<Timestamp>>);

impl Clock for SetClock {
    fn now(&self) -> Timestamp {
        *self.0.lock().unwrap()
    }
}

/// A cache that has seen everything up to now and then stands still.
async fn frozen<K>(client: &Client) -> Cache<K>
where
    K: crate::informers::Followed + Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    let (mut informer, cache) = Informer::<K>::new(Api::default_namespaced(client.clone()), ListParams::default());
    informer.add_index(BY_OWNER, |object: &K| object.meta().owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect());
    let following = tokio::spawn(informer.run());
    cache.synced().await;
    following.abort();
    cache
}

/// The first write of a CronJob's status fails.
fn losing_a_status(
    router: Router,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = Infallible, Future: Send> + Clone {
    let lost = Arc::new(AtomicBool::new(false));
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let (router, lost) = (router.clone(), lost.clone());
        async move {
            if request.method() == Method::PUT && request.uri().path().ends_with("/status") && !lost.swap(true, Ordering::Relaxed) {
                return Ok((StatusCode::SERVICE_UNAVAILABLE, "lost").into_response());
            }
            router.oneshot(request.map(axum::body::Body::new)).await
        }
    })
}

/// A CronJob of each minute that keeps no Jobs, and its controller a minute later.
async fn ticking(client: &Client, policy: &str) -> (Controller, SetClock) {
    let template = json!({"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}});
    let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy, "jobTemplate": template, "successfulJobsHistoryLimit": 0});
    let cron_job = piecework_codec::from_value(json!({"metadata": {"name": "tick"}, "spec": spec})).unwrap();
    let created = Api::<CronJob>::default_namespaced(client.clone()).create(&PostParams::default(), &cron_job).await.unwrap();
    let begun = created.metadata.creation_timestamp.unwrap().0;
    let clock = SetClock(Arc::new(Mutex::new(begun + SignedDuration::from_mins(1))));
    let (written, shared): (_, Arc<dyn Clock>) = (Written::default(), Arc::new(clock.clone()));
    let recorder = Recorder::new(client.clone(), COMPONENT, shared.clone());
    let controller = Controller {
        client: client.clone(),
        cron_jobs: frozen(client).await,
        jobs: frozen(client).await,
        clock: shared,
        settings: Settings { local_zone: TimeZone::UTC },
        records_edits: false,
        applier: Applier::new(client.clone(), recorder, written.clone(), Arc::default()),
        written,
    };
    (controller, clock)
}

#[tokio::test]
async fn an_old_job_that_must_stay_stops_no_run() {
    let (router, _directory) = api_server().await;
    let guarded = tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        async move {
            if request.method() == Method::DELETE {
                return Ok((StatusCode::FORBIDDEN, "a webhook says no").into_response());
            }
            router.oneshot(request.map(axum::body::Body::new)).await
        }
    });
    let client = Client::new(guarded, "default");
    let (mut controller, clock) = ticking(&client, "Forbid").await;
    controller.sync("default/tick".into()).await.unwrap();
    let jobs: Api<Job> = Api::default_namespaced(client.clone());
    let mut first = jobs.list(&ListParams::default()).await.unwrap().items.remove(0);
    let (now, name) = (first.metadata.creation_timestamp.clone(), first.metadata.name.clone().unwrap());
    let conditions = ["SuccessCriteriaMet", "Complete"].map(|condition| json!({"type": condition, "status": "True"}));
    first.status = serde_json::from_value(json!({"startTime": now, "completionTime": now, "conditions": conditions})).unwrap();
    jobs.replace_status(&name, &PostParams::default(), &first).await.unwrap();
    controller.jobs = frozen(&client).await;
    *clock.0.lock().unwrap() += SignedDuration::from_mins(1);
    let again = controller.sync("default/tick".into()).await.unwrap();
    assert!(matches!(again, Again::After(delay) if delay <= limits::CRON_HISTORY_RETRY), "the deletion is tried again: {again:?}");
    assert_eq!(jobs.list(&ListParams::default()).await.unwrap().items.len(), 2);
}

/// Nothing stored speaks of a Job whose entry in the status was lost, and the cache does not show it yet. The next planned time must find
/// it all the same: found by seed 2000025 of the simulation.
#[tokio::test]
async fn a_job_without_its_entry_in_the_status_is_not_forgotten() {
    for (policy, jobs_in_the_end) in [("Replace", 1), ("Forbid", 1), ("Allow", 2)] {
        let (router, _directory) = api_server().await;
        let client = Client::new(losing_a_status(router), "default");
        let (controller, clock) = ticking(&client, policy).await;
        let jobs: Api<Job> = Api::default_namespaced(client.clone());
        let names = async || -> Vec<String> {
            jobs.list(&ListParams::default()).await.unwrap().items.into_iter().filter_map(|job| job.metadata.name).collect()
        };
        assert!(controller.sync("default/tick".into()).await.is_err(), "{policy}: the status is lost");
        let first = names().await;
        *clock.0.lock().unwrap() += SignedDuration::from_mins(1);
        assert!(controller.sync("default/tick".into()).await.is_ok(), "{policy}");
        let then = names().await;
        assert_eq!((first.len(), then.len()), (1, jobs_in_the_end), "{policy}: {first:?}, then {then:?}");
        assert_eq!(then.contains(&first[0]), policy != "Replace", "{policy}: {first:?}, then {then:?}");
    }
}
