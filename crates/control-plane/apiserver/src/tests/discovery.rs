//! Tests of discovery, OpenAPI, version, health, metrics and self reviews.

use super::*;

const V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const V2BETA1: &str = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

#[tokio::test]
async fn legacy_documents() {
    let server = server().await;
    assert_eq!(server.get("/api").await.expect(200)["versions"], json!(["v1"]));
    assert_eq!(
        server.get("/api").await.json()["serverAddressByClientCIDRs"][0]["serverAddress"],
        "127.0.0.1:6443"
    );
    let groups = server.get("/apis").await.expect(200);
    let order: Vec<&str> = groups["groups"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|group| group["name"].as_str())
        .collect();
    assert_eq!(order[..3], ["apiregistration.k8s.io", "apps", "events.k8s.io"]);
    assert_eq!(groups["groups"][5]["preferredVersion"]["groupVersion"], "autoscaling/v2");
    assert_eq!(groups["groups"][6]["preferredVersion"]["groupVersion"], "batch/v1");
    assert_eq!(server.get("/apis/batch").await.expect(200)["kind"], "APIGroup");
    assert!(server.get("/apis").await.text.ends_with("}\n"));
    for path in server.get("/").await.expect(200)["paths"].as_array().unwrap() {
        assert_eq!(server.get(path.as_str().unwrap()).await.code, 200, "{path}");
    }
    let resources = server.get("/apis/batch/v1/").await.expect(200);
    let names: Vec<&str> = resources["resources"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|r| r["name"].as_str())
        .collect();
    assert_eq!(names, ["cronjobs", "cronjobs/status", "jobs", "jobs/status"]);
    let core = server.get("/api/v1").await.expect(200);
    assert_eq!(core["groupVersion"], "v1");
    let pods =
        core["resources"].as_array().unwrap().iter().find(|r| r["name"] == "pods").unwrap().clone();
    assert_eq!((&pods["shortNames"], &pods["namespaced"]), (&json!(["po"]), &json!(true)));
}

#[tokio::test]
async fn every_published_resource_lists() {
    let server = server().await;
    let groups = server.get_as("/apis", V2).await.expect(200);
    let core = server.get_as("/api", V2).await.expect(200);
    let mut checked = 0;
    for group in core["items"].as_array().unwrap().iter().chain(groups["items"].as_array().unwrap())
    {
        let prefix = group["metadata"]["name"]
            .as_str()
            .map_or("/api".to_owned(), |name| format!("/apis/{name}"));
        for version in group["versions"].as_array().unwrap() {
            for resource in version["resources"].as_array().unwrap() {
                if resource["verbs"].as_array().unwrap().contains(&json!("list")) {
                    let path = format!(
                        "{prefix}/{}/{}",
                        version["version"].as_str().unwrap(),
                        resource["resource"].as_str().unwrap()
                    );
                    server.get(&path).await.expect(200);
                    if resource["verbs"].as_array().unwrap().contains(&json!("watch")) {
                        server.watch(&format!("{path}?watch=1")).await;
                        checked += 1;
                    }
                }
            }
        }
    }
    assert_eq!(checked, piecework_api::kinds::served_kinds().count());
}

#[tokio::test]
async fn aggregated_documents() {
    let server = server().await;
    let both = format!("{V2},{V2BETA1},application/json");
    for (accept, content_type, version) in
        [(both.as_str(), V2, "v2"), (&format!("{V2BETA1},application/json"), V2BETA1, "v2beta1")]
    {
        for path in ["/api?timeout=32s", "/apis?timeout=32s"] {
            let reply = server.get_as(path, accept).await;
            let document = reply.expect(200);
            assert_eq!(document["apiVersion"], format!("apidiscovery.k8s.io/{version}"));
            assert_eq!(reply.headers["content-type"], content_type);
            assert_eq!(reply.headers["vary"], "Accept");
            assert!(reply.text.ends_with("}\n"), "some clients read line by line");
            let etag = reply.headers["etag"].to_str().unwrap();
            let revalidated =
                server.send("GET", path, &[("accept", accept), ("if-none-match", etag)], "").await;
            assert_eq!((revalidated.code, revalidated.text.as_str()), (304, ""));
        }
    }
    let plain = server.get_as("/apis", &format!("{V2};profile=nopeer,application/json")).await;
    assert_eq!(
        (plain.expect(200)["kind"].as_str(), plain.headers["content-type"].to_str().unwrap()),
        (Some("APIGroupList"), "application/json")
    );
    server.get_as("/apis", "application/vnd.kubernetes.protobuf").await.expect(406);
}

