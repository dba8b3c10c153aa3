//! Lists of many chunks, and clients that take their answers slowly or not at all.

use bytes::Bytes;
use piecework_store::{Expect, Op, Transaction};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{bootstrap::started_again, connections::served, *};
use crate::{
    codec::chunks::CHUNK_BYTES,
    flow_control::response_budget::UNSENT_BYTES,
    request::{Origin, connection::Connection, shutdown::Stop},
    storage::cache::DECODED_OBJECT_BYTES,
    transport::pipeline::handle,
};

fn of_size(name: &str, bytes: usize) -> Value {
    json!({"metadata": {"name": name, "labels": {"a": "b"}}, "data": {"text": "x".repeat(bytes)}})
}

#[tokio::test]
async fn a_long_list_has_the_same_objects_in_every_form() {
    let server = server().await;
    let mut objects = Vec::new();
    for (name, bytes) in [("a", 10), ("b", CHUNK_BYTES), ("c", CHUNK_BYTES / 2), ("d", CHUNK_BYTES * 3), ("e", 10)] {
        objects.push(server.post(CONFIGMAPS, &of_size(name, bytes)).await.expect(201));
    }
    let later = started_again(&server).await.in_process(Identity::new("admin", &["system:masters"]));
    let metadata = |media: &str| format!("{media};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1".to_owned();
    // (query, Accept, the field with the objects, where one of them is, which part of it)
    let rows = [
        ("", "application/json".to_owned(), "items", "", ""),
        ("labelSelector=a", "application/json".to_owned(), "items", "", ""),
        ("pretty=true", "application/json".to_owned(), "items", "", ""),
        ("", "application/yaml".to_owned(), "items", "", ""),
        ("", protobuf::PROTOBUF.to_owned(), "items", "/data", "/data"),
        ("", metadata("application/json"), "items", "/metadata", "/metadata"),
        ("includeObject=Object", table, "rows", "/object", ""),
    ];
    for (query, accept, field, shown, part) in rows {
        for router in [&server.admin, &later] {
            let reply = call(router, request("GET", &format!("{CONFIGMAPS}?{query}"), &[("accept", &accept)], Body::empty())).await;
            let list = if accept.contains("yaml") { crate::parse_yaml(&reply.bytes).unwrap().0 } else { reply.expect(200) };
            let listed = list[field].as_array().unwrap().iter().map(|item| item.pointer(shown).unwrap());
            assert!(listed.eq(objects.iter().map(|object| object.pointer(part).unwrap())), "{query} {accept}");
        }
    }
}

#[tokio::test]
async fn objects_that_are_not_kept_decoded_are_told_like_others() {
    let server = server().await;
    let mut events = server.watch(&format!("{CONFIGMAPS}?watch=true")).await;
    let added = server.post(CONFIGMAPS, &of_size("large", DECODED_OBJECT_BYTES)).await.expect(201);
    let modified = server.merge(&format!("{CONFIGMAPS}/large"), &json!({"data": {"more": "x"}})).await.expect(200);
    for (event, object) in [("ADDED", added), ("MODIFIED", modified)] {
        assert!(events.next().await == Some(json!({"type": event, "object": object})), "{event}");
    }
}

#[tokio::test]
async fn what_an_earlier_version_stored_is_listed_with_the_defaults_of_this_one() {
    let server = server().await;
    let value = r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"old","namespace":"default"}}"#.into();
    let put = Op::Put { key: "/core/secrets/default/old".into(), expect: Expect::Absent, value };
    server.store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
    let later = started_again(&server).await.in_process(Identity::new("admin", &["system:masters"]));
    let list = call(&later, request("GET", "/api/v1/namespaces/default/secrets", &[], Body::empty())).await.expect(200);
    assert_eq!(list["items"][0]["type"], "Opaque");
}

#[tokio::test]
async fn who_does_not_read_makes_room_for_who_does() {
    let served = served().await;
    // More than the kernel takes for a socket.
    for number in 0..16 {
        assert_eq!(served.server.post(CONFIGMAPS, &of_size(&format!("m-{number}"), 1_000_000)).await.code, 201);
    }
    let chunks = std::iter::repeat_n(Bytes::from(vec![0; CHUNK_BYTES]), UNSENT_BYTES / CHUNK_BYTES).collect();
    let _somebody_elses = served.server.api.pipeline.flow_control.fairness.unsent_lists.hold(0, chunks, Connection::default());
    let begin = async |query: &str| {
        let mut connection = served.connect().await;
        let head = format!("GET {CONFIGMAPS}{query} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        connection.write_all(head.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        connection.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
        connection
    };
    let (list, watch, reading) = (begin("").await, begin("?watch=true").await, begin("").await);
    for (mut connection, is_whole) in [(list, false), (watch, false), (reading, true)] {
        let mut rest = Vec::new();
        let _ = connection.read_to_end(&mut rest).await;
        assert_eq!(rest.len() > 16_000_000, is_whole, "{}", rest.len());
    }
}

#[tokio::test]
async fn a_watch_that_was_left_behind_goes_on_while_there_is_history() {
    let server = server_with(EmbeddedOptions { watch_buffer_batches: 2, ..EmbeddedOptions::default() }).await;
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let request = request("GET", &format!("{CONFIGMAPS}?watch=true"), &[], Body::empty());
    let caller = Some(Arc::new(Identity::new("admin", &["system:masters"])));
    let origin = Origin { caller, stop: Some(Stop(stopping)), ..Origin::default() };
    let body = handle(server.api.pipeline.clone(), origin, request).await.into_body().into_data_stream();
    let mut events = Events { framed: false, body, buffer: Vec::new() };
    let create = async |names: std::ops::Range<u32>| {
        for name in names {
            server.post(CONFIGMAPS, &of_size(&name.to_string(), 1)).await.expect(201);
        }
    };
    for names in [0..10, 10..11, 11..20] {
        create(names.clone()).await;
        for name in names {
            assert_eq!(events.brief().await, format!("ADDED {name}"));
        }
    }
    create(20..30).await;
    server.store.compact(server.store.revision().await.unwrap()).await.unwrap();
    assert_eq!(events.next().await.unwrap()["object"]["code"], 410);
    assert!(events.next().await.is_none());
}
