//! Builds the Pods to create, with their completion index and per-index failure counts
//! (spec/jobs.md 4.9.1, 4.9.2, 4.13).

use std::collections::BTreeMap;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};

use super::{
    indexed,
    per_index::{self, IndexFailures},
    scaling::Creations,
    template,
};

/// Builds the `missing` Pods.
///
/// `waiting` maps indexes to the failed Pods whose counts carry over, and is `None` without
/// `backoffLimitPerIndex`.
pub fn build_pods(
    job: &Job,
    missing: &Creations,
    waiting: Option<&BTreeMap<i32, &Pod>>,
) -> Vec<Pod> {
    let build_indexed = |index: &i32| {
        let mut pod = indexed::build_pod(job, *index)?;
        if let (Some(waiting), Some(spec)) = (waiting, &job.spec) {
            let failures =
                waiting.get(index).map(|failed| IndexFailures::for_replacement(spec, failed));
            per_index::annotate(&mut pod, failures.unwrap_or_default());
        }
        Some(pod)
    };
    match missing {
        Creations::Identical(count) => {
            template::build_pod(job).map(|pod| vec![pod; *count]).unwrap_or_default()
        }
        Creations::Indexes(indexes) => indexes.iter().filter_map(build_indexed).collect(),
    }
}
