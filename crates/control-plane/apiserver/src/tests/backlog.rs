//! Tests that the indexes for a long queue follow every write.

use piecework_batch_api::sweep::RERUN_OF_LABEL;

use super::*;

const EVENTS: &str = "/api/v1/namespaces/default/events";
const UID: &str = "4354b252-49c9-486e-aa89-86c3e5310a32";
const LABEL: &str = "batch.kubernetes.io/controller-uid";

fn list_names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(piecework_api::meta::name).collect()
}

fn build_rejection(name: &str, uid: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "involvedObject": {"kind": "Job", "namespace": "default", "name": "j", "uid": uid},
        "reason": "FailedCreate",
        "message": "pods \"p\" is forbidden: exceeded quota: q, requested: pods=1",
    })
}

#[tokio::test]
async fn selects_the_pods_of_a_job_after_relabelling() {
    let server = server().await;
    for (name, field) in [("a", "labels"), ("b", "annotations"), ("c", "labels"), ("d", "labels")] {
        server.post(PODS, &pod(name)).await.expect(201);
        let mut patch = json!({});
        patch["metadata"][field][LABEL] = json!(UID);
        server.merge(&format!("{PODS}/{name}"), &patch).await.expect(200);
    }
    server.merge(&format!("{PODS}/c"), &json!({"metadata": {"labels": null}})).await.expect(200);
    let indexed = server.store.list_by_term("/core/pods/", UID.as_bytes()).await.unwrap();
    assert_eq!(indexed.unwrap().entries.len(), 3);

    let query = format!("labelSelector={LABEL}={UID}&limit=1");
    let first = server.get(&format!("{PODS}?{query}")).await.expect(200);
    let token = first["metadata"]["continue"].as_str().unwrap();
    let second = server.get(&format!("{PODS}?{query}&continue={token}")).await.expect(200);
    assert_eq!([list_names(&first), list_names(&second)], [["a"], ["d"]]);
    let other = server.get(&format!("/api/v1/namespaces/a/pods?{query}")).await.expect(200);
    assert!(list_names(&other).is_empty());
}

#[tokio::test]
async fn selects_the_reruns_of_a_job() {
    let server = server().await;
    let mut rerun = job("rerun");
    rerun["metadata"]["labels"][RERUN_OF_LABEL] = json!(UID);
    server.post(JOBS, &rerun).await.expect(201);
    server.post(JOBS, &job("other")).await.expect(201);
    let indexed = server.store.list_by_term("/batch/jobs/", UID.as_bytes()).await.unwrap();
    assert_eq!(indexed.unwrap().entries.len(), 1);

    for (operator, expected) in [("=", "rerun"), ("!=", "other")] {
        let path = format!("{JOBS}?labelSelector={RERUN_OF_LABEL}{operator}{UID}");
        assert_eq!(list_names(&server.get(&path).await.expect(200)), [expected]);
    }
}

#[tokio::test]
async fn selects_the_events_of_an_object() {
    let server = server().await;
    for (name, uid) in [("a", UID), ("b", "other")] {
        server.post(EVENTS, &build_rejection(name, uid)).await.expect(201);
    }
    for (operator, expected) in [("=", "a"), ("!=", "b")] {
        let path = format!("{EVENTS}?fieldSelector=involvedObject.uid{operator}{UID}");
        assert_eq!(list_names(&server.get(&path).await.expect(200)), [expected]);
    }
}

/// Returns the reason and the number of waiting Pods of each waiting Job.
async fn read_waits(server: &TestServer) -> Value {
    let view = server.get("/apis/piecework.dev/v1/queue").await.expect(200);
    let jobs = view["waiting"].as_array().unwrap().iter();
    jobs.map(|job| json!([job["reason"], job["waitingPods"]])).collect()
}

#[tokio::test]
async fn the_queue_shows_each_write_at_once() {
    let server = server().await;
    assert_eq!(read_waits(&server).await, json!([]));
    let created = server.post(JOBS, &job("j")).await.expect(201);
    let uid = piecework_api::meta::uid(&created);
    server.post(EVENTS, &build_rejection("e", uid)).await.expect(201);
    assert_eq!(read_waits(&server).await, json!([["Quota", 0]]));

    server.delete(&format!("{EVENTS}/e"), None).await.expect(200);
    for name in ["a", "b"] {
        let mut pod = pod(name);
        pod["metadata"]["ownerReferences"] = json!([
            {"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true},
        ]);
        server.post(PODS, &pod).await.expect(201);
    }
    assert_eq!(read_waits(&server).await, json!([["Turn", 2]]));

    let binding = json!({"metadata": {"name": "a"}, "target": {"kind": "Node", "name": "n"}});
    server.post(&format!("{PODS}/a/binding"), &binding).await.expect(201);
    assert_eq!(read_waits(&server).await, json!([["Startup", 2]]));
    let failed = json!({"status": {"phase": "Failed"}});
    server.merge(&format!("{PODS}/a/status"), &failed).await.expect(200);
    assert_eq!(read_waits(&server).await, json!([["Turn", 1]]));

    let options = json!({"propagationPolicy": "Background"});
    server.delete(&format!("{JOBS}/j"), Some(options)).await.expect(200);
    server.post(JOBS, &job("j")).await.expect(201);
    assert_eq!(read_waits(&server).await, json!([["Turn", 0]]));
}
