//! The shell of claims and volumes against a real API server.

#![allow(clippy::unwrap_used)]
use super::*;
use crate::job::applier_tests::api_server;
use piecework_client::clock::SystemClock;
use piecework_reconcile::volumes::PROVISIONED_BY;

/// Two are to be erased. Then somebody saves one of them, which the caches do not show yet.
#[tokio::test]
async fn what_is_to_be_kept_after_all_is_not_erased() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let place = tempfile::tempdir().unwrap();
    let at = |name: &str| place.path().join(name);
    let api: Api<PersistentVolume> = Api::all(client.clone());
    for name in ["kept", "erased"] {
        std::fs::create_dir(at(name)).unwrap();
        let spec = json!({
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": at(name)}, "nodeAffinity": only_on("n"),
            "claimRef": {"namespace": "default", "name": "gone", "uid": "1"},
        });
        let volume = json!({"metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}}, "spec": spec});
        api.create(&writes::parameters(), &piecework_codec::from_value(volume).unwrap()).await.unwrap();
    }
    let host = HostVolumes { directory: place.path().to_owned(), node: "n".into() };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let (mut informers, mut tasks) = (Informers::new(&client), Tasks::default());
    let shell = Shell::new(&mut informers, &client, &clock, Some(host));
    informers.run(&mut tasks);
    shell.synced().await;
    // The caches stand still from now on.
    drop(tasks);
    let keep = Patch::Merge(json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
    patch(&api, "kept", "test", &keep).await.unwrap();
    shell.changed.add([Concern::Everything]);
    shell.sync().await.unwrap();
    assert!(at("kept").exists() && at("erased").exists(), "other claims would wait for it");
    shell.erase_all().await.unwrap();
    assert!(at("kept").exists() && !at("erased").exists());
    assert!(api.get_opt("erased").await.unwrap().is_none() && api.get_opt("kept").await.unwrap().is_some());
}

#[test]
fn only_what_is_in_the_directory_of_volumes_is_removed() {
    let place = tempfile::tempdir().unwrap();
    let at = |name: &str| place.path().join(name);
    std::fs::create_dir_all(at("new/volumes/pvc-1")).unwrap();
    std::os::unix::fs::symlink(at("new"), at("old")).unwrap();
    // The data directory was moved from `old` to `new`.
    for (path, wanted) in [
        ("new/volumes/pvc-1", true),
        ("old/volumes/pvc-1", true),
        ("new/volumes/gone", true),
        ("new/volumes", false),
        ("new/volumes/..", false),
        ("new/volumes/pvc-1/below", false),
        ("never/volumes/pvc-1", false),
    ] {
        assert_eq!(is_in(&at("new/volumes"), &at(path)), wanted, "{path}");
    }
}

#[test]
fn the_end_of_a_pod_concerns_its_claims_and_so_does_its_removal() {
    let pod = |phase: &str, volumes: Value| -> Arc<Pod> {
        let spec = json!({"nodeName": "n", "containers": [], "volumes": volumes});
        Arc::new(piecework_codec::from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap())
    };
    let claims = || json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    let (running, over, other) = (pod("Running", claims()), pod("Succeeded", claims()), pod("Running", json!([])));
    assert!(concerns_claims(&Delta::Updated { old: running.clone(), new: over.clone() }));
    assert!(concerns_claims(&Delta::Deleted(running.clone())) && concerns_claims(&Delta::Added(running.clone())));
    assert!(concerns_claims(&Delta::Deleted(over.clone())) && usage_of(&over).held && !usage_of(&over).wanted);
    assert!(!concerns_claims(&Delta::Updated { old: running.clone(), new: running }));
    assert!(!concerns_claims(&Delta::Updated { old: other, new: pod("Succeeded", json!([])) }));
}

/// A part with what a decision reads is decided as it is among all.
#[tokio::test]
async fn a_change_is_looked_at_with_what_belongs_to_it() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let (claims, volumes) =
        (Api::<PersistentVolumeClaim>::default_namespaced(client.clone()), Api::<PersistentVolume>::all(client.clone()));
    // (claim, the volume that it names)
    for (name, volume) in [("a", Some("va")), ("rival", Some("va")), ("b", Some("vb")), ("open", None), ("served", None)] {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}, "volumeName": volume});
        let claim = json!({"metadata": {"name": name}, "spec": spec});
        claims.create(&writes::parameters(), &piecework_codec::from_value(claim).unwrap()).await.unwrap();
    }
    // (volume, the claim that it is set aside for)
    for (name, claim) in [("va", Some("a")), ("vb", Some("b")), ("free", None), ("made", Some("served")), ("left", Some("gone"))] {
        let claim = claim.map(|name| json!({"namespace": "default", "name": name}));
        let spec = json!({"capacity": {"storage": "1"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}, "claimRef": claim});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        volumes.create(&writes::parameters(), &piecework_codec::from_value(volume).unwrap()).await.unwrap();
    }
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let (mut informers, mut tasks) = (Informers::new(&client), Tasks::default());
    let shell = Shell::new(&mut informers, &client, &clock, None);
    informers.run(&mut tasks);
    shell.synced().await;
    let all = shell.plan([Concern::Everything].into());
    let claim = |name: &str| Concern::Claim(format!("default/{name}"));
    for (concern, expected) in [
        (claim("b"), "b vb"),
        (claim("rival"), "a rival va"),
        (Concern::Volume("va".into()), "a rival va"),
        (claim("gone"), "left"),
        (claim("open"), "open free"),
        (Concern::Volume("made".into()), "served free made"),
        (Concern::Unbound, "open served free made"),
        (Concern::Volume("gone".into()), ""),
    ] {
        let part = shell.storage.around([concern.clone()].into());
        let found = part.claims.iter().map(|claim| &claim.metadata).chain(part.volumes.iter().map(|volume| &volume.metadata));
        assert_eq!(found.filter_map(|found| found.name.as_deref()).collect::<Vec<_>>().join(" "), expected, "{concern:?}");
        let steps = shell.plan([concern.clone()].into());
        assert!(steps.iter().all(|step| all.contains(step)), "{concern:?}: {steps:?}");
    }
}

