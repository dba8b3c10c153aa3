//! Sends thousands of valid and invalid dry-run updates of the objects in `stored.json` to both
//! servers.
//!
//! Responses are compared as in `creates`, with exceptions in `update_differences.txt`. No
//! controllers run, since they would modify the objects.

use futures::{StreamExt, stream};
use http::Method;
use kube::Client;
use piecework_fixture::{Server, kubernetes::Kubernetes};
use serde_json::{Value, json};

use super::{
    build_client,
    creates::{
        ApiResponse, CONCURRENT_REQUESTS, assert_known_differences, describe_differences,
        generate_variants, send,
    },
    variants::Variant,
};

/// Sends every update to `upstream` and to a new piecework server, and compares the responses.
pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server =
        Server::start_in(&directory.path().join("data"), &["--no-agent", "--no-controllers"]);
    let clients =
        [build_client(&upstream.kubeconfig()).await, build_client(&server.kubeconfig()).await];
    // Upstream relies on a controller to create this ServiceAccount.
    let account = json!({"metadata": {"name": "default"}});
    assert_eq!(
        send(&clients[0], Method::POST, "/api/v1/namespaces/default/serviceaccounts", &account)
            .await
            .code,
        201
    );
    let objects: Value = serde_json::from_str(include_str!("objects.json")).unwrap();
    let rows: Vec<Value> = serde_json::from_str(include_str!("stored.json")).unwrap();
    let mut lines = Vec::new();
    let mut requests = 0;
    for row in &rows {
        let name = row["name"].as_str().unwrap();
        let kind = row["kind"].as_str().unwrap();
        let kind_spec = &objects["kinds"][kind];
        let stored = &[
            StoredObject::create(&clients[0], kind_spec, row).await,
            StoredObject::create(&clients[1], kind_spec, row).await,
        ];
        let mut object = stored[0].object.clone();
        object["metadata"]
            .as_object_mut()
            .unwrap()
            .retain(|field, _| !["uid", "creationTimestamp"].contains(&field.as_str()));
        let mut variants =
            generate_variants(&clients[0], &objects, kind, &object, &row["skipped"]).await;
        variants.retain(|variant| variant.path != ".metadata.resourceVersion");
        requests += variants.len();
        let compared = stream::iter(variants).map(async |variant| {
            let (upstream, ours) =
                tokio::join!(stored[0].update(&variant), stored[1].update(&variant));
            describe_differences(name, &variant, &upstream, &ours)
        });
        lines.extend(compared.buffered(CONCURRENT_REQUESTS).concat().await);
    }
    assert_known_differences(requests, lines, include_str!("update_differences.txt"));
}

/// An object on one of the servers.
struct StoredObject<'a> {
    client: &'a Client,
    path: String,
    object: Value,
}

impl<'a> StoredObject<'a> {
    /// Creates the row's object, or the default object of its kind if the row has none.
    async fn create(client: &'a Client, kind_spec: &Value, row: &Value) -> Self {
        let write = async |method, path: &str, object: &Value| {
            let response = send(client, method, path, object).await;
            assert!(response.code < 300, "{path}: {}", response.body);
            response.body
        };
        let collection = format!(
            "/{}/{}",
            kind_spec["group"].as_str().unwrap(),
            kind_spec["collection"].as_str().unwrap()
        );
        let path = format!("{collection}/{}", row["name"].as_str().unwrap());
        let mut object = row.get("object").unwrap_or(&kind_spec["object"]).clone();
        object["metadata"] = json!({"name": row["name"]});
        object = write(Method::POST, &collection, &object).await;
        if let Some(status) = row.get("status") {
            object["status"] = status.clone();
            object = write(Method::PUT, &format!("{path}/status"), &object).await;
        }
        StoredObject { client, path, object }
    }

    async fn update(&self, variant: &Variant) -> ApiResponse {
        let mut object = variant.object.clone();
        if object["metadata"].is_object() {
            object["metadata"]["resourceVersion"] =
                self.object["metadata"]["resourceVersion"].clone();
        }
        let subresource = if variant.path.starts_with(".status") { "/status" } else { "" };
        send(self.client, Method::PUT, &format!("{}{subresource}?dryRun=All", self.path), &object)
            .await
    }
}
