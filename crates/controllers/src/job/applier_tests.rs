//! The applier alone, against an API server in this process, with a cache whose state the test chooses.
#![allow(clippy::unwrap_used)]

use super::{
    applier::{Applier, ApplyError},
    state::Memory,
};
use axum::{
    Json, Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{Method, StatusCode, request::Parts},
    response::IntoResponse,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobStatus},
    core::v1::{Event, Pod},
};
use kube::{
    Client,
    api::{DeleteParams, ListParams, PostParams},
};
use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
use piecework_client::Api;
use piecework_client::{
    clock::{Clock, SystemClock},
    informer::{Cache, Informer},
    recorder::Recorder,
};
use piecework_reconcile::{
    job::{Event as PlannedEvent, Plan, Settings, Stage, StatusWrite, conditions, memory::BackoffRecord, template},
    ownership::{self, ObjectRef},
};
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use std::sync::Arc;
use tower::ServiceExt;

pub(crate) async fn api_server() -> (Router, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let pki = Pki::open(directory.path()).unwrap();
    let kubelet_client = pki.client_config("system:apiserver", &["system:masters"]).unwrap();
    let token_key = pki.token_key().unwrap();
    let server = ApiServer::new(Options { store, advertise: "127.0.0.1:6443".into(), kubelet_client, token_key }).await.unwrap();
    (server.in_process(Identity::new("admin", &["system:masters"])), directory)
}

async fn create_job(client: &Client) -> Job {
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}});
    Api::default_namespaced(client.clone()).create(&PostParams::default(), &piecework_codec::from_value(job).unwrap()).await.unwrap()
}

fn applier(client: &Client, pods: Cache<Pod>) -> (Applier, Recorder, Memory) {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let (memory, recorder) = (Memory::new(Settings::default()), Recorder::new(client.clone(), "test", clock.clone()));
    (Applier::new(client.clone(), recorder.clone(), pods, memory.clone(), clock, Arc::default()), recorder, memory)
}

/// A cache that has seen everything up to now and then stands still.
async fn frozen_cache(client: &Client) -> Cache<Pod> {
    let (informer, cache) = Informer::<Pod>::new(Api::default_namespaced(client.clone()), ListParams::default());
    let following = tokio::spawn(informer.run());
    cache.synced().await;
    following.abort();
    cache
}

async fn told(client: &Client, recorder: &Recorder) -> Vec<String> {
    recorder.flush().await;
    let events: Api<Event> = Api::default_namespaced(client.clone());
    let line = |event: Event| format!("{}: {}", event.reason.unwrap_or_default(), event.message.unwrap_or_default());
    events.list(&ListParams::default()).await.unwrap().items.into_iter().map(line).collect()
}

/// A Pod that somebody deletes between the decision to delete it and the request: the cache has shown that deletion already and will not
/// show it again, so the Job must not wait for it (the expectation would hold it up for five minutes).
#[tokio::test]
async fn a_deletion_that_the_cache_shows_already_is_not_waited_for() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let mut decided = Vec::new();
    for name in ["deleted-meanwhile", "running"] {
        let spec = json!({"restartPolicy": "Never", "nodeName": "n", "containers": [{"name": "c", "image": "i"}]});
        let pod = piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        decided.push(pods.create(&PostParams::default(), &pod).await.unwrap());
    }
    pods.delete("deleted-meanwhile", &DeleteParams::default()).await.unwrap();
    let cache = frozen_cache(&client).await;
    assert!(cache.get("default/deleted-meanwhile").unwrap().metadata.deletion_timestamp.is_some());

    let job = create_job(&client).await;
    let uid = ownership::uid(&job.metadata);
    let (applier, _, memory) = applier(&client, cache);
    memory.of(uid);
    let victims = decided.iter().map(|pod| ObjectRef::of(&pod.metadata)).collect();
    let plan = Plan { stages: vec![Stage::DeletePods { pods: victims, uncounted: false }], ..Plan::default() };
    applier.apply(&job, plan).await.unwrap();
    let waited_for: Vec<String> = memory.of(uid).deletions.into_iter().collect();
    assert_eq!(waited_for, [ownership::uid(&decided[1].metadata)], "only the deletion that the cache has yet to show");
}

/// Scaling down is conditional on the Pod as it was decided on; one that has changed since is left for the next sync, without a Warning.
#[tokio::test]
async fn a_pod_that_has_changed_is_no_failed_delete() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let pod = pods.create(&PostParams::default(), &template::pod(&job).unwrap()).await.unwrap();
    let stale = ObjectRef { resource_version: "1".into(), ..ObjectRef::of(&pod.metadata) };
    let (applier, recorder, memory) = applier(&client, frozen_cache(&client).await);
    memory.of(ownership::uid(&job.metadata));
    let plan = Plan { stages: vec![Stage::DeletePods { pods: vec![stale], uncounted: true }], ..Plan::default() };
    applier.apply(&job, plan).await.unwrap_err();
    assert_eq!(told(&client, &recorder).await, [""; 0]);
    assert!(memory.of(ownership::uid(&job.metadata)).deletions.is_empty());
    assert!(pods.get(pod.metadata.name.as_deref().unwrap()).await.unwrap().metadata.deletion_timestamp.is_none());
}