#[tokio::test]
async fn the_volume_of_a_claim_that_the_cache_never_showed_is_released() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let (claims, volumes) =
        (Api::<PersistentVolumeClaim>::default_namespaced(client.clone()), Api::<PersistentVolume>::all(client.clone()));
    let claim = json!({"metadata": {"name": "c"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});
    let claim = claims.create(&writes::parameters(), &piecework_codec::from_value(claim).unwrap()).await.unwrap();
    let of = json!({"namespace": "default", "name": "c", "uid": claim.metadata.uid});
    let spec = json!({"capacity": {"storage": "1"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}, "claimRef": of});
    let volume = json!({"metadata": {"name": "v"}, "spec": spec});
    volumes.create(&writes::parameters(), &piecework_codec::from_value(volume).unwrap()).await.unwrap();
    let (clock, mut informers): (Arc<dyn Clock>, _) = (Arc::new(SystemClock), Informers::new(&client));
    let shell = Shell::new(&mut informers, &client, &clock, None);
    tokio::spawn(informers.volumes.informer.run());
    shell.storage.volumes.synced().await;
    let phase_after_sync = async || {
        shell.sync().await.unwrap();
        volumes.get("v").await.unwrap().status.unwrap().phase.unwrap()
    };
    shell.changed.keep([Concern::Everything]);
    assert_eq!(phase_after_sync().await, "Pending");
    patch(&claims, "c", "test", &Patch::Merge(json!({"metadata": {"finalizers": null}}))).await.unwrap();
    claims.delete("c", &Default::default()).await.unwrap();
    shell.changed.queue.get().await;
    assert_eq!(phase_after_sync().await, "Released");
}

#[tokio::test]
async fn a_claim_stays_for_a_pod_that_the_cache_does_not_show() {
    let (router, _directory) = api_server().await;
    let client = Client::new(router, "default");
    let (claims, pods) = (Api::<PersistentVolumeClaim>::default_namespaced(client.clone()), Api::<Pod>::default_namespaced(client.clone()));
    for name in ["used", "unused"] {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
        claims
            .create(&writes::parameters(), &piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap())
            .await
            .unwrap();
        claims.delete(name, &Default::default()).await.unwrap();
    }
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "used"}}]);
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}], "volumes": volumes}});
    pods.create(&writes::parameters(), &piecework_codec::from_value(pod).unwrap()).await.unwrap();
    let (clock, mut informers): (Arc<dyn Clock>, _) = (Arc::new(SystemClock), Informers::new(&client));
    let shell = Shell::new(&mut informers, &client, &clock, None);
    tokio::spawn(informers.claims.informer.run());
    shell.storage.claims.synced().await;
    let left_after_sync = async || {
        shell.sync().await.unwrap();
        claims.list(&Default::default()).await.unwrap().into_iter().filter_map(|claim| claim.metadata.name).collect::<Vec<_>>().join(" ")
    };
    shell.changed.keep([Concern::Everything]);
    assert_eq!(left_after_sync().await, "used");
    pods.delete("p", &kube::api::DeleteParams::default().grace_period(0)).await.unwrap();
    shell.changed.queue.get().await;
    assert_eq!(left_after_sync().await, "");
}
