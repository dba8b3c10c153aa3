//! Every resource and subresource in discovery, with every verb, in every encoding.
//!
//! Protobuf responses are decoded with prost, so that a mistake shared by our encoder and decoder
//! cannot cancel out. A new kind needs an entry in `sample_fields` if it has required fields.

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::kinds;
use prost::Message;

use super::{protobuf::PROTOBUF, *};

const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const MERGE_PATCH: &str = "application/merge-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
/// Selects the sample objects, and none of those that the server creates.
const SELECTOR: &str = "labelSelector=sample";

#[tokio::test]
async fn every_discovered_resource_serves_every_verb_in_every_encoding() {
    for encoding in [JSON, YAML, PROTOBUF] {
        let server = server().await;
        let resources = discover(&server).await;
        assert_eq!(
            resources.len(),
            kinds::served_kinds().count() + kinds::create_only_kinds().len()
        );
        for resource in &resources {
            let client = ResourceClient { server: &server, resource, encoding };
            match (resource.supports("create"), resource.supports("list")) {
                (true, true) => client.check_stored_kind().await,
                (true, false) => client.check_create_only_kind().await,
                (false, _) => client.check_empty_kind().await,
            }
        }
    }
}

struct Resource {
    api_version: String,
    kind: String,
    collection: String,
    verbs: Vec<String>,
    /// The discovery entries of the subresources.
    subresources: Vec<Value>,
}

impl Resource {
    fn supports(&self, verb: &str) -> bool {
        self.verbs.iter().any(|supported| supported == verb)
    }

    /// Returns the URL of a path that is relative to the collection, such as `/one/status`.
    fn locate(&self, path: &str) -> String {
        let Some(path) = path.strip_prefix('/') else {
            return format!("{}{path}", self.collection);
        };
        let (name, rest) = path.split_at(path.find(['/', '?']).unwrap_or(path.len()));
        format!("{}/{}{rest}", self.collection, qualify(&self.kind, name))
    }
}

/// Returns the full name of a sample. Some kinds are named after an API group.
fn qualify(kind: &str, name: &str) -> String {
    match kind {
        "APIService" | "CustomResourceDefinition" => format!("{name}.example.com"),
        _ => name.to_owned(),
    }
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

async fn discover(server: &TestServer) -> Vec<Resource> {
    let groups = server.get("/apis").await.expect(200);
    // Metrics are not objects in the store. The `usage` tests cover them.
    let versions = elements(&groups["groups"])
        .filter(|group| group["name"] != piecework_api::metrics::GROUP)
        .flat_map(|group| elements(&group["versions"]));
    let mut resources = Vec::new();
    for prefix in versions
        .map(|version| format!("/apis/{}", string(&version["groupVersion"])))
        .chain(["/api/v1".to_owned()])
    {
        let list = server.get(&prefix).await.expect(200);
        for entry in
            elements(&list["resources"]).filter(|entry| !string(&entry["name"]).contains('/'))
        {
            let plural = string(&entry["name"]);
            let namespace = if entry["namespaced"] == true { "/namespaces/default" } else { "" };
            let subresources = elements(&list["resources"])
                .filter(|other| string(&other["name"]).starts_with(&format!("{plural}/")));
            resources.push(Resource {
                api_version: string(&list["groupVersion"]),
                kind: string(&entry["kind"]),
                collection: format!("{prefix}{namespace}/{plural}"),
                verbs: elements(&entry["verbs"]).map(string).collect(),
                subresources: subresources.cloned().collect(),
            });
        }
    }
    resources
}

/// Sends requests for one resource, with bodies and responses in one encoding.
struct ResourceClient<'a> {
    server: &'a TestServer,
    resource: &'a Resource,
    encoding: &'static str,
}