/// spec/jobs.md 5.1: `Error creating: <error>` in the server's words, and nothing when the namespace is going away.
#[tokio::test]
async fn refused_creations_are_told_in_the_servers_words() {
    let quota = r#"pods "j-x" is forbidden: exceeded quota: few"#;
    let leaving = r#"pods "j-x" is forbidden: unable to create new content in namespace default because it is being terminated"#;
    let cause = json!({"causes": [{"reason": "NamespaceTerminating", "message": "namespace default is being terminated", "field": "metadata.namespace"}]});
    // (message, details, Events)
    let rows = [(quota, json!({}), vec![format!("FailedCreate: Error creating: {quota}")]), (leaving, cause, vec![])];
    for (message, details, expected) in rows {
        let (router, _directory) = api_server().await;
        let refusal = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Forbidden", "code": 403, "message": message, "details": details});
        let client = refusing_pods(router, refusal);
        let job = create_job(&client).await;
        let uid = ownership::uid(&job.metadata);
        let (applier, recorder, memory) = applier(&client, frozen_cache(&client).await);
        memory.of(uid);
        let plan = Plan { stages: vec![Stage::CreatePods(vec![template::pod(&job).unwrap(); 3])], ..Plan::default() };
        let outcome = applier.apply(&job, plan).await;
        assert_eq!(matches!(outcome, Err(ApplyError::NamespaceTerminating)), expected.is_empty(), "{outcome:?}");
        assert_eq!(told(&client, &recorder).await, expected);
        assert_eq!(memory.of(uid).creations, 0, "nothing is waited for");
    }
}

/// `kubectl describe` of a resumed Job shows the new Pod before `Resumed`, as upstream, and `Resumed` also when the Pod was refused.
#[tokio::test]
async fn what_became_of_the_job_is_told_after_its_new_pods() {
    let refusal = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Forbidden", "code": 403, "message": "no"});
    for (refused, expected) in [(false, "SuccessfulCreate"), (true, "FailedCreate")] {
        let (router, _directory) = api_server().await;
        let client = if refused { refusing_pods(router, refusal.clone()) } else { Client::new(router, "default") };
        let job = create_job(&client).await;
        let (applier, recorder, _) = applier(&client, frozen_cache(&client).await);
        let resumed = PlannedEvent { after_stage: Some(0), warning: false, reason: "Resumed".into(), message: "Job resumed".into() };
        let stages = vec![Stage::RemoveFinalizers(Vec::new()), Stage::CreatePods(vec![template::pod(&job).unwrap()])];
        let outcome = applier.apply(&job, Plan { stages, events: vec![resumed], ..Plan::default() }).await;
        assert_eq!(outcome.is_err(), refused);
        let told = told(&client, &recorder).await;
        let reasons: Vec<&str> = told.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(reasons, [expected, "Resumed"]);
    }
}

#[tokio::test]
async fn a_finalizer_that_may_not_go_keeps_back_the_status_but_no_pod() {
    // (code of the refusal, Pods afterwards)
    for (code, expected) in [(403, 2), (500, 1)] {
        let (router, _directory) = api_server().await;
        let refusal = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "message": "no"});
        let client = refusing(router, refusal, |asked, _| asked.method == Method::PATCH && asked.uri.path().contains("/pods/"));
        let (job, pods) = (create_job(&client).await, Api::<Pod>::default_namespaced(client.clone()));
        let ended = pods.create(&PostParams::default(), &template::pod(&job).unwrap()).await.unwrap();
        let (applier, recorder, _) = applier(&client, frozen_cache(&client).await);
        let status = JobStatus { succeeded: Some(1), ..JobStatus::default() };
        let count = Stage::WriteStatus(Box::new(StatusWrite { status, backoff: BackoffRecord::default(), terminal: false }));
        let strip = Stage::RemoveFinalizers(vec![ObjectRef::of(&ended.metadata)]);
        let stages = vec![strip, count.clone(), Stage::CreatePods(vec![template::pod(&job).unwrap()]), count];
        applier.apply(&job, Plan { stages, ..Plan::default() }).await.unwrap_err();
        assert_eq!(pods.list(&ListParams::default()).await.unwrap().items.len(), expected);
        assert_eq!(Api::<Job>::default_namespaced(client.clone()).get("j").await.unwrap().status.unwrap_or_default().succeeded, None);
        let told = told(&client, &recorder).await;
        assert_eq!(told.contains(&"FailedRemoveFinalizer: Error removing a finalizer: no".to_owned()), expected == 2, "{told:?}");
    }
}

