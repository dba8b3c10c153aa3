//! Derives each member's ResourceQuotas and LimitRanges from those of the policy namespace.

use std::collections::BTreeSet;

use piecework_api::meta;
use piecework_json::{Value, json};

use crate::run_time::{DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION};

/// The namespace whose ResourceQuotas and LimitRanges apply to all members.
pub const NAMESPACE: &str = "piecework-policy";
/// On an object of [`NAMESPACE`]: the comma-separated accounts for which it is an exception.
pub const MEMBERS_ANNOTATION: &str = "piecework.dev/members";
/// The annotations that are part of a policy, and so of its copies.
pub const COPIED_ANNOTATIONS: [&str; 2] = [DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION];

/// Sorts before [`GENERAL_PREFIX`], because the first LimitRange with a default supplies it.
const EXCEPTION_PREFIX: &str = "piecework-exception-";
const GENERAL_PREFIX: &str = "piecework-policy-";
const LIMIT_FIELDS: [&str; 5] = ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"];

/// The longest name in [`NAMESPACE`] that leaves room for the prefix of a copy.
pub const MAX_NAME_LENGTH: usize = 253 - EXCEPTION_PREFIX.len();

/// Returns whether an object of this name in a member's namespace belongs to the policy.
pub fn is_copy(name: &str) -> bool {
    name.starts_with(EXCEPTION_PREFIX) || name.starts_with(GENERAL_PREFIX)
}

/// Returns whether two ResourceQuotas count the same Pods.
pub fn have_same_scopes(left: &Value, right: &Value) -> bool {
    ["scopes", "scopeSelector"].iter().all(|field| left["spec"][*field] == right["spec"][*field])
}

/// Builds the copies for the account `name`, from the policy's `sources` of one kind. They are its
/// exceptions, followed by the general objects without the entries that those set.
pub fn build_copies(sources: &[&Value], name: &str) -> Vec<Value> {
    let mut exceptions = Vec::new();
    let mut general = Vec::new();
    for source in sources {
        match source["metadata"]["annotations"][MEMBERS_ANNOTATION].as_str() {
            None => general.push(build_copy(source, GENERAL_PREFIX)),
            Some(members) if members.split(',').any(|member| member.trim() == name) => {
                exceptions.push(build_copy(source, EXCEPTION_PREFIX));
            }
            Some(_) => {}
        }
    }
    for copy in &mut general {
        exceptions.iter().for_each(|exception| remove_overridden(copy, exception));
    }
    [exceptions, general].concat()
}

fn build_copy(source: &Value, prefix: &str) -> Value {
    let metadata = json!({"name": format!("{prefix}{}", meta::name(source))});
    let mut copy = json!({"apiVersion": "v1", "kind": source["kind"], "metadata": metadata});
    copy["spec"] = source["spec"].clone();
    for key in COPIED_ANNOTATIONS {
        if let Some(value) = source["metadata"]["annotations"].get(key) {
            copy["metadata"]["annotations"][key] = value.clone();
        }
    }
    copy
}

fn remove_overridden(copy: &mut Value, exception: &Value) {
    remove_entries(&mut copy["metadata"], &exception["metadata"], "annotations");
    if have_same_scopes(copy, exception) {
        remove_entries(&mut copy["spec"], &exception["spec"], "hard");
    }
    let Some(items) = copy["spec"].get_mut("limits").and_then(Value::as_array_mut) else { return };
    for other in exception["spec"]["limits"].as_array().into_iter().flatten() {
        for item in items.iter_mut().filter(|item| item["type"] == other["type"]) {
            LIMIT_FIELDS.iter().for_each(|field| remove_entries(item, other, field));
        }
    }
    // A LimitRange entry for PersistentVolumeClaims is invalid without a minimum or maximum.
    let has_bound =
        |item: &Value| !(item["min"]["storage"].is_null() && item["max"]["storage"].is_null());
    items.retain(|item| item["type"] != "PersistentVolumeClaim" || has_bound(item));
}

/// Removes the keys of `exception[field]` from `target[field]`.
fn remove_entries(target: &mut Value, exception: &Value, field: &str) {
    // In a quota, `cpu` is another name for `requests.cpu`.
    let normalize = |key: &str| key.trim_start_matches("requests.").to_owned();
    let keys = exception[field].as_object().into_iter().flat_map(|map| map.keys());
    let overridden: BTreeSet<String> = keys.map(|key| normalize(key)).collect();
    if let Some(entries) = target.get_mut(field).and_then(Value::as_object_mut) {
        entries.retain(|key, _| !overridden.contains(&normalize(key)));
    }
}