impl ResourceClient<'_> {
    async fn check_stored_kind(&self) {
        let Resource { api_version, kind, .. } = self.resource;
        let rules = kinds::by_kind(api_version, kind).unwrap();
        self.check_absent_object().await;
        self.send(
            "PUT",
            "/absent?dryRun=All",
            Some(&self.sample("absent")),
            if rules.create_on_update { 201 } else { 404 },
        )
        .await;

        self.assert_object(&self.send("POST", "", Some(&self.sample("one")), 201).await, "one");
        self.send("POST", "", Some(&self.sample("one")), 409).await;
        self.check_collection(&[qualify(kind, "one").as_str()]).await;
        self.assert_object(&self.send("GET", "/one", None, 200).await, "one");
        self.assert_object(
            &self.send("PUT", "/one", Some(&self.fetch("one").await), 200).await,
            "one",
        );
        self.check_patches("/one", 200).await;
        self.assert_object(&self.apply("two", 201).await, "two");

        let deleted = self
            .send(
                "DELETE",
                "/one",
                Some(&json!({"apiVersion": "v1", "kind": "DeleteOptions"})),
                200,
            )
            .await;
        assert!(deleted.kind == "Status" || deleted.names == [qualify(kind, "one")], "{deleted:?}");
        for subresource in &self.resource.subresources {
            self.check_subresource(subresource).await;
        }
        let code = if self.resource.supports("deletecollection") { 200 } else { 405 };
        let deleted = self.send("DELETE", &format!("?{SELECTOR}"), None, code).await;
        assert!(code == 405 || deleted.names.contains(&qualify(kind, "two")), "{deleted:?}");
    }

    async fn check_empty_kind(&self) {
        assert!(self.resource.subresources.is_empty());
        self.check_collection(&[]).await;
        self.check_absent_object().await;
        self.send("PUT", "/absent", Some(&self.sample("absent")), 404).await;
        self.send("POST", "", Some(&self.sample("one")), 405).await;
        self.apply("one", 405).await;
        assert_eq!(
            self.send("DELETE", "", None, 200).await.kind,
            format!("{}List", self.resource.kind)
        );
    }

    async fn check_create_only_kind(&self) {
        if self.resource.kind == "Binding" {
            self.server.post(PODS, &pod("unbound")).await.expect(201);
            assert_eq!(
                self.send("POST", "", Some(&self.sample("unbound")), 201).await.kind,
                "Status"
            );
            // The Binding's labels were copied to the Pod, which would now match `SELECTOR`.
            self.server
                .delete(&format!("{PODS}/unbound?gracePeriodSeconds=0"), None)
                .await
                .expect(200);
        } else {
            let mut review = self.sample("");
            review["metadata"] = json!({});
            self.assert_object(&self.send("POST", "", Some(&review), 201).await, "");
        }
        for method in ["GET", "PUT", "PATCH", "DELETE"] {
            self.send(method, "", None, 405).await;
        }
    }

    async fn check_absent_object(&self) {
        self.send("GET", "/absent", None, 404).await;
        self.send("DELETE", "/absent", None, 404).await;
        self.check_patches("/absent", 404).await;
    }

    async fn check_patches(&self, path: &str, code: u16) {
        let merge = r#"{"metadata": {"annotations": {"a": "b"}}}"#;
        let add = r#"[{"op": "add", "path": "/metadata/annotations", "value": {"c": "d"}}]"#;
        for (patch_type, patch) in [
            (MERGE_PATCH, merge),
            ("application/json-patch+json", add),
            ("application/strategic-merge-patch+json", merge),
        ] {
            let patched =
                self.send_raw("PATCH", path, self.encoding, (patch_type, patch.into()), code).await;
            assert!(code != 200 || patched.kind == self.resource.kind, "{patched:?}");
        }
    }

    async fn check_subresource(&self, entry: &Value) {
        let full_name = string(&entry["name"]);
        let (_, name) = full_name.split_once('/').unwrap();
        // Each subresource gets an object of its own, named after it.
        self.send("POST", "", Some(&self.sample(name)), 201).await;
        if name == "scale" {
            return self.check_scale().await;
        }
        // Without the trailing slash, `proxy` redirects.
        let slash = if name == "proxy" { "/" } else { "" };
        let present = format!("/{name}/{name}");
        let absent = format!("/absent/{name}{slash}");
        for verb in elements(&entry["verbs"]).map(string) {
            let method = match verb.as_str() {
                "create" => "POST".to_owned(),
                "update" => "PUT".to_owned(),
                other => other.to_uppercase(),
            };
            let absent_body = match method.as_str() {
                // These stream from a node agent, so only their errors have an encoding.
                _ if ["attach", "exec", "log", "portforward", "proxy"].contains(&name) => None,
                "GET" => {
                    self.assert_object(&self.send("GET", &present, None, 200).await, name);
                    None
                }
                "PUT" => {
                    self.assert_object(
                        &self.send("PUT", &present, Some(&self.fetch(name).await), 200).await,
                        name,
                    );
                    Some(self.sample("absent"))
                }
                "POST" => {
                    let api_version = entry["group"].as_str().map_or("v1".to_owned(), |group| {
                        format!("{group}/{}", string(&entry["version"]))
                    });
                    self.send(
                        "POST",
                        &present,
                        Some(&sample(&api_version, &string(&entry["kind"]), name)),
                        201,
                    )
                    .await;
                    Some(sample(&api_version, &string(&entry["kind"]), "absent"))
                }
                "PATCH" => {
                    self.check_patches(&present, 200).await;
                    self.check_patches(&absent, 404).await;
                    continue;
                }
                _ => panic!("{verb} of {full_name} is not covered"),
            };
            self.send(&method, &absent, absent_body.as_ref(), 404).await;
        }
    }

    async fn check_scale(&self) {
        let resource = Resource {
            api_version: "autoscaling/v1".into(),
            kind: "Scale".into(),
            collection: self.resource.collection.clone(),
            verbs: Vec::new(),
            subresources: Vec::new(),
        };
        let client = ResourceClient { resource: &resource, ..*self };
        client.assert_object(&client.send("GET", "/scale/scale", None, 200).await, "scale");
        client.send("GET", "/absent/scale", None, 404).await;
        for (name, code) in [("scale", 200), ("absent", 404)] {
            let path = format!("/{name}/scale");
            client.send("PUT", &path, Some(&client.sample(name)), code).await;
            client.check_patches(&path, code).await;
        }
        assert_eq!(self.fetch("scale").await["spec"]["replicas"], 2);
    }

    /// Lists and watches the collection as objects, as metadata and as a Table.
    async fn check_collection(&self, names: &[&str]) {
        let Resource { api_version, kind, .. } = self.resource;
        self.check_list(self.encoding, (api_version, &format!("{kind}List")), names).await;
        self.check_watch(self.encoding, kind, names).await;
        for version in ["v1", "v1beta1"] {
            let accept =
                |kind: &str| format!("{};as={kind};g=meta.k8s.io;v={version}", self.encoding);
            for (list, item) in
                [("PartialObjectMetadataList", "PartialObjectMetadata"), ("Table", "Table")]
            {
                if (self.encoding, list) == (PROTOBUF, "Table") {
                    self.server.get_as(&self.resource.collection, &accept(list)).await.expect(406);
                    continue;
                }
                self.check_list(&accept(list), (&format!("meta.k8s.io/{version}"), list), names)
                    .await;
                self.check_watch(&accept(item), item, names).await;
            }
        }
    }

    async fn check_list(&self, accept: &str, expected_type: (&str, &str), names: &[&str]) {
        let list =
            self.send_raw("GET", &format!("?{SELECTOR}"), accept, (JSON, Vec::new()), 200).await;
        assert_eq!((list.api_version.as_str(), list.kind.as_str()), expected_type);
        assert!(
            list.names == names && list.resource_version.parse::<u64>().is_ok(),
            "{accept}: {list:?}"
        );
    }

    async fn check_watch(&self, accept: &str, kind: &str, names: &[&str]) {
        let query = format!(
            "?{SELECTOR}&watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
        );
        if self.encoding == YAML {
            self.send_raw("GET", &query, accept, (JSON, Vec::new()), 406).await;
            return;
        }
        let mut events =
            self.server.watch_as(&format!("{}{query}", self.resource.collection), accept).await;
        assert_eq!(events.framed, self.encoding == PROTOBUF);
        for name in names {
            let (event, object) = next_event(&mut events).await;
            assert!(
                event == "ADDED" && object.kind == kind && object.names == [*name],
                "{accept}: {event} {object:?}"
            );
        }
        let (event, object) = next_event(&mut events).await;
        assert!(
            event == "BOOKMARK" && object.kind == kind && object.ends_initial_events,
            "{accept}: {event} {object:?}"
        );
        assert!(object.resource_version.parse::<u64>().is_ok(), "{accept}: {object:?}");
    }

    fn sample(&self, name: &str) -> Value {
        sample(&self.resource.api_version, &self.resource.kind, name)
    }

    #[track_caller]
    fn assert_object(&self, object: &ResponseSummary, name: &str) {
        assert_eq!(
            (&object.api_version, &object.kind),
            (&self.resource.api_version, &self.resource.kind)
        );
        assert_eq!(object.names, [qualify(&object.kind, name)], "{object:?}");
    }

    async fn fetch(&self, name: &str) -> Value {
        self.server.get(&self.resource.locate(&format!("/{name}"))).await.expect(200)
    }

    async fn apply(&self, name: &str, code: u16) -> ResponseSummary {
        let body = (APPLY_PATCH, self.sample(name).to_string().into_bytes());
        self.send_raw("PATCH", &format!("/{name}?fieldManager=test"), self.encoding, body, code)
            .await
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        object: Option<&Value>,
        code: u16,
    ) -> ResponseSummary {
        let body = object.map(|object| match self.encoding {
            PROTOBUF => piecework_serving::protobuf::encode(object)
                .unwrap_or_else(|| panic!("no protobuf message for {object}")),
            YAML => serde_saphyr::to_string(object).unwrap().into_bytes(),
            _ => object.to_string().into_bytes(),
        });
        self.send_raw(method, path, self.encoding, (self.encoding, body.unwrap_or_default()), code)
            .await
    }

    /// Checks the response's code and encoding. `path` is relative to the collection.
    async fn send_raw(
        &self,
        method: &str,
        path: &str,
        accept: &str,
        (content_type, body): (&str, Vec<u8>),
        code: u16,
    ) -> ResponseSummary {
        let path = self.resource.locate(path);
        let reply = self
            .server
            .send(method, &path, &[("accept", accept), ("content-type", content_type)], body)
            .await;
        let context = format!("{method} {path} ({content_type}) as {accept}: {}", reply.text);
        assert_eq!(
            (reply.code, reply.headers["content-type"].to_str().unwrap()),
            (code, self.encoding),
            "{context}"
        );
        let summary = match self.encoding {
            PROTOBUF => ResponseSummary::from_protobuf(&reply.bytes),
            YAML => ResponseSummary::from_json(&serde_saphyr::from_str(&reply.text).unwrap()),
            _ => ResponseSummary::from_json(&reply.json()),
        };
        assert!(code < 400 || summary.kind == "Status", "{context}");
        summary
    }
}

