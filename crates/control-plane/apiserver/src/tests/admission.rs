//! Tests of quota, LimitRange and ServiceAccount admission.

use super::*;

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

async fn create_quota(server: &TestServer, hard: Value) {
    server
        .post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}))
        .await
        .expect(201);
}

async fn quota_usage(server: &TestServer, name: &str) -> String {
    server.get(&format!("{QUOTAS}/q")).await.expect(200)["status"]["used"][name]
        .as_str()
        .unwrap_or("none")
        .to_owned()
}

#[tokio::test]
async fn concurrent_creations_do_not_overshoot() {
    let server = server().await;
    server.post(PODS, &pod("first")).await.expect(201);
    create_quota(&server, json!({"pods": "4", "count/configmaps": "100"})).await;
    let names: Vec<String> = (0..16).map(|number| format!("p{number}")).collect();
    let created = futures::future::join_all(
        names.iter().map(|name| async { server.post(PODS, &pod(name)).await.code }),
    )
    .await;
    assert_eq!(
        created.iter().filter(|code| **code == 201).count(),
        3,
        "one Pod predates the quota: {created:?}"
    );
    assert_eq!(quota_usage(&server, "pods").await, "4");
    let rejected = server.post(PODS, &pod("late")).await.expect(403);
    let expected = "pods \"late\" is forbidden: exceeded quota: q, requested: pods=1, used: \
         pods=4, limited: pods=4";
    assert_eq!(
        (rejected["message"].as_str(), rejected["reason"].as_str()),
        (Some(expected), Some("Forbidden"))
    );
    server.post(&format!("{PODS}?dryRun=All"), &pod("late")).await.expect(403);
    // This server does not publish the CA ConfigMap.
    server.post(CONFIGMAPS, &configmap("c", json!({}))).await.expect(201);
    assert_eq!(quota_usage(&server, "count/configmaps").await, "1");
}

/// Creates Pods concurrently under a quota of four, one of which is used by `first`. The store
/// thread is blocked until all requests are queued. Returns the status codes and the final usage.
async fn create_concurrently(names: &[&str]) -> (Vec<u16>, String) {
    let gate = Arc::new(Mutex::new(()));
    let store_gate = gate.clone();
    let clock = Arc::new(move || {
        drop(store_gate.lock());
        std::time::Duration::ZERO
    });
    let server = server_with(EmbeddedOptions { clock, ..EmbeddedOptions::default() }).await;
    create_quota(&server, json!({"pods": "4"})).await;
    server.post(PODS, &pod("first")).await.expect(201);
    let requests = futures::future::join_all(
        names.iter().map(|name| async { server.post(PODS, &pod(name)).await.code }),
    );
    let mut requests = tokio::task::unconstrained(requests);
    {
        let _closed = gate.lock();
        assert!(futures::FutureExt::now_or_never(&mut requests).is_none());
    }
    (requests.await, quota_usage(&server, "pods").await)
}

#[tokio::test]
async fn concurrent_charges_are_admitted_in_order() {
    let (codes, used) = create_concurrently(&["a", "b", "c", "d"]).await;
    assert_eq!((codes, used.as_str()), (vec![201, 201, 201, 403], "4"));
}

#[tokio::test]
async fn failed_charge_does_not_consume_quota() {
    let (codes, used) = create_concurrently(&["a", "first", "b", "c"]).await;
    assert_eq!((codes, used.as_str()), (vec![201, 409, 201, 201], "4"));
}

#[tokio::test]
async fn memory_limit_quota_requires_memory_limits() {
    let server = server().await;
    create_quota(&server, json!({"limits.memory": "1Gi"})).await;
    let rejected = server.post(PODS, &pod("silent")).await.expect(403);
    assert_eq!(
        rejected["message"],
        "pods \"silent\" is forbidden: failed quota: q: must specify limits.memory for: c"
    );
}