#[tokio::test]
async fn openapi_documents() {
    let server = server().await;
    let protobuf = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    let cases = [
        ("application/com.github.proto-openapi.spec.v2@v1.0+protobuf", protobuf),
        (protobuf, protobuf),
        ("application/json", "application/json"),
        ("*/*", "application/json"),
        ("", "application/json"),
    ];
    for (accept, expected) in cases {
        let reply = server.get_as("/openapi/v2", accept).await;
        assert_eq!(
            (reply.code, reply.headers["content-type"].to_str().unwrap()),
            (200, expected),
            "{accept}"
        );
        assert!(reply.text.len() > 10_000);
        let etag = reply.headers["etag"].to_str().unwrap();
        assert_eq!(
            server
                .send("GET", "/openapi/v2", &[("accept", accept), ("if-none-match", etag)], "")
                .await
                .code,
            304
        );
    }
    server.get_as("/openapi/v2", "text/html").await.expect(406);
    let compressed = server.send("GET", "/openapi/v2", &[("accept-encoding", "gzip")], "").await;
    assert_eq!(
        (compressed.code, compressed.headers["content-encoding"].to_str().unwrap()),
        (200, "gzip")
    );
    let index = server.get("/openapi/v3").await.expect(200);
    let link = index["paths"]["apis/batch/v1"]["serverRelativeURL"].as_str().unwrap();
    let reply = server.get(link).await;
    assert!(reply.expect(200)["components"]["schemas"].is_object());
    assert!(reply.headers["cache-control"].to_str().unwrap().contains("immutable"));
    let etag = reply.headers["etag"].to_str().unwrap();
    let revalidated = server.send("GET", link, &[("if-none-match", etag)], "").await;
    assert_eq!(revalidated.code, 304);
    assert_eq!(server.get("/openapi/v3/apis/none/v1").await.code, 404);
}

#[tokio::test]
async fn version_health_and_metrics() {
    let server = server().await;
    assert!(
        server.get("/version/").await.expect(200)["gitVersion"]
            .as_str()
            .unwrap()
            .starts_with("v1.37.0+piecework")
    );
    assert_eq!(server.get("/readyz").await.text, "ok");
    assert_eq!(
        server.get("/livez?verbose").await.text,
        "[+]ping ok\n[+]store ok\nlivez check passed\n"
    );
    assert_eq!(
        server.get("/readyz?verbose&exclude=store").await.text,
        "[+]ping ok\n[+]store excluded: ok\nreadyz check passed\n"
    );
    let unmatched = "[+]ping ok\n\
        [+]store ok\n\
        warn: some health checks cannot be excluded: no matches for \"a\",\"b\"\n\
        livez check passed\n";
    assert_eq!(server.get("/livez?verbose&exclude=b&exclude=a").await.text, unmatched);
    assert_eq!(server.get("/readyz/store").await.text, "ok");
    server.get(JOBS).await.expect(200);
    let metrics = server.get("/metrics").await;
    assert!(
        metrics.text.contains(
            "apiserver_request_total{verb=\"LIST\",group=\"batch\",version=\"v1\",resource=\"jobs\""
        ),
        "{}",
        metrics.text
    );
    assert!(
        metrics.text.contains("piecework_store_revision ")
            && metrics.text.contains("piecework_store_group_transactions_count ")
    );
    assert!(!metrics.text.contains("other_total"));
    server.api.set_extra_metrics(|| "other_total 1\n".to_owned());
    let metrics = server.get("/metrics").await.text;
    assert!(
        metrics.contains("piecework_store_revision ") && metrics.ends_with("\nother_total 1\n"),
        "{metrics}"
    );
    server.store.close().await.unwrap();
    let failing = server.get("/readyz").await;
    assert_eq!(failing.code, 500);
    assert!(failing.text.contains("[-]store failed"), "{}", failing.text);
}

