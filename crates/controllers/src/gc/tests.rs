//! Which kinds are followed, a decision about owners that came too late, and what orphaning costs, against an API server in this process.
#![allow(clippy::unwrap_used)]

use super::{AbsentOwners, COMPONENT, Collector, kinds::Kinds};
use crate::{
    Tasks,
    informers::Informers,
    job::applier_tests::api_server,
    registry,
    worker::Again,
    writes::{self, Done},
};
use axum::{Router, extract::Request, http::Method, response::Response};
use futures::future::try_join_all;
use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    Client,
    api::{DeleteParams, PostParams, PropagationPolicy},
};
use piecework_client::Api;
use piecework_client::{clock::SystemClock, patch::is_conflict, recorder::Recorder};
use piecework_reconcile::ownership::ObjectRef;
use serde_json::{Value, json};
use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::sync::Mutex;
use tower::ServiceExt;

/// One that is left out would never be collected, without a word.
#[tokio::test]
async fn every_kind_of_the_registry_is_followed() {
    let kinds = Kinds::new(&mut Informers::new(&Client::new(Router::new(), "default")));
    for kind in registry::followed() {
        assert!(kinds.index(&kind.api_version(), kind.kind).is_some(), "{}", kind.kind);
    }
}

/// The cache still shows the owner's reference, the owner is gone, and in between the object was orphaned: it must live.
#[tokio::test]
async fn an_object_orphaned_in_the_meantime_lives() {
    let (router, _directory) = api_server().await;
    let api: Api<ConfigMap> = Api::default_namespaced(Client::new(router, "default"));
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "old", "uid": "gone"});
    let owned = json!({"metadata": {"name": "kept", "ownerReferences": [owner]}});
    let cached = api.create(&PostParams::default(), &piecework_codec::from_value(owned).unwrap()).await.unwrap();
    let cached = ObjectRef::of(&cached.metadata);
    writes::drop_owners(&api, &cached, &["gone".into()], &[]).await.unwrap();
    let refused = writes::delete_as_seen(&api, &cached, PropagationPolicy::Background).await.unwrap_err();
    assert!(is_conflict(&refused), "{refused}");
    let now = ObjectRef::of(&api.get("kept").await.unwrap().metadata);
    assert!(matches!(writes::delete_as_seen(&api, &now, PropagationPolicy::Background).await.unwrap(), Done::Now));
}

/// Counts the GET requests that are no watches.
fn counting(
    router: Router,
    reads: Arc<AtomicUsize>,
) -> impl tower::Service<Request<kube::client::Body>, Response = Response, Error = Infallible, Future: Send> + Clone {
    tower::service_fn(move |request: Request<kube::client::Body>| {
        let router = router.clone();
        if request.method() == Method::GET && !request.uri().query().unwrap_or_default().contains("watch=") {
            reads.fetch_add(1, Ordering::Relaxed);
        }
        async move { router.oneshot(request.map(axum::body::Body::new)).await }
    })
}

/// With its caches filled, and what keeps them so.
async fn collector(client: &Client) -> (Collector, Tasks) {
    let mut informers = Informers::new(client);
    let collector = Collector {
        client: client.clone(),
        kinds: Arc::new(Kinds::new(&mut informers)),
        absent: AbsentOwners::default(),
        recorder: Recorder::new(client.clone(), COMPONENT, Arc::new(SystemClock)),
        namespaces: informers.namespaces.cache.clone(),
        listing: Mutex::default(),
    };
    let mut tasks = Tasks::default();
    informers.run(&mut tasks);
    collector.kinds.synced().await;
    (collector, tasks)
}

/// An owner that comes and goes while its watch is down is in no list, so nothing wakes its dependents.
#[tokio::test]
async fn an_owner_that_the_cache_does_not_show_is_asked_for_again() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let (collector, tasks) = collector(&client).await;
    drop(tasks);
    let owner = piecework_codec::from_value(json!({"metadata": {"name": "owner"}})).unwrap();
    let owner: ConfigMap = Api::default_namespaced(client).create(&PostParams::default(), &owner).await.unwrap();
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner.metadata.uid});
    let mut again = Again::No;
    collector.state(&serde_json::from_value(reference).unwrap(), Some("default"), &mut again).await.unwrap();
    assert_ne!(again, Again::No);
}

/// Looking at everything in the namespace for each of them took more time than all the rest.
#[tokio::test]
async fn owners_that_are_let_go_together_share_one_look_at_the_namespace() {
    const OWNERS: usize = 12;
    let (router, _directory) = api_server().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let client = Client::new(counting(router, reads.clone()), "default");
    let api: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let create = async |name: String, owners: Value| {
        let object = piecework_codec::from_value(json!({"metadata": {"name": name, "ownerReferences": owners}})).unwrap();
        api.create(&PostParams::default(), &object).await.unwrap()
    };
    for number in 0..OWNERS {
        let name = format!("owner-{number}");
        let owner = create(name.clone(), json!([])).await;
        let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.metadata.uid});
        create(format!("owned-{number}"), json!([reference])).await;
        api.delete(&name, &DeleteParams::orphan()).await.unwrap();
    }
    let (collector, _tasks) = collector(&client).await;
    let before = reads.load(Ordering::Relaxed);
    let kind = collector.kinds.index("v1", "ConfigMap").unwrap();
    try_join_all((0..OWNERS).map(|number| collector.sync((kind, format!("default/owner-{number}"))))).await.unwrap();
    let in_a_namespace = ObjectMeta { namespace: Some("default".into()), ..ObjectMeta::default() };
    assert_eq!(reads.load(Ordering::Relaxed) - before, collector.kinds.dependent_kinds(&in_a_namespace).len());
    for number in 0..OWNERS {
        let owned = api.get(&format!("owned-{number}")).await.unwrap();
        assert!(owned.metadata.owner_references.unwrap_or_default().is_empty());
        assert!(api.get_opt(&format!("owner-{number}")).await.unwrap().is_none());
    }
}
