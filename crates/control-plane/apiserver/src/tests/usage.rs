//! Tests of `metrics.k8s.io` against a fake node agent.

use super::*;

/// Registers the node `n1`, whose agent responds to every request with `report`.
async fn start_agent(server: &TestServer, report: Value) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let status = json!({
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": listener.local_addr().unwrap().port()}},
    });
    let node = json!({"metadata": {"name": "n1"}, "status": status});
    server.post("/api/v1/nodes", &node).await.expect(201);
    let tls =
        tokio_rustls::TlsAcceptor::from(Arc::new(server.pki.build_server_config(&[]).unwrap()));
    let service = hyper::service::service_fn(move |_: Request<hyper::body::Incoming>| {
        std::future::ready(http::Response::builder().body(Body::from(report.to_string())))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = tls.accept(stream).await else { continue };
            let io = hyper_util::rt::TokioIo::new(stream);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(io, service.clone()),
            );
        }
    });
}

#[tokio::test]
async fn serves_only_the_pods_of_the_reporting_node_in_every_format() {
    let server = server().await;
    let usage = json!({"cpuNanocores": 5, "memoryBytes": 2048});
    let mut pods = Vec::new();
    for (name, node) in [("own", "n1"), ("replaced", "n1"), ("foreign", "n2")] {
        let mut pod = pod(name);
        pod["spec"]["nodeName"] = node.into();
        let created = server.post(PODS, &pod).await.expect(201);
        let uid =
            if name == "replaced" { json!("old") } else { created["metadata"]["uid"].clone() };
        let containers = json!({"a": usage, "b": usage});
        pods.push(
            json!({"namespace": "default", "name": name, "uid": uid, "containers": containers}),
        );
    }
    let report = json!({
        "timestamp": "2026-01-01T00:00:00Z", "windowMilliseconds": 1500, "node": usage, "pods": pods,
    });
    start_agent(&server, report).await;

    for version in ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"] {
        let path = format!("/apis/{version}/namespaces/default/pods");
        let own = server.get(&format!("{path}/own")).await.expect(200);
        assert_eq!(own["apiVersion"], version);
        assert_eq!(
            own["containers"][1],
            json!({"name": "b", "usage": {"cpu": "5n", "memory": "2Ki"}})
        );
        let list = server.get_as(&path, "application/vnd.kubernetes.protobuf, */*").await;
        assert_eq!(list.headers["content-type"], "application/json");
        assert_eq!(list.expect(200)["items"], json!([own]));
        let table = server.get_as(&path, "application/json;as=Table;g=meta.k8s.io;v=v1").await;
        assert_eq!(table.expect(200)["rows"][0]["cells"], json!(["own", "10n", "4Ki", "1.5s"]));
        server.get(&format!("{path}/foreign")).await.expect(404);
        server.get(&format!("{path}?watch=1")).await.expect(405);
        server.delete(&path, None).await.expect(405);
        let nodes = server.get(&format!("/apis/{version}/nodes?labelSelector=a")).await;
        assert_eq!(nodes.expect(200)["items"], json!([]));
    }
}
