//! What is there when a server has started, and what nobody can take away from it.

use super::*;

/// Another server on the same store, as after a restart.
pub(super) async fn started_again(server: &Server) -> ApiServer {
    let options = Options {
        store: server.store.clone(),
        advertise: String::new(),
        kubelet_client: server.pki.client_config("x", &[]).unwrap(),
        token_key: server.pki.token_key().unwrap(),
    };
    ApiServer::new(options).await.unwrap()
}

#[tokio::test]
async fn the_objects_of_the_start_are_there() {
    let server = server().await;
    for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        let namespace = server.get(&format!("/api/v1/namespaces/{name}")).await.expect(200);
        assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], name);
        assert_eq!(namespace["status"]["phase"], "Active");
        assert_eq!(namespace["spec"]["finalizers"], json!(["kubernetes"]));
        server.get(&format!("/api/v1/namespaces/{name}/serviceaccounts/default")).await.expect(200);
        assert_eq!(server.get(&format!("/api/v1/namespaces/{name}/configmaps/kube-root-ca.crt")).await.code, 404);
    }
    server.api.publish_root_ca("PEM").await.unwrap();
    assert_eq!(server.get(&format!("{CONFIGMAPS}/kube-root-ca.crt")).await.expect(200)["data"]["ca.crt"], "PEM");
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "later"}})).await.expect(201);
    server.get("/api/v1/namespaces/later/serviceaccounts/default").await.expect(200);
    server.get("/api/v1/namespaces/later/configmaps/kube-root-ca.crt").await.expect(200);
}

#[tokio::test]
async fn a_second_start_changes_nothing() {
    let server = server().await;
    let before = server.store.revision().await.unwrap();
    started_again(&server).await;
    assert_eq!(server.store.revision().await.unwrap(), before);
}

#[tokio::test]
async fn what_every_namespace_has_comes_back() {
    let server = server().await;
    server.api.publish_root_ca("PEM").await.unwrap();
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let mut maps = server.watch(&format!("{CONFIGMAPS}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan")).await;
    let mut robots = server.watch(&format!("{accounts}?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan")).await;
    server.delete(&format!("{CONFIGMAPS}/kube-root-ca.crt"), None).await.expect(200);
    assert_eq!((maps.brief().await, maps.brief().await), ("DELETED kube-root-ca.crt".into(), "ADDED kube-root-ca.crt".into()));
    server.merge(&format!("{CONFIGMAPS}/kube-root-ca.crt"), &json!({"data": {"ca.crt": "other"}})).await.expect(200);
    assert_eq!(maps.next().await.unwrap()["object"]["data"]["ca.crt"], "other");
    assert_eq!(maps.next().await.unwrap()["object"]["data"]["ca.crt"], "PEM");
    let changed = json!({"metadata": {"annotations": null}, "data": {"more": "x"}});
    server.merge(&format!("{CONFIGMAPS}/kube-root-ca.crt"), &changed).await.expect(200);
    assert_eq!(maps.next().await.unwrap()["object"]["data"]["more"], "x");
    let restored = maps.next().await.unwrap()["object"].clone();
    assert_eq!(restored["data"], json!({"ca.crt": "PEM"}));
    let described = restored["metadata"]["annotations"]["kubernetes.io/description"].as_str().unwrap();
    assert!(described.starts_with("Contains a CA bundle that can be used to verify the kube-apiserver"), "{described}");
    server.delete(&format!("{accounts}/default"), None).await.expect(200);
    assert_eq!((robots.brief().await, robots.brief().await), ("DELETED default".into(), "ADDED default".into()));
    let leases = "/api/v1/namespaces/kube-node-lease";
    let mut namespaces = server.watch("/api/v1/namespaces?watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan").await;
    let mut going = server.delete(leases, None).await.expect(200);
    going["spec"]["finalizers"] = json!([]);
    server.put(&format!("{leases}/finalize"), &going).await.expect(200);
    while namespaces.brief().await != "DELETED kube-node-lease" {}
    assert_eq!(namespaces.brief().await, "ADDED kube-node-lease");
}

#[tokio::test]
async fn nobody_who_may_write_in_a_namespace_keeps_the_server_from_starting() {
    let server = server().await;
    server.api.publish_root_ca("PEM").await.unwrap();
    let quota = json!({"metadata": {"name": "full"}, "spec": {"hard": {"configmaps": "1", "services": "1"}}});
    server.post("/api/v1/namespaces/default/resourcequotas", &quota).await.expect(201);
    started_again(&server).await.publish_root_ca("PEM").await.unwrap();
    let map = "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt";
    server.merge(map, &json!({"immutable": true, "data": {"x": "y"}})).await.expect(200);
    started_again(&server).await.publish_root_ca("PEM").await.unwrap();
    // The others have theirs.
    let elsewhere = server.get("/api/v1/namespaces/kube-public/configmaps/kube-root-ca.crt").await.expect(200);
    assert_eq!(elsewhere["data"]["ca.crt"], "PEM");
}
