//! TTL controller tests with an in-process API server and a manual clock.
#![allow(clippy::unwrap_used)]

use std::{fmt::Debug, time::Duration};

use axum::{Router, extract::Request, http::Method, response::Response};
use futures::{StreamExt, TryStreamExt};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Resource,
    api::{ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams},
};
use piecework_apiserver::{ApiServer, Identity, Options as ServerOptions, pki::Pki};
use piecework_batch_api::{
    history::{JobOutcome, JobRecord},
    sweep::COMMAND_LINE_ANNOTATION,
};
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::*;

/// The current time, and optionally the time to switch to after the next read.
#[derive(Clone)]
struct ManualClock(Arc<Mutex<(Timestamp, Option<Timestamp>)>>);

impl ManualClock {
    fn new(seconds: i64) -> Self {
        ManualClock(Arc::new(Mutex::new((seconds_after_finish(seconds), None))))
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        let mut clock = self.0.lock();
        let now = clock.0;
        clock.0 = clock.1.take().unwrap_or(now);
        now
    }
}

struct Fixture {
    client: Client,
    jobs: Api<Job>,
    clock: ManualClock,
    metrics: Arc<Metrics>,
    /// The path and body of every DELETE request.
    deletes: Arc<Mutex<Vec<(String, Value)>>>,
    _tasks: Tasks,
    _directory: tempfile::TempDir,
}

/// The deletion of a Job with such a name gets no response.
const HANGING_PREFIX: &str = "hanging-";
const FINISHED: &str = "2026-01-01T00:00:00Z";

fn seconds_after_finish(seconds: i64) -> Timestamp {
    FINISHED.parse::<Timestamp>().unwrap() + SignedDuration::from_secs(seconds)
}

/// Starts the TTL controller and the garbage collector, with the clock `seconds` after `FINISHED`.
async fn fixture(seconds: i64) -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let store =
        EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let pki = Pki::open(directory.path()).unwrap();
    let kubelet_client = pki.build_client_config("system:apiserver", &["system:masters"]).unwrap();
    let token_key = pki.load_token_key().unwrap();
    let server = ApiServer::new(ServerOptions {
        store,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client,
        token_key,
    })
    .await
    .unwrap();
    let router = server.in_process_router(Identity::new("admin", &["system:masters"]));
    let deletes = Arc::new(Mutex::new(Vec::new()));
    let client = Client::new(record_deletes(router, deletes.clone()), "default");
    let clock = ManualClock::new(seconds);
    let metrics = Arc::new(Metrics::default());
    let options = Options { metrics: metrics.clone(), ..Options::default() };
    let mut informers = Informers::new(&client);
    let mut tasks = Tasks::default();
    let shared: Arc<dyn Clock> = Arc::new(clock.clone());
    start(&mut informers, &client, &shared, &options, &mut tasks);
    crate::gc::start(&mut informers, &client, &shared, &mut tasks);
    informers.run(&mut tasks);
    Fixture {
        jobs: Api::default_namespaced(client.clone()),
        client,
        clock,
        metrics,
        deletes,
        _tasks: tasks,
        _directory: directory,
    }
}

fn record_deletes(
    router: Router,
    deletes: Arc<Mutex<Vec<(String, Value)>>>,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = !, Future: Send> + Clone
{
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        let deletes = deletes.clone();
        async move {
            if request.method() != Method::DELETE {
                return router.oneshot(request.map(axum::body::Body::new)).await;
            }
            if request.uri().path().contains(HANGING_PREFIX) {
                std::future::pending::<()>().await;
            }
            let (parts, body) = request.into_parts();
            let bytes = body.collect_bytes().await.unwrap();
            deletes.lock().push((
                parts.uri.path().to_owned(),
                serde_json::from_slice(&bytes).unwrap_or_default(),
            ));
            router.oneshot(Request::from_parts(parts, axum::body::Body::from(bytes))).await
        }
    })
}

impl Fixture {
    /// Creates a Job. No Job controller is running, so the test sets its status.
    async fn create(&self, name: &str, ttl: Value) -> Job {
        let spec = json!({
            "parallelism": 0,
            "ttlSecondsAfterFinished": ttl,
            "template": {
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
            },
        });
        let job =
            piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        self.jobs.create(&PostParams::default(), &job).await.unwrap()
    }

