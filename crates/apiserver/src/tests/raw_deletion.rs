//! Tests that a deletion behaves the same whether or not the object is cached.

use super::*;

const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// Deletes an object and returns the response, each watcher's first event and the remaining state.
/// Objects created afterwards unblock watchers that get no event.
async fn observe_deletion(
    collection: &str,
    object: &Value,
    patch: Option<&Value>,
    options: &Value,
    accept: &str,
    is_uncached: bool,
) -> String {
    let server = server().await;
    let mut stored = server.post(collection, object).await.expect(201);
    let path = format!("{collection}/it");
    if let Some(patch) = patch {
        stored = server.merge(&format!("{path}/status"), patch).await.expect(200);
    }
    let mut watches = Vec::new();
    for selector in
        ["", "&labelSelector=a%3Db", "&labelSelector=a!%3Db", "&fieldSelector=metadata.name!%3Dit"]
    {
        watches.push(
            server
                .watch(&format!(
                    "{collection}?watch=1&resourceVersion={}{selector}",
                    parse_resource_version(&stored)
                ))
                .await,
        );
    }
    server.get(&path).await.expect(200);
    if is_uncached {
        server.api.storage.cache.evict_unused();
        server.api.storage.cache.evict_unused();
    }
    let response = server.send("DELETE", &path, &[("accept", accept)], options.to_string()).await;
    let mut seen = vec![
        json!(response.code),
        json!(response.warnings().join(";")),
        json!(response.headers["content-type"].to_str().unwrap()),
    ];
    seen.push(response.json());
    for (name, label) in [("next", "b"), ("other", "c")] {
        let mut next = object.clone();
        next["metadata"] = json!({"name": name, "labels": {"a": label}});
        server.post(collection, &next).await.expect(201);
    }
    for watch in &mut watches {
        seen.push(
            watch
                .next()
                .await
                .filter(|event| event["object"]["metadata"]["name"] == "it")
                .unwrap_or_default(),
        );
    }
    seen.push(server.get(&path).await.json());
    format!("{seen:?}").replace(stored["metadata"]["uid"].as_str().unwrap(), "UID")
}

#[tokio::test]
async fn cached_and_uncached_deletions_match() {
    let with_metadata = |mut object: Value, metadata: Value| {
        object["metadata"] = metadata;
        object["metadata"]["name"] = json!("it");
        object["metadata"]["labels"] = json!({"a": "b"});
        object
    };
    let mut bound = pod("it");
    (bound["spec"]["nodeName"], bound["spec"]["automountServiceAccountToken"]) =
        (json!("n"), json!(false));
    let plain = with_metadata(bound.clone(), json!({"annotations": {"generation": "\"},"}}));
    let with_finalizer = with_metadata(bound, json!({"finalizers": ["x/y"]}));
    let (job, map) =
        (with_metadata(job("it"), json!({})), with_metadata(configmap("it", json!({})), json!({})));
    let succeeded = json!({"status": {"phase": "Succeeded"}});
    let (none, json) = (json!({}), "application/json");
    for (collection, object, patch, options, accept) in [
        (PODS, &plain, Some(&succeeded), &none, json),
        (PODS, &plain, Some(&succeeded), &none, METADATA),
        (PODS, &plain, Some(&succeeded), &none, TABLE),
        (PODS, &plain, Some(&succeeded), &none, protobuf::PROTOBUF),
        (PODS, &plain, Some(&succeeded), &json!({"dryRun": ["All"]}), json),
        (PODS, &plain, Some(&succeeded), &json!({"preconditions": {"uid": "other"}}), json),
        (PODS, &plain, Some(&succeeded), &json!({"preconditions": {"resourceVersion": "1"}}), json),
        (PODS, &plain, Some(&succeeded), &json!({"propagationPolicy": "Foreground"}), json),
        (PODS, &plain, None, &none, json),
        (PODS, &plain, None, &json!({"gracePeriodSeconds": 0}), json),
        (PODS, &with_finalizer, Some(&succeeded), &none, json),
        (JOBS, &job, None, &none, json),
        (JOBS, &job, None, &json!({"propagationPolicy": "Background"}), json),
        (CONFIGMAPS, &map, None, &none, json),
    ] {
        let cached = observe_deletion(collection, object, patch, options, accept, false).await;
        assert_eq!(
            observe_deletion(collection, object, patch, options, accept, true).await,
            cached,
            "{object} {options} {accept}"
        );
    }
}

#[tokio::test]
async fn uncached_deletion_releases_quota() {
    let server = server().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
    server.post("/api/v1/namespaces/default/resourcequotas", &quota).await.expect(201);
    server.post(PODS, &pod("p")).await.expect(201);
    server.post(PODS, &pod("q")).await.expect(403);
    server.api.storage.cache.evict_unused();
    server.api.storage.cache.evict_unused();
    server.delete(&format!("{PODS}/p"), None).await.expect(200);
    server.post(PODS, &pod("q")).await.expect(201);
}
