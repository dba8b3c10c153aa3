//! How many parts of each sort one object may have.
//!
//! In: an object, and the stored one. Out: which there are too many of. Never: a bound that a manifest of a person or of a workflow
//! engine comes near.
//!
//! Upstream has none but the size of the whole. But controllers, scheduler and agent go through products of these numbers (containers and
//! volumes, ports and ports) whenever they look at the object, on the threads that also answer requests.

use piecework_json::Value;

use crate::{
    kind::Kind,
    schema::{self, Definition, Type},
    status::FieldError,
};

/// The most containers of a Pod with its init containers; and as many ephemeral ones, and terms of affinity to other Pods.
pub const MAXIMUM_CONTAINERS: usize = 256;
/// The most volumes of a Pod, ports of a Service, owners of an object, and expressions of all its label selectors.
pub const MAXIMUM_PARTS: usize = 1024;
/// The most mounts of all containers of a Pod together, and as many ports.
pub const MAXIMUM_PARTS_OF_CONTAINERS: usize = 8192;

/// Type, the field or fields that have it, and the most.
const BOUNDS: [(&str, &str, usize); 9] = [
    ("Container", "containers", MAXIMUM_CONTAINERS),
    ("EphemeralContainer", "ephemeralContainers", MAXIMUM_CONTAINERS),
    ("PodAffinityTerm", "affinity", MAXIMUM_CONTAINERS),
    ("Volume", "volumes", MAXIMUM_PARTS),
    ("ServicePort", "ports", MAXIMUM_PARTS),
    ("OwnerReference", "ownerReferences", MAXIMUM_PARTS),
    ("LabelSelectorRequirement", "matchExpressions", MAXIMUM_PARTS),
    ("VolumeMount", "volumeMounts", MAXIMUM_PARTS_OF_CONTAINERS),
    ("ContainerPort", "containers[].ports", MAXIMUM_PARTS_OF_CONTAINERS),
];

/// What was let in stays, but does not grow.
pub fn excess(kind: &Kind, new: &Value, old: Option<&Value>) -> Option<FieldError> {
    if old.is_some_and(|old| {
        new["spec"].is_object() && old["spec"] == new["spec"] && old["metadata"]["ownerReferences"] == new["metadata"]["ownerReferences"]
    }) {
        return None;
    }
    if objects(new) <= MAXIMUM_CONTAINERS {
        return None;
    }
    let types = |object: &Value| {
        let mut found = Vec::new();
        schema::definition(kind.definition).into_iter().for_each(|definition| collect(definition, object, &mut found));
        found
    };
    let count = |types: &[&Definition], name: &str| types.iter().filter(|definition| definition.short_name() == name).count();
    let now = types(new);
    BOUNDS.iter().filter(|(_, _, most)| now.len() > *most).find_map(|(name, field, most)| {
        let (now, before) = (count(&now, name), old.map_or(0, |old| count(&types(old), name)));
        (now > before.max(*most)).then(|| FieldError::too_many(*field, now, *most))
    })
}

/// Of all types together. Nearly always fewer than the least bound.
fn objects(value: &Value) -> usize {
    match value {
        Value::Object(map) => 1 + map.values().map(objects).sum::<usize>(),
        Value::Array(list) => list.iter().map(objects).sum(),
        _ => 0,
    }
}

fn collect(definition: &'static Definition, object: &Value, found: &mut Vec<&'static Definition>) {
    found.push(definition);
    for (name, value) in object.as_object().into_iter().flatten().filter(|(_, value)| value.is_object() || value.is_array()) {
        match (definition.field(name).map(|field| &field.field_type), value) {
            (Some(Type::Object(id)), _) => collect(id.get(), value, found),
            (Some(Type::List(element)), Value::Array(items)) => {
                let Type::Object(id) = &**element else { continue };
                items.iter().for_each(|item| collect(id.get(), item, found));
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
    fn each_bound_is_of_a_type_that_exists() {
        for (name, _, _) in BOUNDS {
            assert!(schema::definitions().iter().any(|definition| definition.short_name() == name), "{name}");
        }
    }

    #[test]
    fn parts_are_counted_wherever_they_are_and_may_stay() {
        let job =
            |count: usize| json!({"spec": {"template": {"spec": {"initContainers": [{}], "containers": vec![json!({}); count - 1]}}}});
        let (kind, most) = (crate::kinds::by_kind("batch/v1", "Job").unwrap(), MAXIMUM_CONTAINERS);
        for (now, before, refused) in
            [(most, None, false), (most + 1, None, true), (most + 1, Some(most + 2), false), (most + 2, Some(most + 1), true)]
        {
            assert_eq!(excess(kind, &job(now), before.map(job).as_ref()).is_some(), refused, "{now} {before:?}");
        }
    }
}
