//! The names, labels and volumes that tie a Pod to its ordinal.

use std::{collections::BTreeMap, ops::Range};

use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{
            PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
        },
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{Action, name};
use crate::{ownership::ObjectRef, workload};

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";
const REVISION_LABEL: &str = "controller-revision-hash";

/// Returns the ordinals that should have a Pod.
pub fn ordinals(set: &StatefulSet) -> Range<u32> {
    let start = set.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
    let [start, replicas] =
        [start, set.spec.replicas.unwrap_or(1)].map(|value| u32::try_from(value).unwrap_or(0));
    start..start + replicas
}

/// Splits `web-3` into `web` and 3. A number with leading zeros is not an ordinal.
pub(super) fn split_ordinal(name: &str) -> Option<(&str, u32)> {
    let (prefix, digits) = name.rsplit_once('-')?;
    (digits == "0" || !digits.starts_with('0')).then_some((prefix, digits.parse().ok()?))
}

/// Returns the Pod's ordinal if it has one of the set's names.
pub(super) fn parse_ordinal(set: &StatefulSet, pod: &ObjectMeta) -> Option<u32> {
    let (prefix, ordinal) = split_ordinal(name(pod))?;
    (prefix == name(&set.metadata)).then_some(ordinal)
}

pub(super) fn format_pod_name(set: &StatefulSet, ordinal: u32) -> String {
    format!("{}-{ordinal}", name(&set.metadata))
}

/// Returns each claim template with the name of its claims, less the `-ORDINAL` suffix.
pub fn format_claim_prefixes(
    set: &StatefulSet,
) -> impl Iterator<Item = (&PersistentVolumeClaim, String)> {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    templates.map(|claim| (claim, format!("{}-{}", name(&claim.metadata), name(&set.metadata))))
}

pub(super) fn build_pod_at_revision(
    set: &StatefulSet,
    ordinal: u32,
    revision: &str,
    template: &PodTemplateSpec,
) -> Pod {
    let mut pod = workload::build_pod(set, template);
    pod.metadata.name = Some(format_pod_name(set, ordinal));
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.extend(build_labels(set, ordinal));
    labels.insert(REVISION_LABEL.into(), revision.into());

    let spec = pod.spec.get_or_insert_default();
    spec.hostname.clone_from(&pod.metadata.name);
    spec.subdomain = set.spec.service_name.clone().filter(|service| !service.is_empty());
    // The template's volumes keep their positions, so that field paths apply to both.
    for (claim, prefix) in format_claim_prefixes(set) {
        let volume = Volume {
            name: name(&claim.metadata).into(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: format!("{prefix}-{ordinal}"),
                read_only: None,
            }),
            ..Volume::default()
        };
        let volumes = spec.volumes.get_or_insert_default();
        match volumes.iter_mut().find(|other| other.name == volume.name) {
            Some(overridden) => *overridden = volume,
            None => volumes.push(volume),
        }
    }
    pod
}

fn build_labels(set: &StatefulSet, ordinal: u32) -> BTreeMap<String, String> {
    BTreeMap::from([
        (NAME_LABEL.into(), format_pod_name(set, ordinal)),
        (INDEX_LABEL.into(), ordinal.to_string()),
    ])
}

/// Plans to restore the name and index labels, by which Services select single Pods.
pub(super) fn plan_labels(set: &StatefulSet, ordinal: u32, pod: &Pod) -> Option<Action> {
    let mut labels = build_labels(set, ordinal);
    labels.retain(|key, value| read_label(pod, key) != value.as_str());
    (!labels.is_empty()).then(|| Action::LabelPod(ObjectRef::from_meta(&pod.metadata), labels))
}

/// Returns the name of the revision that the Pod was built from, or an empty string.
pub(super) fn read_revision(pod: &Pod) -> &str {
    read_label(pod, REVISION_LABEL)
}

fn read_label<'a>(pod: &'a Pod, key: &str) -> &'a str {
    pod.metadata.labels.as_ref().and_then(|labels| labels.get(key)).map_or("", String::as_str)
}
