//! Applier tests with an in-process API server and a frozen Pod cache.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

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
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
    informer::{Cache, Informer},
    recorder::Recorder,
};
use piecework_reconcile::{
    job::{
        Event as PlannedEvent, Plan, Settings, Stage, StatusWrite, conditions,
        state::BackoffRecord, template,
    },
    ownership::{self, ObjectRef},
};
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::{
    applier::{ApplyError, JobApplier},
    state::JobStates,
};

pub(crate) async fn start_api_server() -> (Router, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let store =
        EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let pki = Pki::open(directory.path()).unwrap();
    let kubelet_client = pki.build_client_config("system:apiserver", &["system:masters"]).unwrap();
    let token_key = pki.load_token_key().unwrap();
    let server = ApiServer::new(Options {
        store,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client,
        token_key,
    })
    .await
    .unwrap();
    (server.in_process_router(Identity::new("admin", &["system:masters"])), directory)
}

async fn create_job(client: &Client) -> Job {
    let job = json!({
        "metadata": {"name": "j"},
        "spec": {
            "template": {
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
            },
        },
    });
    Api::default_namespaced(client.clone())
        .create(&PostParams::default(), &piecework_codec::from_value(job).unwrap())
        .await
        .unwrap()
}

fn applier(client: &Client, pods: Cache<Pod>) -> (JobApplier, Recorder, JobStates) {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let states = JobStates::new(Settings::default());
    let recorder = Recorder::new(client.clone(), "test", clock.clone());
    (
        JobApplier::new(
            client.clone(),
            recorder.clone(),
            pods,
            states.clone(),
            clock,
            Arc::default(),
        ),
        recorder,
        states,
    )
}

/// Returns a synced cache that receives no further updates.
async fn frozen_cache(client: &Client) -> Cache<Pod> {
    let (informer, cache) =
        Informer::<Pod>::new(Api::default_namespaced(client.clone()), ListParams::default());
    let task = tokio::spawn(informer.run());
    cache.synced().await;
    task.abort();
    cache
}

async fn list_published_events(client: &Client, recorder: &Recorder) -> Vec<String> {
    recorder.flush().await;
    let events: Api<Event> = Api::default_namespaced(client.clone());
    let line = |event: Event| {
        format!("{}: {}", event.reason.unwrap_or_default(), event.message.unwrap_or_default())
    };
    events.list(&ListParams::default()).await.unwrap().items.into_iter().map(line).collect()
}

/// A deletion that is already cached produces no further event, so expecting one would block the
/// Job for five minutes.
#[tokio::test]
async fn does_not_expect_already_cached_deletion() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let mut created = Vec::new();
    for name in ["deleted-meanwhile", "running"] {
        let spec = json!({
            "restartPolicy": "Never",
            "nodeName": "n",
            "containers": [{"name": "c", "image": "i"}],
        });
        let pod =
            piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        created.push(pods.create(&PostParams::default(), &pod).await.unwrap());
    }
    pods.delete("deleted-meanwhile", &DeleteParams::default()).await.unwrap();
    let cache = frozen_cache(&client).await;
    assert!(cache.get("default/deleted-meanwhile").unwrap().metadata.deletion_timestamp.is_some());

    let job = create_job(&client).await;
    let uid = ownership::uid(&job.metadata);
    let (applier, _, states) = applier(&client, cache);
    states.get_or_insert(uid);
    let victims = created.iter().map(|pod| ObjectRef::from_meta(&pod.metadata)).collect();
    let plan = Plan {
        stages: vec![Stage::DeletePods { pods: victims, uncounted: false }],
        ..Plan::default()
    };
    applier.apply(&job, plan).await.unwrap();
    let pending: Vec<String> = states.get_or_insert(uid).pending_deletions.into_iter().collect();
    assert_eq!(
        pending,
        [ownership::uid(&created[1].metadata)],
        "only the uncached deletion should be expected"
    );
}

