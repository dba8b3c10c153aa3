//! Tests of admission webhooks, against a TLS server on loopback.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;
use tokio::{net::TcpListener, sync::watch};
use tokio_rustls::TlsAcceptor;

use super::*;

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const SERVICES: &str = "/api/v1/namespaces/default/services";

/// Returns the response to a request, or null to hang.
type Handler = fn(&Value) -> Value;

struct TestWebhook {
    port: u16,
    ca_bundle: String,
    requests: watch::Sender<Vec<Value>>,
}

async fn respond(
    request: Request<Incoming>,
    handler: Handler,
    requests: watch::Sender<Vec<Value>>,
) -> Result<http::Response<Body>, !> {
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let mut review = piecework_json::from_slice(&body).unwrap();
    let request = review["request"].take();
    requests.send_modify(|requests| requests.push(request.clone()));
    review["response"] = handler(&request);
    if review["response"].is_null() {
        std::future::pending::<()>().await;
    }
    review["response"]["uid"] = request["uid"].clone();
    Ok(http::Response::new(Body::from(review.to_string())))
}

impl TestWebhook {
    /// Serves with a certificate that is its own CA.
    async fn start(handler: Handler) -> Self {
        let names = vec!["127.0.0.1".to_owned(), "hook.default.svc".to_owned()];
        let mut params = rcgen::CertificateParams::new(names).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let provider = piecework_tls::create_provider();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                key.serialize_der().try_into().unwrap(),
            );
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = watch::Sender::new(Vec::new());
        let recorder = requests.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(socket) = acceptor.accept(socket).await else { continue };
                let recorder = recorder.clone();
                let service =
                    service_fn(move |request| respond(request, handler, recorder.clone()));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        TestWebhook { port, ca_bundle: STANDARD.encode(certificate.pem()), requests }
    }

    /// Registers for all requests, unless `fields` say otherwise.
    async fn register(&self, server: &TestServer, path: &str, name: &str, fields: Value) {
        let url = format!("https://127.0.0.1:{}/", self.port);
        let mut webhook = json!({
            "name": format!("{name}.example.com"),
            "clientConfig": {"url": url, "caBundle": self.ca_bundle},
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            "rules": build_rules("*"),
        });
        webhook.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        server
            .post(path, &json!({"metadata": {"name": name}, "webhooks": [webhook]}))
            .await
            .expect(201);
    }

    fn take_requests(&self) -> Vec<Value> {
        self.requests.send_replace(Vec::new())
    }
}