#[tokio::test]
async fn serves_self_reviews() {
    let server = server().await;
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let access_review = json!({
        "spec": {
            "resourceAttributes": {
                "verb": "create",
                "resource": "jobs",
                "group": "batch",
                "namespace": "default",
            },
        },
    });
    assert_eq!(server.post(path, &access_review).await.expect(201)["status"]["allowed"], true);
    let eve = server.api.in_process_router(Identity::new("eve", &[]));
    assert_eq!(
        call(&eve, request("POST", path, &[], access_review.to_string())).await.expect(201)["status"]
            ["allowed"],
        false
    );
    server.post(path, &json!({"spec": {}})).await.expect(422);
    // A review has no Table form, so a client that accepts only Tables gets 406.
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (accept, code) in [(table, 406), (&format!("{table},application/json"), 201)] {
        server
            .send("POST", path, &[("accept", accept)], access_review.to_string())
            .await
            .expect(code);
    }
    let rules = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let admin_rules =
        server.post(rules, &json!({"spec": {"namespace": "default"}})).await.expect(201);
    assert_eq!(admin_rules["status"]["resourceRules"][0]["verbs"], json!(["*"]));
    let basic_rules =
        call(&eve, request("POST", rules, &[], r#"{"spec": {"namespace": "default"}}"#))
            .await
            .expect(201);
    assert_eq!(
        basic_rules["status"]["resourceRules"].as_array().unwrap().len(),
        2,
        "{basic_rules}"
    );
    server.post(rules, &json!({"spec": {}})).await.expect(400);
    server.get(path).await.expect(405);
    for version in ["v1", "v1beta1"] {
        let review = server
            .post(&format!("/apis/authentication.k8s.io/{version}/selfsubjectreviews"), &json!({}))
            .await
            .expect(201);
        assert_eq!(
            review["status"]["userInfo"]["groups"],
            json!(["system:masters", "system:authenticated"])
        );
        assert_eq!(review["apiVersion"], format!("authentication.k8s.io/{version}"));
    }
}

#[tokio::test]
async fn publishes_custom_kinds() {
    let server = server().await;
    assert!(!server.get_as("/apis", V2).await.text.contains("example.com"));
    let schema = json!({"openAPIV3Schema": {
        "type": "object",
        "properties": {"note": {"type": "string", "nullable": true}},
    }});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "tasks.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Cluster",
            "names": {"plural": "tasks", "kind": "Task", "shortNames": ["tk"]},
            "versions": [
                {"name": "v2beta1", "served": true, "storage": true, "schema": schema},
                {"name": "v1", "served": true, "storage": false, "schema": schema},
                {"name": "v3", "served": false, "storage": false, "schema": schema},
            ],
        },
    });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    server.post(definitions, &definition).await.expect(201);

    let group = server.get("/apis/example.com").await.expect(200);
    assert_eq!(group["preferredVersion"]["version"], "v1");
    assert!(server.get_as("/apis", V2).await.text.contains(r#""shortNames":["tk"]"#));
    let v3 = server.get("/openapi/v3/apis/example.com/v1").await;
    let task = &v3.expect(200)["components"]["schemas"]["com.example.v1.Task"];
    assert_eq!(task["properties"]["note"]["nullable"], true);
    assert!(!v3.text.contains("strategic-merge-patch+json"));
    let v2 = server.get("/openapi/v2").await.expect(200);
    assert_eq!(v2["definitions"]["com.example.v1.Task"]["properties"]["note"], json!({}));

    let index = server.get("/openapi/v3").await.text;
    let patch = json!({"spec": {"names": {"listKind": "Tasks"}}});
    server.merge(&format!("{definitions}/tasks.example.com"), &patch).await.expect(200);
    assert_ne!(server.get("/openapi/v3").await.text, index);
    assert!(server.get("/openapi/v3/apis/example.com/v1").await.text.contains("v1.Tasks"));
}
