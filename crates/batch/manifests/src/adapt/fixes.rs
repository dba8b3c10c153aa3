//! `--adapt`: removes the blockers that only tie a manifest to another cluster.

use std::{collections::BTreeSet, net::IpAddr};

use piecework_api::volume_binding::PROVISIONER;
use piecework_explain::{Blocker, Cause};
use piecework_reconcile::volumes::DEFAULT_CLASS;
use serde_json::{Value, json};

use super::{
    drivers, exported,
    objects::{
        CLAIM_KIND, add_object, build_claim, find_pod_spec, find_pod_spec_mut, remove_field,
    },
    requests, versions,
};
use crate::{document::Document, fields::get_namespace, finding::Finding};

/// Converts removed API versions and exported objects, and describes each change.
pub fn convert(documents: &mut Vec<Document>) -> Vec<String> {
    let mut changes = exported::clean(documents);
    for document in documents {
        let change = versions::upgrade(&mut document.object);
        changes.extend(change.map(|change| document.format_message("apiVersion", &change)));
    }
    changes
}

/// Removes the blockers that can be removed safely, and describes each change. An empty result
/// means that `documents` is unchanged.
pub fn adapt(documents: &mut Vec<Document>, findings: &[Finding], namespace: &str) -> Vec<String> {
    if findings.iter().any(|finding| finding.blocker.cause == Cause::NeedsConversion) {
        let changes = convert(documents);
        // The indexes of the other findings may be stale now.
        if !changes.is_empty() {
            return changes;
        }
    }
    let mut changes = Vec::new();
    let mut skipped = BTreeSet::new();
    for Finding { document: index, blocker, .. } in findings {
        let object = &mut documents[*index].object;
        let change = if can_skip(object, &blocker.cause) {
            skipped.insert(*index).then(|| "skipped, because it is not supported".to_owned())
        } else if blocker.cause == Cause::RepeatedJobName {
            if documents[..*index].iter().any(|other| other.object == documents[*index].object) {
                skipped.insert(*index).then(|| "skipped, because it is an exact copy".to_owned())
            } else {
                rename(documents, *index)
            }
        } else if let Cause::MissingObject { kind, name } = &blocker.cause {
            build_substitute(object, kind, name, namespace).and_then(|(substitute, detail)| {
                add_object(documents, substitute).then(|| format!("created {kind} {name} {detail}"))
            })
        } else if let Cause::UnusableVolume { name } = &blocker.cause {
            drivers::replace(documents, *index, name, namespace)
        } else {
            edit(object, blocker)
        };
        let describe = |change: String| documents[*index].format_message(&blocker.field, &change);
        changes.extend(change.map(describe));
    }
    for index in skipped.into_iter().rev() {
        documents.remove(index);
    }
    changes
}

/// Returns whether [`adapt`] would change anything for `finding`.
pub fn can_adapt(documents: &[Document], finding: &Finding, namespace: &str) -> bool {
    let Finding { document, blocker } = finding;
    // Copying all documents for each of their findings would take quadratic time.
    let (involved, document) = match blocker.cause {
        Cause::NeedsConversion | Cause::RepeatedJobName | Cause::UnusableVolume { .. } => {
            (documents, *document)
        }
        _ => (&documents[*document..=*document], 0),
    };
    let finding = Finding { document, blocker: blocker.clone() };
    !adapt(&mut involved.to_vec(), &[finding], namespace).is_empty()
}

fn rename(documents: &mut [Document], index: usize) -> Option<String> {
    let old = documents[index].name().to_owned();
    let mut names = (2..=documents.len() + 1).map(|number| format!("{old}-{number}"));
    let new = names.find(|name| documents.iter().all(|other| other.name() != name))?;
    documents[index].object["metadata"]["name"] = new.into();
    Some(format!("renamed, because another Job is named {old}"))
}

