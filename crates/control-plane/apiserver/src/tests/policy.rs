//! Tests of evictions, Pod Security levels and Events in both API groups.

use super::*;

const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";

async fn create_running_pod(server: &TestServer, name: &str) {
    let mut pod = pod(name);
    pod["metadata"]["labels"] = json!({"app": "a"});
    server.post(PODS, &pod).await.expect(201);
    server
        .post(
            &format!("{PODS}/{name}/binding"),
            &json!({"metadata": {"name": name}, "target": {"name": "n1"}}),
        )
        .await
        .expect(201);
    let status = json!({
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    server.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
}

fn eviction(name: &str) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name, "namespace": "default"},
    })
}

#[tokio::test]
async fn eviction_respects_budget() {
    let server = server().await;
    for name in ["p", "q"] {
        create_running_pod(&server, name).await;
    }
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}},
    });
    server.post(BUDGETS, &budget).await.expect(201);
    // The controller has not observed the budget yet.
    let early = server.post(&format!("{PODS}/p/eviction"), &eviction("p")).await.expect(429);
    assert_eq!(early["details"]["causes"][0]["reason"], "DisruptionBudget", "{early}");
    assert_eq!(early["details"]["retryAfterSeconds"], 10);
    let status = json!({
        "status": {
            "observedGeneration": 1,
            "disruptionsAllowed": 1,
            "currentHealthy": 2,
            "desiredHealthy": 1,
            "expectedPods": 2,
        },
    });
    server.merge(&format!("{BUDGETS}/b/status"), &status).await.expect(200);
    server.post(&format!("{PODS}/p/eviction?dryRun=All"), &eviction("p")).await.expect(201);
    server.post(&format!("{PODS}/p/eviction"), &eviction("q")).await.expect(400);
    let evicted = server.post(&format!("{PODS}/p/eviction"), &eviction("p")).await.expect(201);
    assert_eq!((&evicted["kind"], &evicted["status"]), (&json!("Status"), &json!("Success")));
    let pod = server.get(&format!("{PODS}/p")).await.expect(200);
    assert!(pod["metadata"]["deletionTimestamp"].is_string(), "{pod}");
    let target = pod["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|c| c["type"] == "DisruptionTarget")
        .unwrap();
    assert_eq!(target["reason"], "EvictionByEvictionAPI");
    let charged = server.get(&format!("{BUDGETS}/b")).await.expect(200);
    assert_eq!(charged["status"]["disruptionsAllowed"], 0);
    assert!(charged["status"]["disruptedPods"]["p"].is_string(), "{charged}");
    let rejected = server.post(&format!("{PODS}/q/eviction"), &eviction("q")).await.expect(429);
    assert_eq!(
        rejected["message"],
        "Cannot evict pod as it would violate the pod's disruption budget."
    );
    assert_eq!(
        rejected["details"]["causes"][0]["message"],
        "The disruption budget b does not allow evicting pods currently"
    );
    server.post(&format!("{PODS}/none/eviction"), &eviction("none")).await.expect(404);
}

/// A failure policy must see the disruption even if the Pod never ran. Budgets do not apply to
/// pending Pods.
#[tokio::test]
async fn a_pending_pod_is_marked_too() {
    let server = server().await;
    let mut waiting = pod("w");
    waiting["spec"]["nodeName"] = json!("n");
    waiting["metadata"]["labels"] = json!({"app": "a"});
    server.post(PODS, &waiting).await.expect(201);
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}},
    });
    server.post(BUDGETS, &budget).await.expect(201);
    server.post(&format!("{PODS}/w/eviction"), &eviction("w")).await.expect(201);
    let pod = server.get(&format!("{PODS}/w")).await.expect(200);
    assert!(pod["metadata"]["deletionTimestamp"].is_string(), "{pod}");
    assert!(
        pod["status"]["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .any(|condition| condition["type"] == "DisruptionTarget"),
        "{pod}"
    );
}

