//! A deletion is the same whether or not the server still has the object decoded.

use super::*;

const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// The answer, then what each of several watchers sees first, then what is left. An object that comes afterwards ends their waiting.
async fn deleted(collection: &str, object: &Value, patch: Option<&Value>, options: &Value, accept: &str, is_old: bool) -> String {
    let server = server().await;
    let mut stored = server.post(collection, object).await.expect(201);
    let path = format!("{collection}/it");
    if let Some(patch) = patch {
        stored = server.merge(&format!("{path}/status"), patch).await.expect(200);
    }
    let mut watches = Vec::new();
    for selector in ["", "&labelSelector=a%3Db", "&labelSelector=a!%3Db", "&fieldSelector=metadata.name!%3Dit"] {
        watches.push(server.watch(&format!("{collection}?watch=1&resourceVersion={}{selector}", version_of(&stored))).await);
    }
    server.get(&path).await.expect(200);
    if is_old {
        server.api.storage.decoded.age();
        server.api.storage.decoded.age();
    }
    let answer = server.send("DELETE", &path, &[("accept", accept)], options.to_string()).await;
    let mut seen = vec![json!(answer.code), json!(answer.warnings().join(";")), json!(answer.headers["content-type"].to_str().unwrap())];
    seen.push(answer.json());
    for (name, label) in [("next", "b"), ("other", "c")] {
        let mut next = object.clone();
        next["metadata"] = json!({"name": name, "labels": {"a": label}});
        server.post(collection, &next).await.expect(201);
    }
    for watch in &mut watches {
        seen.push(watch.next().await.filter(|event| event["object"]["metadata"]["name"] == "it").unwrap_or_default());
    }
    seen.push(server.get(&path).await.json());
    format!("{seen:?}").replace(stored["metadata"]["uid"].as_str().unwrap(), "UID")
}

#[tokio::test]
async fn an_old_object_goes_as_a_new_one() {
    let with = |mut object: Value, metadata: Value| {
        object["metadata"] = metadata;
        object["metadata"]["name"] = json!("it");
        object["metadata"]["labels"] = json!({"a": "b"});
        object
    };
    let mut bound = pod("it");
    (bound["spec"]["nodeName"], bound["spec"]["automountServiceAccountToken"]) = (json!("n"), json!(false));
    let plain = with(bound.clone(), json!({"annotations": {"generation": "\"},"}}));
    let held = with(bound, json!({"finalizers": ["x/y"]}));
    let (job, map) = (with(job("it"), json!({})), with(configmap("it", json!({})), json!({})));
    let ended = json!({"status": {"phase": "Succeeded"}});
    let (none, json) = (json!({}), "application/json");
    for (collection, object, patch, options, accept) in [
        (PODS, &plain, Some(&ended), &none, json),
        (PODS, &plain, Some(&ended), &none, METADATA),
        (PODS, &plain, Some(&ended), &none, TABLE),
        (PODS, &plain, Some(&ended), &none, protobuf::PROTOBUF),
        (PODS, &plain, Some(&ended), &json!({"dryRun": ["All"]}), json),
        (PODS, &plain, Some(&ended), &json!({"preconditions": {"uid": "other"}}), json),
        (PODS, &plain, Some(&ended), &json!({"preconditions": {"resourceVersion": "1"}}), json),
        (PODS, &plain, Some(&ended), &json!({"propagationPolicy": "Foreground"}), json),
        (PODS, &plain, None, &none, json),
        (PODS, &plain, None, &json!({"gracePeriodSeconds": 0}), json),
        (PODS, &held, Some(&ended), &none, json),
        (JOBS, &job, None, &none, json),
        (JOBS, &job, None, &json!({"propagationPolicy": "Background"}), json),
        (CONFIGMAPS, &map, None, &none, json),
    ] {
        let new = deleted(collection, object, patch, options, accept, false).await;
        assert_eq!(deleted(collection, object, patch, options, accept, true).await, new, "{object} {options} {accept}");
    }
}

#[tokio::test]
async fn an_old_object_gives_its_room_in_a_quota_back() {
    let server = server().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
    server.post("/api/v1/namespaces/default/resourcequotas", &quota).await.expect(201);
    server.post(PODS, &pod("p")).await.expect(201);
    server.post(PODS, &pod("q")).await.expect(403);
    server.api.storage.decoded.age();
    server.api.storage.decoded.age();
    server.delete(&format!("{PODS}/p"), None).await.expect(200);
    server.post(PODS, &pod("q")).await.expect(201);
}
