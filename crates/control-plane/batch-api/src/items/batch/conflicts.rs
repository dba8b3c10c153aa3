//! Finds the Job fields that cannot be honoured when items share a Pod.

use std::collections::BTreeSet;

use piecework_json::Value;

use super::BATCH_ANNOTATION;
use crate::items::{COMPLETION_INDEX_VARIABLE, Placeholder};

const POD: &str = "spec.template.spec";
const SHARED_BY_ITEMS: &str = "all items of a batch share it, so use an item's index or input only \
                               in the main container's command, args and env";

/// A field that a Job with batches must not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The path, starting with `spec`.
    pub field: String,
    pub detail: String,
}

/// Checks the spec of a Job that has [`BATCH_ANNOTATION`]. It need not be defaulted.
pub fn find_conflicts(spec: &Value) -> Vec<Conflict> {
    let pod = &spec["template"]["spec"];
    let main = &pod["containers"][0];
    let main_path = &*format!("{POD}.containers[0]");
    let has_restart_policy =
        |object: &Value| object["restartPolicy"].as_str().is_some_and(|policy| policy != "Never");
    let no_restarts = "failed items are retried in later Pods, so use restartPolicy: Never";
    let no_input = "items have no standard input or terminal, so remove it";
    let rules = [
        (spec["completionMode"] != "Indexed", "spec", "completionMode", "set it to Indexed"),
        (
            spec["podFailurePolicy"].is_object(),
            "spec",
            "podFailurePolicy",
            "its rules apply to Pods and not to items, so use backoffLimitPerIndex",
        ),
        (
            spec["scheduling"]["schedulingPolicy"]["gang"].is_object(),
            "spec",
            "scheduling.schedulingPolicy.gang",
            "the items of a batch do not run at the same time, so remove it",
        ),
        (has_restart_policy(pod), POD, "restartPolicy", no_restarts),
        (
            pod["subdomain"].as_str().is_some_and(|name| !name.is_empty()),
            POD,
            "subdomain",
            "items have no hostnames of their own, so remove it",
        ),
        (
            iter(&pod["containers"]).count() > 1,
            POD,
            "containers[1]",
            "one container runs the items, so make the others sidecars",
        ),
        (has_restart_policy(main), main_path, "restartPolicy", no_restarts),
        (main["restartPolicyRules"][0].is_object(), main_path, "restartPolicyRules", no_restarts),
        (main["stdin"].as_bool() == Some(true), main_path, "stdin", no_input),
        (main["tty"].as_bool() == Some(true), main_path, "tty", no_input),
    ];
    let violated = rules.into_iter().filter(|(is_violated, ..)| *is_violated);
    violated
        .map(|(_, parent, field, advice)| (format!("{parent}.{field}"), advice))
        .chain(find_shared_item_values(pod).into_iter().map(|field| (field, SHARED_BY_ITEMS)))
        .map(|(field, advice)| Conflict {
            field,
            detail: format!("conflicts with {BATCH_ANNOTATION}: {advice}"),
        })
        .collect()
}

/// Returns the fields that are evaluated once for each Pod but depend on the item.
fn find_shared_item_values(pod: &Value) -> Vec<String> {
    let mut fields = Vec::new();
    for list in ["initContainers", "volumes"] {
        let entries = iter(&pod[list]).enumerate().filter(|(_, entry)| refers_to_item(entry));
        fields.extend(entries.map(|(number, _)| format!("{POD}.{list}[{number}]")));
    }
    let main = &pod["containers"][0];
    let mut variables = BTreeSet::from([COMPLETION_INDEX_VARIABLE]);
    for variable in iter(&main["env"]) {
        if refers_to_item(&variable["valueFrom"]) || expands_any(&variable["value"], &variables) {
            variables.extend(variable["name"].as_str());
        }
    }
    for (number, mount) in iter(&main["volumeMounts"]).enumerate() {
        if expands_any(&mount["subPathExpr"], &variables) {
            fields.push(format!("{POD}.containers[0].volumeMounts[{number}].subPathExpr"));
        }
    }
    fields
}

/// Returns whether anything in `value` selects an item's value or names the index variable.
fn refers_to_item(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.contains(COMPLETION_INDEX_VARIABLE))
        || value["fieldPath"].as_str().and_then(Placeholder::from_field_path).is_some()
        || value.as_object().is_some_and(|fields| fields.values().any(refers_to_item))
        || iter(value).any(refers_to_item)
}

/// Returns whether `text` contains `$(NAME)` for one of the variables.
fn expands_any(text: &Value, variables: &BTreeSet<&str>) -> bool {
    let references = text.as_str().unwrap_or_default().split("$(").skip(1);
    references.filter_map(|rest| rest.split_once(')')).any(|(name, _)| variables.contains(name))
}

fn iter(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