#[tokio::test]
async fn terminated_and_deleted_objects_release_quota() {
    let server = server().await;
    create_quota(&server, json!({"pods": "2", "requests.cpu": "2", "secrets": "1"})).await;
    let pod_with_cpu = |name: &str| {
        let mut pod = pod(name);
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1500m"}});
        pod
    };
    server.post(&format!("{PODS}?dryRun=All"), &pod_with_cpu("a")).await.expect(201);
    server.post(PODS, &pod_with_cpu("a")).await.expect(201);
    assert_eq!(
        (quota_usage(&server, "pods").await, quota_usage(&server, "requests.cpu").await),
        ("1".into(), "1500m".into())
    );
    let rejected = server.post(PODS, &pod_with_cpu("b")).await.expect(403);
    let expected = "exceeded quota: q, requested: requests.cpu=1500m, used: requests.cpu=1500m, \
         limited: requests.cpu=2";
    assert!(rejected["message"].as_str().unwrap().ends_with(expected), "{rejected}");
    let unspecified = server.post(PODS, &pod("silent")).await.expect(403);
    assert!(
        unspecified["message"]
            .as_str()
            .unwrap()
            .ends_with("failed quota: q: must specify requests.cpu for: c"),
        "{unspecified}"
    );
    server
        .merge(&format!("{PODS}/a/status"), &json!({"status": {"phase": "Succeeded"}}))
        .await
        .expect(200);
    assert_eq!(
        (quota_usage(&server, "pods").await, quota_usage(&server, "requests.cpu").await),
        ("0".into(), "0".into())
    );
    server.post(PODS, &pod_with_cpu("b")).await.expect(201);
    server.delete(&format!("{PODS}/b"), None).await.expect(200);
    server.delete(&format!("{PODS}/a"), None).await.expect(200);
    assert_eq!(
        (quota_usage(&server, "pods").await, quota_usage(&server, "requests.cpu").await),
        ("0".into(), "0".into())
    );
    // An object held by a finalizer still counts.
    let secrets = "/api/v1/namespaces/default/secrets";
    server
        .post(secrets, &json!({"metadata": {"name": "s", "finalizers": ["example.com/held"]}}))
        .await
        .expect(201);
    server.delete(&format!("{secrets}/s"), None).await.expect(200);
    server.post(secrets, &json!({"metadata": {"name": "t"}})).await.expect(403);
    server
        .merge(&format!("{secrets}/s"), &json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    server.post(secrets, &json!({"metadata": {"name": "t"}})).await.expect(201);
}

/// Upstream's first quota example: a Pod without requests is rejected although it would add no
/// usage.
#[tokio::test]
async fn request_quota_requires_requests() {
    let server = server().await;
    create_quota(&server, json!({"requests.memory": "1Gi"})).await;
    let unspecified = server.post(PODS, &pod("silent")).await.expect(403);
    assert_eq!(
        unspecified["message"],
        "pods \"silent\" is forbidden: failed quota: q: must specify requests.memory for: c"
    );
}

#[tokio::test]
async fn limit_ranges_default_and_reject() {
    let server = server().await;
    let item =
        json!({"type": "Container", "max": {"memory": "1Gi"}, "defaultRequest": {"cpu": "100m"}});
    let range = json!({"metadata": {"name": "l"}, "spec": {"limits": [item]}});
    let stored = server.post("/api/v1/namespaces/default/limitranges", &range).await.expect(201);
    let item = &stored["spec"]["limits"][0];
    assert_eq!(
        (&item["default"]["memory"], &item["defaultRequest"]["memory"]),
        (&json!("1Gi"), &json!("1Gi"))
    );
    let plain = server.post(PODS, &pod("plain")).await.expect(201);
    let resources = &plain["spec"]["containers"][0]["resources"];
    assert_eq!(
        resources,
        &json!({"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}})
    );
    assert_eq!(plain["status"]["qosClass"], "Burstable");
    let mut large = pod("large");
    large["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": "2Gi"}});
    let rejected = server.post(PODS, &large).await.expect(403);
    let expected =
        "pods \"large\" is forbidden: maximum memory usage per Container is 1Gi, but limit is 2Gi";
    assert_eq!(rejected["message"], expected);
    let invalid = json!({
        "metadata": {"name": "w"},
        "spec": {"limits": [{"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}}]},
    });
    let status = server.post("/api/v1/namespaces/default/limitranges", &invalid).await.expect(422);
    assert!(
        status["message"].as_str().unwrap().contains("min value 2 is greater than max value 1"),
        "{status}"
    );
}

#[tokio::test]
async fn rejects_claim_resize() {
    let server = server().await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let sized = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    let mut claim = sized("2Gi");
    claim["metadata"] = json!({"name": "c"});
    claim["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
    server.post(claims, &claim).await.expect(201);
    let path = format!("{claims}/c");
    let unbound = server.merge(&path, &sized("3Gi")).await.expect(422);
    assert!(
        unbound["message"]
            .as_str()
            .unwrap()
            .contains("spec: Forbidden: spec is immutable after creation"),
        "{unbound}"
    );
    server
        .merge(
            &format!("{path}/status"),
            &json!({"status": {"phase": "Bound", "capacity": {"storage": "2Gi"}}}),
        )
        .await
        .expect(200);
    let grown = server.merge(&path, &sized("3Gi")).await.expect(403);
    let expected = "persistentvolumeclaims \"c\" is forbidden: only dynamically provisioned pvc \
         can be resized and the storageclass that provisions the pvc must support resize";
    assert_eq!(grown["message"], expected);
    let shrunk = server.merge(&path, &sized("1Gi")).await.expect(422);
    let expected = "PersistentVolumeClaim \"c\" is invalid: spec.resources.requests.storage: \
         Forbidden: field can not be less than status.capacity";
    assert_eq!(shrunk["message"], expected);
}

#[tokio::test]
async fn enforces_mountable_secrets() {
    let server = server().await;
    let metadata = json!({
        "name": "strict",
        "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"},
    });
    server
        .post(
            "/api/v1/namespaces/default/serviceaccounts",
            &json!({"metadata": metadata, "secrets": [{"name": "own"}]}),
        )
        .await
        .expect(201);
    let containers_using = |secret: &str| {
        json!([{
            "name": "c",
            "image": "i",
            "envFrom": [{"secretRef": {"name": secret}}],
        }])
    };
    let rows = [
        ("strict", "containers", containers_using("own"), 201),
        ("strict", "containers", containers_using("other"), 403),
        ("default", "containers", containers_using("other"), 201),
        ("strict", "volumes", json!([{"name": "v", "secret": {"secretName": "other"}}]), 403),
        (
            "strict",
            "volumes",
            json!([{"name": "v", "projected": {"sources": [{"secret": {"name": "other"}}]}}]),
            403,
        ),
        ("strict", "imagePullSecrets", json!([{"name": "own"}]), 403),
    ];
    for (number, (account, field, value, code)) in rows.into_iter().enumerate() {
        let mut pod = pod(&format!("p{number}"));
        (pod["spec"]["serviceAccountName"], pod["spec"][field]) = (json!(account), value);
        assert_eq!(server.post(PODS, &pod).await.code, code, "{pod}");
    }
    let mut debug = containers_using("other");
    debug[0]["name"] = json!("debug");
    server
        .merge(
            &format!("{PODS}/p0/ephemeralcontainers"),
            &json!({"spec": {"ephemeralContainers": debug}}),
        )
        .await
        .expect(403);
}

#[tokio::test]
async fn quota_stays_valid_with_fractional_claim_size() {
    let server = server().await;
    let name = "local.storageclass.storage.k8s.io/requests.storage";
    create_quota(&server, json!({name: "10Gi"})).await;
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "local",
        "resources": {"requests": {"storage": "1.1Gi"}},
    });
    server
        .post(
            "/api/v1/namespaces/default/persistentvolumeclaims",
            &json!({"metadata": {"name": "c"}, "spec": spec}),
        )
        .await
        .expect(201);
    server
        .merge(&format!("{QUOTAS}/q"), &json!({"spec": {"hard": {name: "20Gi"}}}))
        .await
        .expect(200);
}

#[tokio::test]
async fn pod_entering_quota_scope_must_specify_resources() {
    let server = server().await;
    server
        .post(
            QUOTAS,
            &json!({
                "metadata": {"name": "q"},
                "spec": {"hard": {"limits.cpu": "4"}, "scopes": ["Terminating"]},
            }),
        )
        .await
        .expect(201);
    server.post(PODS, &pod("p")).await.expect(201);
    for query in ["?dryRun=All", ""] {
        let rejected = server
            .merge(&format!("{PODS}/p{query}"), &json!({"spec": {"activeDeadlineSeconds": 1000}}))
            .await;
        assert!(
            rejected.code == 403 && rejected.text.contains("must specify"),
            "{query}: {}",
            rejected.text
        );
    }
}
