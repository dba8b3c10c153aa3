//! Tests of create, get, update and patch.

use super::*;

#[tokio::test]
async fn creates_and_reads_back() {
    let server = server().await;
    let mut sent = job("pi");
    sent["metadata"]["uid"] = json!("mine");
    sent["metadata"]["creationTimestamp"] = Value::Null;
    sent["status"] = json!({});
    let created = server.post(JOBS, &sent).await.expect(201);
    assert_eq!(created["metadata"]["namespace"], "default");
    assert_eq!(created["metadata"]["creationTimestamp"], "2026-01-01T00:00:00Z");
    assert_ne!(created["metadata"]["uid"], "mine");
    assert_eq!(created["spec"]["parallelism"], 1);
    assert_eq!(created["spec"]["template"]["metadata"]["labels"]["job-name"], "pi");
    assert_eq!(server.get(&format!("{JOBS}/pi")).await.expect(200), created);
    assert_eq!(parse_resource_version(&created), server.store.revision().await.unwrap());
    let duplicate = server.post(JOBS, &job("pi")).await.expect(409);
    assert_eq!(
        (duplicate["reason"].as_str(), duplicate["details"]["kind"].as_str()),
        (Some("AlreadyExists"), Some("jobs"))
    );
}

#[tokio::test]
async fn names_are_generated() {
    let server = server().await;
    let mut object = configmap("x", json!({}));
    object["metadata"] = json!({"generateName": "part-"});
    let first = server.post(CONFIGMAPS, &object).await.expect(201);
    let second = server.post(CONFIGMAPS, &object).await.expect(201);
    let name = first["metadata"]["name"].as_str().unwrap();
    assert!(name.starts_with("part-") && name.len() == 10, "{name}");
    assert_ne!(first["metadata"]["name"], second["metadata"]["name"]);
}

#[tokio::test]
async fn accepts_yaml_and_missing_content_type() {
    let server = server().await;
    let yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: yam\ndata:\n  a: '1'\n";
    server
        .send("POST", CONFIGMAPS, &[("content-type", "application/yaml")], yaml)
        .await
        .expect(201);
    let response = server.get_as(&format!("{CONFIGMAPS}/yam"), "application/yaml").await;
    assert_eq!(
        (response.code, response.headers["content-type"].to_str().unwrap()),
        (200, "application/yaml")
    );
    let parsed: Value = serde_saphyr::from_str(&response.text).unwrap();
    assert_eq!(parsed, server.get(&format!("{CONFIGMAPS}/yam")).await.json());
    server
        .send("POST", CONFIGMAPS, &[], configmap("none", json!({})).to_string())
        .await
        .expect(201);
    let charset = [("content-type", "application/json; charset=utf-8")];
    server
        .send("POST", CONFIGMAPS, &charset, configmap("charset", json!({})).to_string())
        .await
        .expect(201);
}

#[tokio::test]
async fn parses_numbers_and_strings_like_upstream() {
    let server = server().await;
    let yaml = r"metadata: {name: modes}
spec:
  activeDeadlineSeconds: 1e3
  containers: [{name: c, image: i}]
  volumes:
  - name: v
    configMap: {name: c, defaultMode: 0400}
";
    let created =
        server.send("POST", PODS, &[("content-type", "application/yaml")], yaml).await.expect(201);
    assert_eq!(
        (
            &created["spec"]["activeDeadlineSeconds"],
            &created["spec"]["volumes"][0]["configMap"]["defaultMode"]
        ),
        (&json!(1000), &json!(256))
    );
    for end in ["---\n", "--- # nothing\n\n# more\n"] {
        let yaml = format!("metadata: {{name: ends}}\n{end}");
        server
            .send(
                "POST",
                &format!("{CONFIGMAPS}?dryRun=All"),
                &[("content-type", "application/yaml")],
                yaml,
            )
            .await
            .expect(201);
    }
    let text = r#"{"metadata": {"name": "odd"}, "data": {"a": "x\udc80"}}"#;
    assert_eq!(
        server.send("POST", CONFIGMAPS, &[], text).await.expect(201)["data"]["a"],
        "x\u{fffd}"
    );
}

#[tokio::test]
async fn handles_duplicate_yaml_keys() {
    let server = server().await;
    let yaml = "metadata:\n  name: twice\ndata:\n  a: '1'\n  a: '2'\n";
    let headers = [("content-type", "application/yaml")];
    let rejected = server
        .send("POST", &format!("{CONFIGMAPS}?fieldValidation=Strict"), &headers, yaml)
        .await
        .expect(400);
    assert!(
        rejected["message"]
            .as_str()
            .unwrap()
            .ends_with("strict decoding error: duplicate field \"data.a\""),
        "{rejected}"
    );
    let warned = server.send("POST", &format!("{CONFIGMAPS}?dryRun=All"), &headers, yaml).await;
    assert_eq!(warned.expect(201)["data"]["a"], "2");
    assert_eq!(warned.warnings(), ["299 - \"duplicate field \\\"data.a\\\"\""]);
    let silent =
        server.send("POST", &format!("{CONFIGMAPS}?fieldValidation=Ignore"), &headers, yaml).await;
    assert_eq!((silent.code, silent.warnings().len()), (201, 0));
}

