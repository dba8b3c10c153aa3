//! The simulated users' API client. Its requests get no injected faults and are not retried, but
//! they fail while the server is down.

use http::{Method, Request, header};
use serde_json::{Value, json};

use crate::workload::{PodChange, ServiceAction};

/// The API prefix and plural name of a namespaced resource.
type Collection = (&'static str, &'static str);

const JOBS: Collection = ("/apis/batch/v1", "jobs");
const CRON_JOBS: Collection = ("/apis/batch/v1", "cronjobs");
const CONFIG_MAPS: Collection = ("/api/v1", "configmaps");
const PODS: Collection = ("/api/v1", "pods");
const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";

/// Sends the workload's user actions to one namespace, initially `default`.
pub struct Users {
    client: kube::Client,
    namespace: String,
}

impl Users {
    /// Wraps a client, which should have no injected faults.
    pub fn new(client: kube::Client) -> Self {
        Users { client, namespace: "default".into() }
    }

    /// Returns a client for another namespace.
    pub fn in_namespace(&self, namespace: &str) -> Self {
        Users { client: self.client.clone(), namespace: namespace.into() }
    }

    fn format_path(&self, (prefix, plural): Collection) -> String {
        format!("{prefix}/namespaces/{}/{plural}", self.namespace)
    }

    pub(crate) async fn send(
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

    /// Creates a Namespace with the given share weight.
    pub async fn create_namespace(&self, name: &str, weight: f64) -> Result<(), kube::Error> {
        let annotations = json!({"piecework.dev/share-weight": weight.to_string()});
        let manifest = json!({"metadata": {"name": name, "annotations": annotations}});
        self.send(Method::POST, "/api/v1/namespaces", JSON, &manifest).await.map(drop)
    }

    /// Creates a Pod.
    #[cfg(test)]
    pub async fn create_pod(&self, manifest: &Value) -> Result<(), kube::Error> {
        self.send(Method::POST, &self.format_path(PODS), JSON, manifest).await.map(drop)
    }

    /// Creates a Job, and returns it as stored.
    pub async fn create_job(&self, manifest: &Value) -> Result<Value, kube::Error> {
        self.send(Method::POST, &self.format_path(JOBS), JSON, manifest).await
    }

    /// Creates a CronJob.
    pub async fn create_cron_job(&self, manifest: &Value) -> Result<(), kube::Error> {
        self.send(Method::POST, &self.format_path(CRON_JOBS), JSON, manifest).await.map(drop)
    }

    /// Creates a ConfigMap.
    pub async fn create_config_map(&self, manifest: &Value) -> Result<(), kube::Error> {
        self.send(Method::POST, &self.format_path(CONFIG_MAPS), JSON, manifest).await.map(drop)
    }

    /// Creates or changes a long-running workload.
    pub async fn change_service(&self, action: &ServiceAction) -> Result<(), kube::Error> {
        match action {
            ServiceAction::Create { collection, manifest } => {
                self.send(Method::POST, collection, JSON, manifest).await.map(drop)
            }
            ServiceAction::Patch { path, spec } => {
                self.send(Method::PATCH, path, MERGE_PATCH, &json!({"spec": spec})).await.map(drop)
            }
            ServiceAction::Pod { name, choice, change } => {
                self.change_pod(name, *choice, *change).await
            }
        }
    }

    /// Cancels a Job.
    pub async fn cancel_job(&self, name: &str) -> Result<(), kube::Error> {
        let patch = json!({"metadata": {"annotations": {"piecework.dev/cancel": "true"}}});
        self.send(Method::PATCH, &format!("{}/{name}", self.format_path(JOBS)), MERGE_PATCH, &patch)
            .await
            .map(drop)
    }

    /// Sets `spec.suspend` on a CronJob.
    pub async fn suspend_cron_job(&self, name: &str) -> Result<(), kube::Error> {
        self.send(
            Method::PATCH,
            &format!("{}/{name}", self.format_path(CRON_JOBS)),
            MERGE_PATCH,
            &json!({"spec": {"suspend": true}}),
        )
        .await
        .map(drop)
    }

    /// Deletes a Node.
    #[cfg(test)]
    pub async fn delete_node(&self, name: &str) -> Result<(), kube::Error> {
        self.send(Method::DELETE, &format!("/api/v1/nodes/{name}"), JSON, &Value::Null)
            .await
            .map(drop)
    }

    /// Deletes a Job with the given propagation policy.
    pub async fn delete_job(&self, name: &str, policy: &str) -> Result<(), kube::Error> {
        let options =
            json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy});
        self.send(Method::DELETE, &format!("{}/{name}", self.format_path(JOBS)), JSON, &options)
            .await
            .map(drop)
    }

    /// Applies a merge patch to a Job's spec.
    pub async fn patch_job(&self, name: &str, spec: &Value) -> Result<(), kube::Error> {
        self.send(
            Method::PATCH,
            &format!("{}/{name}", self.format_path(JOBS)),
            MERGE_PATCH,
            &json!({ "spec": spec }),
        )
        .await
        .map(drop)
    }

    /// Changes the Job's Pod that `choice` selects, if the Job has any.
    pub async fn change_pod(
        &self,
        job: &str,
        choice: u64,
        change: PodChange,
    ) -> Result<(), kube::Error> {
        let pods = self.send(Method::GET, &self.format_path(PODS), JSON, &Value::Null).await?;
        // Match the generated label or the label of a manual selector.
        let belongs_to_job = |pod: &&Value| {
            ["job-name", "queue", "app"].iter().any(|label| pod["metadata"]["labels"][label] == job)
        };
        let items = pods["items"].as_array().into_iter().flatten();
        let names: Vec<&str> = items
            .filter(belongs_to_job)
            .filter_map(|pod| pod["metadata"]["name"].as_str())
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        let pod =
            format!("{}/{}", self.format_path(PODS), names[(choice % names.len() as u64) as usize]);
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
                self.send(Method::PATCH, &format!("{pod}/status"), STRATEGIC_MERGE_PATCH, &status)
                    .await?;
                self.delete_pod(&pod, None).await
            }
            PodChange::RemoveOwner => {
                let removal = json!({"metadata": {"ownerReferences": null}});
                self.send(Method::PATCH, &pod, MERGE_PATCH, &removal).await.map(drop)
            }
            PodChange::Relabel => {
                let names = [
                    "app",
                    "queue",
                    "controller-uid",
                    "batch.kubernetes.io/controller-uid",
                    "job-name",
                    "batch.kubernetes.io/job-name",
                ];
                let removal: serde_json::Map<String, Value> =
                    names.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
                self.send(
                    Method::PATCH,
                    &pod,
                    MERGE_PATCH,
                    &json!({"metadata": {"labels": removal}}),
                )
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
