//! Tests of watches.

use super::*;

#[tokio::test]
async fn delivers_changes_in_order() {
    let server = server().await;
    let list = server.get(CONFIGMAPS).await.expect(200);
    let mut events = server
        .watch(&format!("{CONFIGMAPS}?watch=1&resourceVersion={}", parse_resource_version(&list)))
        .await;
    let created = server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let changed =
        server.merge(&format!("{CONFIGMAPS}/a"), &json!({"data": {"a": "2"}})).await.expect(200);
    server.delete(&format!("{CONFIGMAPS}/a"), None).await.expect(200);
    server
        .post("/api/v1/namespaces/kube-system/configmaps", &configmap("elsewhere", json!({})))
        .await
        .expect(201);
    server.post(CONFIGMAPS, &configmap("b", json!({}))).await.expect(201);
    assert_eq!(events.next().await.unwrap(), json!({"type": "ADDED", "object": created}));
    assert_eq!(events.next().await.unwrap(), json!({"type": "MODIFIED", "object": changed}));
    let deleted = events.next().await.unwrap();
    assert_eq!(
        (deleted["type"].as_str(), deleted["object"]["data"]["a"].as_str()),
        (Some("DELETED"), Some("2"))
    );
    assert_eq!(
        parse_resource_version(&deleted["object"]),
        parse_resource_version(&changed) + 1,
        "a deletion carries its own revision"
    );
    assert_eq!(events.next_summary().await, "ADDED b");
}

#[tokio::test]
async fn watch_without_version_starts_with_existing_objects() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    server.post(CONFIGMAPS, &configmap("b", json!({}))).await.expect(201);
    for query in
        ["watch=true", "watch=true&resourceVersion=0", "watch=true&resourceVersion=0&limit=500"]
    {
        let mut events = server.watch(&format!("{CONFIGMAPS}?{query}")).await;
        assert_eq!(
            (events.next_summary().await, events.next_summary().await),
            ("ADDED a".into(), "ADDED b".into()),
            "{query}"
        );
    }
    let mut single = server
        .watch(&format!(
            "{CONFIGMAPS}?watch=true&resourceVersion=0&fieldSelector=metadata.name%3Db"
        ))
        .await;
    assert_eq!(single.next_summary().await, "ADDED b");
    server.merge(&format!("{CONFIGMAPS}/a"), &json!({"data": {"a": "2"}})).await.expect(200);
    server.delete(&format!("{CONFIGMAPS}/b"), None).await.expect(200);
    assert_eq!(single.next_summary().await, "DELETED b");
}

#[tokio::test]
async fn distinguishes_deletion_from_label_change() {
    let server = server().await;
    let mut events = server.watch(&format!("{PODS}?watch=true&labelSelector=x%3D1")).await;
    for name in ["lost", "gone"] {
        let mut labelled = pod(name);
        labelled["metadata"]["labels"] = json!({"x": "1"});
        server.post(PODS, &labelled).await.expect(201);
        assert_eq!(events.next_summary().await, format!("ADDED {name}"));
    }
    server
        .merge(&format!("{PODS}/lost"), &json!({"metadata": {"labels": {"x": "2"}}}))
        .await
        .expect(200);
    server.delete(&format!("{PODS}/gone"), None).await.expect(200);
    for expected in [Value::Null, json!("2026-01-01T00:00:00Z")] {
        let event = events.next().await.unwrap();
        assert_eq!(
            (&event["type"], &event["object"]["metadata"]["deletionTimestamp"]),
            (&json!("DELETED"), &expected)
        );
    }
}

#[tokio::test]
async fn late_watcher_sees_original_deletion_time() {
    let server = server().await;
    for (name, is_decoded) in [("new", true), ("old", false)] {
        let created = parse_resource_version(&server.post(PODS, &pod(name)).await.expect(201));
        if !is_decoded {
            (0..2).for_each(|_| server.api.storage.cache.evict_unused());
        }
        let response = server.delete(&format!("{PODS}/{name}"), None).await.expect(200);
        *server.now.lock() += jiff::SignedDuration::from_secs(5);
        let event = server
            .watch(&format!("{PODS}?watch=true&resourceVersion={created}"))
            .await
            .next()
            .await
            .unwrap();
        assert_eq!(event["object"], response, "{name}");
    }
}

