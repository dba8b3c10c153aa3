//! Compares what single-field variants cannot reach: combinations of fields, the order of decoding
//! errors, and the shape of lists.

use http::{Method, Request, header};
use kube::Client;
use piecework_fixture::{Server, kubernetes::Kubernetes};
use serde_json::{Value, json};

use super::{build_client, creates::send};

const TEMPLATES: &str = "/api/v1/namespaces/responses/podtemplates";

/// Sends the same requests to `upstream` and to a new piecework server.
pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let expected = collect(&build_client(&upstream.kubeconfig()).await).await;
    let actual = collect(&build_client(&server.kubeconfig()).await).await;
    for (actual, expected) in actual.iter().zip(&expected) {
        assert_eq!(actual, expected);
    }
}

async fn collect(client: &Client) -> Vec<Value> {
    let namespace = json!({"metadata": {"name": "responses"}});
    assert_eq!(send(client, Method::POST, "/api/v1/namespaces", &namespace).await.code, 201);
    let mut results = Vec::new();

    let context = |value: Option<bool>| json!({"windowsOptions": {"hostProcess": value}});
    for (pod, container, host_network) in [
        (Some(true), None, true),
        (Some(true), None, false),
        (Some(true), Some(false), true),
        (None, Some(true), true),
    ] {
        let spec = json!({
            "hostNetwork": host_network,
            "securityContext": context(pod),
            "initContainers": [{"name": "a", "image": "a"}],
            "containers": [{"name": "b", "image": "b", "securityContext": context(container)}],
        });
        let template = json!({"metadata": {"generateName": "t"}, "template": {"spec": spec}});
        let response = send(client, Method::POST, TEMPLATES, &template).await;
        results.push(json!([response.code, response.body["details"]["causes"]]));
    }

    let list = send(client, Method::GET, TEMPLATES, &Value::Null).await.body;
    results.push(json!(Vec::from_iter(list["items"][0].as_object().unwrap().keys())));

    let body = br#"{"z":1,"metadata":{"name":"a","y":1,"name":"b","c":1,"c":2},"b":1}"#;
    let request = Request::post(format!("{TEMPLATES}?fieldValidation=Strict"))
        .header(header::CONTENT_TYPE, "application/json");
    let response = client.send(request.body(body.to_vec().into()).unwrap()).await.unwrap();
    let status = response.into_body().collect_bytes().await.unwrap();
    results.push(serde_json::from_slice(&status).unwrap());
    results
}
