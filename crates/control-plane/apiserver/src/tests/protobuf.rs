//! Tests with protobuf bodies recorded from client-go (crates/control-plane/serving/tests/data).
//! Clients decode responses by their Content-Type (spec/api.md 1.1).

use super::*;

pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Accept headers of client-go users: kubectl and the components, a program that sets only
/// ContentType, and a protobuf-only client.
const ACCEPTS: [&str; 3] = [
    "application/vnd.kubernetes.protobuf,application/json",
    "application/vnd.kubernetes.protobuf, */*",
    PROTOBUF,
];
/// The Accept header of the metadata client.
const METADATA: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

macro_rules! recorded {
    ($name:literal) => {
        include_bytes!(concat!("../../../serving/tests/data/", $name, ".pb")).to_vec()
    };
}

/// Removes and decodes the first watch frame if it is complete. A frame is a length followed by an
/// event type and an envelope.
pub(super) fn take_event(buffer: &mut Vec<u8>) -> Option<Value> {
    let length = u32::from_be_bytes(buffer.get(..4)?.try_into().unwrap()) as usize;
    if buffer.len() < 4 + length {
        return None;
    }
    let frame: Vec<u8> = buffer.drain(..4 + length).skip(4).collect();
    let event = String::from_utf8(frame[2..2 + usize::from(frame[1])].to_vec()).unwrap();
    let envelope =
        frame.windows(4).position(|window| window == piecework_serving::protobuf::MAGIC).unwrap();
    Some(json!({
        "type": event,
        "object": piecework_serving::protobuf::decode(&frame[envelope..]).unwrap(),
    }))
}

/// Encodes a length-delimited field whose length fits in one byte.
fn encode_field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, u8::try_from(content.len()).unwrap()], content].concat()
}

/// Wraps the `raw` DeleteOptions message in an envelope, as `kubectl drain` and client-go do.
fn encode_delete_options(raw: &[u8]) -> Vec<u8> {
    let type_meta = [encode_field(1, b"v1"), encode_field(2, b"DeleteOptions")].concat();
    [
        b"k8s\0".to_vec(),
        encode_field(1, &type_meta),
        encode_field(2, raw),
        encode_field(3, b""),
        encode_field(4, b""),
    ]
    .concat()
}

#[tokio::test]
async fn stores_recorded_bodies_and_responds_in_protobuf() {
    let server = server().await;
    server
        .post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "x"}}))
        .await
        .expect(201);
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    let rows: Vec<(&str, Vec<u8>, &str)> = vec![
        (JOBS, recorded!("create-job"), "j"),
        (JOBS, recorded!("create-job-from-cronjob"), "k"),
        ("/apis/batch/v1/namespaces/default/cronjobs", recorded!("create-cronjob"), "cj"),
        ("/api/v1/namespaces", recorded!("create-namespace"), "n1"),
        (CONFIGMAPS, recorded!("create-configmap"), "c"),
        ("/api/v1/namespaces/default/secrets", recorded!("create-secret"), "s"),
        (rbac, recorded!("create-role"), "r"),
        ("/api/v1/namespaces/default/resourcequotas", recorded!("create-quota"), "q"),
        ("/api/v1/namespaces/default/serviceaccounts/x/token", recorded!("create-token"), "x"),
        ("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", recorded!("can-i"), ""),
    ];
    let headers = [("content-type", PROTOBUF), ("accept", ACCEPTS[0])];
    for (path, body, name) in rows {
        let reply = server.send("POST", path, &headers, body).await;
        assert_eq!(reply.headers["content-type"], PROTOBUF, "{path}");
        let created = reply.expect(201);
        assert_eq!(created["metadata"]["name"].as_str().unwrap_or(""), name, "{path}");
        let owners = &created["metadata"]["managedFields"];
        assert!(owners.is_null() || owners[0]["operation"] == "Update", "{path}: {created}");
    }
    let token = server
        .send(
            "POST",
            "/api/v1/namespaces/default/serviceaccounts/x/token",
            &headers,
            recorded!("create-token"),
        )
        .await
        .expect(201);
    assert_eq!(token["spec"]["expirationSeconds"], 600);
    // Errors are encoded as protobuf too.
    let duplicate = server.send("POST", JOBS, &headers, recorded!("create-job")).await;
    assert_eq!(
        (duplicate.code, duplicate.headers["content-type"].to_str().unwrap()),
        (409, PROTOBUF)
    );
    assert_eq!(duplicate.json()["reason"], "AlreadyExists");
}

