//! Volume controller tests against an in-process API server.

#![allow(clippy::unwrap_used)]
use piecework_client::clock::SystemClock;
use piecework_reconcile::volumes::PROVISIONED_BY;

use super::*;
use crate::job::applier_tests::start_api_server;

/// Syncs once, and waits even for slow writes.
async fn sync_fully(controller: &Arc<VolumeController>) {
    let pool = create_pool(&controller.dirty, 1);
    controller.sync(&pool).await.unwrap();
    pool.into_inner().join().await;
}

/// One of two released volumes is switched to `Retain` while the caches are stale.
#[tokio::test]
async fn does_not_erase_volume_switched_to_retain() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let root = tempfile::tempdir().unwrap();
    let in_root = |name: &str| root.path().join(name);
    let api: Api<PersistentVolume> = Api::all(client.clone());
    for name in ["kept", "erased"] {
        std::fs::create_dir(in_root(name)).unwrap();
        let spec = json!({
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": in_root(name)},
            "nodeAffinity": build_node_affinity("n"),
            "claimRef": {"namespace": "default", "name": "gone", "uid": "1"},
        });
        let volume = json!({
            "metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}},
            "spec": spec,
        });
        api.create(&writes::post_params(), &piecework_codec::from_value(volume).unwrap())
            .await
            .unwrap();
    }
    let host = HostVolumes { directory: root.path().to_owned(), node: "n".into() };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let mut informers = Informers::new(&client);
    let mut tasks = Tasks::default();
    let controller = Arc::new(VolumeController::new(&mut informers, &client, &clock, Some(host)));
    informers.run(&mut tasks);
    controller.wait_for_cache_sync().await;
    // Freeze the caches.
    drop(tasks);
    let keep = Patch::Merge(json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
    patch(&api, "kept", "test", &keep).await.unwrap();
    controller.dirty.add([DirtyKey::Everything]);
    sync_fully(&controller).await;
    assert!(
        in_root("kept").exists() && in_root("erased").exists(),
        "the main worker should not erase volumes"
    );
    let pool = create_pool(&controller.erasures, 1);
    controller.erase_all(&pool).await.unwrap();
    pool.into_inner().join().await;
    assert!(in_root("kept").exists() && !in_root("erased").exists());
    assert!(
        api.get_opt("erased").await.unwrap().is_none()
            && api.get_opt("kept").await.unwrap().is_some()
    );
}

#[test]
fn only_children_of_volume_root_are_removable() {
    let root = tempfile::tempdir().unwrap();
    let in_root = |name: &str| root.path().join(name);
    std::fs::create_dir_all(in_root("new/volumes/pvc-1")).unwrap();
    std::os::unix::fs::symlink(in_root("new"), in_root("old")).unwrap();
    // The data directory was moved from `old` to `new`.
    for (path, expected) in [
        ("new/volumes/pvc-1", true),
        ("old/volumes/pvc-1", true),
        ("new/volumes/gone", true),
        ("new/volumes", false),
        ("new/volumes/..", false),
        ("new/volumes/pvc-1/below", false),
        ("never/volumes/pvc-1", false),
    ] {
        assert_eq!(is_direct_child(&in_root("new/volumes"), &in_root(path)), expected, "{path}");
    }
}

#[test]
fn pod_completion_and_deletion_affect_claim_usage() {
    let pod = |phase: &str, volumes: Value| -> Arc<Pod> {
        let spec = json!({"nodeName": "n", "containers": [], "volumes": volumes});
        Arc::new(
            piecework_codec::from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap(),
        )
    };
    let claims = || json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let running = pod("Running", claims());
    let finished = pod("Succeeded", claims());
    let other = pod("Running", json!([]));
    assert!(affects_claim_usage(&Delta::Updated { old: running.clone(), new: finished.clone() }));
    assert!(
        affects_claim_usage(&Delta::Deleted(running.clone()))
            && affects_claim_usage(&Delta::Added(running.clone()))
    );
    assert!(
        affects_claim_usage(&Delta::Deleted(finished.clone()))
            && compute_claim_usage(&finished).has_scheduled_pod
            && !compute_claim_usage(&finished).has_active_pod
    );
    assert!(!affects_claim_usage(&Delta::Updated { old: running.clone(), new: running }));
    assert!(!affects_claim_usage(&Delta::Updated { old: other, new: pod("Succeeded", json!([])) }));
}