    async fn finish(&self, name: &str) {
        self.end(name, ["FailureTarget", "Failed"], "BackoffLimitExceeded").await;
    }

    async fn end(&self, name: &str, types: [&str; 2], reason: &str) {
        let condition = |type_: &str| {
            json!({
                "type": type_,
                "status": "True",
                "reason": reason,
                "message": "",
                "lastProbeTime": FINISHED,
                "lastTransitionTime": FINISHED,
            })
        };
        let document = json!({
            "status": {
                "startTime": FINISHED,
                "conditions": types.map(condition),
                "completionTime": (types[1] == "Complete").then_some(FINISHED),
            },
        });
        self.jobs
            .patch_status(name, &PatchParams::default(), &Patch::Merge(document))
            .await
            .unwrap();
    }

    async fn set_ttl(&self, name: &str, ttl: Value) {
        let document = json!({"spec": {"ttlSecondsAfterFinished": ttl}});
        self.jobs.patch(name, &PatchParams::default(), &Patch::Merge(document)).await.unwrap();
    }

    fn set_time(&self, seconds: i64) {
        *self.clock.0.lock() = (seconds_after_finish(seconds), None);
    }

    async fn wait_for_deletion<K>(&self, api: &Api<K>, name: &str)
    where
        K: Resource + Clone + Debug + piecework_codec::Codec,
    {
        let listed = api
            .list(&ListParams::default().fields(&format!("metadata.name={name}")))
            .await
            .unwrap();
        if listed.items.is_empty() {
            return;
        }
        let from = listed.metadata.resource_version.unwrap();
        let watch = api
            .watch(&WatchParams::default().fields(&format!("metadata.name={name}")), &from)
            .await
            .unwrap();
        let deleted = watch
            .try_filter(|event| futures::future::ready(matches!(event, WatchEvent::Deleted(_))));
        std::pin::pin!(deleted).next().await.unwrap().unwrap();
    }

    /// Waits for a metric line, which may be recorded after the watch reports the deletion.
    async fn wait_for_metric(&self, line: &str) {
        while !self.metrics.encode().lines().any(|actual| actual == line) {
            tokio::task::yield_now().await;
        }
    }

    fn delete_requests(&self, name: &str) -> Vec<Value> {
        let path = format!("/apis/batch/v1/namespaces/default/jobs/{name}");
        self.deletes
            .lock()
            .iter()
            .filter(|(deleted, _)| *deleted == path)
            .map(|(_, body)| body.clone())
            .collect()
    }
}

#[tokio::test]
async fn deletes_expired_job_in_foreground() {
    let fixture = fixture(1000).await;
    let job = fixture.create("over", json!(100)).await;
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": "over",
        "uid": job.metadata.uid,
        "controller": true,
        "blockOwnerDeletion": true,
    });
    let pod = json!({
        "metadata": {"name": "over-pod", "ownerReferences": [owner]},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
    });
    let pods: Api<Pod> = Api::default_namespaced(fixture.client.clone());
    pods.create(&PostParams::default(), &piecework_codec::from_value(pod).unwrap()).await.unwrap();
    fixture.finish("over").await;
    fixture.wait_for_deletion(&fixture.jobs, "over").await;
    assert!(
        pods.get_opt("over-pod").await.unwrap().is_none(),
        "the Pod should be deleted before the Job"
    );
    let deletes = fixture.delete_requests("over");
    assert_eq!(deletes.len(), 1, "{deletes:?}");
    assert_eq!(
        (&deletes[0]["propagationPolicy"], &deletes[0]["preconditions"]["uid"]),
        (&json!("Foreground"), &json!(job.metadata.uid))
    );
    fixture
        .wait_for_metric("ttl_after_finished_controller_job_deletion_duration_seconds_sum 900.0")
        .await;
}

#[tokio::test]
async fn deletes_job_with_zero_ttl() {
    let fixture = fixture(3).await;
    fixture.create("zero", json!(0)).await;
    fixture.finish("zero").await;
    fixture.wait_for_deletion(&fixture.jobs, "zero").await;
}

