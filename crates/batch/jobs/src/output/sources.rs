//! Locates a Job's output among the server's Pods and in its history.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_batch_api::{
    history::JobRecord,
    items::{ItemIndexes, has_item_records},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query},
};
use serde_json::json;

use crate::{
    access::{job_spec, pod_spec},
    fields::{format_selector, uses_batches},
    history::{AttemptFilter, HistoryClient},
};

/// The places that can hold a Job's output.
pub struct JobSources {
    pub namespace: String,
    pub name: String,
    /// The Job, or its last recorded state.
    pub job: Job,
    /// Whether the Job still exists.
    pub is_named_job: bool,
    /// `None` if the server has no record that the user may read.
    pub archive: Option<(HistoryClient, JobRecord)>,
}

/// Returns the record of a Job. The Pods of a manifest stay readable without it.
pub(crate) async fn find_record(
    history: &HistoryClient,
    job: &Job,
) -> Result<Option<JobRecord>, Failure> {
    let namespace = job.namespace().unwrap_or_default();
    match history.get(&namespace, &job.uid().unwrap_or_default()).await {
        Err(failure @ Failure::Connection(_)) => Err(failure),
        Err(failure) if has_item_records(job) => {
            let name = job.name_any();
            let hint = failure.is_not_found().then(|| format!("; try `piecework rerun {name}`"));
            let hint = hint.unwrap_or_default();
            Err(Failure::Incomplete(format!(
                "cannot read the records of job/{name}: {failure}{hint}"
            )))
        }
        record => Ok(record.ok()),
    }
}

impl JobSources {
    /// Returns whether finished items are read only from their records.
    pub fn has_records(&self) -> bool {
        self.archive.is_some() && has_item_records(&self.job)
    }

    /// Checks that the Job has the index and container that `filter` names.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Usage`] if it does not.
    pub fn validate(&self, filter: &AttemptFilter) -> Result<(), Failure> {
        let reject = |problem| Err(Failure::Usage(format!("job/{} {problem}", self.name)));
        let pod = pod_spec(&self.job);
        let containers = pod.init_containers.iter().flatten().chain(&pod.containers);
        let names = Vec::from_iter(containers.map(|container| container.name.clone()));
        if let Some(name) = filter.container.as_ref().filter(|name| !names.contains(name)) {
            return reject(format!("has no container {name:?}: use one of {}", names.join(", ")));
        }
        if uses_batches(&self.job)
            && self.archive.is_none()
            && (filter.index.is_some() || filter.failed)
        {
            let problem = "runs batches, whose items only the history tells apart: use --all";
            return reject(problem.to_owned());
        }
        let Some(index) = filter.index else { return Ok(()) };
        if job_spec(&self.job).completion_mode.as_deref() != Some("Indexed") {
            return reject("is not an Indexed Job: use --all instead of --index".to_owned());
        }
        match ItemIndexes::from_job(&self.job) {
            Some(indexes) if !indexes.contains(index) => {
                reject(format!("has no index {index}: its indexes are {indexes}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the path of a list that holds only the Job.
    pub fn build_watch_path(&self) -> String {
        let selector = format!("metadata.name={}", self.name);
        append_query(&namespace_path::<Job>(&self.namespace), &[("fieldSelector", &selector)])
    }

    /// Returns the path of the list of the Job's Pods.
    pub fn build_pods_path(&self) -> String {
        let selector = format_selector(&json!(job_spec(&self.job).selector)).unwrap_or_default();
        let path = namespace_path::<Pod>(&self.namespace);
        append_query(&path, &[("labelSelector", &selector)])
    }

    /// Returns `true` if the Job has at least one Pod.
    pub async fn has_pods(&self, client: &ApiClient) -> Result<bool, Failure> {
        let page = client.get(&append_query(&self.build_pods_path(), &[("limit", "1")])).await?;
        Ok(page["items"][0].is_object())
    }
}
