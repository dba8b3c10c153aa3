//! `--volume NAME=DIR`: replaces a volume or claim with a local directory.
//!
//! The directory is always a `hostPath`, to which `fsGroup` does not apply, so the ownership of the
//! user's files is never changed.

use std::{collections::BTreeSet, path::Path};

use serde_json::{Value, json};

use super::{
    drivers::identify_storage,
    objects::{
        CLAIM_KIND, add_object, build_claim, find_pod_spec, find_pod_spec_mut, iter_items_mut,
    },
};
use crate::{
    document::Document,
    fields::{get_name, get_namespace, items},
};

/// Volume types that are read-only whatever their mounts specify.
const READ_ONLY_SOURCES: [&str; 5] = ["configMap", "downwardAPI", "image", "projected", "secret"];
/// The most StatefulSet replicas that get a subdirectory.
const MAX_REPLICAS: u64 = 1000;

/// Replaces the volumes, claims and claim templates called `name`. Pods that share a claim or a
/// bucket share the directory, whatever they call their volumes.
pub(crate) fn replace(
    documents: &mut Vec<Document>,
    name: &str,
    directory: &Path,
    namespace: &str,
) -> Result<Vec<String>, String> {
    let is_file = !directory.is_dir() && is_host_file(documents, name);
    let path_type = if is_file { "" } else { "Directory" };
    let directory = resolve_path(directory, is_file)?;
    let claim = select_claim(documents, name)?;
    let restricted = find_restricted_namespaces(documents);
    let named = iter_volumes(documents).filter(|volume| volume["name"] == name);
    let mut buckets = Vec::from_iter(named.filter_map(identify_storage));
    buckets.retain(|bucket| !bucket.attributes.is_empty());
    let is_selected = |volume: &Value| match find_claim_name(volume) {
        Some(used) => used == claim,
        None => {
            volume["name"] == name
                || identify_storage(volume).is_some_and(|bucket| buckets.contains(&bucket))
        }
    };
    let mut changes = Vec::new();
    let mut added = Vec::new();
    for document in documents.iter_mut() {
        let namespace = get_namespace(&document.object, namespace).to_owned();
        // Pod security forbids inline host paths, but allows claims.
        let needs_claim = restricted.contains(&namespace);
        let source = if needs_claim {
            json!({"persistentVolumeClaim": {"claimName": claim}})
        } else {
            json!({"hostPath": {"path": directory, "type": path_type}})
        };
        let pod = find_pod_spec_mut(&mut document.object);
        for volume in pod.map(|pod| replace_in_pod(pod, is_selected, &source)).unwrap_or_default() {
            if needs_claim {
                added.extend(build_bound_claim(&claim, &namespace, &directory));
            }
            changes.push(document.format_message("", &format!("volume {volume} uses {directory}")));
        }
        let replicas = list_replicas_with_template(&document.object, name)?;
        for pod in &replicas {
            let path =
                if replicas.len() == 1 { directory.clone() } else { format!("{directory}/{pod}") };
            let claim = format!("{name}-{pod}");
            added.extend(build_bound_claim(&claim, &namespace, &path));
            changes.push(document.format_message("", &format!("claim {claim} uses {path}")));
        }
    }
    changes.extend(remove_claim(documents, &claim));
    if changes.is_empty() {
        return Err(describe_unknown_name(documents, name));
    }
    for object in added {
        add_object(documents, object);
    }
    Ok(changes)
}

/// Returns whether the volume `name` is a single file, socket or device of the host.
pub(crate) fn is_host_file(documents: &[Document], name: &str) -> bool {
    let volumes = iter_volumes(documents).filter(|volume| volume["name"] == name);
    let mut types = volumes.filter_map(|volume| volume["hostPath"]["type"].as_str());
    types.any(|path_type| !path_type.is_empty() && !path_type.starts_with("Directory"))
}

fn resolve_path(path: &Path, is_file: bool) -> Result<String, String> {
    let absolute = path
        .canonicalize()
        .map_err(|error| format!("failed to open it: {error}; create it or correct the path"))?;
    if !is_file && !absolute.is_dir() {
        return Err("this is not a directory".into());
    }
    absolute.into_os_string().into_string().map_err(|_| "the path is not valid UTF-8".into())
}

pub(super) fn iter_volumes(documents: &[Document]) -> impl Iterator<Item = &Value> {
    let pods = documents.iter().filter_map(|document| find_pod_spec(&document.object));
    pods.flat_map(|pod| items(&pod["volumes"]))
}

pub(super) fn find_claim_name(volume: &Value) -> Option<&str> {
    volume["persistentVolumeClaim"]["claimName"].as_str()
}

/// Returns the claim that `name` stands for: itself, unless it only names volumes of another claim.
fn select_claim(documents: &[Document], name: &str) -> Result<String, String> {
    if iter_volumes(documents).any(|volume| find_claim_name(volume) == Some(name)) {
        return Ok(name.to_owned());
    }
    let volumes = iter_volumes(documents).filter(|volume| volume["name"] == name);
    match &Vec::from_iter(BTreeSet::from_iter(volumes.filter_map(find_claim_name)))[..] {
        [] => Ok(name.to_owned()),
        [claim] => Ok((*claim).to_owned()),
        claims => Err(format!(
            "the volumes called {name} use different claims; name one of {}",
            claims.join(", ")
        )),
    }
}