#[tokio::test]
async fn terminating_pod_is_marked_without_charging_budget() {
    let server = server().await;
    create_running_pod(&server, "p").await;
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}},
    });
    server.post(BUDGETS, &budget).await.expect(201);
    server.delete(&format!("{PODS}/p"), None).await.expect(200);
    server.post(&format!("{PODS}/p/eviction"), &eviction("p")).await.expect(201);
    let pod = server.get(&format!("{PODS}/p")).await.expect(200);
    assert!(
        pod["status"]["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .any(|condition| condition["type"] == "DisruptionTarget"),
        "{pod}"
    );
}

#[tokio::test]
async fn rejected_eviction_does_not_charge_budget() {
    let server = server().await;
    create_running_pod(&server, "p").await;
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}},
    });
    server.post(BUDGETS, &budget).await.expect(201);
    let status = json!({
        "status": {
            "observedGeneration": 1,
            "disruptionsAllowed": 1,
            "currentHealthy": 2,
            "desiredHealthy": 1,
        },
    });
    server.merge(&format!("{BUDGETS}/b/status"), &status).await.expect(200);
    let before = server.get(&format!("{PODS}/p")).await.expect(200);
    let with_preconditions = |preconditions: Value| {
        let mut body = eviction("p");
        body["deleteOptions"] = json!({"preconditions": preconditions});
        body
    };
    for invalid in [json!({"resourceVersion": "1"}), json!({"uid": "other"})] {
        let rejected = server
            .post(&format!("{PODS}/p/eviction"), &with_preconditions(invalid))
            .await
            .expect(409);
        assert!(
            rejected["message"].as_str().unwrap().contains("in the precondition"),
            "{rejected}"
        );
        assert_eq!(
            server.get(&format!("{BUDGETS}/b")).await.expect(200)["status"]["disruptionsAllowed"],
            1
        );
        assert_eq!(
            server.get(&format!("{PODS}/p")).await.expect(200),
            before,
            "the Pod is not marked either"
        );
    }
    let matching = with_preconditions(json!({
        "resourceVersion": before["metadata"]["resourceVersion"],
        "uid": before["metadata"]["uid"],
    }));
    server.post(&format!("{PODS}/p/eviction"), &matching).await.expect(201);
    assert_eq!(
        server.get(&format!("{BUDGETS}/b")).await.expect(200)["status"]["disruptionsAllowed"],
        0
    );
    assert!(
        server.get(&format!("{PODS}/p")).await.expect(200)["metadata"]["deletionTimestamp"]
            .is_string()
    );
}

#[tokio::test]
async fn eviction_honors_delete_options() {
    let server = server().await;
    create_running_pod(&server, "p").await;
    let mut immediate = eviction("p");
    immediate["deleteOptions"] =
        json!({"gracePeriodSeconds": 0, "preconditions": {"uid": "other"}});
    server.post(&format!("{PODS}/p/eviction"), &immediate).await.expect(409);
    immediate["deleteOptions"] = json!({"gracePeriodSeconds": 0});
    server.post(&format!("{PODS}/p/eviction"), &immediate).await.expect(201);
    server.get(&format!("{PODS}/p")).await.expect(404);
}

#[tokio::test]
async fn security_levels_by_namespace() {
    let server = server().await;
    let labels = json!({
        "metadata": {
            "labels": {
                "pod-security.kubernetes.io/enforce": "baseline",
                "pod-security.kubernetes.io/warn": "restricted",
            },
        },
    });
    server.merge("/api/v1/namespaces/default", &labels).await.expect(200);
    let mut bad = pod("bad");
    bad["spec"]["hostNetwork"] = json!(true);
    let rejected = server.post(PODS, &bad).await.expect(403);
    assert_eq!(
        rejected["message"],
        "pods \"bad\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces \
         (hostNetwork=true)"
    );
    let warned = server.post(PODS, &pod("fine")).await;
    assert_eq!(warned.code, 201);
    let warning = warned.headers["warning"].to_str().unwrap();
    assert!(
        warning.contains(
            "would violate PodSecurity \\\"restricted:latest\\\": allowPrivilegeEscalation != false"
        ),
        "{warning}"
    );
    let job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "j"},
        "spec": {"template": bad},
    });
    let mut job = job;
    job["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");
    let accepted = server.post("/apis/batch/v1/namespaces/default/jobs", &job).await;
    assert_eq!(accepted.code, 201, "{}", accepted.text);
    assert!(
        accepted.warnings().iter().any(|warning| warning.contains("host namespaces")),
        "{:?}",
        accepted.warnings()
    );
}