#[tokio::test]
async fn a_creation_that_may_have_happened_is_waited_for() {
    for (code, message, doubted) in [(504, "timeout", 1), (500, "etcdserver: request timed out", 1), (500, "failed calling webhook", 0)] {
        let (router, _directory) = api_server().await;
        let client =
            refusing_pods(router, json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "message": message}));
        let job = create_job(&client).await;
        let uid = ownership::uid(&job.metadata);
        let (applier, _, memory) = applier(&client, frozen_cache(&client).await);
        memory.of(uid);
        let plan = Plan { stages: vec![Stage::CreatePods(vec![template::pod(&job).unwrap(); 3])], ..Plan::default() };
        applier.apply(&job, plan).await.unwrap_err();
        assert_eq!((memory.of(uid).creations, memory.of(uid).doubted), (0, doubted), "{message}");
    }
}

/// spec/jobs.md 4.13: a manual selector may be empty, and then nothing gives the Pods a label.
#[tokio::test]
async fn pods_without_labels_are_not_created() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let (applier, recorder, memory) = applier(&client, frozen_cache(&client).await);
    memory.of(ownership::uid(&job.metadata));
    let mut pod = template::pod(&job).unwrap();
    pod.metadata.labels = None;
    let plan = Plan { stages: vec![Stage::CreatePods(vec![pod])], ..Plan::default() };
    applier.apply(&job, plan).await.unwrap_err();
    assert_eq!(told(&client, &recorder).await, ["FailedCreate: Error creating: unable to create pods, no labels"]);
    let known = memory.of(ownership::uid(&job.metadata));
    assert_eq!((known.creations, known.refused), (0, true), "the status does not wait for them");
    assert!(Api::<Pod>::default_namespaced(client).list(&ListParams::default()).await.unwrap().items.is_empty());
}

/// On a server where the answer to the patch is the Pod in the version that the cache shows: its end must not count again until the cache
/// knows that it is gone.
#[tokio::test]
async fn a_pod_that_goes_with_its_finalizer_is_remembered() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let pod = pods.create(&PostParams::default(), &template::pod(&job).unwrap()).await.unwrap();
    let name = pod.metadata.name.as_deref().unwrap();
    pods.delete(name, &DeleteParams::default()).await.unwrap();
    let (applier, _, memory) = applier(&client, frozen_cache(&client).await);
    memory.of(ownership::uid(&job.metadata));
    let plan = Plan { stages: vec![Stage::RemoveFinalizers(vec![ObjectRef::of(&pod.metadata)])], ..Plan::default() };
    applier.apply(&job, plan).await.unwrap();
    assert!(pods.get_opt(name).await.unwrap().is_none(), "it ran nowhere, so only the finalizer held it");
    let freed: Vec<String> = memory.of(ownership::uid(&job.metadata)).finalizers_removed.into_iter().collect();
    assert_eq!(freed, [ownership::uid(&pod.metadata)]);
}

/// Kubernetes 1.30 refuses `SuccessCriteriaMet` where there is no success policy. The rest of the status must get through.
#[tokio::test]
async fn a_server_that_refuses_the_interim_condition_gets_the_rest() {
    // (why it refuses, whether the rest is stored)
    let rows = [("cannot set SuccessCriteriaMet=True for Job without SuccessPolicy", true), ("cannot decrease the failed counter", false)];
    for (why, expected) in rows {
        let (router, _directory) = api_server().await;
        let refusal = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Invalid", "code": 422, "message": why});
        let client = refusing(router, refusal, |asked, body| asked.method == Method::PUT && body.contains("SuccessCriteriaMet"));
        let job = create_job(&client).await;
        let (applier, ..) = applier(&client, frozen_cache(&client).await);
        let mut status = JobStatus { succeeded: Some(1), ..JobStatus::default() };
        conditions::set(&mut status, conditions::SUCCESS_CRITERIA_MET, "True", "CompletionsReached", "", Timestamp::UNIX_EPOCH);
        let write = StatusWrite { status, backoff: BackoffRecord::default(), terminal: false };
        let outcome = applier.apply(&job, Plan { stages: vec![Stage::WriteStatus(Box::new(write))], ..Plan::default() }).await;
        assert_eq!(outcome.is_ok(), expected, "{outcome:?}");
        let stored = Api::<Job>::default_namespaced(client).get("j").await.unwrap().status.unwrap_or_default();
        assert_eq!((stored.succeeded, stored.conditions.unwrap_or_default().len()), (expected.then_some(1), 0), "{why}");
    }
}

fn refusing_pods(router: Router, refusal: Value) -> Client {
    refusing(router, refusal, |asked, _| asked.method == Method::POST && asked.uri.path().ends_with("/pods"))
}

/// A client of the server that gets `refusal` for what `refuses` finds by head and body.
fn refusing(router: Router, refusal: Value, refuses: fn(&Parts, &str) -> bool) -> Client {
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let (router, refusal) = (router.clone(), refusal.clone());
        async move {
            let (asked, body) = request.into_parts();
            let body = to_bytes(Body::new(body), usize::MAX).await.unwrap();
            if refuses(&asked, &String::from_utf8_lossy(&body)) {
                let code = u16::try_from(refusal["code"].as_u64().unwrap()).unwrap();
                return Ok((StatusCode::from_u16(code).unwrap(), Json(refusal)).into_response());
            }
            router.oneshot(Request::from_parts(asked, Body::from(body))).await
        }
    });
    Client::new(service, "default")
}