#[tokio::test]
async fn serves_protobuf_when_preferred() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    for accept in ACCEPTS {
        let object = server.get(&format!("{CONFIGMAPS}/a")).await.json();
        let list = server.get(CONFIGMAPS).await.json();
        let reply = server.get_as(&format!("{CONFIGMAPS}/a"), accept).await;
        assert_eq!(
            (reply.headers["content-type"].to_str().unwrap(), reply.json()),
            (PROTOBUF, object.clone()),
            "{accept}"
        );
        let decoded = server.get_as(CONFIGMAPS, accept).await.expect(200);
        assert_eq!(
            (&decoded["kind"], &decoded["items"]),
            (&json!("ConfigMapList"), &list["items"]),
            "{accept}"
        );
        let missing = server.get_as(&format!("{CONFIGMAPS}/none"), accept).await;
        assert_eq!(
            (missing.headers["content-type"].to_str().unwrap(), &missing.json()["reason"]),
            (PROTOBUF, &json!("NotFound"))
        );
        let mut events =
            server.watch_as(&format!("{CONFIGMAPS}?watch=1&resourceVersion=0"), accept).await;
        assert!(events.framed);
        assert_eq!(
            events.next().await.unwrap(),
            json!({"type": "ADDED", "object": object}),
            "{accept}"
        );
        let changed = server
            .merge(&format!("{CONFIGMAPS}/a"), &json!({"data": {"a": accept}}))
            .await
            .expect(200);
        assert_eq!(
            events.next().await.unwrap(),
            json!({"type": "MODIFIED", "object": changed}),
            "{accept}"
        );
        server.merge(&format!("{CONFIGMAPS}/a"), &json!({"data": {"a": "1"}})).await.expect(200);
        assert_eq!(
            server.get_as("/apis/batch/v1", accept).await.headers["content-type"],
            "application/json",
            "discovery is always JSON"
        );
    }
}

#[tokio::test]
async fn serves_partial_metadata() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
    let reply = server.get_as(&format!("{CONFIGMAPS}/a"), METADATA).await;
    assert_eq!(reply.headers["content-type"], PROTOBUF);
    assert!(
        reply.text.contains("PartialObjectMetadata") && !reply.text.contains("ConfigMap"),
        "{}",
        reply.text
    );
    let list = server.get_as(CONFIGMAPS, &METADATA.replace("Metadata;", "MetadataList;")).await;
    assert!(
        list.headers["content-type"] == PROTOBUF && list.text.contains("PartialObjectMetadataList"),
        "{}",
        list.text
    );
    assert!(server.watch_as(&format!("{CONFIGMAPS}?watch=1"), METADATA).await.framed);
}

#[tokio::test]
async fn honors_delete_options() {
    let server = server().await;
    let headers = [("content-type", PROTOBUF), ("accept", ACCEPTS[0])];
    server.post(PODS, &pod("p")).await.expect(201);
    let path = format!("{PODS}/p");
    // {2: preconditions {1: uid}}
    let conflict = server
        .send(
            "DELETE",
            &path,
            &headers,
            encode_delete_options(&encode_field(2, &encode_field(1, b"other"))),
        )
        .await
        .expect(409);
    assert!(
        conflict["message"].as_str().unwrap().contains("the UID in the precondition (other)"),
        "{conflict}"
    );
    // {5: dryRun}
    server
        .send("DELETE", &path, &headers, encode_delete_options(&encode_field(5, b"All")))
        .await
        .expect(200);
    server.get(&path).await.expect(200);
    // {4: propagationPolicy}
    let invalid = server
        .send("DELETE", &path, &headers, encode_delete_options(&encode_field(4, b"Sideways")))
        .await
        .expect(422);
    assert_eq!(invalid["details"]["causes"][0]["field"], "propagationPolicy");
    // {1: gracePeriodSeconds} = 0 deletes immediately.
    server.send("DELETE", &path, &headers, encode_delete_options(&[1 << 3, 0])).await.expect(200);
    server.get(&path).await.expect(404);
}
