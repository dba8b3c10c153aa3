//! The simulated users' API client. Its requests get no injected faults and are not retried, but
//! they fail while the server is down.

use http::{Method, Request, header};
use serde_json::{Value, json};

use crate::workload::PodChange;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const PODS: &str = "/api/v1/namespaces/default/pods";
const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

pub struct Users {
    client: kube::Client,
}

impl Users {
    pub fn new(client: kube::Client) -> Self {
        Users { client }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<Value, kube::Error> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, content_type)
            .body(body);
        self.client.request(request.map_err(kube::Error::HttpError)?).await
    }

    pub async fn create_job(&self, manifest: &Value) -> Result<(), kube::Error> {
        self.send(Method::POST, JOBS, JSON, manifest).await.map(drop)
    }

    pub async fn create_cron_job(&self, manifest: &Value) -> Result<(), kube::Error> {
        self.send(Method::POST, CRON_JOBS, JSON, manifest).await.map(drop)
    }

    pub async fn suspend_cron_job(&self, name: &str) -> Result<(), kube::Error> {
        self.send(
            Method::PATCH,
            &format!("{CRON_JOBS}/{name}"),
            MERGE,
            &json!({"spec": {"suspend": true}}),
        )
        .await
        .map(drop)
    }

    pub async fn delete_job(&self, name: &str, policy: &str) -> Result<(), kube::Error> {
        let options =
            json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy});
        self.send(Method::DELETE, &format!("{JOBS}/{name}"), JSON, &options).await.map(drop)
    }

    pub async fn patch_job(&self, name: &str, spec: &Value) -> Result<(), kube::Error> {
        self.send(Method::PATCH, &format!("{JOBS}/{name}"), MERGE, &json!({ "spec": spec }))
            .await
            .map(drop)
    }

    /// Changes the Job's Pod that `choice` selects, if the Job has any.
    ///
    /// # Errors
    ///
    /// Fails if a request fails.
    pub async fn change_pod(
        &self,
        job: &str,
        choice: u64,
        change: PodChange,
    ) -> Result<(), kube::Error> {
        let pods = self.send(Method::GET, PODS, JSON, &Value::Null).await?;
        // Match the generated label or the manual selector's label.
        let belongs = |pod: &&Value| {
            ["job-name", "queue"].iter().any(|label| pod["metadata"]["labels"][label] == job)
        };
        let items = pods["items"].as_array().into_iter().flatten();
        let names: Vec<&str> =
            items.filter(belongs).filter_map(|pod| pod["metadata"]["name"].as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let pod = format!("{PODS}/{}", names[(choice % names.len() as u64) as usize]);
        match change {
            PodChange::Delete(grace) => self.delete_pod(&pod, grace).await,
            PodChange::Disrupt => {
                let condition = json!({
                    "type": "DisruptionTarget",
                    "status": "True",
                    "reason": "EvictionByEvictionAPI",
                    "message": "simulated",
                });
                let status = json!({"status": {"conditions": [condition]}});
                self.send(Method::PATCH, &format!("{pod}/status"), STRATEGIC, &status).await?;
                self.delete_pod(&pod, None).await
            }
            PodChange::RemoveOwner => {
                let none = json!({"metadata": {"ownerReferences": null}});
                self.send(Method::PATCH, &pod, MERGE, &none).await.map(drop)
            }
            PodChange::Relabel => {
                let names = [
                    "queue",
                    "controller-uid",
                    "batch.kubernetes.io/controller-uid",
                    "job-name",
                    "batch.kubernetes.io/job-name",
                ];
                let none: serde_json::Map<String, Value> =
                    names.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
                self.send(Method::PATCH, &pod, MERGE, &json!({"metadata": {"labels": none}}))
                    .await
                    .map(drop)
            }
        }
    }

    async fn delete_pod(&self, pod: &str, grace: Option<u64>) -> Result<(), kube::Error> {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
        if let Some(grace) = grace {
            options["gracePeriodSeconds"] = json!(grace);
        }
        self.send(Method::DELETE, pod, JSON, &options).await.map(drop)
    }
}
