//! Indexes that match Jobs with the Pods they may adopt.
//!
//! There can be thousands of Pods without a controller, because client libraries orphan them when
//! deleting a Job. A Job and any such Pod that it selects always share an index value.

use std::sync::Arc;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_client::informer::Cache;
use piecework_reconcile::ownership::{self, TRACKING_FINALIZER};

use crate::informers::Informers;

/// Index of Jobs by `compute_job_scope`, and of Pods by `compute_pod_scopes`.
pub const BY_SCOPE: &str = "adoption scope";
/// Index of Pods that have the tracking finalizer but no controller, by namespace.
pub const UNCONTROLLED_TRACKED: &str = "uncontrolled and tracked";

/// Registers the adoption indexes.
pub fn add_indexes(informers: &mut Informers) {
    informers.jobs.informer.add_index(BY_SCOPE, |job: &Job| vec![compute_job_scope(job)]);
    informers.pods.informer.add_index(BY_SCOPE, compute_pod_scopes);
    informers.pods.informer.add_index(UNCONTROLLED_TRACKED, |pod: &Pod| {
        let tracked = ownership::controller(&pod.metadata).is_none()
            && ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER);
        pod.metadata.namespace.iter().filter(|_| tracked).cloned().collect()
    });
}

/// Returns the Job's index value: one label of its selector, or else its namespace.
pub fn compute_job_scope(job: &Job) -> String {
    let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
    let match_labels =
        job.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    // Any label is correct, but the longest value, such as a generated UID, is likely the most
    // selective.
    let label = match_labels.into_iter().flatten().max_by_key(|(_, value)| value.len());
    label.map_or_else(|| namespace.to_owned(), |label| format_label_scope(namespace, label))
}

/// Returns the Jobs whose selectors may match a Pod without a controller.
pub fn find_candidate_jobs(jobs: &Cache<Job>, pod: &Pod) -> Vec<Arc<Job>> {
    compute_pod_scopes(pod).iter().flat_map(|scope| jobs.by_index(BY_SCOPE, scope)).collect()
}

/// Returns the Pod's index values, or none if it has a controller.
fn compute_pod_scopes(pod: &Pod) -> Vec<String> {
    if ownership::controller(&pod.metadata).is_some() {
        return Vec::new();
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    pod.metadata
        .labels
        .iter()
        .flatten()
        .map(|label| format_label_scope(namespace, label))
        .chain([namespace.to_owned()])
        .collect()
}

fn format_label_scope(namespace: &str, (key, value): (&String, &String)) -> String {
    [namespace, "/", key, "=", value].concat()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::strategy::CONTROLLER_UID_LABELS;
    use piecework_codec::from_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn job_and_adoptable_pod_share_scope() {
        let labels_for = |uid: &str| json!({CONTROLLER_UID_LABELS[1]: uid, "app": "a"});
        // (Job selector, Pod namespace, Pod labels, expected match)
        let rows = [
            (labels_for("1"), "n", labels_for("1"), true),
            (json!({"app": "a"}), "n", labels_for("1"), true),
            (json!(null), "n", json!(null), true),
            (labels_for("1"), "n", labels_for("2"), false),
            (labels_for("1"), "n", json!({"app": "a"}), false),
            (json!({"app": "a", "run": "r1"}), "n", json!({"app": "a", "run": "r2"}), false),
            (labels_for("1"), "other", labels_for("1"), false),
        ];
        for (selector, namespace, labels, expected) in rows {
            let job = json!({
                "metadata": {"namespace": "n"},
                "spec": {"selector": {"matchLabels": selector}, "template": {}},
            });
            let pod = json!({"metadata": {"namespace": namespace, "labels": labels}});
            assert_eq!(
                compute_pod_scopes(&from_value(pod).unwrap())
                    .contains(&compute_job_scope(&from_value(job).unwrap())),
                expected,
                "{selector} {labels}"
            );
        }
    }
}
