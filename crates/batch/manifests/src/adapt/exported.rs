//! Removes what another cluster generated from the output of `kubectl get -o yaml`.

use piecework_api::{
    owner::GroupKind,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
};
use piecework_explain::{Argument, Blocker, Cause};
use serde_json::Value;

use super::objects::remove_field;
use crate::{
    document::Document,
    fields::{items, read_group_kind},
    finding::Finding,
};

/// Any of these shows that an object was stored.
const SERVER_METADATA: [&str; 7] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "generation",
    "selfLink",
    "managedFields",
    "ownerReferences",
];

/// The other fields of a stored object, by kind. The empty kind stands for all.
const GENERATED_FIELDS: [(&str, &str); 18] = [
    ("", "/metadata/deletionTimestamp"),
    ("", "/metadata/deletionGracePeriodSeconds"),
    ("", "/metadata/finalizers"),
    ("", "/status"),
    ("PersistentVolume", "/spec/claimRef/uid"),
    ("PersistentVolume", "/spec/claimRef/resourceVersion"),
    ("PersistentVolumeClaim", "/metadata/annotations/pv.kubernetes.io~1bind-completed"),
    ("PersistentVolumeClaim", "/metadata/annotations/pv.kubernetes.io~1bound-by-controller"),
    ("PersistentVolumeClaim", "/metadata/annotations/volume.kubernetes.io~1selected-node"),
    ("Pod", "/spec/ephemeralContainers"),
    ("Pod", "/spec/nodeName"),
    ("Pod", "/spec/priority"),
    ("Secret", "/metadata/annotations/kubernetes.io~1service-account.uid"),
    ("Service", "/spec/clusterIP"),
    ("Service", "/spec/clusterIPs"),
    ("Service", "/spec/healthCheckNodePort"),
    ("Service", "/spec/ipFamilies"),
    ("ServiceAccount", "/secrets"),
];

const HELP: &str = "drop what the other cluster generated with --adapt";

fn is_exported(object: &Value) -> bool {
    SERVER_METADATA.iter().any(|field| !object["metadata"][field].is_null())
}

/// Returns the JSON pointers of the generated fields that `object` has.
fn list_generated_fields(object: &Value) -> Vec<String> {
    let mut pointers = Vec::new();
    if is_exported(object) {
        pointers.extend(SERVER_METADATA.map(|field| format!("/metadata/{field}")));
        let rows =
            GENERATED_FIELDS.iter().filter(|row| row.0.is_empty() || object["kind"] == row.0);
        pointers.extend(rows.map(|row| row.1.to_owned()));
    }
    // These often remain after the metadata was removed by hand.
    let spec = &object["spec"];
    let has_uid = |labels: &Value| CONTROLLER_UID_LABELS.iter().any(|key| labels[key].is_string());
    if object["kind"] == "Job"
        && spec["manualSelector"] != true
        && (is_exported(object)
            || has_uid(&spec["selector"]["matchLabels"])
            || has_uid(&spec["template"]["metadata"]["labels"]))
    {
        pointers.push("/spec/selector".into());
        for label in CONTROLLER_UID_LABELS.iter().chain(&JOB_NAME_LABELS) {
            let pointer = format!("/metadata/labels/{}", label.replace('/', "~1"));
            pointers.extend([format!("/spec/template{pointer}"), pointer]);
        }
    }
    // The author of a headless Service chose its address.
    pointers.retain(|pointer| object.pointer(pointer).is_some_and(|v| !v.is_null() && v != "None"));
    pointers
}

/// Returns whether the server makes its own version of an exported object.
fn is_regenerated(document: &Document, all: &[Document]) -> bool {
    let metadata = &document.object["metadata"];
    let find = |kind: Option<&str>, name: Option<&str>| {
        let key = (kind?, name?, document.namespace());
        all.iter().find(|other| (other.kind(), other.name(), other.namespace()) == key)
    };
    is_exported(&document.object)
        && match (document.kind(), document.name()) {
            ("Event" | "Node", _) | ("ConfigMap", "kube-root-ca.crt") => true,
            ("Service" | "Endpoints" | "EndpointSlice", "kubernetes") => true,
            ("Endpoints", name) => find(Some("Service"), Some(name))
                .is_some_and(|service| service.object["spec"]["selector"].is_object()),
            ("Pod" | "ReplicaSet" | "ControllerRevision" | "EndpointSlice", _) => {
                items(&metadata["ownerReferences"]).any(|owner| {
                    let name = owner["name"].as_str();
                    // An export of Deployments and Pods need not have the ReplicaSets.
                    let stem = name.and_then(|name| name.rsplit_once('-')).map(|parts| parts.0);
                    find(owner["kind"].as_str(), name).is_some_and(|found| {
                        read_group_kind(&found.object) == read_group_kind(owner)
                    }) || read_group_kind(owner) == GroupKind::REPLICA_SET
                        && find(Some("Deployment"), stem).is_some()
                })
            }
            _ => false,
        }
}

/// Drops generated objects and fields, and describes each change.
pub(super) fn clean(documents: &mut Vec<Document>) -> Vec<String> {
    let skipped = Vec::from_iter(documents.iter().map(|each| is_regenerated(each, documents)));
    let mut changes = Vec::new();
    for (mut document, is_skipped) in std::mem::take(documents).into_iter().zip(skipped) {
        if is_skipped {
            changes.push(document.format_message("", "skipped, because a cluster generates it"));
            continue;
        }
        let mut names = Vec::new();
        for pointer in list_generated_fields(&document.object) {
            remove_field(&mut document.object, &pointer);
            names.extend(pointer.rsplit('/').next().map(|name| name.replace("~1", "/")));
        }
        names.dedup();
        if !names.is_empty() {
            let change = format!("dropped what the other cluster generated: {}", names.join(", "));
            changes.push(document.format_message("", &change));
        }
        documents.push(document);
    }
    changes
}

/// Replaces the rejections of generated fields with one finding for each object, and adds one for
/// each object that the garbage collector of a new server would delete.
pub fn explain(documents: &[Document], findings: &mut Vec<Finding>) {
    for (index, document) in documents.iter().enumerate() {
        let pointers = list_generated_fields(&document.object);
        let is_skipped = is_regenerated(document, documents);
        let is_generated = |Blocker { cause, field, .. }: &Blocker| {
            let field = format!("/{}", field.split('[').next().unwrap_or_default());
            let field = field.replace('.', "/");
            *cause == Cause::Rejected
                && pointers.iter().any(|pointer| pointer.starts_with(&field))
                && field != "/"
        };
        let caused = findings.extract_if(.., |finding| {
            finding.document == index && (is_skipped || is_generated(&finding.blocker))
        });
        let has_owner = items(&document.object["metadata"]["ownerReferences"]).next().is_some();
        let blocker = match caused.last() {
            Some(Finding { blocker: Blocker { field, .. }, .. }) => {
                let message = "it was exported with fields that another cluster generated";
                Blocker::new(Cause::NeedsConversion, field, message)
            }
            None if has_owner && document.origin.has_source() => {
                let message = "its owner is on another cluster, so it would be deleted at once";
                Blocker::new(Cause::NeedsConversion, "metadata.ownerReferences", message)
            }
            None => continue,
        };
        let blocker = blocker.with_remedy(HELP, [Argument::ADAPT]);
        findings.push(Finding { document: index, blocker });
    }
}