/// Scaling down is conditional on the Pod's version. A changed Pod is left for the next sync.
#[tokio::test]
async fn delete_conflict_publishes_no_warning() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let pod =
        pods.create(&PostParams::default(), &template::build_pod(&job).unwrap()).await.unwrap();
    let stale = ObjectRef { resource_version: "1".into(), ..ObjectRef::from_meta(&pod.metadata) };
    let (applier, recorder, states) = applier(&client, frozen_cache(&client).await);
    states.get_or_insert(ownership::uid(&job.metadata));
    let plan = Plan {
        stages: vec![Stage::DeletePods { pods: vec![stale], uncounted: true }],
        ..Plan::default()
    };
    applier.apply(&job, plan).await.unwrap_err();
    assert_eq!(list_published_events(&client, &recorder).await, [""; 0]);
    assert!(states.get_or_insert(ownership::uid(&job.metadata)).pending_deletions.is_empty());
    assert!(
        pods.get(pod.metadata.name.as_deref().unwrap())
            .await
            .unwrap()
            .metadata
            .deletion_timestamp
            .is_none()
    );
}

/// spec/jobs.md 5.1: the Event contains the server's message, and is omitted if the namespace is
/// terminating.
#[tokio::test]
async fn failed_create_event_contains_server_message() {
    let quota = r#"pods "j-x" is forbidden: exceeded quota: few"#;
    let terminating = r#"pods "j-x" is forbidden: unable to create new content in namespace default because it is being terminated"#;
    let cause = json!({
        "causes": [{
            "reason": "NamespaceTerminating",
            "message": "namespace default is being terminated",
            "field": "metadata.namespace",
        }],
    });
    // (message, details, Events)
    let rows = [
        (quota, json!({}), vec![format!("FailedCreate: Error creating: {quota}")]),
        (terminating, cause, vec![]),
    ];
    for (message, details, expected) in rows {
        let (router, _directory) = start_api_server().await;
        let rejection = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "status": "Failure",
            "reason": "Forbidden",
            "code": 403,
            "message": message,
            "details": details,
        });
        let client = client_rejecting_pods(router, rejection);
        let job = create_job(&client).await;
        let uid = ownership::uid(&job.metadata);
        let (applier, recorder, states) = applier(&client, frozen_cache(&client).await);
        states.get_or_insert(uid);
        let plan = Plan {
            stages: vec![Stage::CreatePods(vec![template::build_pod(&job).unwrap(); 3])],
            ..Plan::default()
        };
        let outcome = applier.apply(&job, plan).await;
        assert_eq!(
            matches!(outcome, Err(ApplyError::NamespaceTerminating)),
            expected.is_empty(),
            "{outcome:?}"
        );
        assert_eq!(list_published_events(&client, &recorder).await, expected);
        assert_eq!(
            states.get_or_insert(uid).pending_creations,
            0,
            "no creations should be expected"
        );
    }
}

/// As upstream, `Resumed` follows the Pod creation Event, even if creation fails.
#[tokio::test]
async fn publishes_job_events_after_pod_creation() {
    let rejection = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "status": "Failure",
        "reason": "Forbidden",
        "code": 403,
        "message": "no",
    });
    for (is_rejected, expected) in [(false, "SuccessfulCreate"), (true, "FailedCreate")] {
        let (router, _directory) = start_api_server().await;
        let client = if is_rejected {
            client_rejecting_pods(router, rejection.clone())
        } else {
            Client::new(router, "default")
        };
        let job = create_job(&client).await;
        let (applier, recorder, _) = applier(&client, frozen_cache(&client).await);
        let resumed = PlannedEvent {
            after_stage: Some(0),
            warning: false,
            reason: "Resumed".into(),
            message: "Job resumed".into(),
        };
        let stages = vec![
            Stage::RemoveFinalizers(Vec::new()),
            Stage::CreatePods(vec![template::build_pod(&job).unwrap()]),
        ];
        let outcome =
            applier.apply(&job, Plan { stages, events: vec![resumed], ..Plan::default() }).await;
        assert_eq!(outcome.is_err(), is_rejected);
        let events = list_published_events(&client, &recorder).await;
        let reasons: Vec<&str> = events.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(reasons, [expected, "Resumed"]);
    }
}

