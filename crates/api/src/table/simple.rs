//! The kinds with few columns, and the default for any other (spec/api.md 5).
//!
//! In: the kind's name, an object, the time. Out: columns and cells. Never: a value of a Secret, only their number.

use super::{AGE, Column, NAME, containers, created, labels, text};
use crate::meta;
use jiff::Timestamp;
use piecework_json::{Map, Text, Value, json};

pub(super) fn columns(kind: &str) -> &'static [Column] {
    match kind {
        "Namespace" => &[NAME, ("Status", "string", false, "The status of the namespace"), AGE],
        "ConfigMap" => &[NAME, ("Data", "string", false, "io.k8s.api.core.v1.ConfigMap#data"), AGE],
        "Secret" => &[
            NAME,
            ("Type", "string", false, "io.k8s.api.core.v1.Secret#type"),
            ("Data", "string", false, "io.k8s.api.core.v1.Secret#data"),
            AGE,
        ],
        "ServiceAccount" => &[NAME, ("Secrets", "string", false, "io.k8s.api.core.v1.ServiceAccount#secrets"), AGE],
        "PodTemplate" => &[
            NAME,
            ("Containers", "string", false, "Names of each container in the template."),
            ("Images", "string", false, "Images referenced by each container in the template."),
            ("Pod Labels", "string", false, "The labels for the pod template."),
        ],
        "PriorityClass" => &[
            NAME,
            ("Value", "integer", false, "io.k8s.api.scheduling.v1.PriorityClass#value"),
            ("Global-Default", "boolean", false, "io.k8s.api.scheduling.v1.PriorityClass#globalDefault"),
            AGE,
            ("PreemptionPolicy", "string", false, "io.k8s.api.scheduling.v1.PriorityClass#preemptionPolicy"),
        ],
        "ResourceQuota" => &[
            NAME,
            ("Request", "string", false, "Request represents a minimum amount of cpu/memory that a container may consume."),
            (
                "Limit",
                "string",
                false,
                "Limits control the maximum amount of cpu/memory that a container may use independent of contention on the node.",
            ),
            AGE,
        ],
        "PodDisruptionBudget" => &[
            NAME,
            ("Min Available", "string", false, "The minimum number of pods that must be available."),
            ("Max Unavailable", "string", false, "The maximum number of pods that may be unavailable."),
            ("Allowed Disruptions", "integer", false, "Calculated number of pods that may be disrupted at this time."),
            AGE,
        ],
        "Lease" => &[NAME, ("Holder", "string", false, "io.k8s.api.coordination.v1.LeaseSpec#holderIdentity"), AGE],
        "RoleBinding" => &[
            NAME,
            ("Role", "string", false, "io.k8s.api.rbac.v1.RoleBinding#roleRef"),
            AGE,
            ("Users", "string", true, "Users in the roleBinding"),
            ("Groups", "string", true, "Groups in the roleBinding"),
            ("ServiceAccounts", "string", true, "ServiceAccounts in the roleBinding"),
        ],
        "ClusterRoleBinding" => &[
            NAME,
            ("Role", "string", false, "io.k8s.api.rbac.v1.ClusterRoleBinding#roleRef"),
            AGE,
            ("Users", "string", true, "Users in the clusterRoleBinding"),
            ("Groups", "string", true, "Groups in the clusterRoleBinding"),
            ("ServiceAccounts", "string", true, "ServiceAccounts in the clusterRoleBinding"),
        ],
        _ => &[NAME, ("Created At", "date", false, "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#creationTimestamp")],
    }
}

pub(super) fn cells(kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
    let name = json!(meta::name(object));
    let size = |fields: &[&str]| -> Value {
        let count: usize = fields.iter().map(|f| object[*f].as_object().map_or(0, Map::len)).sum();
        json!(count)
    };
    let age = created(object, now);
    match kind {
        "Namespace" => vec![name, object["status"]["phase"].clone(), age],
        "ConfigMap" => vec![name, size(&["data", "binaryData"]), age],
        "Secret" => vec![name, object["type"].clone(), size(&["data"]), age],
        "ServiceAccount" => vec![name, json!(object["secrets"].as_array().map_or(0, Vec::len)), age],
        "PodTemplate" => {
            let (names, images) = containers(&object["template"]["spec"]);
            vec![name, json!(names), json!(images), json!(labels(&object["template"]["metadata"]["labels"]))]
        }
        "PriorityClass" => {
            let default = json!(object["globalDefault"] == true);
            vec![name, object["value"].clone(), default, age, object["preemptionPolicy"].clone()]
        }
        "ResourceQuota" => {
            let (requests, limits) = quota(object);
            vec![name, json!(requests), json!(limits), age]
        }
        "PodDisruptionBudget" => {
            let amount = |field: &str| match &object["spec"][field] {
                Value::Null => json!("N/A"),
                Value::String(text) => json!(text),
                number => json!(number.to_string()),
            };
            let allowed = json!(object["status"]["disruptionsAllowed"].as_i64().unwrap_or(0));
            vec![name, amount("minAvailable"), amount("maxUnavailable"), allowed, age]
        }
        "Lease" => vec![name, json!(text(&object["spec"]["holderIdentity"], "")), age],
        "RoleBinding" | "ClusterRoleBinding" => {
            let role = format!("{}/{}", text(&object["roleRef"]["kind"], ""), text(&object["roleRef"]["name"], ""));
            vec![name, json!(role), age, subjects(object, "User"), subjects(object, "Group"), subjects(object, "ServiceAccount")]
        }
        _ => vec![name, object["metadata"]["creationTimestamp"].clone()],
    }
}

/// Names of a binding's subjects of one kind, comma-joined.
fn subjects(binding: &Value, kind: &str) -> Value {
    let subjects = binding["subjects"].as_array().into_iter().flatten().filter(|subject| subject["kind"] == kind);
    let names: Vec<String> = subjects
        .map(|subject| match text(&subject["namespace"], "") {
            "" => text(&subject["name"], "").to_owned(),
            namespace => format!("{namespace}/{}", text(&subject["name"], "")),
        })
        .collect();
    json!(names.join(", "))
}

/// (`requests.cpu: 1/4, pods: 0/2`, the same for `limits.`), by name.
fn quota(object: &Value) -> (String, String) {
    let mut hard: Vec<(&Text, &str)> = object["status"]["hard"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, amount)| (name, amount.as_str().unwrap_or_default()))
        .collect();
    hard.sort();
    let (limits, requests): (Vec<_>, Vec<_>) = hard.into_iter().partition(|(name, _)| name.starts_with("limits."));
    let print = |rows: Vec<(&Text, &str)>| {
        let used = |name: &str| object["status"]["used"][name].as_str().unwrap_or("0").to_owned();
        rows.into_iter().map(|(name, amount)| format!("{name}: {}/{amount}", used(name))).collect::<Vec<_>>().join(", ")
    };
    (print(requests), print(limits))
}