fn sample(api_version: &str, kind: &str, name: &str) -> Value {
    let mut object = sample_fields(api_version, kind, name);
    object["apiVersion"] = json!(api_version);
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": qualify(kind, name), "labels": {"sample": "true"}});
    object
}

fn sample_fields(api_version: &str, kind: &str, name: &str) -> Value {
    let attributes = json!({"verb": "get", "resource": "pods", "namespace": "default"});
    let reference = json!({"kind": "Pod", "namespace": "default", "name": "p"});
    match kind {
        "APIService" => json!({
            "spec": {
                "group": "example.com",
                "version": name,
                "groupPriorityMinimum": 1,
                "versionPriority": 1,
            },
        }),
        "CustomResourceDefinition" => definitions::build_definition(name, name),
        "Binding" => json!({"target": {"name": "node"}}),
        "CertificateSigningRequest" => {
            let request = STANDARD
                .encode(include_str!("../../../api/src/certificates/request_from_openssl.pem"));
            json!({
                "spec": {
                    "request": request,
                    "signerName": "example.com/signer",
                    "usages": ["client auth"],
                },
            })
        }
        "ClusterRoleBinding" | "RoleBinding" => {
            json!({"roleRef": {"kind": "ClusterRole", "name": "view"}})
        }
        "ControllerRevision" => json!({"revision": 1, "data": {"spec": {}}}),
        "Deployment" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            json!({"spec": workloads::build_spec(kind)})
        }
        "Scale" => json!({"spec": {"replicas": 2}}),
        "CronJob" => {
            json!({"spec": {"schedule": "@daily", "jobTemplate": {"spec": job("")["spec"]}}})
        }
        "HorizontalPodAutoscaler" => json!({
            "spec": {"maxReplicas": 2, "scaleTargetRef": {"kind": "Deployment", "name": "d"}},
        }),
        "Ingress" => json!({"spec": {"rules": [{"host": "example.com"}]}}),
        "IngressClass" => json!({"spec": {"controller": "example.com/c"}}),
        "RuntimeClass" => json!({"handler": "runc"}),
        "EndpointSlice" => json!({"addressType": "IPv4"}),
        "Event" if api_version == "v1" => json!({"involvedObject": reference}),
        "Event" => json!({
            "regarding": reference,
            "eventTime": "2026-01-01T00:00:00.000000Z",
            "type": "Normal",
            "reason": "Tested",
            "action": "Test",
            "reportingController": "test",
            "reportingInstance": "test",
        }),
        "Job" => job(""),
        "LocalSubjectAccessReview" | "SubjectAccessReview" => {
            json!({"spec": {"user": "alice", "resourceAttributes": attributes}})
        }
        "PersistentVolume" => {
            json!({
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "capacity": {"storage": "1"},
                    "hostPath": {"path": "/a"},
                },
            })
        }
        "PersistentVolumeClaim" => {
            json!({
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "resources": {"requests": {"storage": "1"}},
                },
            })
        }
        "Pod" => pod(""),
        "PodTemplate" => json!({"template": {"spec": pod("")["spec"]}}),
        "SelfSubjectAccessReview" => json!({"spec": {"resourceAttributes": attributes}}),
        "SelfSubjectRulesReview" => json!({"spec": {"namespace": "default"}}),
        "Service" => json!({"spec": {"ports": [{"port": 80}]}}),
        "StorageClass" => json!({"provisioner": "kubernetes.io/no-provisioner"}),
        "TokenReview" => json!({"spec": {"token": "unknown"}}),
        _ => json!({}),
    }
}

