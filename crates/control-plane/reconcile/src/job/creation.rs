//! Builds the Pods to create, with their completion index and per-index failure counts
//! (spec/jobs.md 4.9.1, 4.9.2, 4.13).

use std::collections::BTreeMap;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};

use super::{
    indexed,
    per_index::{self, IndexFailures},
    pod_summary::PodSummary,
    scaling::Creations,
    template,
};

/// Builds the `missing` Pods.
///
/// `waiting` maps indexes to the failed Pods whose counts carry over, and is `None` without
/// `backoffLimitPerIndex`. `owned` is all of the Job's Pods.
pub fn build_pods(
    job: &Job,
    missing: &Creations,
    waiting: Option<&BTreeMap<i32, &Pod>>,
    owned: &[PodSummary<'_>],
) -> Vec<Pod> {
    let spec = job.spec.as_ref().filter(|_| waiting.is_some());
    let previous_failures = match (missing, spec) {
        (Creations::Indexes(indexes), Some(spec)) => {
            per_index::recover_failure_counts(spec, indexes, owned)
        }
        _ => BTreeMap::new(),
    };
    let build_indexed = |index: &i32| {
        let mut pod = indexed::build_pod(job, *index)?;
        if let (Some(waiting), Some(spec)) = (waiting, spec) {
            let failures =
                waiting.get(index).map(|failed| IndexFailures::for_replacement(spec, failed));
            per_index::annotate(
                &mut pod,
                failures.or_else(|| previous_failures.get(index).copied()).unwrap_or_default(),
            );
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
