//! The Pods to create, dressed for their index and with the failures of their index (spec/jobs.md 4.9.1, 4.9.2, 4.13).
//!
//! In: the Job, which Pods are missing, the failed Pods they replace. Out: Pods without names. Never: decides how many.

use super::{
    indexed,
    per_index::{self, Failures},
    pod_summary::Member,
    scaling::Creations,
    template,
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use std::collections::BTreeMap;

/// `waiting`: the failed Pods whose counts are handed over, by index; None without `backoffLimitPerIndex`. `mine`: all Pods of the Job.
pub fn pods(job: &Job, missing: &Creations, waiting: Option<&BTreeMap<i32, &Pod>>, mine: &[Member<'_>]) -> Vec<Pod> {
    let spec = job.spec.as_ref().filter(|_| waiting.is_some());
    let before = match (missing, spec) {
        (Creations::Indexes(indexes), Some(spec)) => per_index::before(spec, indexes, mine),
        _ => BTreeMap::new(),
    };
    let dressed = |index: &i32| {
        let mut pod = indexed::pod(job, *index)?;
        if let (Some(waiting), Some(spec)) = (waiting, spec) {
            let failures = waiting.get(index).map(|failed| Failures::after(spec, failed));
            per_index::annotate(&mut pod, failures.or_else(|| before.get(index).copied()).unwrap_or_default());
        }
        Some(pod)
    };
    match missing {
        Creations::Alike(count) => template::pod(job).map(|pod| vec![pod; *count]).unwrap_or_default(),
        Creations::Indexes(indexes) => indexes.iter().filter_map(dressed).collect(),
    }
}
