//! The resources that each namespace and Job holds.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use crate::{
    requests::{Amounts, Demand},
    unit::{job_key, namespace},
};

/// Usage by namespace, without empty entries.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Usage(BTreeMap<String, NamespaceUsage>);

/// The requests and Pod slots of one namespace.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct NamespaceUsage {
    pub total: Amounts,
    pub jobs: BTreeMap<String, Amounts>,
}

impl Usage {
    pub fn get(&self, namespace: &str) -> Option<&NamespaceUsage> {
        self.0.get(namespace)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &NamespaceUsage)> {
        self.0.iter()
    }

    pub fn add(&mut self, pod: &Pod, demand: &Demand) {
        self.update(pod, |amounts| demand.add_to(amounts));
    }

    pub fn subtract(&mut self, pod: &Pod, demand: &Demand) {
        self.update(pod, |amounts| demand.subtract_from(amounts));
    }

    fn update(&mut self, pod: &Pod, change: impl Fn(&mut Amounts)) {
        let usage = self.0.entry(namespace(pod).to_owned()).or_default();
        change(&mut usage.total);
        let job = usage.jobs.entry(job_key(pod).to_owned()).or_default();
        change(job);
        if job.is_empty() {
            usage.jobs.remove(job_key(pod));
        }
        if usage.jobs.is_empty() {
            self.0.remove(namespace(pod));
        }
    }
}