async fn next_event(events: &mut WatchStream) -> (String, ResponseSummary) {
    if !events.framed {
        let event = events.next().await.unwrap();
        return (string(&event["type"]), ResponseSummary::from_json(&event["object"]));
    }
    loop {
        if let Some((length, rest)) = events.buffer.split_first_chunk::<4>()
            && let Some(frame) = rest.get(..u32::from_be_bytes(*length) as usize)
        {
            let event = WatchEvent::decode(frame).unwrap();
            let consumed = 4 + frame.len();
            events.buffer.drain(..consumed);
            return (event.event_type, ResponseSummary::from_protobuf(&event.object.unwrap().raw));
        }
        events.buffer.extend_from_slice(&events.body.next().await.unwrap().unwrap());
    }
}

/// The parts of a response that all kinds share.
#[derive(Debug, Default)]
struct ResponseSummary {
    api_version: String,
    kind: String,
    resource_version: String,
    /// The name of the object, or the names of the items or rows.
    names: Vec<String>,
    ends_initial_events: bool,
}

impl ResponseSummary {
    const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

    fn from_json(object: &Value) -> Self {
        let name = |object: &Value| string(&object["metadata"]["name"]);
        let kind = string(&object["kind"]);
        let names = match kind.as_str() {
            "Table" => elements(&object["rows"]).map(|row| name(&row["object"])).collect(),
            list if list.ends_with("List") => {
                object["items"].as_array().unwrap().iter().map(name).collect()
            }
            _ => vec![name(object)],
        };
        ResponseSummary {
            api_version: string(&object["apiVersion"]),
            kind,
            resource_version: string(&object["metadata"]["resourceVersion"]),
            names,
            ends_initial_events: object["metadata"]["annotations"][Self::INITIAL_EVENTS_END]
                == "true",
        }
    }

