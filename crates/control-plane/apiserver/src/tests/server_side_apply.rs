//! Tests of server-side apply through the router (spec/api.md 6.10). The merge itself is tested in
//! the api crate.

use piecework_json::{Value, json};

use super::{CONFIGMAPS, JOBS, PODS, TestServer, server};

fn job(parallelism: i64) -> Value {
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "pi"},
        "spec": {
            "parallelism": parallelism,
            "template": {
                "spec": {"restartPolicy": "Never", "containers": [{"name": "pi", "image": "perl"}]},
            },
        },
    })
}

fn summarize_managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let describe = |entry: &Value| {
        let text = |field: &str| entry[field].as_str().unwrap_or("").to_owned();
        format!("{} {} {}", text("manager"), text("operation"), text("subresource"))
            .trim()
            .to_owned()
    };
    entries.iter().map(describe).collect()
}

impl TestServer {
    pub(super) async fn apply(&self, path: &str, query: &str, config: &Value) -> super::Reply {
        self.send(
            "PATCH",
            &format!("{path}?{query}"),
            &[("content-type", "application/apply-patch+yaml")],
            config.to_string(),
        )
        .await
    }
}

#[tokio::test]
async fn creates_updates_and_skips_no_ops() {
    let server = server().await;
    let path = format!("{JOBS}/pi");
    let dry = server.apply(&path, "fieldManager=me&dryRun=All", &job(1)).await.expect(201);
    assert_eq!(dry["metadata"]["resourceVersion"], Value::Null);
    server.get(&path).await.expect(404);
    let created =
        server.apply(&path, "fieldManager=me&fieldValidation=Strict", &job(1)).await.expect(201);
    assert_eq!(summarize_managers(&created), ["me Apply"]);
    assert_eq!(
        created["spec"]["selector"]["matchLabels"]["batch.kubernetes.io/controller-uid"],
        created["metadata"]["uid"]
    );
    let reapplied = server.apply(&path, "fieldManager=me", &job(1)).await.expect(200);
    assert_eq!(reapplied, created, "reapplying is a no-op");
    let changed = server.apply(&path, "fieldManager=me", &job(2)).await.expect(200);
    assert_eq!(
        (changed["spec"]["parallelism"].clone(), changed["metadata"]["generation"].clone()),
        (json!(2), json!(2))
    );

    let conflict = server.apply(&path, "fieldManager=other", &job(3)).await.expect(409);
    assert_eq!(
        conflict["message"],
        "Apply failed with 1 conflict: conflict with \"me\": .spec.parallelism"
    );
    assert_eq!(
        (conflict["reason"].clone(), conflict["details"]["causes"][0]["reason"].clone()),
        (json!("Conflict"), json!("FieldManagerConflict"))
    );
    let forced = server.apply(&path, "fieldManager=other&force=true", &job(3)).await.expect(200);
    assert_eq!(summarize_managers(&forced), ["me Apply", "other Apply"]);
    let yaml = "apiVersion: batch/v1\nkind: Job\nmetadata: {name: pi, labels: {a: b}}\n";
    let reply = server
        .send(
            "PATCH",
            &format!("{path}?fieldManager=yaml"),
            &[("content-type", "application/apply-patch+yaml")],
            yaml,
        )
        .await;
    assert_eq!(reply.expect(200)["metadata"]["labels"]["a"], "b");
}

