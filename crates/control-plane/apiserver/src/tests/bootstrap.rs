//! Tests of the creation and restoration of default objects.

use super::*;

/// Starts another server on the same store, simulating a restart.
pub(super) async fn restart(server: &TestServer) -> ApiServer {
    let options = Options {
        store: server.store.clone(),
        advertise: String::new(),
        kubelet_client: server.pki.build_client_config("x", &[]).unwrap(),
        token_key: server.pki.load_token_key().unwrap(),
    };
    ApiServer::new(options).await.unwrap()
}

#[tokio::test]
async fn creates_default_objects_at_startup() {
    let server = server().await;
    for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        let namespace = server.get(&format!("/api/v1/namespaces/{name}")).await.expect(200);
        assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], name);
        assert_eq!(namespace["status"]["phase"], "Active");
        assert_eq!(namespace["spec"]["finalizers"], json!(["kubernetes"]));
        server.get(&format!("/api/v1/namespaces/{name}/serviceaccounts/default")).await.expect(200);
        assert_eq!(
            server
                .get(&format!("/api/v1/namespaces/{name}/configmaps/kube-root-ca.crt"))
                .await
                .code,
            404
        );
    }
    server.api.publish_root_ca("PEM").await.unwrap();
    assert_eq!(
        server.get(&format!("{CONFIGMAPS}/kube-root-ca.crt")).await.expect(200)["data"]["ca.crt"],
        "PEM"
    );
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "later"}})).await.expect(201);
    server.get("/api/v1/namespaces/later/serviceaccounts/default").await.expect(200);
    server.get("/api/v1/namespaces/later/configmaps/kube-root-ca.crt").await.expect(200);
}

#[tokio::test]
async fn a_second_start_changes_nothing() {
    let server = server().await;
    let before = server.store.revision().await.unwrap();
    restart(&server).await;
    assert_eq!(server.store.revision().await.unwrap(), before);
}

#[tokio::test]
async fn restores_default_objects() {
    let server = server().await;
    server.api.publish_root_ca("PEM").await.unwrap();
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let mut map_events = server
        .watch(&format!(
            "{CONFIGMAPS}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan"
        ))
        .await;
    let mut account_events = server
        .watch(&format!(
            "{accounts}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan"
        ))
        .await;
    server.delete(&format!("{CONFIGMAPS}/kube-root-ca.crt"), None).await.expect(200);
    assert_eq!(
        (map_events.next_summary().await, map_events.next_summary().await),
        ("DELETED kube-root-ca.crt".into(), "ADDED kube-root-ca.crt".into())
    );
    server
        .merge(&format!("{CONFIGMAPS}/kube-root-ca.crt"), &json!({"data": {"ca.crt": "other"}}))
        .await
        .expect(200);
    assert_eq!(map_events.next().await.unwrap()["object"]["data"]["ca.crt"], "other");
    assert_eq!(map_events.next().await.unwrap()["object"]["data"]["ca.crt"], "PEM");
    let changed = json!({"metadata": {"annotations": null}, "data": {"more": "x"}});
    server.merge(&format!("{CONFIGMAPS}/kube-root-ca.crt"), &changed).await.expect(200);
    assert_eq!(map_events.next().await.unwrap()["object"]["data"]["more"], "x");
    let restored = map_events.next().await.unwrap()["object"].clone();
    assert_eq!(restored["data"], json!({"ca.crt": "PEM"}));
    let description =
        restored["metadata"]["annotations"]["kubernetes.io/description"].as_str().unwrap();
    assert!(
        description
            .starts_with("Contains a CA bundle that can be used to verify the kube-apiserver"),
        "{description}"
    );
    server.delete(&format!("{accounts}/default"), None).await.expect(200);
    assert_eq!(
        (account_events.next_summary().await, account_events.next_summary().await),
        ("DELETED default".into(), "ADDED default".into())
    );
    let leases = "/api/v1/namespaces/kube-node-lease";
    let mut namespaces = server
        .watch(
            "/api/v1/namespaces?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan",
        )
        .await;
    let mut terminating = server.delete(leases, None).await.expect(200);
    terminating["spec"]["finalizers"] = json!([]);
    server.put(&format!("{leases}/finalize"), &terminating).await.expect(200);
    while namespaces.next_summary().await != "DELETED kube-node-lease" {}
    assert_eq!(namespaces.next_summary().await, "ADDED kube-node-lease");
}

#[tokio::test]
async fn namespace_writers_cannot_block_startup() {
    let server = server().await;
    server.api.publish_root_ca("PEM").await.unwrap();
    let quota = json!({
        "metadata": {"name": "full"},
        "spec": {"hard": {"configmaps": "1", "services": "1"}},
    });
    server.post("/api/v1/namespaces/default/resourcequotas", &quota).await.expect(201);
    restart(&server).await.publish_root_ca("PEM").await.unwrap();
    let map = "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt";
    server.merge(map, &json!({"immutable": true, "data": {"x": "y"}})).await.expect(200);
    restart(&server).await.publish_root_ca("PEM").await.unwrap();
    // Other namespaces are unaffected.
    let unaffected =
        server.get("/api/v1/namespaces/kube-public/configmaps/kube-root-ca.crt").await.expect(200);
    assert_eq!(unaffected["data"]["ca.crt"], "PEM");
}

#[tokio::test]
async fn publishes_the_live_servers_as_endpoints() {
    let server = server().await;
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    for (elapsed, address, ips, port) in [
        (0, "127.0.0.1:6443", vec!["10.96.0.1"], 443),
        (0, "192.0.2.2:6443", vec!["192.0.2.2"], 6443),
        (20, "192.0.2.1:6443", vec!["192.0.2.1", "192.0.2.2"], 6443),
        (20, "192.0.2.3:6443", vec!["192.0.2.1", "192.0.2.3"], 6443),
    ] {
        *server.now.lock() += jiff::SignedDuration::from_secs(elapsed);
        server.api.publish_endpoint(address.parse().unwrap(), true).await;
        let ports = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
        let addresses = Vec::from_iter(ips.iter().map(|ip| json!({"ip": ip})));
        let endpoints = server.get("/api/v1/namespaces/default/endpoints/kubernetes").await;
        assert_eq!(
            endpoints.expect(200)["subsets"],
            json!([{"addresses": addresses, "ports": ports}])
        );
        let ready = ips.iter().map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}));
        let slice = server.get(&format!("{slices}/kubernetes")).await.expect(200);
        assert_eq!(
            (&slice["endpoints"], &slice["ports"]),
            (&Value::Array(ready.collect()), &ports)
        );
    }
}