/// Planning a subset of related objects agrees with planning all of them.
#[tokio::test]
async fn expands_dirty_keys_to_related_objects() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(client.clone());
    let volumes = Api::<PersistentVolume>::all(client.clone());
    // (claim, the volume that it names)
    for (name, volume) in [
        ("a", Some("va")),
        ("rival", Some("va")),
        ("b", Some("vb")),
        ("open", None),
        ("served", None),
    ] {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1"}},
            "volumeName": volume,
        });
        let claim = json!({"metadata": {"name": name}, "spec": spec});
        claims
            .create(&writes::post_params(), &piecework_codec::from_value(claim).unwrap())
            .await
            .unwrap();
    }
    // (volume, the claim it is reserved for)
    for (name, claim) in [
        ("va", Some("a")),
        ("vb", Some("b")),
        ("free", None),
        ("made", Some("served")),
        ("left", Some("gone")),
    ] {
        let claim = claim.map(|name| json!({"namespace": "default", "name": name}));
        let spec = json!({
            "capacity": {"storage": "1"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": "/v"},
            "claimRef": claim,
        });
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        volumes
            .create(&writes::post_params(), &piecework_codec::from_value(volume).unwrap())
            .await
            .unwrap();
    }
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let mut informers = Informers::new(&client);
    let mut tasks = Tasks::default();
    let controller = Arc::new(VolumeController::new(&mut informers, &client, &clock, None));
    informers.run(&mut tasks);
    controller.wait_for_cache_sync().await;
    let all_steps = controller.plan([DirtyKey::Everything].into());
    let claim = |name: &str| DirtyKey::Claim(format!("default/{name}"));
    for (key, expected) in [
        (claim("b"), "b vb"),
        (claim("rival"), "a rival va"),
        (DirtyKey::Volume("va".into()), "a rival va"),
        (claim("gone"), "left"),
        (claim("open"), "open free"),
        (DirtyKey::Volume("made".into()), "served free made"),
        (DirtyKey::Unbound, "open served free made"),
        (DirtyKey::Volume("gone".into()), ""),
    ] {
        let subset = controller.storage.collect_related([key.clone()].into());
        let metadata = subset
            .claims
            .iter()
            .map(|claim| &claim.metadata)
            .chain(subset.volumes.iter().map(|volume| &volume.metadata));
        assert_eq!(
            metadata.filter_map(|metadata| metadata.name.as_deref()).collect::<Vec<_>>().join(" "),
            expected,
            "{key:?}"
        );
        let steps = controller.plan([key.clone()].into());
        assert!(steps.iter().all(|step| all_steps.contains(step)), "{key:?}: {steps:?}");
    }
}

#[tokio::test]
async fn releases_volume_of_uncached_claim() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(client.clone());
    let volumes = Api::<PersistentVolume>::all(client.clone());
    let claim = json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}},
    });
    let claim = claims
        .create(&writes::post_params(), &piecework_codec::from_value(claim).unwrap())
        .await
        .unwrap();
    let claim_ref = json!({"namespace": "default", "name": "c", "uid": claim.metadata.uid});
    let spec = json!({
        "capacity": {"storage": "1"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": "/v"},
        "claimRef": claim_ref,
    });
    let volume = json!({"metadata": {"name": "v"}, "spec": spec});
    volumes
        .create(&writes::post_params(), &piecework_codec::from_value(volume).unwrap())
        .await
        .unwrap();
    let (clock, mut informers): (Arc<dyn Clock>, _) =
        (Arc::new(SystemClock), Informers::new(&client));
    let controller = Arc::new(VolumeController::new(&mut informers, &client, &clock, None));
    tokio::spawn(informers.volumes.informer.run());
    controller.storage.volumes.synced().await;
    let phase_after_sync = async || {
        sync_fully(&controller).await;
        volumes.get("v").await.unwrap().status.unwrap().phase.unwrap()
    };
    controller.dirty.defer([DirtyKey::Everything]);
    assert_eq!(phase_after_sync().await, "Pending");
    patch(&claims, "c", "test", &Patch::Merge(json!({"metadata": {"finalizers": null}})))
        .await
        .unwrap();
    claims.delete("c", &Default::default()).await.unwrap();
    controller.dirty.queue.get().await;
    assert_eq!(phase_after_sync().await, "Released");
}

#[tokio::test]
async fn protects_claim_used_by_uncached_pod() {
    let (router, _directory) = start_api_server().await;
    let client = Client::new(router, "default");
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(client.clone());
    let pods = Api::<Pod>::default_namespaced(client.clone());
    for name in ["used", "unused"] {
        let spec =
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
        claims
            .create(
                &writes::post_params(),
                &piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec}))
                    .unwrap(),
            )
            .await
            .unwrap();
        claims.delete(name, &Default::default()).await.unwrap();
    }
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "used"}}]);
    let pod = json!({
        "metadata": {"name": "p"},
        "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}], "volumes": volumes},
    });
    pods.create(&writes::post_params(), &piecework_codec::from_value(pod).unwrap()).await.unwrap();
    let (clock, mut informers): (Arc<dyn Clock>, _) =
        (Arc::new(SystemClock), Informers::new(&client));
    let controller = Arc::new(VolumeController::new(&mut informers, &client, &clock, None));
    tokio::spawn(informers.claims.informer.run());
    controller.storage.claims.synced().await;
    let remaining_after_sync = async || {
        sync_fully(&controller).await;
        claims
            .list(&Default::default())
            .await
            .unwrap()
            .into_iter()
            .filter_map(|claim| claim.metadata.name)
            .collect::<Vec<_>>()
            .join(" ")
    };
    controller.dirty.defer([DirtyKey::Everything]);
    assert_eq!(remaining_after_sync().await, "used");
    pods.delete("p", &kube::api::DeleteParams::default().grace_period(0)).await.unwrap();
    controller.dirty.queue.get().await;
    assert_eq!(remaining_after_sync().await, "");
}
