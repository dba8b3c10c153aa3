//! Generates the two schema files of the `api` crate from the published API definitions.
//!
//! Only definitions reachable from [`ROOTS`] are kept. The output is deterministic, with one
//! definition per line in alphabetical order for readable diffs. Descriptions go in a separate file
//! because only OpenAPI needs them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::{
    extra_field_numbers::EXTRA_FIELD_NUMBERS,
    field_numbers::{Messages, normalize},
    zero_values::zero_is_absent,
};

const API_EXTENSIONS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.";

/// The kinds to include, by definition prefix. Their list kinds are included where they exist.
const ROOTS: &[(&str, &[&str])] = &[
    (
        "io.k8s.api.core.v1.",
        &[
            "Pod",
            "Event",
            "Namespace",
            "Node",
            "ConfigMap",
            "Secret",
            "ServiceAccount",
            "Service",
            "Endpoints",
            "Binding",
            "PodTemplate",
            "ResourceQuota",
            "LimitRange",
            "PersistentVolume",
            "PersistentVolumeClaim",
            "ReplicationController",
            "ComponentStatus",
        ],
    ),
    ("io.k8s.api.batch.v1.", &["Job", "CronJob"]),
    ("io.k8s.api.certificates.v1.", &["CertificateSigningRequest"]),
    ("io.k8s.api.coordination.v1.", &["Lease"]),
    ("io.k8s.api.events.v1.", &["Event"]),
    ("io.k8s.api.rbac.v1.", &["Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"]),
    ("io.k8s.api.scheduling.v1.", &["PriorityClass"]),
    ("io.k8s.api.policy.v1.", &["Eviction", "PodDisruptionBudget"]),
    ("io.k8s.api.authentication.v1.", &["TokenRequest", "TokenReview", "SelfSubjectReview"]),
    (
        "io.k8s.api.authorization.v1.",
        &[
            "SubjectAccessReview",
            "LocalSubjectAccessReview",
            "SelfSubjectAccessReview",
            "SelfSubjectRulesReview",
        ],
    ),
    ("io.k8s.api.autoscaling.v1.", &["Scale", "HorizontalPodAutoscaler"]),
    ("io.k8s.api.autoscaling.v2.", &["HorizontalPodAutoscaler"]),
    ("io.k8s.api.apps.v1.", &["ControllerRevision", "Deployment", "ReplicaSet", "StatefulSet"]),
    ("io.k8s.api.networking.v1.", &["Ingress", "IngressClass", "NetworkPolicy"]),
    ("io.k8s.api.node.v1.", &["RuntimeClass"]),
    ("io.k8s.api.discovery.v1.", &["EndpointSlice"]),
    ("io.k8s.api.storage.v1.", &["StorageClass"]),
    (
        "io.k8s.api.admissionregistration.v1.",
        &["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"],
    ),
    (API_EXTENSIONS, &["CustomResourceDefinition"]),
    ("io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.", &["APIService"]),
    (
        "io.k8s.apimachinery.pkg.apis.meta.v1.",
        &[
            "DeleteOptions",
            "Status",
            "LabelSelector",
            "APIGroup",
            "APIGroupList",
            "APIResourceList",
        ],
    ),
];