#[tokio::test]
async fn tightening_namespace_warns_about_existing_pods() {
    let server = server().await;
    let mut host = pod("host");
    host["spec"]["hostNetwork"] = json!(true);
    server.post(PODS, &host).await.expect(201);
    server.post(PODS, &pod("plain")).await.expect(201);
    let enforce = |level: &str| {
        json!({
            "metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}},
        })
    };
    let invalid = server.merge("/api/v1/namespaces/default", &enforce("odd")).await.expect(422);
    let expected = "Namespace \"default\" is invalid: \
         metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"odd\": must be one \
         of privileged, baseline, restricted";
    assert_eq!(invalid["message"], expected);
    let warned = server.merge("/api/v1/namespaces/default", &enforce("baseline")).await;
    assert_eq!(warned.code, 200, "{}", warned.text);
    let warnings = warned.warnings();
    assert!(
        warnings
            .iter()
            .any(|warning| warning.contains("violate the new PodSecurity enforce level")),
        "{warnings:?}"
    );
    assert!(
        warnings.iter().any(|warning| warning.contains("host: host namespaces")),
        "{warnings:?}"
    );
    // An update cannot introduce a violation either.
    let image = json!({"spec": {"containers": [{"name": "c", "image": "piecework.dev/host"}]}});
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    let rejected = server
        .send("PATCH", &format!("{PODS}/plain"), &strategic, image.to_string())
        .await
        .expect(403);
    assert!(
        rejected["message"].as_str().unwrap().contains("violates PodSecurity \"baseline:latest\""),
        "{rejected}"
    );
}

#[tokio::test]
async fn events_have_two_forms() {
    let server = server().await;
    let events_path = "/apis/events.k8s.io/v1/namespaces/default/events";
    let event = json!({
        "apiVersion": "events.k8s.io/v1",
        "kind": "Event",
        "metadata": {"name": "e"},
        "regarding": {"kind": "Pod", "namespace": "default", "name": "p"},
        "eventTime": "2026-01-01T00:00:00.000000Z",
        "reportingController": "example.com/c",
        "reportingInstance": "i",
        "action": "Do",
        "reason": "Done",
        "type": "Normal",
        "note": "n",
    });
    server.post(events_path, &event).await.expect(201);
    let core = server.get("/api/v1/namespaces/default/events/e").await.expect(200);
    assert_eq!(
        (&core["apiVersion"], &core["message"], &core["involvedObject"]["name"]),
        (&json!("v1"), &json!("n"), &json!("p"))
    );
    let list =
        server.get(&format!("{events_path}?fieldSelector=regarding.name%3Dp")).await.expect(200);
    assert_eq!(
        (&list["items"][0]["note"], list["items"].as_array().unwrap().len()),
        (&json!("n"), 1)
    );
    let series = json!({"series": {"count": 2, "lastObservedTime": "2026-01-01T00:00:01.000000Z"}});
    server.merge(&format!("{events_path}/e"), &series).await.expect(200);
    assert_eq!(
        server.get("/api/v1/namespaces/default/events/e").await.expect(200)["series"]["count"],
        2
    );
    server.merge(&format!("{events_path}/e"), &json!({"note": "other"})).await.expect(422);
    let mut bare = event.clone();
    bare["metadata"]["name"] = json!("f");
    bare.as_object_mut().unwrap().remove("action");
    let rejected = server.post(events_path, &bare).await.expect(422);
    assert!(rejected["message"].as_str().unwrap().contains("action: Required value"), "{rejected}");
    let table = server
        .get_as(events_path, "application/json;as=Table;v=v1;g=meta.k8s.io")
        .await
        .expect(200);
    assert_eq!(table["rows"][0]["cells"][3], "pod/p");
}
