//! Stored objects are changed in thousands of ways, allowed and not, as dry runs on both servers.
//!
//! In: `stored.json`; `update_differences.txt`, where they are known to differ. Out: as of `answers`. Never: a controller, which would
//! change the objects itself.

use futures::{StreamExt, stream};
use http::Method;
use kube::Client;
use serde_json::{Value, json};

use crate::{
    client,
    creates::{Answer, REQUESTS_AT_ONCE, judge, lines_of, send, variants},
    fixture::Server,
    kubernetes::Kubernetes,
    variants::Variant,
};

pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent", "--no-controllers"]);
    let clients = [client(&upstream.kubeconfig()).await, client(&server.kubeconfig()).await];
    // There a controller makes it.
    let account = json!({"metadata": {"name": "default"}});
    assert_eq!(send(&clients[0], Method::POST, "/api/v1/namespaces/default/serviceaccounts", &account).await.code, 201);
    let objects: Value = serde_json::from_str(include_str!("objects.json")).unwrap();
    let rows: Vec<Value> = serde_json::from_str(include_str!("stored.json")).unwrap();
    let (mut lines, mut requests) = (Vec::new(), 0);
    for row in &rows {
        let (name, kind) = (row["name"].as_str().unwrap(), row["kind"].as_str().unwrap());
        let of_kind = &objects["kinds"][kind];
        let stored = &[Stored::make(&clients[0], of_kind, row).await, Stored::make(&clients[1], of_kind, row).await];
        let mut object = stored[0].object.clone();
        object["metadata"].as_object_mut().unwrap().retain(|field, _| !["uid", "creationTimestamp"].contains(&field.as_str()));
        let mut variants = variants(&clients[0], &objects, kind, &object, &row["skipped"]).await;
        variants.retain(|variant| variant.path != ".metadata.resourceVersion");
        requests += variants.len();
        let compared = stream::iter(variants).map(async |variant| {
            let (upstream, ours) = tokio::join!(stored[0].change(&variant), stored[1].change(&variant));
            lines_of(name, &variant, &upstream, &ours)
        });
        lines.extend(compared.buffered(REQUESTS_AT_ONCE).concat().await);
    }
    judge(requests, lines, include_str!("update_differences.txt"));
}

/// An object on one of the servers.
struct Stored<'a> {
    client: &'a Client,
    path: String,
    object: Value,
}

impl<'a> Stored<'a> {
    /// Without an object of its own a row has that of its kind.
    async fn make(client: &'a Client, of_kind: &Value, row: &Value) -> Self {
        let write = async |method, path: &str, object: &Value| {
            let answer = send(client, method, path, object).await;
            assert!(answer.code < 300, "{path}: {}", answer.body);
            answer.body
        };
        let collection = format!("/{}/{}", of_kind["group"].as_str().unwrap(), of_kind["collection"].as_str().unwrap());
        let path = format!("{collection}/{}", row["name"].as_str().unwrap());
        let mut object = row.get("object").unwrap_or(&of_kind["object"]).clone();
        object["metadata"] = json!({"name": row["name"]});
        object = write(Method::POST, &collection, &object).await;
        if let Some(status) = row.get("status") {
            object["status"] = status.clone();
            object = write(Method::PUT, &format!("{path}/status"), &object).await;
        }
        Stored { client, path, object }
    }

    async fn change(&self, variant: &Variant) -> Answer {
        let mut object = variant.object.clone();
        if object["metadata"].is_object() {
            object["metadata"]["resourceVersion"] = self.object["metadata"]["resourceVersion"].clone();
        }
        let part = if variant.path.starts_with(".status") { "/status" } else { "" };
        send(self.client, Method::PUT, &format!("{}{part}?dryRun=All", self.path), &object).await
    }
}