#[tokio::test]
async fn dry_runs_store_nothing() {
    let server = server().await;
    let before = server.store.revision().await.unwrap();
    let dry = server
        .post(&format!("{CONFIGMAPS}?dryRun=All"), &configmap("a", json!({})))
        .await
        .expect(201);
    assert!(dry["metadata"].get("resourceVersion").is_none());
    assert_eq!(server.store.revision().await.unwrap(), before);
    let stored = server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    server.post(&format!("{CONFIGMAPS}?dryRun=All"), &configmap("a", json!({}))).await.expect(409);
    let patched = server
        .merge(&format!("{CONFIGMAPS}/a?dryRun=All"), &json!({"data": {"a": "2"}}))
        .await
        .expect(200);
    assert_eq!(patched["data"]["a"], "2");
    server.send("DELETE", &format!("{CONFIGMAPS}/a?dryRun=All"), &[], "").await.expect(200);
    assert_eq!(server.get(&format!("{CONFIGMAPS}/a")).await.expect(200), stored);
    server.post(&format!("{CONFIGMAPS}?dryRun=Some"), &configmap("b", json!({}))).await.expect(422);
}

#[tokio::test]
async fn updates_respect_versions_and_identity() {
    let server = server().await;
    let path = format!("{CONFIGMAPS}/a");
    let first = server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let mut changed = first.clone();
    changed["data"]["a"] = json!("2");
    let second = server.put(&path, &changed).await.expect(200);
    assert!(parse_resource_version(&second) > parse_resource_version(&first));
    let stale = server.put(&path, &changed).await.expect(409);
    assert_eq!(stale["reason"], "Conflict");
    assert_eq!(
        stale["message"],
        "Operation cannot be fulfilled on configmaps \"a\": the object has been modified; \
         please apply your changes to the latest version and try again"
    );
    let mut unconditional = configmap("a", json!({"x": "y"}));
    unconditional["metadata"]["resourceVersion"] = json!("0");
    assert_eq!(
        server.put(&path, &unconditional).await.expect(200)["metadata"]["uid"],
        first["metadata"]["uid"]
    );
    unconditional["metadata"]["uid"] = json!("other");
    let conflict = server.put(&path, &unconditional).await.expect(409);
    assert!(
        conflict["message"]
            .as_str()
            .unwrap()
            .contains("Precondition failed: UID in precondition: other"),
        "{conflict}"
    );
    // A client's `creationTimestamp` is ignored. A `deletionTimestamp` is rejected, since it would
    // start a deletion.
    let mut times = configmap("a", json!({"x": "z"}));
    times["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
    assert_eq!(
        server.put(&path, &times).await.expect(200)["metadata"]["creationTimestamp"],
        first["metadata"]["creationTimestamp"]
    );
    times["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
    let rejected = server.put(&path, &times).await.expect(422);
    assert!(
        rejected["message"].as_str().unwrap().contains("metadata.deletionTimestamp: Invalid value"),
        "{rejected}"
    );
    server.put(&path, &configmap("b", json!({}))).await.expect(400);
    server
        .put(&format!("{CONFIGMAPS}/missing"), &configmap("missing", json!({})))
        .await
        .expect(404);
    let mut other_namespace = configmap("a", json!({}));
    other_namespace["metadata"]["namespace"] = json!("kube-system");
    assert_eq!(
        server.put(&path, &other_namespace).await.expect(400)["message"],
        "the namespace of the provided object does not match the namespace sent on the request"
    );
    assert_eq!(
        server.put(&path, &json!({"metadata": {}})).await.expect(400)["message"],
        "the name of the object (a based on URL) was undeterminable: name must be provided"
    );
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "l"},
        "spec": {"holderIdentity": "me"},
    });
    server.post(leases, &lease).await.expect(201);
    server.put(&format!("{leases}/l"), &lease).await.expect(422);
}

/// Many Helm charts set a namespace on every object.
#[tokio::test]
async fn drops_namespace_from_cluster_scoped_objects() {
    let server = server().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let metadata = json!({"name": "c", "namespace": "default"});
    let class = json!({
        "apiVersion": "scheduling.k8s.io/v1",
        "kind": "PriorityClass",
        "metadata": metadata,
        "value": 1,
    });
    let path = format!("{classes}/c");
    let apply = [("content-type", "application/apply-patch+yaml")];
    let responses = [
        server.post(classes, &class).await.expect(201),
        server.put(&path, &class).await.expect(200),
        server.merge(&path, &class).await.expect(200),
        server
            .send("PATCH", &format!("{path}?fieldManager=me"), &apply, class.to_string())
            .await
            .expect(200),
    ];
    for response in responses {
        assert!(response["metadata"].get("namespace").is_none(), "{response}");
    }
}