#[tokio::test]
async fn rejects_invalid_applies() {
    let server = server().await;
    let path = format!("{JOBS}/pi");
    server.apply(&path, "fieldManager=me", &job(1)).await.expect(201);
    let with_metadata = |field: &str, value: Value| {
        let mut config = job(1);
        config["metadata"][field] = value;
        config
    };
    let cases = [
        (
            "",
            job(1),
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required \
             for apply patch",
        ),
        (
            "fieldManager=me",
            with_metadata("managedFields", json!([{"manager": "x"}])),
            400,
            "metadata.managedFields must be nil",
        ),
        (
            "fieldManager=me",
            with_metadata("resourceVersion", json!("1")),
            409,
            "the object has been modified",
        ),
        (
            "fieldManager=me",
            with_metadata("uid", json!("other")),
            409,
            "Precondition failed: UID in precondition: other",
        ),
        (
            "fieldManager=me",
            with_metadata("name", json!("pa")),
            400,
            "does not match the name on the URL",
        ),
        (
            "fieldManager=me",
            with_metadata("zz", json!(1)),
            400,
            "batch/v1, Kind=Job): .metadata.zz: field not declared in schema",
        ),
        (
            "fieldManager=me&fieldValidation=Strict",
            with_metadata("zz", json!(1)),
            400,
            "strict decoding error: unknown field \"metadata.zz\"",
        ),
        (
            "fieldManager=me",
            json!({"apiVersion": "batch/v1"}),
            400,
            "invalid object type: batch/v1, Kind=",
        ),
        (
            "fieldManager=me",
            json!({"apiVersion": "batch/v2", "kind": "Job"}),
            400,
            "does not match the expected API version",
        ),
    ];
    for (query, config, code, message) in cases {
        let reply = server.apply(&path, query, &config).await.expect(code);
        assert!(
            reply["message"].as_str().unwrap().contains(message),
            "{query} {config}: {}",
            reply["message"]
        );
    }
    let reply = server
        .send(
            "PATCH",
            &format!("{path}?force=true"),
            &[("content-type", "application/merge-patch+json")],
            "{}",
        )
        .await;
    assert!(
        reply.expect(422)["message"]
            .as_str()
            .unwrap()
            .contains("force: Forbidden: may not be specified for non-apply patch")
    );
    let missing = server
        .apply(&format!("{JOBS}/no"), "fieldManager=me", &with_metadata("uid", json!("U")))
        .await
        .expect(409);
    assert!(
        missing["message"]
            .as_str()
            .unwrap()
            .contains("uid mismatch: the provided object specified uid U")
    );
    server.apply(&format!("{JOBS}/no/status"), "fieldManager=me", &job(1)).await.expect(404);
}

#[tokio::test]
async fn every_write_records_its_manager() {
    let server = server().await;
    let agent =
        [("user-agent", "OpenAPI-Generator/37.0.2/python"), ("content-type", "application/json")];
    let created = server.send("POST", JOBS, &agent, job(1).to_string()).await.expect(201);
    assert_eq!(summarize_managers(&created), ["OpenAPI-Generator Update"]);
    let fields = created["metadata"]["managedFields"][0]["fieldsV1"].clone();
    assert!(
        fields["f:spec"]["f:backoffLimit"].is_object(),
        "defaults belong to the creator: {fields}"
    );
    assert!(
        fields["f:spec"].get("f:selector").is_none() && fields.get("f:status").is_none(),
        "server-added fields have no manager: {fields}"
    );
    let merge = [("content-type", "application/merge-patch+json")];
    let path = format!("{JOBS}/pi");
    let patched = server
        .send(
            "PATCH",
            &format!("{path}?fieldManager=kubectl-label"),
            &merge,
            r#"{"metadata":{"labels":{"a":"b"}}}"#,
        )
        .await;
    assert_eq!(
        summarize_managers(&patched.expect(200)),
        ["OpenAPI-Generator Update", "kubectl-label Update"]
    );
    let status = r#"{"status":{"active":1}}"#;
    let patched = server
        .send("PATCH", &format!("{path}/status?fieldManager=controller"), &merge, status)
        .await
        .expect(200);
    assert_eq!(
        summarize_managers(&patched),
        ["OpenAPI-Generator Update", "controller Update status", "kubectl-label Update"]
    );
    // A client that is unaware of `managedFields` and omits it does not erase it.
    let mut object = patched.clone();
    object["metadata"].as_object_mut().unwrap().remove("managedFields");
    object["spec"]["parallelism"] = json!(7);
    let json = [("content-type", "application/json"), ("user-agent", "me")];
    let put = server.send("PUT", &path, &json, object.to_string()).await.expect(200);
    assert_eq!(
        summarize_managers(&put),
        [
            "OpenAPI-Generator Update",
            "controller Update status",
            "kubectl-label Update",
            "me Update"
        ]
    );
    let reset = r#"[{"op":"replace","path":"/metadata/managedFields","value":[{}]}]"#;
    let reset = server
        .send("PATCH", &path, &[("content-type", "application/json-patch+json")], reset)
        .await
        .expect(200);
    assert_eq!(summarize_managers(&reset), Vec::<String>::new());
    let forced = server.apply(&path, "fieldManager=late&force=true", &job(8)).await.expect(200);
    assert_eq!(summarize_managers(&forced), ["late Apply", "before-first-apply Update"]);

    // Pods of controllers are not tracked, others are.
    let pod = |name: &str, owned: bool| {
        let owner = json!([{
            "apiVersion": "batch/v1",
            "kind": "Job",
            "name": "pi",
            "uid": "U",
            "controller": true,
        }]);
        let owners = if owned { owner } else { json!([]) };
        json!({
            "metadata": {"name": name, "ownerReferences": owners},
            "spec": {"containers": [{"name": "a", "image": "i"}]},
        })
        .to_string()
    };
    let json = [("content-type", "application/json")];
    assert_eq!(
        summarize_managers(&server.send("POST", PODS, &json, pod("a", true)).await.expect(201)),
        Vec::<String>::new()
    );
    assert_eq!(
        summarize_managers(
            &server
                .send("POST", &format!("{PODS}?fieldManager=m"), &json, pod("b", false))
                .await
                .expect(201)
        ),
        ["m Update"]
    );
}

