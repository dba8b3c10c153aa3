//! The ReplicaSet of each template, and the annotations that `kubectl rollout` reads
//! (spec/workloads.md 3.1).

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec},
        core::v1::PodTemplateSpec,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_batch_api::extensions::SUBMITTER_ANNOTATION;

use super::Rollout;
use crate::{ownership, workload};

/// The label that separates the Pods of a Deployment's ReplicaSets.
pub const TEMPLATE_HASH_LABEL: &str = "pod-template-hash";
/// The annotation with the revision number of a Deployment or ReplicaSet.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// The Deployment's `spec.replicas` when the ReplicaSet was last scaled.
pub const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// [`DESIRED_REPLICAS`] plus the allowed surge.
pub const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// The earlier revision numbers of a ReplicaSet that was rolled back to.
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Annotations of a Deployment that its ReplicaSets do not inherit.
const NOT_INHERITED: [&str; 6] = [
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    LAST_APPLIED,
    SUBMITTER_ANNOTATION,
];
/// Numbers kept in [`REVISION_HISTORY`].
const MAX_EARLIER_REVISIONS: usize = 100;
/// Maximum length of a ReplicaSet's name, which is a DNS subdomain.
const NAME_LIMIT: usize = 253;

/// Parses a replica count. The 32-bit limit keeps arithmetic on the result from overflowing.
pub fn parse_count(meta: &ObjectMeta, key: &str) -> Option<i64> {
    meta.annotations.as_ref()?.get(key)?.parse::<u32>().ok().map(i64::from)
}

/// Returns the revision number, or zero if there is none.
pub fn parse_revision(meta: &ObjectMeta) -> i64 {
    let text = meta.annotations.as_ref().and_then(|annotations| annotations.get(REVISION));
    text.and_then(|text| text.parse::<i64>().ok()).unwrap_or(0).max(0)
}

/// Adds or replaces an annotation.
pub fn annotate(meta: &mut ObjectMeta, key: &str, value: impl ToString) {
    meta.annotations.get_or_insert_default().insert(key.into(), value.to_string());
}

/// Returns whether `set` belongs to the Deployment and has its current template.
pub fn is_current(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let strip_hash = |template: &PodTemplateSpec| {
        let mut meta = template.metadata.clone().unwrap_or_default();
        meta.labels.get_or_insert_default().remove(TEMPLATE_HASH_LABEL);
        meta
    };
    let wanted = &deployment.spec.template;
    ownership::controller(&set.metadata)
        .is_some_and(|owner| owner.uid == ownership::uid(&deployment.metadata))
        && set.spec.template.as_ref().is_some_and(|template| {
            template.spec == wanted.spec && strip_hash(template) == strip_hash(wanted)
        })
}

/// Builds a ReplicaSet of size zero for the Deployment's template.
pub fn build_replica_set(deployment: &Deployment) -> ReplicaSet {
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count);
    let mut template = deployment.spec.template.clone();
    let mut selector = deployment.spec.selector.clone();
    // A selector that pins the label would otherwise release each new ReplicaSet, without end.
    let pins_hash = selector.match_labels.iter().any(|all| all.contains_key(TEMPLATE_HASH_LABEL))
        || selector.match_expressions.iter().flatten().any(|term| term.key == TEMPLATE_HASH_LABEL);
    let hash = workload::compute_template_hash(&template, collisions);
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    if !pins_hash {
        for labels in [&mut *labels, selector.match_labels.get_or_insert_default()] {
            labels.insert(TEMPLATE_HASH_LABEL.into(), hash.clone());
        }
    }
    let name = deployment.metadata.name.as_deref().unwrap_or_default();
    let prefix: String = name.chars().take(NAME_LIMIT - hash.len() - 1).collect();
    ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", prefix.trim_end_matches('.'))),
            namespace: deployment.metadata.namespace.clone(),
            labels: Some(labels.clone()),
            owner_references: Some(vec![ownership::build_controller_reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: deployment.spec.min_ready_seconds,
            selector,
            template: Some(template),
        },
        status: None,
    }
}

impl Rollout<'_> {
    /// Gives the new ReplicaSet the highest revision, and the Deployment's annotations and
    /// `minReadySeconds`.
    pub(super) fn update_revision(&mut self) {
        let Some(new) = &mut self.new else { return };
        new.spec.min_ready_seconds = self.deployment.spec.min_ready_seconds;
        for (key, value) in self.deployment.metadata.annotations.iter().flatten() {
            if !NOT_INHERITED.contains(&key.as_str()) {
                annotate(&mut new.metadata, key, value);
            }
        }
        let current = parse_revision(&new.metadata);
        let highest = self.old.last().map_or(0, |set| parse_revision(&set.metadata));
        let next = highest.saturating_add(1);
        if current >= next {
            return;
        }
        annotate(&mut new.metadata, REVISION, next);
        if current > 0 {
            let history = new.metadata.annotations.as_ref().and_then(|a| a.get(REVISION_HISTORY));
            let mut earlier: Vec<String> =
                history.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
            earlier.push(current.to_string());
            let kept = &earlier[earlier.len().saturating_sub(MAX_EARLIER_REVISIONS)..];
            annotate(&mut new.metadata, REVISION_HISTORY, kept.join(","));
        }
    }
}
