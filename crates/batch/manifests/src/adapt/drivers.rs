//! `--adapt`: replaces the volumes of storage drivers with local claims.
//!
//! Unlike an `emptyDir`, a claim is shared by Pods and keeps what they write, as a bucket would.

use piecework_api::driver_volume::DriverVolume;
use piecework_reconcile::volumes::DEFAULT_CLASS;
use serde_json::{Value, json};

use super::{
    objects::{CLAIM_KIND, add_object, build_claim, find_pod_spec, find_pod_spec_mut},
    volumes::{find_claim_name, iter_volumes, replace_in_pod},
};
use crate::{
    document::Document,
    fields::{get_namespace, items},
};

/// Parts of the names of drivers that deliver credentials or code, which must not be left empty.
const CONTENT_DRIVERS: &[&str] = &[
    "/kv",
    "cert",
    "conjur",
    "credential",
    "gitrepo",
    "identity",
    "image",
    "password",
    "secret",
    "sharedresource",
    "spiffe",
    "spire",
    "token",
    "vault",
];
/// Parts of the attributes that say how to mount the data, rather than where it is.
const TUNING_KEYS: &[&str] = &["cache", "check", "logging", "metrics", "prefetch", "secret"];
/// The mount options that select a part of a bucket.
const LOCATION_OPTIONS: &[&str] = &["only-dir", "prefix", "subdir"];

/// Returns the driver and location of a volume, if an empty directory can stand in for it.
pub(super) fn identify_storage(volume: &Value) -> Option<DriverVolume> {
    let mut source = DriverVolume::parse(&volume.clone().into())?;
    let driver = source.driver.to_lowercase();
    if CONTENT_DRIVERS.iter().any(|part| driver.contains(*part))
        || source.attributes.contains_key("secretProviderClass")
    {
        return None;
    }
    source.attributes.retain(|key, value| {
        let key = key.to_lowercase();
        if key == "mountoptions" {
            let is_location =
                |option: &&str| LOCATION_OPTIONS.iter().any(|name| option.contains(*name));
            let kept =
                Vec::from_iter(value.split(',').map(str::trim).filter(is_location)).join(",");
            *value = kept;
        }
        !value.is_empty() && !TUNING_KEYS.iter().any(|part| key.contains(*part))
    });
    Some(DriverVolume { read_only: false, ..source })
}

/// Returns whether `object` is a PersistentVolume whose claims can get local directories instead.
pub(super) fn is_replaceable_volume(object: &Value) -> bool {
    object["kind"] == "PersistentVolume" && identify_storage(&object["spec"]).is_some()
}

/// Replaces the volume `name` of one document, and those with the same data in its namespace.
/// Describes the change, if there is one.
pub(super) fn replace(
    documents: &mut Vec<Document>,
    index: usize,
    name: &str,
    default_namespace: &str,
) -> Option<String> {
    let object = &documents[index].object;
    let namespace = get_namespace(object, default_namespace).to_owned();
    let volume = items(&find_pod_spec(object)?["volumes"]).find(|volume| volume["name"] == name)?;
    let storage = identify_storage(volume)?;
    let is_same = |other: &Value| {
        identify_storage(other).as_ref() == Some(&storage)
            && (other["name"] == name || !storage.attributes.is_empty())
    };
    let claim = choose_claim_name(documents, name)?;
    let source = json!({"persistentVolumeClaim": {"claimName": claim}});
    let mut users = Vec::new();
    for document in documents.iter_mut() {
        if get_namespace(&document.object, default_namespace) == namespace
            && let Some(pod) = find_pod_spec_mut(&mut document.object)
        {
            let replaced = replace_in_pod(pod, is_same, &source);
            users.extend(replaced.iter().map(|name| format!("{name} of {}", document.title())));
        }
    }
    add_object(documents, build_claim(&claim, &namespace, DEFAULT_CLASS));
    let sharing =
        if users.len() > 1 { format!(", shared as {}", users.join(", ")) } else { String::new() };
    Some(format!(
        "volume {name} uses an empty local directory instead of the driver {}{sharing} (to supply \
         data, use --volume {name}=DIR)",
        storage.driver
    ))
}

fn choose_claim_name(documents: &[Document], volume: &str) -> Option<String> {
    let defined = documents.iter().filter(|each| each.kind() == CLAIM_KIND).map(Document::name);
    let taken = Vec::from_iter(iter_volumes(documents).filter_map(find_claim_name).chain(defined));
    let numbered = (2..=taken.len() + 1).map(|number| format!("{volume}-{number}"));
    std::iter::once(volume.to_owned()).chain(numbered).find(|name| !taken.contains(&name.as_str()))
}
