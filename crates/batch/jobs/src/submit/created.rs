//! A Job that has been created, and the paths at which to follow it.

use std::sync::Arc;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_batch_api::{
    attempts::is_command, extensions::SUBMITTED_AT_ANNOTATION, sweep::Continuation,
};
use piecework_client::{
    clock::{Clock, SystemClock},
    path::{namespace_path, object_path},
    untyped::{
        ApiClient, Failure, append_query, discovery::Resources, object::SelectedObject,
        watcher::list,
    },
};
use serde_json::{Value, json};

use crate::{
    history::HistoryClient,
    object::{
        access::job_spec_mut,
        fields::{format_selector, owns},
        requests::decode,
    },
    results::source::{JobSource, Patience},
    sweep::{SweepPart, SweepRows},
};

/// A Job created by this run.
#[derive(Clone)]
pub struct CreatedJob {
    pub object: SelectedObject,
    pub uid: String,
    /// The list path for the Job's Pods, with a label selector.
    pub pods_path: String,
    /// The Job as returned by the server.
    pub job: Job,
    /// The history of the server or bucket, if there is one.
    pub history: Option<HistoryClient>,
    /// Whether the server is not piecework.
    pub is_on_kubernetes: bool,
    /// A merge patch that restores the manifest's TTLs, if any was extended.
    pub original_ttl: Option<Value>,
    /// The results of earlier runs that a resumed run delivers too.
    pub earlier: Arc<[SweepPart]>,
}

impl CreatedJob {
    /// Wraps the response to a creation.
    ///
    /// # Errors
    ///
    /// Fails if the server does not serve Jobs.
    pub fn new(
        resources: &Resources,
        stored: Value,
        original_ttl: Option<Value>,
    ) -> Result<Self, Failure> {
        let [namespace, name, uid] = ["namespace", "name", "uid"]
            .map(|field| stored["metadata"][field].as_str().unwrap_or_default().to_owned());
        let selector = format_selector(&stored["spec"]["selector"])
            .unwrap_or_else(|| format!("batch.kubernetes.io/job-name={name}"));
        let pods = namespace_path::<Pod>(&namespace);
        let resource = resources.find_for_object(&stored)?.clone();
        let job = decode(&stored)?;
        Ok(Self {
            pods_path: append_query(&pods, &[("labelSelector", &selector)]),
            object: SelectedObject { resource, namespace, name },
            uid,
            job,
            original_ttl,
            history: None,
            is_on_kubernetes: false,
            earlier: Arc::default(),
        })
    }

    /// Opens the source of the Job's results, which waits through outages.
    ///
    /// # Errors
    ///
    /// Fails if the Job cannot be read.
    pub async fn open_source(&self, client: &ApiClient) -> Result<JobSource, Failure> {
        JobSource::open(client, self.history.as_ref(), &self.job, true, Patience::Endless).await
    }

    /// Like [`Self::open_source`], for [`Self::earlier`].
    ///
    /// # Errors
    ///
    /// Fails if one of those Jobs cannot be read.
    pub async fn open_earlier_rows(&self, client: &ApiClient) -> Result<SweepRows, Failure> {
        SweepRows::open(client, self.history.as_ref(), &self.earlier, Patience::Endless).await
    }

    /// Names the Job in messages: a command by its sweep, and a manifest as kubectl does.
    pub fn format_title(&self) -> String {
        match is_command(&self.job.metadata) {
            true => format!("job/{}", Continuation::from_job(&self.job).name),
            false => self.object.qualified_name(),
        }
    }

    /// Names one of the Job's Pods in messages.
    pub fn describe_pod(&self, name: &str) -> String {
        match is_command(&self.job.metadata) {
            true => format!("an item of {}", self.format_title()),
            false => format!("pod/{name}"),
        }
    }

    /// Returns the API path of one of the Job's Pods.
    pub fn pod_path(&self, pod: &Pod) -> String {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        object_path::<Pod>(&self.object.namespace, name)
    }

    /// Lists the Pods that the Job owns. An empty `field_selector` matches all.
    pub async fn list_pods(
        &self,
        client: &ApiClient,
        field_selector: &str,
    ) -> Result<Vec<Pod>, Failure> {
        let path = append_query(&self.pods_path, &[("fieldSelector", field_selector)]);
        let pods = list(client, &path).await?.0.into_iter().map(|pod| decode(&pod));
        pods.filter(|pod| pod.as_ref().map_or(true, |pod| owns(&self.job, pod))).collect()
    }
}

/// Gives the Pods of a Job that is about to be created their place in the scheduler's queue.
pub fn record_submission_time(job: &mut Job) {
    let metadata = job_spec_mut(job).template.metadata.get_or_insert_default();
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(SUBMITTED_AT_ANNOTATION.into(), SystemClock.now().to_string());
}

/// Deletes the Job with foreground propagation and a UID precondition.
///
/// # Errors
///
/// Fails if the Job is missing or was recreated, or if the request fails.
pub async fn delete(client: &ApiClient, created: &CreatedJob) -> Result<(), Failure> {
    let options = json!({
        "apiVersion": "v1",
        "kind": "DeleteOptions",
        "propagationPolicy": "Foreground",
        "preconditions": {"uid": created.uid},
    });
    client.delete(&created.object.path(), &options).await.map(drop)
}