#[tokio::test]
async fn denied_finalizer_removal_blocks_status_but_not_creation() {
    // (error code, expected Pods)
    for (code, expected) in [(403, 2), (500, 1)] {
        let (router, _directory) = start_api_server().await;
        let rejection = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "status": "Failure",
            "code": code,
            "message": "no",
        });
        let client = rejecting_client(router, rejection, |parts, _| {
            parts.method == Method::PATCH && parts.uri.path().contains("/pods/")
        });
        let job = create_job(&client).await;
        let pods = Api::<Pod>::default_namespaced(client.clone());
        let finished =
            pods.create(&PostParams::default(), &template::build_pod(&job).unwrap()).await.unwrap();
        let (applier, recorder, _) = applier(&client, frozen_cache(&client).await);
        let status = JobStatus { succeeded: Some(1), ..JobStatus::default() };
        let count = Stage::WriteStatus(Box::new(StatusWrite {
            status,
            backoff: BackoffRecord::default(),
            terminal: false,
        }));
        let strip = Stage::RemoveFinalizers(vec![ObjectRef::from_meta(&finished.metadata)]);
        let stages = vec![
            strip,
            count.clone(),
            Stage::CreatePods(vec![template::build_pod(&job).unwrap()]),
            count,
        ];
        applier.apply(&job, Plan { stages, ..Plan::default() }).await.unwrap_err();
        assert_eq!(pods.list(&ListParams::default()).await.unwrap().items.len(), expected);
        assert_eq!(
            Api::<Job>::default_namespaced(client.clone())
                .get("j")
                .await
                .unwrap()
                .status
                .unwrap_or_default()
                .succeeded,
            None
        );
        let events = list_published_events(&client, &recorder).await;
        assert_eq!(
            events.contains(&"FailedRemoveFinalizer: Error removing a finalizer: no".to_owned()),
            expected == 2,
            "{events:?}"
        );
    }
}

#[tokio::test]
async fn tracks_creation_with_unknown_outcome() {
    for (code, message, unconfirmed) in [
        (504, "timeout", 1),
        (500, "etcdserver: request timed out", 1),
        (500, "failed calling webhook", 0),
    ] {
        let (router, _directory) = start_api_server().await;
        let client = client_rejecting_pods(
            router,
            json!({
                "kind": "Status",
                "apiVersion": "v1",
                "status": "Failure",
                "code": code,
                "message": message,
            }),
        );
        let job = create_job(&client).await;
        let uid = ownership::uid(&job.metadata);
        let (applier, _, states) = applier(&client, frozen_cache(&client).await);
        states.get_or_insert(uid);
        let plan = Plan {
            stages: vec![Stage::CreatePods(vec![template::build_pod(&job).unwrap(); 3])],
            ..Plan::default()
        };
        applier.apply(&job, plan).await.unwrap_err();
        assert_eq!(
            (
                states.get_or_insert(uid).pending_creations,
                states.get_or_insert(uid).uncertain_creations
            ),
            (0, unconfirmed),
            "{message}"
        );
    }
}

/// spec/jobs.md 4.13: with an empty manual selector, Pods can have no labels.
#[tokio::test]
async fn pods_without_labels_are_not_created() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let (applier, recorder, states) = applier(&client, frozen_cache(&client).await);
    states.get_or_insert(ownership::uid(&job.metadata));
    let mut pod = template::build_pod(&job).unwrap();
    pod.metadata.labels = None;
    let plan = Plan { stages: vec![Stage::CreatePods(vec![pod])], ..Plan::default() };
    applier.apply(&job, plan).await.unwrap_err();
    assert_eq!(
        list_published_events(&client, &recorder).await,
        ["FailedCreate: Error creating: unable to create pods, no labels"]
    );
    let state = states.get_or_insert(ownership::uid(&job.metadata));
    assert_eq!(
        (state.pending_creations, state.creation_rejected),
        (0, true),
        "the creation should be recorded as rejected"
    );
    assert!(
        Api::<Pod>::default_namespaced(client)
            .list(&ListParams::default())
            .await
            .unwrap()
            .items
            .is_empty()
    );
}