#[tokio::test]
async fn removes_fields_without_an_owner() {
    let server = server().await;
    let path = format!("{CONFIGMAPS}/c");
    let map = |data: Value| {
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "c"},
            "data": data,
        })
    };
    server.apply(&path, "fieldManager=a", &map(json!({"x": "1", "y": "2"}))).await.expect(201);
    server.apply(&path, "fieldManager=b", &map(json!({"y": "2", "z": "3"}))).await.expect(200);
    let result = server.apply(&path, "fieldManager=a", &map(json!({}))).await.expect(200);
    assert_eq!(result["data"], json!({"y": "2", "z": "3"}));
    let result = server.apply(&path, "fieldManager=b", &map(json!({}))).await.expect(200);
    assert_eq!(result["data"], Value::Null);
    // Applying an empty map takes ownership of it, although it is not stored.
    assert_eq!(summarize_managers(&result), ["b Apply"]);
    assert_eq!(result["metadata"]["managedFields"][0]["fieldsV1"], json!({"f:data": {}}));
    let result = server.apply(&path, "fieldManager=a", &map(json!({}))).await.expect(200);
    assert_eq!(summarize_managers(&result), ["a Apply", "b Apply"]);
    let reapplied = server.apply(&path, "fieldManager=b", &map(json!({}))).await.expect(200);
    assert_eq!(reapplied, result, "reapplying is a no-op");
}

#[tokio::test]
async fn dropping_a_condition_preserves_untracked_status() {
    let server = server().await;
    let mut owned = super::pod("p");
    owned["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": "j",
        "uid": "U",
        "controller": true,
    }]);
    server.post(PODS, &owned).await.expect(201);
    let path = format!("{PODS}/p");
    let status = format!("{PODS}/p/status");
    let mut config = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}});
    server.apply(&path, "fieldManager=first", &config).await.expect(200);
    config["status"] = json!({"conditions": [{"type": "example.com/gate", "status": "True"}]});
    server.apply(&status, "fieldManager=gate", &config).await.expect(200);
    config.as_object_mut().unwrap().remove("status");
    let result = server.apply(&status, "fieldManager=gate", &config).await.expect(200);
    assert_eq!(
        (&result["status"]["phase"], &result["status"]["conditions"]),
        (&json!("Pending"), &Value::Null)
    );
}