/// Definitions that are values on the wire rather than messages with fields of their own.
const SCALAR_TYPES: &[(&str, &str)] = &[
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON", "json"),
    ("io.k8s.apimachinery.pkg.api.resource.Quantity", "quantity"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1", "any"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime", "microtime"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.Time", "time"),
    ("io.k8s.apimachinery.pkg.runtime.RawExtension", "any"),
    ("io.k8s.apimachinery.pkg.util.intstr.IntOrString", "int-or-string"),
];

/// Returns the alternatives of a union as the properties of its protobuf message. The published
/// definitions leave these types empty.
fn list_alternatives(name: &str) -> Option<Value> {
    let schema = json!({"$ref": format!("#/$defs/{API_EXTENSIONS}JSONSchemaProps")});
    let (field, other) = match name.strip_prefix(API_EXTENSIONS)? {
        "JSONSchemaPropsOrArray" => ("jsonSchemas", json!({"type": "array", "items": schema})),
        "JSONSchemaPropsOrBool" => ("allows", json!({"type": "boolean"})),
        "JSONSchemaPropsOrStringArray" => {
            ("property", json!({"type": "array", "items": {"type": "string"}}))
        }
        _ => return None,
    };
    Some(json!({"schema": schema, field: other}))
}

/// The contents of the generated files, and statistics.
pub struct SchemaFiles {
    /// The contents of `kubernetes.json`.
    pub structure: String,
    /// The contents of `descriptions.json`.
    pub descriptions: String,
    /// The number of definitions in `structure`.
    pub definition_count: usize,
    /// `Definition.field` for each field without a protobuf number.
    pub without_number: Vec<String>,
}

/// Generates the contents of both files.
///
/// # Errors
///
/// Fails if a root definition is missing or a field has an unsupported type.
pub fn run(definitions: &Value, messages: &Messages) -> Result<SchemaFiles> {
    let names = find_reachable_definitions(definitions)?;
    let groups: BTreeSet<String> = ROOTS
        .iter()
        .flat_map(|(prefix, kinds)| kinds.iter().map(move |k| format!("{prefix}{k}")))
        .collect::<BTreeSet<_>>()
        .iter()
        .filter(|name| !name.ends_with("DeleteOptions"))
        .flat_map(|name| list_group_versions(&definitions[name.as_str()]))
        .collect();
    let mut without_number = Vec::new();
    let mut structure = Vec::new();
    let mut texts: Vec<String> = Vec::new();
    let mut text_index: BTreeMap<String, usize> = BTreeMap::new();
    let mut described = Map::new();
    for name in &names {
        let source = &definitions[name.as_str()];
        let mut intern = |text: &Value| {
            let text = text.as_str().unwrap_or_default().to_owned();
            *text_index.entry(text.clone()).or_insert_with(|| {
                texts.push(text);
                texts.len() - 1
            })
        };
        let description_index = intern(&source["description"]);
        let mut fields = Map::new();
        for (field, property) in sort_entries(&source["properties"]) {
            fields.insert(field.clone(), json!(intern(&property["description"])));
        }
        described.insert(name.clone(), json!([description_index, fields]));
        if SCALAR_TYPES.iter().any(|(value, _)| value == name) {
            continue;
        }
        let definition = convert_definition(name, source, messages, &groups, &mut without_number)?;
        structure.push(format!("{}:{}", json!(name), definition));
    }
    let rows: Vec<String> =
        described.iter().map(|(name, row)| format!("{}:{row}", json!(name))).collect();
    let text_rows: Vec<String> = texts.iter().map(|t| json!(t).to_string()).collect();
    Ok(SchemaFiles {
        definition_count: structure.len(),
        structure: format!("{{\n{}\n}}\n", structure.join(",\n")),
        descriptions: format!(
            "{{\"definitions\":{{\n{}\n}},\"texts\":[\n{}\n]}}\n",
            rows.join(",\n"),
            text_rows.join(",\n")
        ),
        without_number,
    })
}

fn sort_entries(object: &Value) -> BTreeMap<&String, &Value> {
    object.as_object().into_iter().flatten().collect()
}

fn list_group_versions(definition: &Value) -> Vec<String> {
    definition["x-kubernetes-group-version-kind"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|k| format!("{}/{}", k["group"], k["version"]))
        .collect()
}

fn find_reachable_definitions(definitions: &Value) -> Result<BTreeSet<String>> {
    let mut reachable = BTreeSet::new();
    let mut pending: Vec<String> = Vec::new();
    for (prefix, kinds) in ROOTS {
        for kind in *kinds {
            let name = format!("{prefix}{kind}");
            if definitions[name.as_str()].is_null() {
                bail!("no definition {name}");
            }
            if !definitions[format!("{name}List").as_str()].is_null() {
                pending.push(format!("{name}List"));
            }
            pending.push(name);
        }
    }
    while let Some(name) = pending.pop() {
        if !reachable.insert(name.clone()) {
            continue;
        }
        let mut visit = |value: &Value| {
            if let Some(reference) = value["$ref"].as_str() {
                pending.push(reference.trim_start_matches("#/$defs/").to_owned());
            }
        };
        for property in sort_entries(&definitions[name.as_str()]["properties"]).values() {
            visit(property);
            visit(&property["items"]);
            visit(&property["additionalProperties"]);
        }
    }
    Ok(reachable)
}

fn convert_definition(
    name: &str,
    source: &Value,
    messages: &Messages,
    groups: &BTreeSet<String>,
    without_number: &mut Vec<String>,
) -> Result<Value> {
    let mut fields = Map::new();
    let required: Vec<&str> =
        source["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let alternatives = list_alternatives(name);
    for (field, property) in sort_entries(alternatives.as_ref().unwrap_or(&source["properties"])) {
        let kind = format_type_name(property).with_context(|| format!("{name}.{field}"))?;
        let mut row = Map::new();
        row.insert("type".into(), json!(kind));
        let is_required = required.contains(&field.as_str());
        if is_required {
            row.insert("required".into(), json!(true));
        }
        let extensions = [
            ("listType", "x-kubernetes-list-type"),
            ("listMapKeys", "x-kubernetes-list-map-keys"),
            ("mapType", "x-kubernetes-map-type"),
            ("patchStrategy", "x-kubernetes-patch-strategy"),
            ("patchMergeKey", "x-kubernetes-patch-merge-key"),
        ];
        copy_extensions(property, &extensions, &mut row);
        let mut visited = Vec::new();
        match find_number_path(name, field, messages, &mut visited)
            .or_else(|| find_extra_field_number(name, field))
        {
            Some((path, message)) => {
                row.insert("number".into(), json!(path));
                // A list as a map value needs a message around it on the wire.
                if kind.starts_with("{}[]") && message.is_some() {
                    row.insert("wrapped".into(), json!(true));
                }
            }
            None if field != "apiVersion" && field != "kind" => {
                without_number.push(format!("{name}.{field}"))
            }
            None => {}
        }
        if !is_required && zero_is_absent(name, field, &kind) {
            row.insert("zeroIsAbsent".into(), json!(true));
        }
        fields.insert(field.clone(), Value::Object(row));
    }
    let mut row = Map::new();
    row.insert("fields".into(), Value::Object(fields));
    let kinds: Vec<Value> = source["x-kubernetes-group-version-kind"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|k| groups.contains(&format!("{}/{}", k["group"], k["version"])))
        .map(|k| json!([k["group"], k["version"], k["kind"]]))
        .collect();
    if !kinds.is_empty() {
        row.insert("kinds".into(), Value::Array(kinds));
    }
    copy_extensions(
        source,
        &[("mapType", "x-kubernetes-map-type"), ("unions", "x-kubernetes-unions")],
        &mut row,
    );
    Ok(Value::Object(row))
}

/// Copies the extensions that are present. Each pair is (name in the data file, name in the
/// source).
fn copy_extensions(source: &Value, extensions: &[(&str, &str)], row: &mut Map<String, Value>) {
    for (key, extension) in extensions {
        if !source[*extension].is_null() {
            row.insert((*key).into(), source[*extension].clone());
        }
    }
}

/// Returns a type in the data file's notation: a scalar, `#Definition`, `|Union`, `[]ELEMENT` or
/// `{}VALUE`.
fn format_type_name(property: &Value) -> Result<String> {
    if let Some(reference) = property["$ref"].as_str() {
        let name = reference.trim_start_matches("#/$defs/");
        if list_alternatives(name).is_some() {
            return Ok(format!("|{name}"));
        }
        return Ok(SCALAR_TYPES
            .iter()
            .find(|(value, _)| *value == name)
            .map_or_else(|| format!("#{name}"), |(_, kind)| (*kind).to_owned()));
    }
    let plain_type =
        property["type"].as_str().or_else(|| property["type"][0].as_str()).context("no type")?;
    Ok(match (plain_type, property["format"].as_str()) {
        ("string", Some("byte")) => "bytes".to_owned(),
        ("string", None) => "string".to_owned(),
        ("boolean", None) => "bool".to_owned(),
        ("integer", Some(format @ ("int32" | "int64"))) => format.to_owned(),
        ("number", Some("double")) => "double".to_owned(),
        ("array", None) => format!("[]{}", format_type_name(&property["items"])?),
        ("object", None) if property["additionalProperties"].is_object() => {
            format!("{{}}{}", format_type_name(&property["additionalProperties"])?)
        }
        other => bail!("unsupported type: {other:?}"),
    })
}

/// Returns the field numbers that lead to a field, and its message type if it has one. There are
/// several numbers if JSON flattens a nested message, such as `Volume.volumeSource`.
fn find_number_path(
    message: &str,
    field: &str,
    messages: &Messages,
    visited: &mut Vec<String>,
) -> Option<(Vec<u32>, Option<String>)> {
    let message = &message.to_ascii_lowercase();
    if visited.contains(message) {
        return None;
    }
    visited.push(message.clone());
    let fields = messages.get(message)?;
    let normalized = normalize(field);
    if let Some(wire_field) = fields.iter().find(|f| f.normalized_name == normalized) {
        return Some((vec![wire_field.number], wire_field.message.clone()));
    }
    for nested in fields.iter().filter(|f| FLATTENED.contains(&f.normalized_name.as_str())) {
        let inner = nested.message.as_ref()?;
        if let Some((mut path, value)) = find_number_path(inner, field, messages, visited) {
            path.insert(0, nested.number);
            return Some((path, value));
        }
    }
    None
}

fn find_extra_field_number(definition: &str, field: &str) -> Option<(Vec<u32>, Option<String>)> {
    let found = EXTRA_FIELD_NUMBERS.iter().find(|row| (row.0, row.1) == (definition, field));
    // The message only matters for lists used as map values, which are always wrapped in one.
    found.map(|row| (vec![row.2], Some(String::new())))
}

/// Nested messages that JSON inlines into their parent, named as by `field_numbers::normalize`.
const FLATTENED: &[&str] = &[
    "volumesource",
    "persistentvolumesource",
    "handler",
    "ephemeralcontainercommon",
    "localobjectreference",
    "ingressrulevalue",
    "rule",
];

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::field_numbers::WireField;

    #[test]
    fn formats_type_names() {
        let rows = [
            (json!({"type": ["string", "null"]}), "string"),
            (json!({"type": "string", "format": "byte"}), "bytes"),
            (json!({"type": "array", "items": {"$ref": "#/$defs/io.k8s.A"}}), "[]#io.k8s.A"),
            (
                json!({
                    "type": "object",
                    "additionalProperties": {"type": "array", "items": {"type": "string"}},
                }),
                "{}[]string",
            ),
            (json!({"$ref": "#/$defs/io.k8s.apimachinery.pkg.apis.meta.v1.Time"}), "time"),
        ];
        for (property, expected) in rows {
            assert_eq!(format_type_name(&property).unwrap(), expected);
        }
        assert!(format_type_name(&json!({"type": "integer"})).is_err());
    }

    #[test]
    fn a_field_of_a_flattened_message_has_a_path() {
        let field = |name: &str, number, message: Option<&str>| WireField {
            normalized_name: name.into(),
            number,
            message: message.map(Into::into),
        };
        let messages = Messages::from([
            (
                "io.k8s.volume".to_owned(),
                vec![field("name", 1, None), field("volumesource", 2, Some("io.k8s.volumesource"))],
            ),
            ("io.k8s.volumesource".to_owned(), vec![field("emptydir", 7, Some("io.k8s.emptydir"))]),
        ]);
        let path = |name: &str| {
            find_number_path("io.k8s.Volume", name, &messages, &mut Vec::new())
                .map(|(path, _)| path)
        };
        assert_eq!(path("name"), Some(vec![1]));
        assert_eq!(path("emptyDir"), Some(vec![2, 7]));
        assert_eq!(path("other"), None);
    }
}