/// The patch response has the same version as the cached Pod, which must not be counted again
/// before its deletion is observed.
#[tokio::test]
async fn tracks_pod_deleted_by_finalizer_removal() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let job = create_job(&client).await;
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let pod =
        pods.create(&PostParams::default(), &template::build_pod(&job).unwrap()).await.unwrap();
    let name = pod.metadata.name.as_deref().unwrap();
    pods.delete(name, &DeleteParams::default()).await.unwrap();
    let (applier, _, states) = applier(&client, frozen_cache(&client).await);
    states.get_or_insert(ownership::uid(&job.metadata));
    let plan = Plan {
        stages: vec![Stage::RemoveFinalizers(vec![ObjectRef::from_meta(&pod.metadata)])],
        ..Plan::default()
    };
    applier.apply(&job, plan).await.unwrap();
    assert!(
        pods.get_opt(name).await.unwrap().is_none(),
        "an unscheduled Pod should be deleted with its finalizer"
    );
    let removed: Vec<String> = states
        .get_or_insert(ownership::uid(&job.metadata))
        .finalizers_removed
        .into_iter()
        .collect();
    assert_eq!(removed, [ownership::uid(&pod.metadata)]);
}

/// Kubernetes 1.30 rejects `SuccessCriteriaMet` without a success policy. The rest of the status
/// must still be written.
#[tokio::test]
async fn retries_status_without_rejected_interim_condition() {
    // (error message, status is stored)
    let rows = [
        ("cannot set SuccessCriteriaMet=True for Job without SuccessPolicy", true),
        ("cannot decrease the failed counter", false),
    ];
    for (message, expected) in rows {
        let (router, _directory) = start_api_server().await;
        let rejection = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "status": "Failure",
            "reason": "Invalid",
            "code": 422,
            "message": message,
        });
        let client = rejecting_client(router, rejection, |parts, body| {
            parts.method == Method::PUT && body.contains("SuccessCriteriaMet")
        });
        let job = create_job(&client).await;
        let (applier, ..) = applier(&client, frozen_cache(&client).await);
        let mut status = JobStatus { succeeded: Some(1), ..JobStatus::default() };
        conditions::set(
            &mut status,
            conditions::SUCCESS_CRITERIA_MET,
            "True",
            "CompletionsReached",
            "",
            Timestamp::UNIX_EPOCH,
        );
        let write = StatusWrite { status, backoff: BackoffRecord::default(), terminal: false };
        let outcome = applier
            .apply(
                &job,
                Plan { stages: vec![Stage::WriteStatus(Box::new(write))], ..Plan::default() },
            )
            .await;
        assert_eq!(outcome.is_ok(), expected, "{outcome:?}");
        let stored = Api::<Job>::default_namespaced(client)
            .get("j")
            .await
            .unwrap()
            .status
            .unwrap_or_default();
        assert_eq!(
            (stored.succeeded, stored.conditions.unwrap_or_default().len()),
            (expected.then_some(1), 0),
            "{message}"
        );
    }
}

fn client_rejecting_pods(router: Router, rejection: Value) -> Client {
    rejecting_client(router, rejection, |parts, _| {
        parts.method == Method::POST && parts.uri.path().ends_with("/pods")
    })
}

/// Returns a client that receives `rejection` for requests that match `should_reject`.
fn rejecting_client(
    router: Router,
    rejection: Value,
    should_reject: fn(&Parts, &str) -> bool,
) -> Client {
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        let rejection = rejection.clone();
        async move {
            let (parts, body) = request.into_parts();
            let body = to_bytes(Body::new(body), usize::MAX).await.unwrap();
            if should_reject(&parts, &String::from_utf8_lossy(&body)) {
                let code = u16::try_from(rejection["code"].as_u64().unwrap()).unwrap();
                return Ok((StatusCode::from_u16(code).unwrap(), Json(rejection)).into_response());
            }
            router.oneshot(Request::from_parts(parts, Body::from(body))).await
        }
    });
    Client::new(service, "default")
}
