//! Indexes by which Jobs and Pods without a controller find each other. Such Pods may be thousands: client libraries leave them behind
//! whenever they delete a Job.
//!
//! In: Jobs and Pods. Out: values of indexes. Never: different values for a Job and a Pod that its selector matches.

use std::sync::Arc;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_client::informer::Cache;
use piecework_reconcile::ownership::{self, TRACKING_FINALIZER};

use crate::informers::Informers;

/// Index of Jobs by `scope`, and of Pods by `scopes`.
pub const BY_SCOPE: &str = "adoption scope";
/// Index of Pods that have the tracking finalizer but no controller, by namespace.
pub const UNCONTROLLED_TRACKED: &str = "uncontrolled and tracked";

pub fn add_indexes(informers: &mut Informers) {
    informers.jobs.informer.add_index(BY_SCOPE, |job: &Job| vec![scope(job)]);
    informers.pods.informer.add_index(BY_SCOPE, scopes);
    informers.pods.informer.add_index(UNCONTROLLED_TRACKED, |pod: &Pod| {
        let tracked = ownership::controller(&pod.metadata).is_none() && ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER);
        pod.metadata.namespace.iter().filter(|_| tracked).cloned().collect()
    });
}

/// Where a Job looks for Pods to adopt: among those with one label of its selector, or else in its whole namespace.
pub fn scope(job: &Job) -> String {
    let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
    let wanted = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    // Any is right. The longest value is likely the one that tells Jobs apart, as the UID of a generated selector does.
    let label = wanted.into_iter().flatten().max_by_key(|(_, value)| value.len());
    label.map_or_else(|| namespace.to_owned(), |label| with_label(namespace, label))
}

/// The Jobs whose selectors may match a Pod without a controller.
pub fn candidates(jobs: &Cache<Job>, pod: &Pod) -> Vec<Arc<Job>> {
    scopes(pod).iter().flat_map(|scope| jobs.by_index(BY_SCOPE, scope)).collect()
}

/// Where a Pod is found; nowhere if it has a controller.
fn scopes(pod: &Pod) -> Vec<String> {
    if ownership::controller(&pod.metadata).is_some() {
        return Vec::new();
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    pod.metadata.labels.iter().flatten().map(|label| with_label(namespace, label)).chain([namespace.to_owned()]).collect()
}

fn with_label(namespace: &str, (key, value): (&String, &String)) -> String {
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
    fn a_job_meets_the_pods_that_it_may_adopt() {
        let of = |uid: &str| json!({CONTROLLER_UID_LABELS[1]: uid, "app": "a"});
        // (what the Job selects, the Pod's namespace and labels, do they meet?)
        let rows = [
            (of("1"), "n", of("1"), true),
            (json!({"app": "a"}), "n", of("1"), true),
            (json!(null), "n", json!(null), true),
            (of("1"), "n", of("2"), false),
            (of("1"), "n", json!({"app": "a"}), false),
            (json!({"app": "a", "run": "r1"}), "n", json!({"app": "a", "run": "r2"}), false),
            (of("1"), "other", of("1"), false),
        ];
        for (selected, namespace, labels, meet) in rows {
            let job = json!({"metadata": {"namespace": "n"}, "spec": {"selector": {"matchLabels": selected}, "template": {}}});
            let pod = json!({"metadata": {"namespace": namespace, "labels": labels}});
            assert_eq!(scopes(&from_value(pod).unwrap()).contains(&scope(&from_value(job).unwrap())), meet, "{selected} {labels}");
        }
    }
}
