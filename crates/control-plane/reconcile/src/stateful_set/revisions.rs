//! The history of a set's Pod templates, stored as ControllerRevisions.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet},
        core::v1::PodTemplateSpec,
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, runtime::RawExtension},
};
use serde_json::json;

use super::{Action, Plan, Pods, identity::read_revision, name};
use crate::{
    ownership::{self, ObjectRef},
    workload,
};

const HASH_LABEL: &str = "controller.kubernetes.io/hash";
/// A revision's name is also a label value.
const MAX_NAME_LENGTH: usize = 63;
const DEFAULT_HISTORY_LIMIT: i32 = 10;

/// The revisions of a set whose present template has one.
pub(super) struct History<'a> {
    /// Oldest first.
    owned: Vec<&'a ControllerRevision>,
    /// The name of the revision of the present template.
    pub(super) update: &'a str,
    /// The name of the revision that was last rolled out completely.
    pub(super) current: &'a str,
    pub(super) current_template: PodTemplateSpec,
}

impl<'a> History<'a> {
    /// Returns `None` if no revision holds the set's template.
    pub(super) fn find(
        set: &StatefulSet,
        mut owned: Vec<&'a ControllerRevision>,
        all: &'a [Arc<ControllerRevision>],
    ) -> Option<Self> {
        owned.sort_by_key(|&revision| (revision.revision, name(&revision.metadata)));
        // A previous set of this name may still own the revision. Another name for the same
        // template would restart the Pods adopted from that set.
        let new_name = format_name(set);
        let same_name = all.iter().map(Arc::as_ref).find(|other| name(&other.metadata) == new_name);
        let mut candidates = owned.iter().rev().copied().chain(same_name);
        let update = candidates
            .find(|revision| decode_template(revision).as_ref() == Some(&set.spec.template))?;
        let update = name(&update.metadata);

        let recorded = set.status.as_ref().and_then(|status| status.current_revision.as_ref());
        let (current, current_template) = owned
            .iter()
            .find(|revision| revision.metadata.name.as_ref() == recorded)
            .and_then(|&revision| Some((name(&revision.metadata), decode_template(revision)?)))
            .unwrap_or_else(|| (update, set.spec.template.clone()));
        Some(History { owned, update, current, current_template })
    }

    /// Makes an earlier revision the latest after a rollback.
    pub(super) fn plan_renumbering(&self) -> Option<Action> {
        let (latest, earlier) = self.owned.split_last()?;
        let restored = earlier.iter().find(|revision| name(&revision.metadata) == self.update)?;
        let number = latest.revision.unwrap_or(0).checked_add(1)?;
        Some(Action::RenumberRevision(ObjectRef::from_meta(&restored.metadata), number))
    }

    /// Deletes the oldest unused revisions in excess of `revisionHistoryLimit`.
    pub(super) fn plan_pruning(&self, set: &StatefulSet, pods: &Pods<'_>) -> Vec<Action> {
        let limit = set.spec.revision_history_limit.unwrap_or(DEFAULT_HISTORY_LIMIT);
        let in_use: BTreeSet<&str> =
            pods.values().copied().map(read_revision).chain([self.current, self.update]).collect();
        let newest_first = self.owned.iter().rev().map(|revision| &revision.metadata);
        newest_first
            .filter(|meta| !in_use.contains(name(meta)) && meta.deletion_timestamp.is_none())
            .skip(usize::try_from(limit).unwrap_or(usize::MAX))
            .map(|meta| Action::DeleteRevision(ObjectRef::from_meta(meta)))
            .collect()
    }
}

/// Plans a revision for the set's template, or a higher collision count if its name is taken.
pub(super) fn plan_creation(set: &StatefulSet, all: &[Arc<ControllerRevision>]) -> Plan {
    let new_name = format_name(set);
    if all.iter().any(|revision| name(&revision.metadata) == new_name) {
        let mut status = set.status.clone().unwrap_or_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0).saturating_add(1));
        return Plan { status: Some(status), ..Plan::default() };
    }
    let owner = ownership::build_controller_reference(set);
    let latest = all
        .iter()
        .filter(|revision| {
            ownership::controller(&revision.metadata).is_some_and(|other| other.uid == owner.uid)
        })
        .filter_map(|revision| revision.revision)
        .max();
    let template = &set.spec.template;
    let mut labels = template.metadata.clone().and_then(|meta| meta.labels).unwrap_or_default();
    labels.insert(HASH_LABEL.into(), compute_hash(set));
    let revision = ControllerRevision {
        metadata: ObjectMeta {
            name: Some(new_name),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            // `kubectl rollout history` reads the change cause from these.
            annotations: set.metadata.annotations.clone(),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        data: encode_template(template),
        revision: Some(latest.unwrap_or(0).saturating_add(1)),
    };
    Plan { actions: vec![Action::CreateRevision(Box::new(revision))], ..Plan::default() }
}

/// Returns the name for a new revision of the set's template.
pub(super) fn format_name(set: &StatefulSet) -> String {
    let suffix = format!("-{}", compute_hash(set));
    name(&set.metadata).chars().take(MAX_NAME_LENGTH - suffix.len()).chain(suffix.chars()).collect()
}

fn compute_hash(set: &StatefulSet) -> String {
    let collisions = set.status.as_ref().and_then(|status| status.collision_count);
    workload::compute_template_hash(&set.spec.template, collisions)
}

/// Returns the strategic merge patch that `kubectl rollout undo` applies to the set.
fn encode_template(template: &PodTemplateSpec) -> RawExtension {
    let mut template = json!(piecework_codec::to_value(template).ok());
    template["$patch"] = "replace".into();
    RawExtension(json!({"spec": {"template": template}}))
}

fn decode_template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    piecework_codec::from_value(revision.data.0.pointer("/spec/template")?).ok()
}