fn find_restricted_namespaces(documents: &[Document]) -> BTreeSet<String> {
    let is_restricted = |object: &&Value| {
        let level = object["metadata"]["labels"]["pod-security.kubernetes.io/enforce"].as_str();
        object["kind"] == "Namespace" && level.is_some_and(|level| level != "privileged")
    };
    let objects = documents.iter().map(|document| &document.object);
    objects.filter(is_restricted).map(|object| get_name(object).to_owned()).collect()
}

/// Gives the selected volumes a new source and returns their names. Read-only ones stay so.
pub(super) fn replace_in_pod(
    pod: &mut Value,
    is_selected: impl Fn(&Value) -> bool,
    source: &Value,
) -> Vec<String> {
    let mut replaced = Vec::new();
    let mut read_only = Vec::new();
    for volume in iter_items_mut(pod, "volumes").filter(|volume| is_selected(volume)) {
        let old = std::mem::replace(volume, source.clone());
        volume["name"] = old["name"].clone();
        replaced.extend(old["name"].as_str().map(str::to_owned));
        if old.as_object().into_iter().flatten().any(|(kind, source)| {
            source["readOnly"] == true || READ_ONLY_SOURCES.contains(&kind.as_str())
        }) {
            read_only.push(old["name"].clone());
        }
    }
    for field in ["initContainers", "containers"] {
        iter_items_mut(pod, field)
            .flat_map(|container| iter_items_mut(container, "volumeMounts"))
            .filter(|mount| read_only.contains(&mount["name"]))
            .for_each(|mount| mount["readOnly"] = true.into());
    }
    replaced
}

/// Returns the Pod names of a StatefulSet that has the claim template `name`.
fn list_replicas_with_template(set: &Value, name: &str) -> Result<Vec<String>, String> {
    let spec = &set["spec"];
    if !items(&spec["volumeClaimTemplates"]).any(|template| get_name(template) == name) {
        return Ok(Vec::new());
    }
    let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
    let count = spec["replicas"].as_u64().unwrap_or(1);
    if count > MAX_REPLICAS {
        return Err(format!("StatefulSet {} has more than {MAX_REPLICAS} replicas", get_name(set)));
    }
    let ordinals = first..first.saturating_add(count);
    Ok(ordinals.map(|ordinal| format!("{}-{ordinal}", get_name(set))).collect())
}

/// Builds a PersistentVolume for `directory` and a claim on it. Deleting them keeps the data.
fn build_bound_claim(name: &str, namespace: &str, directory: &str) -> [Value; 2] {
    let volume_name = format!("{namespace}.{name}");
    let mut claim = build_claim(name, namespace, "");
    claim["spec"]["volumeName"] = volume_name.as_str().into();
    let volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": volume_name},
        "spec": {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {"name": name, "namespace": namespace},
            "hostPath": {"path": directory, "type": "DirectoryOrCreate"},
            "persistentVolumeReclaimPolicy": "Retain",
        },
    });
    [volume, claim]
}

/// Removes the claim, and the PersistentVolumes that no other claim could use.
fn remove_claim(documents: &mut Vec<Document>, name: &str) -> Vec<String> {
    let is_claim = |object: &Value| object["kind"] == CLAIM_KIND;
    let mut removed: Vec<_> = documents
        .extract_if(.., |each| is_claim(&each.object) && get_name(&each.object) == name)
        .collect();
    let others: Vec<_> = documents.iter().filter(|each| is_claim(&each.object)).cloned().collect();
    let is_wanted = |volume: &Value, claims: &[Document]| {
        claims.iter().any(|claim| could_bind(&claim.object, volume))
    };
    let volumes: Vec<_> = documents
        .extract_if(.., |Document { object, .. }| {
            object["kind"] == "PersistentVolume"
                && is_wanted(object, &removed)
                && !is_wanted(object, &others)
        })
        .collect();
    removed.extend(volumes);
    removed
        .iter()
        .map(|each| each.format_message("", "skipped, because --volume replaces it"))
        .collect()
}

fn could_bind(claim: &Value, volume: &Value) -> bool {
    let [wanted_class, class] =
        [claim, volume].map(|each| each["spec"]["storageClassName"].as_str().unwrap_or_default());
    match (claim["spec"]["volumeName"].as_str(), volume["spec"]["claimRef"]["name"].as_str()) {
        (Some(wanted), _) => wanted == get_name(volume),
        (None, Some(reserved_for)) => reserved_for == get_name(claim),
        (None, None) => wanted_class == class,
    }
}

fn describe_unknown_name(documents: &[Document], name: &str) -> String {
    let templates =
        documents.iter().flat_map(|each| items(&each.object["spec"]["volumeClaimTemplates"]));
    let names: BTreeSet<&str> = iter_volumes(documents)
        .filter_map(|volume| find_claim_name(volume).or(volume["name"].as_str()))
        .chain(templates.map(get_name))
        .collect();
    if names.is_empty() {
        return "the manifest has no volumes; to mount a directory for a command, use --mount"
            .into();
    }
    format!("no volume or claim is called {name}; choose from {}", Vec::from_iter(names).join(", "))
}
