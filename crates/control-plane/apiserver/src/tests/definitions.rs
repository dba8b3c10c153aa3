//! Tests for CustomResourceDefinitions and APIServices as stored objects.

use piecework_api::custom::{CLEANUP_FINALIZER, is_established};

use super::{protobuf::PROTOBUF, *};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Builds the definition `PLURAL.example.com`.
pub(super) fn build_definition(plural: &str, kind: &str) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {
            "group": "example.com",
            "scope": "Cluster",
            "names": {"plural": plural, "kind": kind},
            "versions": [build_version("v1", true)],
        },
    })
}

fn build_version(name: &str, storage: bool) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    json!({"name": name, "served": true, "storage": storage, "schema": schema})
}

fn locate(crd: &Value) -> String {
    format!("{DEFINITIONS}/{}", piecework_api::meta::name(crd))
}

#[tokio::test]
async fn contested_name_passes_to_the_next_definition() {
    let server = server().await;
    let create = async |plural: &str| {
        server.post(DEFINITIONS, &build_definition(plural, "Pool")).await.expect(201)
    };
    let mut created: [Value; 2] = tokio::join!(create("pools"), create("ponds")).into();
    created.sort_by_key(is_established);
    let [loser, winner] = &created;
    assert!(is_established(winner) && !is_established(loser));
    assert_eq!(loser["status"]["conditions"][0]["reason"], "ListKindConflict");

    let forged = json!({"status": winner["status"]});
    let patched = server.merge(&format!("{}/status", locate(loser)), &forged).await.expect(200);
    assert_eq!(patched["status"], loser["status"]);

    let deleted = server.delete(&locate(winner), None).await.expect(200);
    assert_eq!(deleted["metadata"]["finalizers"], json!([CLEANUP_FINALIZER]));
    assert_eq!(deleted["status"]["conditions"][2]["type"], "Terminating");
    assert!(!is_established(&server.get(&locate(loser)).await.expect(200)));
    server.merge(&locate(winner), &json!({"metadata": {"finalizers": null}})).await.expect(200);
    server.get(&locate(winner)).await.expect(404);
    assert!(is_established(&server.get(&locate(loser)).await.expect(200)));
}

#[tokio::test]
async fn stored_version_stays_until_it_leaves_the_status() {
    let server = server().await;
    let path =
        locate(&server.post(DEFINITIONS, &build_definition("pools", "Pool")).await.expect(201));
    server.merge(&path, &json!({"spec": {"scope": "Namespaced"}})).await.expect(422);
    let both =
        json!({"spec": {"versions": [build_version("v1", false), build_version("v2", true)]}});
    let updated = server.merge(&path, &both).await.expect(200);
    assert_eq!(updated["status"]["storedVersions"], json!(["v1", "v2"]));
    let only_new = json!({"spec": {"versions": [build_version("v2", true)]}});
    server.merge(&path, &only_new).await.expect(422);
    let migrated = json!({"status": {"storedVersions": ["v2"]}});
    server.merge(&format!("{path}/status"), &migrated).await.expect(200);
    server.merge(&path, &only_new).await.expect(200);
}

#[tokio::test]
async fn deep_definition_is_unchanged_by_every_encoding() {
    let server = server().await;
    let item = json!({"type": "integer", "minimum": 0, "nullable": true, "enum": [0, null]});
    let leaf = json!({"type": "array", "items": item, "default": []});
    let mut crd = build_definition("pools", "Pool");
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] =
        (0..24).fold(leaf, |inner, _| json!({"type": "object", "properties": {"a": inner}}));
    let path = format!("{}?fieldManager=test", locate(&crd));
    let headers = [("content-type", "application/apply-patch+yaml")];
    let created = server.send("PATCH", &path, &headers, crd.to_string()).await.expect(201);
    assert_eq!(created["spec"]["versions"], crd["spec"]["versions"]);
    for encoding in ["application/json", "application/yaml", PROTOBUF] {
        let body = server.get_as(&path, encoding).await.bytes;
        let updated = server.send("PUT", &path, &[("content-type", encoding)], body).await;
        assert_eq!(updated.expect(200), created, "{encoding}");
    }
}

#[tokio::test]
async fn api_service_is_unavailable_and_changes_no_group() {
    let server = server().await;
    let groups = server.get("/apis").await.expect(200);
    for group in ["example.com", "batch"] {
        let service = json!({
            "metadata": {"name": format!("v1.{group}")},
            "spec": {
                "group": group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
                "service": {"namespace": "default", "name": "server"},
            },
        });
        let reply = server.post("/apis/apiregistration.k8s.io/v1/apiservices", &service).await;
        assert_eq!(reply.expect(201)["status"]["conditions"][0]["status"], "False");
        assert_eq!(reply.warnings().len(), 1);
    }
    assert_eq!(server.get("/apis").await.expect(200), groups);
    server.get(JOBS).await.expect(200);
}

#[tokio::test]
async fn cluster_scoped_object_can_be_scaled() {
    let server = server().await;
    let mut crd = build_definition("pools", "Pool");
    let version = &mut crd["spec"]["versions"][0];
    version["schema"]["openAPIV3Schema"]["x-kubernetes-preserve-unknown-fields"] = json!(true);
    version["subresources"]["scale"] =
        json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    server.post(DEFINITIONS, &crd).await.expect(201);
    let pools = "/apis/example.com/v1/pools";
    let pool = json!({"apiVersion": "example.com/v1", "kind": "Pool", "metadata": {"name": "a"}});
    server.post(pools, &pool).await.expect(201);
    server.merge(&format!("{pools}/a/scale"), &json!({"spec": {"replicas": 2}})).await.expect(200);
    assert_eq!(server.get(&format!("{pools}/a")).await.expect(200)["spec"]["size"], 2);
}