#[tokio::test]
async fn selectors_consider_previous_state() {
    let server = server().await;
    let mut events = server.watch(&format!("{CONFIGMAPS}?watch=true&labelSelector=x%3D1")).await;
    let path = format!("{CONFIGMAPS}/a");
    let label = |value: Value| json!({"metadata": {"labels": {"x": value}}});
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let matching = server.merge(&path, &label(json!("1"))).await.expect(200);
    server.merge(&path, &json!({"data": {"a": "2"}})).await.expect(200);
    let unmatched = server.merge(&path, &label(json!("2"))).await.expect(200);
    server.merge(&path, &json!({"data": {"a": "3"}})).await.expect(200);
    server.merge(&path, &label(json!("1"))).await.expect(200);
    server.delete(&path, None).await.expect(200);
    assert_eq!(events.next().await.unwrap(), json!({"type": "ADDED", "object": matching}));
    assert_eq!(events.next_summary().await, "MODIFIED a");
    let deleted = events.next().await.unwrap();
    assert_eq!(
        (deleted["type"].as_str(), parse_resource_version(&deleted["object"])),
        (Some("DELETED"), parse_resource_version(&unmatched))
    );
    assert_eq!(events.next_summary().await, "ADDED a");
    assert_eq!(events.next_summary().await, "DELETED a");
}

#[tokio::test]
async fn bookmark_marks_end_of_initial_events() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let query = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut events = server.watch(&format!("{CONFIGMAPS}?{query}")).await;
    assert_eq!(events.next_summary().await, "ADDED a");
    let bookmark = events.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(parse_resource_version(&bookmark["object"]), server.store.revision().await.unwrap());
    server.post(CONFIGMAPS, &configmap("b", json!({}))).await.expect(201);
    assert_eq!(events.next_summary().await, "ADDED b");
    let mut silent = server
        .watch(&format!(
            "{CONFIGMAPS}?watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan"
        ))
        .await;
    server.post(CONFIGMAPS, &configmap("c", json!({}))).await.expect(201);
    assert_eq!(silent.next_summary().await, "ADDED c");
}

#[tokio::test]
async fn bookmarks_and_timeouts() {
    let server = server().await;
    let mut plain =
        server.watch(&format!("{PODS}?watch=true&timeoutSeconds=1&resourceVersion=0")).await;
    assert_eq!(plain.next_summary().await, "end", "bookmarks were not requested");
    let mut events = server
        .watch(&format!(
            "{PODS}?watch=true&timeoutSeconds=1&allowWatchBookmarks=true&resourceVersion=0"
        ))
        .await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let now = server.store.revision().await.unwrap();
    let bookmark = events.next().await.unwrap();
    assert_eq!(
        (bookmark["type"].as_str(), bookmark["object"]["kind"].as_str()),
        (Some("BOOKMARK"), Some("Pod"))
    );
    assert_eq!(
        parse_resource_version(&bookmark["object"]),
        now,
        "advances although no pod changed"
    );
    assert!(bookmark["object"]["metadata"].get("annotations").is_none());
    assert_eq!(events.next_summary().await, "end");
}

#[tokio::test]
async fn an_old_version_is_expired() {
    let server = server().await;
    for name in ["a", "b"] {
        server.post(CONFIGMAPS, &configmap(name, json!({}))).await.expect(201);
    }
    server.store.compact(server.store.revision().await.unwrap()).await.unwrap();
    let mut events = server.watch(&format!("{CONFIGMAPS}?watch=true&resourceVersion=1")).await;
    let event = events.next().await.unwrap();
    assert_eq!(
        (event["type"].as_str(), event["object"]["code"].as_u64()),
        (Some("ERROR"), Some(410))
    );
    assert_eq!(event["object"]["reason"], "Expired");
    assert!(
        event["object"]["message"].as_str().unwrap().starts_with("too old resource version: 1 ("),
        "{event}"
    );
    assert!(events.next().await.is_none());
}

#[tokio::test]
async fn future_version_skips_earlier_events() {
    let server = server().await;
    let now = server.store.revision().await.unwrap();
    let mut events =
        server.watch(&format!("{CONFIGMAPS}?watch=true&resourceVersion={}", now + 1)).await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    server.post(CONFIGMAPS, &configmap("b", json!({}))).await.expect(201);
    assert_eq!(events.next_summary().await, "ADDED b");
}

