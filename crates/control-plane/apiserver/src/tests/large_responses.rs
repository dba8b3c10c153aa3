//! Tests of multi-chunk lists and of clients that read slowly or not at all.

use bytes::Bytes;
use piecework_store::{Expect, Op, Transaction};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{bootstrap::restart, connections::start_tls_server, *};
use crate::{
    codec::chunks::CHUNK_BYTES,
    flow_control::response_budget::RESPONSE_BUDGET_BYTES,
    request::{RequestOrigin, connection::Connection, shutdown::ShutdownSignal},
    storage::cache::MAX_CACHED_OBJECT_BYTES,
    transport::pipeline::handle,
};

fn sized_configmap(name: &str, bytes: usize) -> Value {
    json!({"metadata": {"name": name, "labels": {"a": "b"}}, "data": {"text": "x".repeat(bytes)}})
}

#[tokio::test]
async fn a_long_list_has_the_same_objects_in_every_form() {
    let server = server().await;
    let mut objects = Vec::new();
    for (name, bytes) in
        [("a", 10), ("b", CHUNK_BYTES), ("c", CHUNK_BYTES / 2), ("d", CHUNK_BYTES * 3), ("e", 10)]
    {
        objects.push(server.post(CONFIGMAPS, &sized_configmap(name, bytes)).await.expect(201));
    }
    let restarted =
        restart(&server).await.in_process_router(Identity::new("admin", &["system:masters"]));
    let metadata = |media: &str| format!("{media};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1".to_owned();
    // (query, Accept, items field, pointer into an item, pointer into the original object)
    let rows = [
        ("", "application/json".to_owned(), "items", "", ""),
        ("labelSelector=a", "application/json".to_owned(), "items", "", ""),
        ("pretty=true", "application/json".to_owned(), "items", "", ""),
        ("", "application/yaml".to_owned(), "items", "", ""),
        ("", protobuf::PROTOBUF.to_owned(), "items", "/data", "/data"),
        ("", metadata("application/json"), "items", "/metadata", "/metadata"),
        ("includeObject=Object", table, "rows", "/object", ""),
    ];
    for (query, accept, field, item_pointer, object_pointer) in rows {
        let mut objects = objects.clone();
        if field == "items" {
            for object in objects.iter_mut().filter_map(Value::as_object_mut) {
                object.remove("kind");
                object.remove("apiVersion");
            }
        }
        for router in [&server.admin, &restarted] {
            let reply = call(
                router,
                request(
                    "GET",
                    &format!("{CONFIGMAPS}?{query}"),
                    &[("accept", &accept)],
                    Body::empty(),
                ),
            )
            .await;
            let list = if accept.contains("yaml") {
                crate::parse_yaml(&reply.bytes).unwrap().0
            } else {
                reply.expect(200)
            };
            let listed = list[field]
                .as_array()
                .unwrap()
                .iter()
                .map(|item| item.pointer(item_pointer).unwrap());
            assert!(
                listed.eq(objects.iter().map(|object| object.pointer(object_pointer).unwrap())),
                "{query} {accept}"
            );
        }
    }
}

#[tokio::test]
async fn watch_delivers_objects_too_large_to_cache() {
    let server = server().await;
    let mut events = server.watch(&format!("{CONFIGMAPS}?watch=true")).await;
    let added = server
        .post(CONFIGMAPS, &sized_configmap("large", MAX_CACHED_OBJECT_BYTES))
        .await
        .expect(201);
    let modified = server
        .merge(&format!("{CONFIGMAPS}/large"), &json!({"data": {"more": "x"}}))
        .await
        .expect(200);
    for (event, object) in [("ADDED", added), ("MODIFIED", modified)] {
        assert!(events.next().await == Some(json!({"type": event, "object": object})), "{event}");
    }
}

#[tokio::test]
async fn lists_apply_current_defaults_to_old_objects() {
    let server = server().await;
    let value =
        r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"old","namespace":"default"}}"#
            .into();
    let put = Op::Put { key: "/core/secrets/default/old".into(), expect: Expect::Absent, value };
    server.store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
    let restarted =
        restart(&server).await.in_process_router(Identity::new("admin", &["system:masters"]));
    let list =
        call(&restarted, request("GET", "/api/v1/namespaces/default/secrets", &[], Body::empty()))
            .await
            .expect(200);
    assert_eq!(list["items"][0]["type"], "Opaque");
}

#[tokio::test]
async fn stalled_readers_are_closed_to_free_budget() {
    let tls_server = start_tls_server().await;
    // Exceed the kernel's socket buffer.
    for number in 0..16 {
        assert_eq!(
            tls_server
                .server
                .post(CONFIGMAPS, &sized_configmap(&format!("m-{number}"), 1_000_000))
                .await
                .code,
            201
        );
    }
    let chunks =
        std::iter::repeat_n(Bytes::from(vec![0; CHUNK_BYTES]), RESPONSE_BUDGET_BYTES / CHUNK_BYTES)
            .collect();
    let _other_user_response =
        tls_server.server.api.pipeline.flow_control.fairness.list_budget.hold(
            0,
            chunks,
            Connection::default(),
        );
    let start_request = async |query: &str| {
        let mut connection = tls_server.connect().await;
        let head = format!(
            "GET {CONFIGMAPS}{query} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        );
        connection.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        connection.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
        connection
    };
    let list = start_request("").await;
    let watch = start_request("?watch=true").await;
    let reading = start_request("").await;
    for (mut connection, is_complete) in [(list, false), (watch, false), (reading, true)] {
        let mut rest = Vec::new();
        let _ = connection.read_to_end(&mut rest).await;
        assert_eq!(rest.len() > 16_000_000, is_complete, "{}", rest.len());
    }
}

#[tokio::test]
async fn lagging_watch_resumes_while_history_exists() {
    let server =
        server_with(EmbeddedOptions { watch_buffer_batches: 2, ..EmbeddedOptions::default() })
            .await;
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let request = request("GET", &format!("{CONFIGMAPS}?watch=true"), &[], Body::empty());
    let caller = Some(Arc::new(Identity::new("admin", &["system:masters"])));
    let origin =
        RequestOrigin { caller, stop: Some(ShutdownSignal(stopping)), ..RequestOrigin::default() };
    let body =
        handle(server.api.pipeline.clone(), origin, request).await.into_body().into_data_stream();
    let mut events = WatchStream { framed: false, body, buffer: Vec::new() };
    let create = async |names: std::ops::Range<u32>| {
        for name in names {
            server.post(CONFIGMAPS, &sized_configmap(&name.to_string(), 1)).await.expect(201);
        }
    };
    for names in [0..10, 10..11, 11..20] {
        create(names.clone()).await;
        for name in names {
            assert_eq!(events.next_summary().await, format!("ADDED {name}"));
        }
    }
    create(20..30).await;
    server.store.compact(server.store.revision().await.unwrap()).await.unwrap();
    assert_eq!(events.next().await.unwrap()["object"]["code"], 410);
    assert!(events.next().await.is_none());
}