/// The Jobs to keep finish first, so they have been processed once the last Job is deleted.
#[tokio::test]
async fn keeps_unexpired_jobs_and_honors_ttl_changes() {
    let fixture = fixture(1000).await;
    for (name, ttl) in [
        ("no-ttl", Value::Null),
        ("long", json!(5000)),
        ("running", json!(0)),
        ("raised", json!(2000)),
        ("lowered", json!(5000)),
    ] {
        fixture.create(name, ttl).await;
        if name != "running" {
            fixture.finish(name).await;
        }
    }
    fixture.set_ttl("raised", json!(5000)).await;
    fixture.set_ttl("lowered", json!(10)).await;
    fixture.wait_for_deletion(&fixture.jobs, "lowered").await;
    fixture.set_time(3000);
    for number in 0..2 {
        let name = format!("last-{number}");
        fixture.create(&name, json!(0)).await;
        fixture.finish(&name).await;
        fixture.wait_for_deletion(&fixture.jobs, &name).await;
    }
    for name in ["no-ttl", "long", "running", "raised"] {
        assert_eq!(fixture.delete_requests(name), [Value::Null; 0], "{name}");
        assert!(
            fixture.jobs.get(name).await.unwrap().metadata.deletion_timestamp.is_none(),
            "{name}"
        );
    }
}

/// The first sync is 30 ms early, so only the queue's timer can trigger the second.
#[tokio::test]
async fn requeues_unexpired_job() {
    let fixture = fixture(1000).await;
    let expiry = seconds_after_finish(1000);
    *fixture.clock.0.lock() = (expiry - SignedDuration::from_millis(30), Some(expiry));
    fixture.create("soon", json!(1000)).await;
    fixture.finish("soon").await;
    fixture.wait_for_deletion(&fixture.jobs, "soon").await;
    fixture
        .wait_for_metric("ttl_after_finished_controller_job_deletion_duration_seconds_sum 0.0")
        .await;
}

/// Returns a synced cache that receives no further updates.
async fn frozen_cache(jobs: &Api<Job>) -> Cache<Job> {
    let (informer, cache) =
        piecework_client::informer::Informer::<Job>::new(jobs.clone(), ListParams::default());
    let task = tokio::spawn(informer.run());
    cache.synced().await;
    task.abort();
    let _ = task.await;
    cache
}

/// The TTL is removed while the DELETE request is in flight.
#[tokio::test]
async fn concurrent_ttl_removal_prevents_deletion() {
    let fixture = fixture(1000).await;
    fixture.create("late", json!(5000)).await;
    fixture.finish("late").await;
    let inner = fixture.client.clone();
    let jobs = fixture.jobs.clone();
    let client = Client::new(
        tower::service_fn(move |request: Request<kube::client::Body>| {
            let inner = inner.clone();
            let jobs = jobs.clone();
            async move {
                if request.method() == Method::DELETE {
                    let document = json!({"spec": {"ttlSecondsAfterFinished": null}});
                    jobs.patch("late", &PatchParams::default(), &Patch::Merge(document)).await?;
                }
                inner.send(request).await
            }
        }),
        "default",
    );
    let controller = TtlController {
        client,
        jobs: frozen_cache(&fixture.jobs).await,
        clock: Arc::new(ManualClock::new(6000)),
        metrics: Arc::default(),
        recent: Arc::default(),
        retirement_check: None,
    };
    assert_eq!(controller.sync("default/late".into()).await.unwrap(), Requeue::No);
    assert_eq!(fixture.delete_requests("late").len(), 1);
    assert!(fixture.jobs.get("late").await.unwrap().metadata.deletion_timestamp.is_none());
}

/// The cached Job has expired, but its TTL was raised on the server.
#[tokio::test]
async fn confirms_expiry_with_fresh_read() {
    let fixture = fixture(1000).await;
    fixture.create("saved", json!(5000)).await;
    fixture.finish("saved").await;
    let raised = fixture.jobs.get("saved").await.unwrap();
    let cache = frozen_cache(&fixture.jobs).await;
    assert_eq!(
        cache.get("default/saved").unwrap().metadata.resource_version,
        raised.metadata.resource_version
    );
    let controller = TtlController {
        client: fixture.client.clone(),
        jobs: cache,
        clock: Arc::new(ManualClock::new(6000)),
        metrics: Arc::default(),
        recent: Arc::default(),
        retirement_check: None,
    };
    fixture.set_ttl("saved", json!(9000)).await;
    assert_eq!(
        controller.sync("default/saved".into()).await.unwrap(),
        Requeue::After(Duration::from_secs(3000))
    );
    fixture.set_ttl("saved", Value::Null).await;
    assert_eq!(controller.sync("default/saved".into()).await.unwrap(), Requeue::No);
    assert_eq!(fixture.delete_requests("saved"), [Value::Null; 0]);
    // A recreated Job with the same name is left alone.
    fixture.jobs.delete("saved", &kube::api::DeleteParams::background()).await.unwrap();
    fixture.wait_for_deletion(&fixture.jobs, "saved").await;
    fixture.create("saved", json!(0)).await;
    assert_eq!(controller.sync("default/saved".into()).await.unwrap(), Requeue::No);
    assert!(fixture.jobs.get("saved").await.unwrap().metadata.deletion_timestamp.is_none());
}