#[tokio::test]
async fn tables_and_metadata_as_events() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    server.post(CONFIGMAPS, &configmap("b", json!({}))).await.expect(201);
    let path = format!("{CONFIGMAPS}?watch=true");
    let mut tables = server
        .watch_as(&path, "application/json;as=Table;v=v1;g=meta.k8s.io,application/json")
        .await;
    let first = tables.next().await.unwrap();
    assert_eq!(
        (first["type"].as_str(), first["object"]["kind"].as_str()),
        (Some("ADDED"), Some("Table"))
    );
    assert_eq!(first["object"]["rows"][0]["cells"][0], "a");
    assert!(first["object"]["columnDefinitions"].is_array());
    let second = tables.next().await.unwrap();
    assert_eq!(second["object"]["rows"][0]["object"]["metadata"]["name"], "b");
    assert!(second["object"]["columnDefinitions"].is_null());
    let mut metadata = server
        .watch_as(&path, "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1")
        .await;
    let event = metadata.next().await.unwrap();
    assert_eq!(event["object"]["kind"], "PartialObjectMetadata");
    assert!(event["object"].get("data").is_none());
}

#[tokio::test]
async fn every_watcher_sees_every_change_once_and_in_order() {
    const WRITERS: usize = 4;
    const WRITES: usize = 25;
    let server = server().await;
    let start = server.store.revision().await.unwrap();
    let mut watchers = Vec::new();
    for _ in 0..3 {
        watchers.push(server.watch(&format!("{CONFIGMAPS}?watch=1&resourceVersion={start}")).await);
    }
    let server = &server;
    let writing = futures::future::join_all((0..WRITERS).map(|writer| async move {
        let name = format!("w{writer}");
        server.post(CONFIGMAPS, &configmap(&name, json!({}))).await.expect(201);
        for write in 0..WRITES {
            server
                .merge(&format!("{CONFIGMAPS}/{name}"), &json!({"data": {"n": write.to_string()}}))
                .await
                .expect(200);
        }
        server.delete(&format!("{CONFIGMAPS}/{name}"), None).await.expect(200);
    }));
    writing.await;
    let expected: Vec<u64> = (start + 1..=server.store.revision().await.unwrap()).collect();
    assert_eq!(expected.len(), WRITERS * (WRITES + 2));
    for mut watcher in watchers {
        let mut seen = Vec::new();
        while seen.len() < expected.len() {
            seen.push(parse_resource_version(&watcher.next().await.unwrap()["object"]));
        }
        assert_eq!(seen, expected);
    }
}

#[tokio::test]
async fn a_list_and_a_watch_leave_no_gap() {
    let server = &server().await;
    let writing = async {
        for number in 0..40 {
            server.post(CONFIGMAPS, &configmap(&format!("c{number}"), json!({}))).await.expect(201);
        }
    };
    let reading = async {
        let list = server.get(CONFIGMAPS).await.expect(200);
        let mut count = list["items"].as_array().unwrap().len();
        let mut events = server
            .watch(&format!(
                "{CONFIGMAPS}?watch=1&resourceVersion={}",
                parse_resource_version(&list)
            ))
            .await;
        while count < 40 {
            assert_eq!(events.next().await.unwrap()["type"], "ADDED");
            count += 1;
        }
        count
    };
    assert_eq!(futures::join!(writing, reading).1, 40);
}

#[tokio::test]
async fn legacy_prefix_watches_single_object() {
    let server = server().await;
    for name in ["a", "b"] {
        server.post(CONFIGMAPS, &configmap(name, json!({}))).await.expect(201);
    }
    let legacy = CONFIGMAPS.replace("/api/v1/", "/api/v1/watch/");
    // Without the legacy prefix, `watch=true` is ignored for a single object.
    assert_eq!(
        server.get(&format!("{CONFIGMAPS}/b?watch=true")).await.expect(200)["kind"],
        "ConfigMap"
    );
    for path in [format!("{legacy}/b"), format!("{legacy}/b?watch=false")] {
        let mut events = server.watch(&path).await;
        assert_eq!(events.next_summary().await, "ADDED b", "{path}");
        server.merge(&format!("{CONFIGMAPS}/a"), &json!({"data": {"x": path}})).await.expect(200);
        server.merge(&format!("{CONFIGMAPS}/b"), &json!({"data": {"x": path}})).await.expect(200);
        assert_eq!(events.next_summary().await, "MODIFIED b", "{path}");
    }
    let mut events = server.watch(&legacy).await;
    assert!(events.next_summary().await.starts_with("ADDED "));
}
