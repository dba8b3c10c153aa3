//! Long-running workload kinds and their `scale` subresource.

use super::*;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const COLLECTIONS: [(&str, &str); 4] = [
    ("Deployment", DEPLOYMENTS),
    ("ReplicaSet", "/apis/apps/v1/namespaces/default/replicasets"),
    ("ReplicationController", "/api/v1/namespaces/default/replicationcontrollers"),
    ("StatefulSet", STATEFUL_SETS),
];

pub(super) fn build_spec(kind: &str) -> Value {
    let mut spec = json!({
        "template": {
            "metadata": {"labels": {"app": "db"}},
            "spec": {"containers": [{"name": "main", "image": "db:1"}]},
        },
    });
    if kind != "ReplicationController" {
        spec["selector"] = json!({"matchLabels": {"app": "db"}});
    }
    spec
}

fn build_workload(kind: &str) -> Value {
    json!({"metadata": {"name": "db"}, "spec": build_spec(kind)})
}

fn list_rejected_fields(reply: &Reply) -> Vec<String> {
    let status = reply.expect(422);
    let causes = status["details"]["causes"].as_array().unwrap();
    causes.iter().map(|cause| cause["field"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn scale_changes_only_the_replica_count() {
    let server = server().await;
    for (kind, collection) in COLLECTIONS {
        let mut expected = server.post(collection, &build_workload(kind)).await.expect(201);
        let path = format!("{collection}/db/scale");
        let stale = server.get(&path).await.expect(200);
        assert_eq!(stale["status"], json!({"replicas": 0, "selector": "app=db"}));

        let patch = json!({
            "metadata": {"labels": {"a": "b"}},
            "spec": {"replicas": 0, "minReadySeconds": 5},
        });
        assert_eq!(server.merge(&path, &patch).await.expect(200)["spec"], json!({}));
        server.put(&path, &stale).await.expect(409);
        server.put(&path, &json!({"metadata": {"name": "other"}})).await.expect(400);
        server.merge(&path, &json!({"spec": {"replicas": -1}})).await.expect(422);
        let dry_run = format!("{path}?dryRun=All");
        server.merge(&dry_run, &json!({"spec": {"replicas": 9}})).await.expect(200);

        let scaled = server.get(&format!("{collection}/db")).await.expect(200);
        expected["spec"]["replicas"] = json!(0);
        assert_eq!(scaled["spec"], expected["spec"]);
        assert_eq!(scaled["metadata"]["labels"], expected["metadata"]["labels"]);
        assert_eq!(scaled["metadata"]["generation"], 2);
    }
}

#[tokio::test]
async fn applying_a_scale_respects_field_ownership() {
    let server = server().await;
    server.post(DEPLOYMENTS, &build_workload("Deployment")).await.expect(201);
    let scale = json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": {"labels": {"a": "b"}},
        "spec": {"replicas": 0},
    });
    let path = format!("{DEPLOYMENTS}/db/scale");
    server.apply(&path, "fieldManager=scaler", &scale).await.expect(409);
    server.apply(&path, "fieldManager=scaler&force=true", &scale).await.expect(200);

    let scaled = server.get(&format!("{DEPLOYMENTS}/db")).await.expect(200);
    assert_eq!(scaled["spec"]["replicas"], 0);
    assert!(scaled["metadata"]["labels"].is_null());
    let entries = scaled["metadata"]["managedFields"].as_array().unwrap();
    let entry = entries.iter().find(|entry| entry["subresource"] == "scale").unwrap();
    assert_eq!(entry["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
}

#[tokio::test]
async fn rejects_templates_that_cannot_run() {
    let server = server().await;
    for (kind, collection) in COLLECTIONS {
        for (field, value, path) in [
            ("restartPolicy", json!("Never"), "restartPolicy"),
            ("activeDeadlineSeconds", json!(5), "activeDeadlineSeconds"),
            ("volumes", json!([{"name": "v", "csi": {"driver": "a b"}}]), "volumes[0].csi.driver"),
            ("volumes", json!([{"name": "v", "cinder": {}}]), "volumes[0].cinder.volumeID"),
            (
                "volumes",
                json!([{"name": "v", "emptyDir": {"medium": "Tape"}}]),
                "volumes[0].emptyDir.medium",
            ),
        ] {
            let mut workload = build_workload(kind);
            workload["spec"]["template"]["spec"][field] = value;
            let rejected = list_rejected_fields(&server.post(collection, &workload).await);
            assert_eq!(rejected, [format!("spec.template.spec.{path}")], "{kind}");
        }
    }
}

#[tokio::test]
async fn claim_templates_provide_volumes_and_are_immutable() {
    let server = server().await;
    let mut set = build_workload("StatefulSet");
    set["spec"]["template"]["spec"]["containers"] = json!([
        {"name": "main", "image": "db:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]},
    ]);
    server.post(STATEFUL_SETS, &set).await.expect(422);
    let with_claim = |mode: &str, size: &str| {
        let mut set = set.clone();
        set["spec"]["volumeClaimTemplates"] = json!([{
            "metadata": {"name": "data"},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "volumeMode": mode,
                "resources": {"requests": {"storage": size}},
            },
        }]);
        set
    };
    let rejected = server.post(STATEFUL_SETS, &with_claim("Block", "1Gi")).await;
    assert_eq!(list_rejected_fields(&rejected), ["spec.volumeClaimTemplates[0].spec.volumeMode"]);
    server.post(STATEFUL_SETS, &with_claim("Filesystem", "1Gi")).await.expect(201);
    let path = format!("{STATEFUL_SETS}/db");
    server.put(&path, &with_claim("Filesystem", "1024Mi")).await.expect(200);
    server.put(&path, &with_claim("Filesystem", "2Gi")).await.expect(422);
}

#[tokio::test]
async fn warns_about_pod_security_violations() {
    let server = server().await;
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": "restricted"}}});
    server.merge("/api/v1/namespaces/default", &labels).await.expect(200);
    for (kind, collection) in COLLECTIONS {
        let warnings = server.post(collection, &build_workload(kind)).await.warnings();
        assert!(warnings.concat().contains("would violate PodSecurity"), "{kind}: {warnings:?}");
    }
}