    fn from_protobuf(bytes: &[u8]) -> Self {
        let envelope =
            Envelope::decode(bytes.strip_prefix(b"k8s\0").expect("a protobuf envelope")).unwrap();
        let (TypeMeta { api_version, kind }, raw) =
            (envelope.type_meta.unwrap(), envelope.raw.as_slice());
        let summary = ResponseSummary { api_version, kind, ..ResponseSummary::default() };
        if summary.kind == "Status" {
            return summary;
        }
        if !summary.kind.ends_with("List") {
            let ObjectMeta { name, resource_version, annotations } =
                Object::decode(raw).unwrap().metadata.unwrap();
            let ends_initial_events = annotations.contains_key(Self::INITIAL_EVENTS_END);
            return ResponseSummary {
                names: vec![name],
                resource_version,
                ends_initial_events,
                ..summary
            };
        }
        let list = match summary.api_version.as_str() {
            "meta.k8s.io/v1beta1" => {
                BetaMetadataList::decode(raw).map(|list| (list.metadata, list.items))
            }
            _ => List::decode(raw).map(|list| (list.metadata, list.items)),
        };
        let (metadata, items) = list.unwrap();
        let names = items.into_iter().map(|item| item.metadata.unwrap().name).collect();
        ResponseSummary { names, resource_version: metadata.unwrap().resource_version, ..summary }
    }
}

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(bytes = "vec", tag = "2")]
    raw: Vec<u8>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<ObjectMeta>,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "6")]
    resource_version: String,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: std::collections::BTreeMap<String, String>,
}

#[derive(Message)]
struct List {
    #[prost(message, optional, tag = "1")]
    metadata: Option<ListMeta>,
    #[prost(message, repeated, tag = "2")]
    items: Vec<Object>,
}

#[derive(Message)]
struct BetaMetadataList {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Object>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<ListMeta>,
}

#[derive(Message)]
struct ListMeta {
    #[prost(string, tag = "2")]
    resource_version: String,
}

#[derive(Message)]
struct WatchEvent {
    #[prost(string, tag = "1")]
    event_type: String,
    #[prost(message, optional, tag = "2")]
    object: Option<RawExtension>,
}

#[derive(Message)]
struct RawExtension {
    #[prost(bytes = "vec", tag = "1")]
    raw: Vec<u8>,
}
