//! Finds a Job among the server's objects and in its history.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::{history::JobRecord, items::ItemIndexes};
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query},
};
use serde_json::Value;

use crate::{
    batch::decode,
    fields::{container_names, format_selector, uses_batches},
    history::{AttemptFilter, HistoryClient},
};

/// The places that can hold a Job's output.
pub struct JobSources {
    pub namespace: String,
    pub name: String,
    /// The Job, or its last recorded state.
    pub job: Value,
    /// Whether the argument is the name of a Job that still exists.
    pub is_named_job: bool,
    /// `None` if the server has no record that the user may read.
    pub archive: Option<(HistoryClient, JobRecord)>,
}

impl JobSources {
    /// Looks up a name or UID. An existing Job takes precedence over records of the same name.
    ///
    /// # Errors
    ///
    /// Fails if there is neither a Job nor a record.
    pub async fn find(
        client: &ApiClient,
        namespace: &str,
        reference: &str,
    ) -> Result<Self, Failure> {
        let path = format!("{}/{}", build_jobs_path(namespace), escape(reference));
        let job = client.get(&path).await;
        let is_named_job = job.is_ok();
        let (job, archive) = match (job, HistoryClient::discover(client).await?) {
            (Ok(job), Some(history)) => {
                // The Pods stay readable while the history is unavailable.
                let uid = job["metadata"]["uid"].as_str().unwrap_or_default();
                let record = history.get(namespace, uid).await.ok();
                (job, record.map(|record| (history, record)))
            }
            (Err(failure), Some(history)) if matches!(failure.code(), 403 | 404) => {
                let mut record = match history.get(namespace, reference).await {
                    Err(denied) if denied.code() == 403 => return Err(failure),
                    record => record?,
                };
                (record.job.take().unwrap_or_default(), Some((history, record)))
            }
            (job, _) => (job?, None),
        };
        let name = job["metadata"]["name"].as_str().unwrap_or(reference).to_owned();
        Ok(JobSources { namespace: namespace.to_owned(), name, job, is_named_job, archive })
    }

    /// Checks that the Job has the index and container that `filter` names.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Rejected`] if it does not.
    pub fn validate(&self, filter: &AttemptFilter) -> Result<(), Failure> {
        let reject = |problem| Err(Failure::Rejected(format!("job/{} {problem}", self.name)));
        let names = ["initContainers", "containers"]
            .map(|list| container_names(&self.job["spec"]["template"], list))
            .concat();
        if let Some(name) = filter.container.as_ref().filter(|name| !names.contains(name)) {
            return reject(format!("has no container {name:?}: use one of {}", names.join(", ")));
        }
        if self.uses_batches()
            && self.archive.is_none()
            && (filter.index.is_some() || filter.failed)
        {
            let problem = "runs batches, whose items only the history tells apart: use --all";
            return reject(problem.to_owned());
        }
        let Some(index) = filter.index else { return Ok(()) };
        if self.job["spec"]["completionMode"] != "Indexed" {
            return reject("is not an Indexed Job: use --all instead of --index".to_owned());
        }
        let job = piecework_codec::from_value::<Job>(self.job.clone()).ok();
        match job.as_ref().and_then(ItemIndexes::from_job) {
            Some(indexes) if !indexes.contains(index) => {
                reject(format!("has no index {index}: its indexes are {indexes}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether each Pod runs a batch of items.
    pub fn uses_batches(&self) -> bool {
        decode(&self.job).is_ok_and(|job| uses_batches(&job))
    }

    /// Returns the path of a list that holds only the Job.
    pub fn build_watch_path(&self) -> String {
        let selector = format!("metadata.name={}", self.name);
        append_query(&build_jobs_path(&self.namespace), &[("fieldSelector", &selector)])
    }

    /// Returns the path of the list of the Job's Pods.
    pub fn build_pods_path(&self) -> String {
        let selector = format_selector(&self.job["spec"]["selector"]).unwrap_or_default();
        let path = format!("/api/v1/namespaces/{}/pods", escape(&self.namespace));
        append_query(&path, &[("labelSelector", &selector)])
    }

    /// Returns `true` if the Job owns `pod`. A manual selector can match the Pods of other Jobs.
    pub fn owns(&self, pod: &Value) -> bool {
        let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        owners.any(|owner| owner["uid"] == self.job["metadata"]["uid"])
    }

    /// Returns `true` if the Job has at least one Pod.
    ///
    /// # Errors
    ///
    /// Fails if the Pods cannot be listed.
    pub async fn has_pods(&self, client: &ApiClient) -> Result<bool, Failure> {
        let page = client.get(&append_query(&self.build_pods_path(), &[("limit", "1")])).await?;
        Ok(page["items"][0].is_object())
    }
}

fn build_jobs_path(namespace: &str) -> String {
    format!("/apis/batch/v1/namespaces/{}/jobs", escape(namespace))
}
