//! Accumulates Pods, Events and Jobs into a [`QueueView`].

use std::sync::Arc;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Event, Namespace, Node, Pod},
};
use piecework_api::pod::{has_terminated, node};

use super::{Backlog, ClusterObjects, QueueView, Update};

/// Builds a [`QueueView`]. Of the objects that it is given, it keeps only the Pods on nodes.
#[derive(Default)]
pub struct QueueBuilder {
    max_jobs: usize,
    placed: Vec<Pod>,
    backlog: Backlog,
}

impl QueueBuilder {
    /// Creates a builder whose view lists at most `max_jobs` waiting Jobs, and as many running.
    pub fn new(max_jobs: usize) -> Self {
        Self { max_jobs, ..Self::default() }
    }

    /// Adds a Pod. Finished ones are ignored.
    pub fn add_pod(&mut self, pod: &Pod) {
        self.placed.extend((node(pod).is_some() && !has_terminated(pod)).then(|| pod.clone()));
        self.backlog.update_pod(pod, Update::Add);
    }

    /// Adds an Event. Only those with the reason `FailedCreate` matter.
    pub fn add_event(&mut self, event: &Event) {
        self.backlog.update_event(event, Update::Add);
    }

    /// Adds a Job. Finished ones are ignored.
    pub fn add_job(&mut self, job: &Job) {
        self.backlog.update_job(job, Update::Add);
    }

    /// Returns the view. `nodes` and `namespaces` are empty if they are unknown.
    pub fn finish(self, nodes: &[Arc<Node>], namespaces: &[Arc<Namespace>]) -> QueueView {
        let cluster = ClusterObjects { placed: &self.placed, nodes, namespaces };
        self.backlog.summarize(&cluster, None, self.max_jobs)
    }
}
