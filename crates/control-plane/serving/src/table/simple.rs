//! Printers for kinds with few columns (spec/api.md 5). Secrets show only their number of keys.

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Map, Text, Value, json};

use super::{AGE, NAME, Printer, build_age_cell, format_containers, format_labels, text_or};

pub(super) const NAMESPACE: Printer = Printer::new(
    &[NAME, ("Status", "string", false, "The status of the namespace"), AGE],
    format_namespace,
);

fn format_namespace(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), object["status"]["phase"].clone(), build_age_cell(object, now)]
}

pub(super) const CONFIG_MAP: Printer = Printer::new(
    &[NAME, ("Data", "string", false, "io.k8s.api.core.v1.ConfigMap#data"), AGE],
    format_config_map,
);

fn format_config_map(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        count_keys(object, &["data", "binaryData"]),
        build_age_cell(object, now),
    ]
}

pub(super) const SECRET: Printer = Printer::new(
    &[
        NAME,
        ("Type", "string", false, "io.k8s.api.core.v1.Secret#type"),
        ("Data", "string", false, "io.k8s.api.core.v1.Secret#data"),
        AGE,
    ],
    format_secret,
);

fn format_secret(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        object["type"].clone(),
        count_keys(object, &["data"]),
        build_age_cell(object, now),
    ]
}

pub(super) const SERVICE_ACCOUNT: Printer = Printer::new(
    &[NAME, ("Secrets", "string", false, "io.k8s.api.core.v1.ServiceAccount#secrets"), AGE],
    format_service_account,
);

fn format_service_account(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(object["secrets"].as_array().map_or(0, Vec::len)),
        build_age_cell(object, now),
    ]
}

pub(super) const POD_TEMPLATE: Printer = Printer::new(
    &[
        NAME,
        ("Containers", "string", false, "Names of each container in the template."),
        ("Images", "string", false, "Images referenced by each container in the template."),
        ("Pod Labels", "string", false, "The labels for the pod template."),
    ],
    format_pod_template,
);

fn format_pod_template(object: &Value, _now: Timestamp) -> Vec<Value> {
    let (names, images) = format_containers(&object["template"]["spec"]);
    vec![
        json!(meta::name(object)),
        json!(names),
        json!(images),
        json!(format_labels(&object["template"]["metadata"]["labels"])),
    ]
}

pub(super) const PRIORITY_CLASS: Printer = Printer::new(
    &[
        NAME,
        ("Value", "integer", false, "io.k8s.api.scheduling.v1.PriorityClass#value"),
        (
            "Global-Default",
            "boolean",
            false,
            "io.k8s.api.scheduling.v1.PriorityClass#globalDefault",
        ),
        AGE,
        (
            "PreemptionPolicy",
            "string",
            false,
            "io.k8s.api.scheduling.v1.PriorityClass#preemptionPolicy",
        ),
    ],
    format_priority_class,
);

fn format_priority_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let default = json!(object["globalDefault"] == true);
    vec![
        json!(meta::name(object)),
        object["value"].clone(),
        default,
        build_age_cell(object, now),
        object["preemptionPolicy"].clone(),
    ]
}

pub(super) const RESOURCE_QUOTA: Printer = Printer::new(
    &[
        NAME,
        (
            "Request",
            "string",
            false,
            "Request represents a minimum amount of cpu/memory that a container may consume.",
        ),
        (
            "Limit",
            "string",
            false,
            "Limits control the maximum amount of cpu/memory that a container may use independent \
             of contention on the node.",
        ),
        AGE,
    ],
    format_resource_quota,
);

fn format_resource_quota(object: &Value, now: Timestamp) -> Vec<Value> {
    let (requests, limits) = format_quota_usage(object);
    vec![json!(meta::name(object)), json!(requests), json!(limits), build_age_cell(object, now)]
}

pub(super) const DISRUPTION_BUDGET: Printer = Printer::new(
    &[
        NAME,
        ("Min Available", "string", false, "The minimum number of pods that must be available."),
        ("Max Unavailable", "string", false, "The maximum number of pods that may be unavailable."),
        (
            "Allowed Disruptions",
            "integer",
            false,
            "Calculated number of pods that may be disrupted at this time.",
        ),
        AGE,
    ],
    format_disruption_budget,
);