#[tokio::test]
async fn hanging_deletions_do_not_block_other_jobs() {
    let fixture = fixture(1000).await;
    let hanging = (0..limits::TTL_WORKERS).map(|index| format!("{HANGING_PREFIX}{index}"));
    for name in hanging.chain(["other".to_owned()]) {
        fixture.create(&name, json!(0)).await;
        fixture.finish(&name).await;
    }
    let deletion = fixture.wait_for_deletion(&fixture.jobs, "other");
    tokio::time::timeout(Duration::from_secs(30), deletion).await.unwrap();
}

/// Syncs a command that is due to retire, while the history answers with `record`. Returns the
/// result and whether the Job was deleted.
async fn retire_with(record: Option<JobRecord>, check: RetirementCheck) -> (Requeue, bool) {
    let fixture = fixture(1000).await;
    fixture.create("a", Value::Null).await;
    let patch = json!({"metadata": {"annotations": {COMMAND_LINE_ANNOTATION: "true"}}});
    fixture.jobs.patch("a", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    fixture.end("a", ["SuccessCriteriaMet", "Complete"], "CompletionsReached").await;
    let mut later = fixture.jobs.get("a").await.unwrap();
    later.metadata.name = Some("b".into());
    let mut recent = RecentCommands::default();
    recent.insert(&later);
    let inner = fixture.client.clone();
    let answer = record.map(|record| serde_json::to_vec(&record).unwrap());
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let inner = inner.clone();
        let answer = answer.clone().filter(|_| request.uri().path().contains("/jobrecords/"));
        async move {
            match answer {
                Some(bytes) => Ok(Response::new(kube::client::Body::from(bytes))),
                None => inner.send(request).await,
            }
        }
    });
    let controller = TtlController {
        client: Client::new(service, "default"),
        jobs: frozen_cache(&fixture.jobs).await,
        clock: Arc::new(ManualClock::new(6000)),
        metrics: Arc::default(),
        recent: Arc::new(Mutex::new(recent)),
        retirement_check: Some(check),
    };
    let requeue = controller.sync("default/a".into()).await.unwrap();
    (requeue, !fixture.delete_requests("a").is_empty())
}

const PASS: RetirementCheck = |_, _| Box::pin(async { true });

fn build_record(outcome: JobOutcome, ends_with_job: bool) -> Option<JobRecord> {
    Some(JobRecord { outcome, ends_with_job, ..JobRecord::default() })
}

#[tokio::test]
async fn retires_a_command_once_its_outcome_is_recorded() {
    let later = Requeue::After(retirement::RECORD_DELAY);
    assert_eq!(retire_with(build_record(JobOutcome::Active, false), PASS).await, (later, false));
    assert_eq!(
        retire_with(build_record(JobOutcome::Complete, false), PASS).await,
        (Requeue::No, true)
    );
}

#[tokio::test]
async fn keeps_a_command_whose_record_would_not_outlast_it() {
    assert_eq!(retire_with(None, PASS).await, (Requeue::No, false));
    assert_eq!(
        retire_with(build_record(JobOutcome::Complete, true), PASS).await,
        (Requeue::No, false)
    );
}

#[tokio::test]
async fn keeps_a_command_whose_results_are_in_doubt() {
    let record = build_record(JobOutcome::Complete, false);
    let result = retire_with(record, |_, _| Box::pin(async { false })).await;
    assert_eq!(result, (Requeue::After(retirement::DOUBT_DELAY), false));
}
