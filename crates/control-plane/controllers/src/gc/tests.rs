//! Garbage collector tests against an in-process API server.
#![allow(clippy::unwrap_used)]

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{Router, extract::Request, http::Method, response::Response};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Client,
    api::{DeleteParams, PostParams, PropagationPolicy},
};
use piecework_api::owner::GroupKind;
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
    patch::is_conflict,
};
use piecework_reconcile::ownership::ObjectRef;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::{GarbageCollector, kinds::KindCaches};
use crate::{
    Tasks,
    informers::Informers,
    job::applier_tests::start_api_server,
    registry,
    worker::Requeue,
    writes::{self, WriteOutcome},
};

/// A missing kind would silently never be collected.
#[tokio::test]
async fn watches_every_registered_kind() {
    let mut kinds = Arc::new(KindCaches::default());
    Informers::new(&Client::new(Router::new(), "default")).each(&mut kinds);
    for kind in registry::watched_kinds() {
        assert!(
            kinds.find(GroupKind::new(&kind.api_version(), &kind.kind)).is_some(),
            "{}",
            kind.kind
        );
    }
}

/// An object that was orphaned after it was cached must not be deleted.
#[tokio::test]
async fn keeps_concurrently_orphaned_object() {
    let (router, _directory) = start_api_server().await;
    let api: Api<ConfigMap> = Api::default_namespaced(Client::new(router, "default"));
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "old", "uid": "gone"});
    let owned = json!({"metadata": {"name": "kept", "ownerReferences": [owner]}});
    let cached = api
        .create(&PostParams::default(), &piecework_codec::from_value(owned).unwrap())
        .await
        .unwrap();
    let cached = ObjectRef::from_meta(&cached.metadata);
    writes::drop_owners(&api, &cached, &["gone".into()], &[]).await.unwrap();
    let error = writes::delete_if_unchanged(&api, &cached, PropagationPolicy::Background)
        .await
        .unwrap_err();
    assert!(is_conflict(&error), "{error}");
    let current = ObjectRef::from_meta(&api.get("kept").await.unwrap().metadata);
    assert!(matches!(
        writes::delete_if_unchanged(&api, &current, PropagationPolicy::Background).await.unwrap(),
        WriteOutcome::Applied
    ));
}

/// Counts GET requests other than watches.
fn count_reads(
    router: Router,
    reads: Arc<AtomicUsize>,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = !, Future: Send> + Clone
{
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        if request.method() == Method::GET
            && !request.uri().query().unwrap_or_default().contains("watch=")
        {
            reads.fetch_add(1, Ordering::Relaxed);
        }
        async move { router.oneshot(request.map(axum::body::Body::new)).await }
    })
}

/// Returns a collector with synced caches, and its informer tasks.
async fn collector(client: &Client) -> (GarbageCollector, Tasks) {
    let mut informers = Informers::new(client);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let collector = GarbageCollector::new(&mut informers, client, &clock);
    let mut tasks = Tasks::default();
    informers.run(&mut tasks);
    collector.kinds.synced().await;
    (collector, tasks)
}

/// An owner that is created and deleted while the watch is down produces no event for its
/// dependents.
#[tokio::test]
async fn requeues_if_owner_is_not_cached() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let (collector, tasks) = collector(&client).await;
    drop(tasks);
    let owner = piecework_codec::from_value(json!({"metadata": {"name": "owner"}})).unwrap();
    let owner: ConfigMap =
        Api::default_namespaced(client).create(&PostParams::default(), &owner).await.unwrap();
    let reference = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "name": "owner",
        "uid": owner.metadata.uid,
    });
    let mut requeue = Requeue::No;
    collector
        .resolve_owner(&serde_json::from_value(reference).unwrap(), Some("default"), &mut requeue)
        .await
        .unwrap();
    assert_ne!(requeue, Requeue::No);
}

/// Listing the namespace once per owner would dominate the cost of orphaning.
#[tokio::test]
async fn concurrent_orphaning_shares_one_listing() {
    const OWNERS: usize = 12;
    let (router, _directory) = start_api_server().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let client = Client::new(count_reads(router, reads.clone()), "default");
    let api: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let create = async |name: String, owners: Value| {
        let object = piecework_codec::from_value(
            json!({"metadata": {"name": name, "ownerReferences": owners}}),
        )
        .unwrap();
        api.create(&PostParams::default(), &object).await.unwrap()
    };
    for number in 0..OWNERS {
        let name = format!("owner-{number}");
        let owner = create(name.clone(), json!([])).await;
        let reference = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "name": name,
            "uid": owner.metadata.uid,
        });
        create(format!("owned-{number}"), json!([reference])).await;
        api.delete(&name, &DeleteParams::orphan()).await.unwrap();
    }
    let (collector, _tasks) = collector(&client).await;
    let before = reads.load(Ordering::Relaxed);
    let kind = collector.kinds.find(GroupKind::new("v1", "ConfigMap")).unwrap();
    try_join_all(
        (0..OWNERS).map(|number| collector.sync(&kind, format!("default/owner-{number}"))),
    )
    .await
    .unwrap();
    // One more list finds the custom kinds.
    let lists = registry::watched_kinds().filter(|kind| kind.is_namespaced()).count() + 1;
    assert_eq!(reads.load(Ordering::Relaxed) - before, lists);
    for number in 0..OWNERS {
        let owned = api.get(&format!("owned-{number}")).await.unwrap();
        assert!(owned.metadata.owner_references.unwrap_or_default().is_empty());
        assert!(api.get_opt(&format!("owner-{number}")).await.unwrap().is_none());
    }
}