fn can_skip(object: &Value, cause: &Cause) -> bool {
    let kind = object["kind"].as_str().unwrap_or_default();
    match cause {
        // The policies of other network plugins isolate Pods, and Jobs are the work itself.
        Cause::UnsupportedKind => {
            !kind.ends_with("NetworkPolicy") && !matches!(kind, "Job" | "CronJob")
        }
        // Its claims then get local directories.
        Cause::Rejected => kind == "StorageClass" && object["provisioner"] != PROVISIONER,
        Cause::UnusableVolume { .. } => drivers::is_replaceable_volume(object),
        _ => false,
    }
}

/// Builds a missing object if it needs no data and grants nothing, and describes it.
fn build_substitute(
    referrer: &Value,
    kind: &str,
    name: &str,
    namespace: &str,
) -> Option<(Value, String)> {
    let namespace = get_namespace(referrer, namespace);
    match kind {
        "ServiceAccount" => {
            let metadata = json!({"name": name, "namespace": namespace});
            let account = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
            Some((account, "without granting it permissions".into()))
        }
        "PriorityClass" => {
            // Admission requires an explicit priority to match the class.
            let value = find_pod_spec(referrer)?["priority"].as_i64().unwrap_or(0);
            let class = json!({
                "apiVersion": "scheduling.k8s.io/v1",
                "kind": kind,
                "metadata": {"name": name},
                "value": value,
            });
            Some((class, format!("with value {value}")))
        }
        CLAIM_KIND => Some((
            build_claim(name, namespace, DEFAULT_CLASS),
            format!("as an empty local directory (to supply data, use --volume {name}=DIR)"),
        )),
        _ => None,
    }
}

fn edit(object: &mut Value, blocker: &Blocker) -> Option<String> {
    let pointer = format!("/{}", blocker.field.replace(['.', '['], "/").replace(']', ""));
    match &blocker.cause {
        Cause::Placement
        | Cause::ForeignScheduler
        | Cause::SchedulingGates
        | Cause::ForeignController
        | Cause::Suspended => {
            let value = remove_field(object, &pointer)?;
            let field = pointer.rsplit('/').next()?;
            let is_short = field == "nodeSelector" || !(value.is_object() || value.is_array());
            Some(if is_short {
                format!("dropped {field}: {value}")
            } else {
                format!("dropped {field}")
            })
        }
        Cause::UnboundClaim { claim, storage_class } => {
            let template = object.pointer_mut(pointer.strip_suffix("/spec/storageClassName")?)?;
            let replaced = match storage_class.as_deref() {
                None | Some("" | DEFAULT_CLASS) => "an existing volume".to_owned(),
                Some(class) => format!("storage class {class}"),
            };
            use_local_storage(template)?;
            Some(format!("{claim} uses an empty local directory instead of {replaced}"))
        }
        Cause::Rejected
            if object["kind"] == "Service" && blocker.field.split('.').any(is_address_field) =>
        {
            let spec = object.get_mut("spec")?.as_object_mut()?;
            let address = spec.get("clusterIP").or_else(|| spec.get("clusterIPs")?.get(0))?;
            // Any other text may be meant as `None`.
            let address: IpAddr = address.as_str()?.parse().ok()?;
            spec.retain(|key, _| !is_address_field(key));
            Some(format!("dropped clusterIP {address}, so the Service gets a local address"))
        }
        Cause::InsufficientResource { resource, requested, available } => {
            requests::cap(find_pod_spec_mut(object)?, resource, *requested, *available)
        }
        _ => None,
    }
}

fn is_address_field(name: &str) -> bool {
    name.starts_with("clusterIP") || name.starts_with("ipFamil")
}

/// Has a claim provisioned locally. Returns `None` if that changes nothing.
fn use_local_storage(claim: &mut Value) -> Option<()> {
    let original = claim.clone();
    claim.get_mut("spec")?.as_object_mut()?.insert("storageClassName".into(), DEFAULT_CLASS.into());
    for pointer in [
        "/spec/volumeName",
        "/spec/selector",
        "/metadata/annotations/volume.beta.kubernetes.io~1storage-class",
    ] {
        remove_field(claim, pointer);
    }
    (*claim != original).then_some(())
}
