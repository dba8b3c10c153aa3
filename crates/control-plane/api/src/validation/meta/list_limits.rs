//! Limits on the number of containers, volumes, ports and similar items per object.
//!
//! Upstream only limits the total size. Here the controllers, scheduler and agent do work
//! proportional to products of these counts on threads that also serve requests. The limits are far
//! above what real manifests use.

use piecework_json::Value;

use crate::{
    kind::Kind,
    schema::{self, Definition, Type},
    status::FieldError,
};

/// Maximum number of app and init containers combined. Also applies separately to ephemeral
/// containers and Pod affinity terms.
pub const MAX_CONTAINERS: usize = 256;
/// Maximum number of volumes, Service ports, owner references or label selector expressions.
pub const MAX_ITEMS: usize = 1024;
/// Maximum number of volume mounts, and of ports, across all of a Pod's containers.
pub const MAX_CONTAINER_ITEMS: usize = 8192;

/// Limits as `(schema type, reported field, maximum)`.
const LIMITS: &[(&str, &str, usize)] = &[
    ("Container", "containers", MAX_CONTAINERS),
    ("EphemeralContainer", "ephemeralContainers", MAX_CONTAINERS),
    ("PodAffinityTerm", "affinity", MAX_CONTAINERS),
    ("Volume", "volumes", MAX_ITEMS),
    ("PersistentVolumeClaim", "volumeClaimTemplates", MAX_ITEMS),
    ("ServicePort", "ports", MAX_ITEMS),
    ("OwnerReference", "ownerReferences", MAX_ITEMS),
    ("LabelSelectorRequirement", "matchExpressions", MAX_ITEMS),
    ("VolumeMount", "volumeMounts", MAX_CONTAINER_ITEMS),
    ("ContainerPort", "containers[].ports", MAX_CONTAINER_ITEMS),
];

/// Returns an error for the first exceeded limit. A stored object that is already over a limit
/// stays valid as long as that count does not grow.
pub fn check_list_limits(kind: &Kind, new: &Value, old: Option<&Value>) -> Option<FieldError> {
    if old.is_some_and(|old| {
        new["spec"].is_object()
            && old["spec"] == new["spec"]
            && old["metadata"]["ownerReferences"] == new["metadata"]["ownerReferences"]
    }) {
        return None;
    }
    if kind.custom().is_some() {
        let owners = new["metadata"]["ownerReferences"].as_array().map_or(0, |list| list.len());
        return (owners > MAX_ITEMS)
            .then(|| FieldError::too_many("ownerReferences", owners, MAX_ITEMS));
    }
    if count_objects(new) <= MAX_CONTAINERS {
        return None;
    }
    let types = |object: &Value| {
        let mut definitions = Vec::new();
        schema::definition(kind.definition)
            .into_iter()
            .for_each(|definition| collect_definitions(definition, object, &mut definitions));
        definitions
    };
    let count = |types: &[&Definition], name: &str| {
        types.iter().filter(|definition| definition.short_name() == name).count()
    };
    let current = types(new);
    LIMITS.iter().filter(|(_, _, max)| current.len() > *max).find_map(|(name, field, max)| {
        let current = count(&current, name);
        let before = old.map_or(0, |old| count(&types(old), name));
        (current > before.max(*max)).then(|| FieldError::too_many(*field, current, *max))
    })
}

/// Counts all nested objects. The total is almost always below the smallest limit.
fn count_objects(value: &Value) -> usize {
    match value {
        Value::Object(map) => 1 + map.values().map(count_objects).sum::<usize>(),
        Value::Array(list) => list.iter().map(count_objects).sum(),
        _ => 0,
    }
}

fn collect_definitions(
    definition: &'static Definition,
    object: &Value,
    definitions: &mut Vec<&'static Definition>,
) {
    definitions.push(definition);
    for (name, value) in object
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| value.is_object() || value.is_array())
    {
        match (definition.field(name).map(|field| &field.field_type), value) {
            (Some(Type::Object(id)), _) => collect_definitions(id.get(), value, definitions),
            (Some(Type::List(element)), Value::Array(items)) => {
                let Type::Object(id) = &**element else { continue };
                items.iter().for_each(|item| collect_definitions(id.get(), item, definitions));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_json::json;

    use super::*;

    #[test]
    fn limits_name_existing_types() {
        for &(name, _, _) in LIMITS {
            assert!(
                schema::definitions().iter().any(|definition| definition.short_name() == name),
                "{name}"
            );
        }
    }

    #[test]
    fn rejects_only_growth_beyond_limit() {
        let job = |count: usize| {
            json!({
                "spec": {
                    "template": {
                        "spec": {"initContainers": [{}], "containers": vec![json!({}); count - 1]},
                    },
                },
            })
        };
        let kind = crate::kinds::by_kind("batch/v1", "Job").unwrap();
        let max = MAX_CONTAINERS;
        for (current, before, rejected) in [
            (max, None, false),
            (max + 1, None, true),
            (max + 1, Some(max + 2), false),
            (max + 2, Some(max + 1), true),
        ] {
            assert_eq!(
                check_list_limits(kind, &job(current), before.map(job).as_ref()).is_some(),
                rejected,
                "{current} {before:?}"
            );
        }
    }
}