fn build_rules(group: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": ["*/*"]}])
}

async fn install(server: &TestServer, path: &str, handler: Handler) -> TestWebhook {
    let webhook = TestWebhook::start(handler).await;
    webhook.register(server, path, "hook", json!({})).await;
    webhook
}

fn allow(_: &Value) -> Value {
    json!({"allowed": true})
}

fn add(path: &str, value: Value) -> Value {
    let patch = json!([{"op": "add", "path": path, "value": value}]).to_string();
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch)})
}

#[tokio::test]
async fn only_validating_webhooks_see_generated_fields() {
    let server = server().await;
    let mutating = install(&server, MUTATING, |_| add("/spec/suspend", json!(true))).await;
    let validating = install(&server, VALIDATING, allow).await;
    let mut job = job("");
    job["metadata"] = json!({"generateName": "a-"});
    let stored = server.post(&format!("{JOBS}?dryRun=All"), &job).await.expect(201);
    assert_eq!(stored["spec"]["suspend"], true);
    let before = mutating.take_requests().remove(0);
    let after = validating.take_requests().remove(0);
    assert_eq!(before["dryRun"], true);
    for pointer in ["/metadata/name", "/metadata/uid", "/spec/selector"] {
        assert_eq!(before["object"].pointer(pointer), None);
        assert_eq!(after["object"].pointer(pointer), stored.pointer(pointer));
    }
}

#[tokio::test]
async fn a_later_change_reinvokes_webhooks_and_plugins() {
    let server = server().await;
    let first = TestWebhook::start(allow).await;
    first.register(&server, MUTATING, "a", json!({"reinvocationPolicy": "IfNeeded"})).await;
    install(&server, MUTATING, |_| add("/spec/containers/-", json!({"name": "s", "image": "i"})))
        .await;
    server.post(PODS, &pod("p")).await.expect(201);
    let requests = first.take_requests();
    assert_eq!(requests.len(), 2);
    let sidecar = &requests[1]["object"]["spec"]["containers"][1];
    assert!(sidecar["imagePullPolicy"].is_string() && sidecar["volumeMounts"].is_array());
}

#[tokio::test]
async fn patches_cannot_evade_checks() {
    let server = server().await;
    let account = json!({"metadata": {"annotations": {ACCOUNT_ANNOTATION: "alice:1001"}}});
    server.merge("/api/v1/namespaces/default", &account).await.expect(200);
    install(&server, MUTATING, |request| match request["name"].as_str().unwrap() {
        "root" => add("/spec/hostUsers", json!(true)),
        "moved" => add("/metadata/namespace", json!("kube-system")),
        "mistyped" => add("/spec", json!(1)),
        _ if request["operation"] == "UPDATE" => add("/metadata/name", json!("other")),
        _ => add("/metadata/annotations", json!({})),
    })
    .await;
    for (name, code) in [("root", 403), ("moved", 400), ("mistyped", 500)] {
        server.post(PODS, &pod(name)).await.expect(code);
    }
    let stored = server.post(PODS, &pod("p")).await.expect(201);
    assert_eq!(stored["metadata"]["annotations"][ACCOUNT_ANNOTATION], "alice:1001");
    server.merge(&format!("{PODS}/p"), &json!({})).await.expect(422);
}

#[tokio::test]
async fn the_writer_does_not_own_what_a_webhook_adds() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("c", json!({}))).await.expect(201);
    install(&server, MUTATING, |_| add("/data/added", json!("1"))).await;
    let patch = json!({"data": {"sent": "1"}});
    let stored = server.merge(&format!("{CONFIGMAPS}/c"), &patch).await.expect(200);
    let owned = stored["metadata"]["managedFields"].to_string();
    assert_eq!(stored["data"]["added"], "1");
    assert!(owned.contains("f:sent") && !owned.contains("f:added"), "{owned}");
}

#[tokio::test]
async fn every_operation_can_be_denied_except_on_configurations() {
    let server = server().await;
    server.post(PODS, &pod("p")).await.expect(201);
    let webhook = install(
        &server,
        VALIDATING,
        |_| json!({"allowed": false, "status": {"code": 404, "message": "no"}, "warnings": ["w"]}),
    )
    .await;
    let binding = json!({"target": {"name": "n"}});
    for (method, path, body, operation, kind) in [
        ("POST", "", pod("q"), "CREATE", "Pod"),
        ("PUT", "/p/status", pod("p"), "UPDATE", "Pod"),
        ("DELETE", "/p", json!({}), "DELETE", "Pod"),
        ("DELETE", "", json!({}), "DELETE", "Pod"),
        ("POST", "/p/binding", binding, "CREATE", "Binding"),
        ("POST", "/p/eviction", json!({}), "CREATE", "Eviction"),
        ("POST", "/p/exec?command=ls", json!({}), "CONNECT", "PodExecOptions"),
        ("POST", "/p/proxy/a", json!({}), "CONNECT", "PodProxyOptions"),
    ] {
        let headers = [("content-type", "application/json")];
        let reply = server.send(method, &format!("{PODS}{path}"), &headers, body.to_string()).await;
        let message = "admission webhook \"hook.example.com\" denied the request: no";
        assert_eq!(reply.expect(404)["message"], message);
        assert_eq!(reply.warnings(), ["299 - \"w\""]);
        let request = webhook.take_requests().remove(0);
        assert!(request["operation"] == operation && request["kind"]["kind"] == kind, "{request}");
    }
    server.delete(&format!("{VALIDATING}/hook"), None).await.expect(200);
    server.post(PODS, &pod("q")).await.expect(201);
}

#[tokio::test]
async fn selectors_conditions_and_policies_decide_the_outcome() {
    let server = server().await;
    let hanging = TestWebhook::start(|_| Value::Null).await;
    let other = TestWebhook::start(allow).await;
    let spec = json!({"type": "ExternalName", "externalName": "localhost"});
    server.post(SERVICES, &json!({"metadata": {"name": "hook"}, "spec": spec})).await.expect(201);
    let service = json!({"namespace": "default", "name": "hook", "port": other.port});
    let selector = json!({"matchLabels": {"a": "b"}});
    for (fields, code) in [
        (json!({"timeoutSeconds": 1}), 500),
        (json!({"timeoutSeconds": 1, "failurePolicy": "Ignore"}), 201),
        (json!({"namespaceSelector": selector}), 201),
        (json!({"objectSelector": selector}), 201),
        (json!({"matchConditions": [{"name": "c", "expression": "!request.dryRun"}]}), 201),
        (json!({"matchConditions": [{"name": "c", "expression": "object.a == 1"}]}), 403),
        (json!({"clientConfig": {"service": service, "caBundle": other.ca_bundle}}), 201),
        (json!({"clientConfig": {"service": service, "caBundle": hanging.ca_bundle}}), 500),
    ] {
        hanging.register(&server, VALIDATING, "a", fields.clone()).await;
        let reply = server.post(&format!("{PODS}?dryRun=All"), &pod("p")).await;
        assert_eq!(reply.code, code, "{fields}: {}", reply.text);
        server.delete(&format!("{VALIDATING}/a"), None).await.expect(200);
    }
}

#[tokio::test]
async fn an_equivalent_version_is_converted_both_ways() {
    let server = server().await;
    let webhook = TestWebhook::start(|_| add("/note", json!("patched"))).await;
    webhook.register(&server, MUTATING, "a", json!({"rules": build_rules("events.k8s.io")})).await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    let stored = server.post("/api/v1/namespaces/default/events", &event).await.expect(201);
    assert_eq!(stored["message"], "patched");
}

#[tokio::test]
async fn a_hanging_call_does_not_block_allocations() {
    let server = server().await;
    let handler: Handler =
        |request| if request["name"] == "slow" { Value::Null } else { allow(request) };
    let webhook = install(&server, VALIDATING, handler).await;
    let [slow, fast] = ["slow", "fast"]
        .map(|name| json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}}));
    let create_other = async {
        webhook.requests.subscribe().changed().await.unwrap();
        server.post(SERVICES, &fast).await.expect(201)
    };
    let stored = tokio::select! {
        biased;
        stored = tokio::time::timeout(Duration::from_secs(30), create_other) => stored.unwrap(),
        reply = server.post(SERVICES, &slow) => panic!("{}", reply.text),
    };
    assert_eq!(webhook.take_requests()[1]["object"]["spec"], stored["spec"]);
}

#[tokio::test]
async fn a_service_without_endpoints_resolves_through_its_slices() {
    let server = server().await;
    let service = json!({"metadata": {"name": "hook"}, "spec": {"ports": [{"port": 443}]}});
    server.post(SERVICES, &service).await.expect(201);
    let webhook = TestWebhook::start(allow).await;
    let reference = json!({"namespace": "default", "name": "hook"});
    let client = json!({"service": reference, "caBundle": webhook.ca_bundle});
    let fields = json!({"clientConfig": client, "rules": build_rules("batch")});
    webhook.register(&server, VALIDATING, "a", fields).await;
    // A slice cannot hold a loopback address, so the call gets only as far as the missing Pod.
    for (service, is_ready, expected) in [
        ("other", true, "no endpoints available"),
        ("hook", false, "no endpoints available"),
        ("hook", true, "backend"),
    ] {
        let slice = json!({
            "metadata": {"generateName": "s-", "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4",
            "ports": [{"port": 8443}],
            "endpoints": [{
                "addresses": ["192.0.2.1"],
                "conditions": {"ready": is_ready},
                "targetRef": {"kind": "Pod", "name": "backend"},
            }],
        });
        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        server.post(slices, &slice).await.expect(201);
        let reply = server.post(JOBS, &job("j")).await;
        assert!(reply.text.contains(expected), "{}", reply.text);
    }
}