#[tokio::test]
async fn skips_no_op_writes() {
    let server = server().await;
    let created = server.post(JOBS, &job("pi")).await.expect(201);
    let path = format!("{JOBS}/pi");
    let before = server.store.revision().await.unwrap();
    assert_eq!(server.put(&path, &created).await.expect(200), created);
    assert_eq!(
        server.merge(&path, &json!({"spec": {"backoffLimit": 4}})).await.expect(200),
        created
    );
    assert_eq!(server.merge(&path, &json!({})).await.expect(200), created);
    assert_eq!(server.put(&format!("{path}/status"), &created).await.expect(200), created);
    assert_eq!(server.store.revision().await.unwrap(), before);
}

#[tokio::test]
async fn applies_every_patch_type() {
    let server = server().await;
    let path = format!("{JOBS}/pi");
    let created = server.post(JOBS, &job("pi")).await.expect(201);
    let labelled =
        server.merge(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200);
    assert_eq!(labelled["metadata"]["labels"]["a"], "b");
    assert_eq!(labelled["metadata"]["generation"], 1, "label changes do not bump the generation");
    let json_patch = json!([{"op": "replace", "path": "/spec/parallelism", "value": 2}]);
    let patched = server
        .send(
            "PATCH",
            &path,
            &[("content-type", "application/json-patch+json")],
            json_patch.to_string(),
        )
        .await
        .expect(200);
    assert_eq!(
        (&patched["spec"]["parallelism"], &patched["metadata"]["generation"]),
        (&json!(2), &json!(2))
    );
    let strategic = json!({"metadata": {"annotations": {"x": "y"}}, "spec": {"backoffLimit": 2}});
    let patched = server
        .send(
            "PATCH",
            &path,
            &[("content-type", "application/strategic-merge-patch+json")],
            strategic.to_string(),
        )
        .await
        .expect(200);
    assert_eq!(patched["spec"]["backoffLimit"], 2);
    let stale = json!({
        "metadata": {"resourceVersion": created["metadata"]["resourceVersion"]},
        "spec": {"backoffLimit": 3},
    });
    server.merge(&path, &stale).await.expect(409);
    let failing = json!([{"op": "test", "path": "/spec/parallelism", "value": 9}]);
    let rejected = server
        .send(
            "PATCH",
            &path,
            &[("content-type", "application/json-patch+json")],
            failing.to_string(),
        )
        .await
        .expect(422);
    assert_eq!(rejected["details"]["causes"][0]["reason"], "UnexpectedServerResponse");
    for content_type in ["application/json", "application/apply-patch+cbor", "text/plain"] {
        let rejected =
            server.send("PATCH", &path, &[("content-type", content_type)], "{}").await.expect(415);
        assert_eq!(rejected["reason"], "UnsupportedMediaType");
    }
    server.merge(&format!("{JOBS}/missing"), &json!({})).await.expect(404);
    server.merge(&path, &json!({"metadata": {"name": "other"}})).await.expect(400);
    let unknown = server
        .merge(&format!("{path}?fieldValidation=Strict"), &json!({"spec": {"zz": 1}}))
        .await
        .expect(422);
    assert!(
        unknown["message"].as_str().unwrap().contains("unknown field \"spec.zz\""),
        "{unknown}"
    );
    let type_error =
        server.merge(&path, &json!({"metadata": {"labels": {"a": 5}}})).await.expect(422);
    assert_eq!(
        (&type_error["reason"], &type_error["details"]["causes"][0]["field"]),
        (&json!("Invalid"), &json!("patch"))
    );
    // As upstream, only a strategic merge patch converts 4.0 to an integer.
    let float_patch = json!({"spec": {"parallelism": 4.0}}).to_string();
    for (content_type, code) in
        [("application/merge-patch+json", 422), ("application/strategic-merge-patch+json", 200)]
    {
        server
            .send("PATCH", &path, &[("content-type", content_type)], float_patch.clone())
            .await
            .expect(code);
    }
}

#[tokio::test]
async fn concurrent_patches_are_all_applied() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let path = format!("{CONFIGMAPS}/a");
    let patches: Vec<Value> = (0..5).map(|i| json!({"data": {(format!("k{i}")): "v"}})).collect();
    let replies =
        futures::future::join_all(patches.iter().map(|patch| server.merge(&path, patch))).await;
    for reply in &replies {
        reply.expect(200);
    }
    let stored = server.get(&path).await.expect(200);
    assert_eq!(stored["data"].as_object().unwrap().len(), 6);
}

#[tokio::test]
async fn status_and_spec_are_updated_separately() {
    let server = server().await;
    server.post(JOBS, &job("pi")).await.expect(201);
    let path = format!("{JOBS}/pi");
    let status = server
        .merge(
            &format!("{path}/status"),
            &json!({"status": {"active": 1}, "spec": {"parallelism": 9}}),
        )
        .await
        .expect(200);
    assert_eq!(
        (&status["status"]["active"], &status["spec"]["parallelism"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(status["metadata"]["generation"], 1);
    let main = server
        .merge(&path, &json!({"status": {"active": 7}, "spec": {"parallelism": 3}}))
        .await
        .expect(200);
    assert_eq!((&main["status"]["active"], &main["spec"]["parallelism"]), (&json!(1), &json!(3)));
    server.get(&format!("{path}/status")).await.expect(200);
    server.delete(&format!("{path}/status"), None).await.expect(405);
}