fn format_disruption_budget(object: &Value, now: Timestamp) -> Vec<Value> {
    let amount = |field: &str| match &object["spec"][field] {
        Value::Null => json!("N/A"),
        Value::String(text) => json!(text),
        number => json!(number.to_string()),
    };
    let allowed = json!(object["status"]["disruptionsAllowed"].as_i64().unwrap_or(0));
    vec![
        json!(meta::name(object)),
        amount("minAvailable"),
        amount("maxUnavailable"),
        allowed,
        build_age_cell(object, now),
    ]
}

pub(super) const RUNTIME_CLASS: Printer = Printer::new(
    &[NAME, ("Handler", "string", false, "io.k8s.api.node.v1.RuntimeClass#handler"), AGE],
    format_runtime_class,
);

fn format_runtime_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let handler = object["handler"].as_str().unwrap_or_default();
    vec![json!(meta::name(object)), json!(handler), build_age_cell(object, now)]
}

pub(super) const LEASE: Printer = Printer::new(
    &[
        NAME,
        ("Holder", "string", false, "io.k8s.api.coordination.v1.LeaseSpec#holderIdentity"),
        AGE,
    ],
    format_lease,
);

fn format_lease(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![
        json!(meta::name(object)),
        json!(text_or(&object["spec"]["holderIdentity"], "")),
        build_age_cell(object, now),
    ]
}

pub(super) const ROLE_BINDING: Printer = Printer::new(
    &[
        NAME,
        ("Role", "string", false, "io.k8s.api.rbac.v1.RoleBinding#roleRef"),
        AGE,
        ("Users", "string", true, "Users in the roleBinding"),
        ("Groups", "string", true, "Groups in the roleBinding"),
        ("ServiceAccounts", "string", true, "ServiceAccounts in the roleBinding"),
    ],
    format_role_binding,
);

pub(super) const CLUSTER_ROLE_BINDING: Printer = Printer::new(
    &[
        NAME,
        ("Role", "string", false, "io.k8s.api.rbac.v1.ClusterRoleBinding#roleRef"),
        AGE,
        ("Users", "string", true, "Users in the clusterRoleBinding"),
        ("Groups", "string", true, "Groups in the clusterRoleBinding"),
        ("ServiceAccounts", "string", true, "ServiceAccounts in the clusterRoleBinding"),
    ],
    format_role_binding,
);

fn format_role_binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let role = format!(
        "{}/{}",
        text_or(&object["roleRef"]["kind"], ""),
        text_or(&object["roleRef"]["name"], "")
    );
    vec![
        json!(meta::name(object)),
        json!(role),
        build_age_cell(object, now),
        format_subjects(object, "User"),
        format_subjects(object, "Group"),
        format_subjects(object, "ServiceAccount"),
    ]
}

fn count_keys(object: &Value, fields: &[&str]) -> Value {
    let count: usize =
        fields.iter().map(|field| object[*field].as_object().map_or(0, Map::len)).sum();
    json!(count)
}

/// Returns the comma-separated names of a binding's subjects of one kind.
fn format_subjects(binding: &Value, kind: &str) -> Value {
    let subjects = binding["subjects"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|subject| subject["kind"] == kind);
    let names: Vec<String> = subjects
        .map(|subject| match text_or(&subject["namespace"], "") {
            "" => text_or(&subject["name"], "").to_owned(),
            namespace => format!("{namespace}/{}", text_or(&subject["name"], "")),
        })
        .collect();
    json!(names.join(", "))
}

/// Formats the request and limit cells of a quota, such as `pods: 0/2, requests.cpu: 1/4`.
fn format_quota_usage(object: &Value) -> (String, String) {
    let mut hard: Vec<(&Text, &str)> = object["status"]["hard"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, amount)| (name, amount.as_str().unwrap_or_default()))
        .collect();
    hard.sort();
    let (limits, requests): (Vec<_>, Vec<_>) =
        hard.into_iter().partition(|(name, _)| name.starts_with("limits."));
    let print = |rows: Vec<(&Text, &str)>| {
        let used = |name: &str| object["status"]["used"][name].as_str().unwrap_or("0").to_owned();
        rows.into_iter()
            .map(|(name, amount)| format!("{name}: {}/{amount}", used(name)))
            .collect::<Vec<_>>()
            .join(", ")
    };
    (print(requests), print(limits))
}
