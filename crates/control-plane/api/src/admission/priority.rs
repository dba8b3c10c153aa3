//! Pod priority admission (spec/api.md 6.12, spec/jobs.md 11).
//!
//! An admitted Pod's `priority` and `preemptionPolicy` always match its `priorityClassName`.

use piecework_json::{Value, json};

use crate::{
    messages::{MissingObject, ReferenceKind},
    meta,
};

/// Highest value allowed for a user-defined class.
pub const HIGHEST_USER_PRIORITY: i64 = 1_000_000_000;
/// Name prefix reserved for system classes.
pub const SYSTEM_PREFIX: &str = "system-";
/// The built-in classes as `(name, value, description)`.
pub const SYSTEM_CLASSES: [(&str, i64, &str); 2] = [
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another \
         node if necessary.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
];
const DEFAULT_POLICY: &str = "PreemptLowerPriority";

/// The reason priority admission rejects a Pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PriorityError {
    /// `spec.priorityClassName` names no existing class.
    #[error("{}", MissingObject(ReferenceKind::PriorityClass, .0))]
    ClassNotFound(String),
    /// `spec.priority` differs from the class's value.
    #[error(
        "the integer value of priority ({given}) must not be provided in pod spec; \
         priority admission controller computed {priority} from the given PriorityClass name"
    )]
    PriorityMismatch { given: i64, priority: i64 },
    /// `spec.preemptionPolicy` differs from the class's policy.
    #[error(
        "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; \
         priority admission controller computed {policy} from the given PriorityClass name"
    )]
    PolicyMismatch { given: String, policy: String },
}

/// Sets the Pod's priority fields from its class, falling back to the global default class and then
/// to priority 0.
///
/// # Errors
///
/// Fails if the named class does not exist or the Pod contradicts it.
pub fn resolve(classes: &[&Value], pod: &mut Value) -> Result<(), PriorityError> {
    let Some(spec) = pod.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(()) };
    let class_name = spec["priorityClassName"].as_str().unwrap_or_default().to_owned();
    let class = if class_name.is_empty() {
        classes
            .iter()
            .filter(|class| class["globalDefault"] == true)
            .min_by_key(|class| (class_value(class), meta::name(class)))
    } else {
        let named_class = classes.iter().find(|class| meta::name(class) == class_name);
        Some(named_class.ok_or(PriorityError::ClassNotFound(class_name))?)
    };
    let priority = class.map_or(0, |class| class_value(class));
    let policy =
        class.and_then(|class| class["preemptionPolicy"].as_str()).unwrap_or(DEFAULT_POLICY);
    if let Some(given) = spec["priority"].as_i64().filter(|given| *given != priority) {
        return Err(PriorityError::PriorityMismatch { given, priority });
    }
    if let Some(given) =
        spec["preemptionPolicy"].as_str().filter(|given| !given.is_empty() && *given != policy)
    {
        return Err(PriorityError::PolicyMismatch {
            given: given.to_owned(),
            policy: policy.to_owned(),
        });
    }
    if let Some(class) = class {
        spec["priorityClassName"] = json!(meta::name(class));
    }
    spec["priority"] = json!(priority);
    spec["preemptionPolicy"] = json!(policy);
    Ok(())
}

fn class_value(class: &Value) -> i64 {
    class["value"].as_i64().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_priority_from_class() {
        let class = |name: &str, value: i64, extra: Value| {
            let mut class = json!({"metadata": {"name": name}, "value": value});
            extra
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(key, value)| class[key] = value.clone());
            class
        };
        let high = class("high", 100, json!({"preemptionPolicy": "Never"}));
        let default_class = class(
            "usual",
            7,
            json!({"globalDefault": true, "preemptionPolicy": "PreemptLowerPriority"}),
        );
        let rows = [
            (vec![], json!({}), Ok((json!(null), 0, "PreemptLowerPriority"))),
            (
                vec![&high, &default_class],
                json!({}),
                Ok((json!("usual"), 7, "PreemptLowerPriority")),
            ),
            (
                vec![&high, &default_class],
                json!({"priorityClassName": "high"}),
                Ok((json!("high"), 100, "Never")),
            ),
            (
                vec![&high],
                json!({"priorityClassName": "high", "priority": 100}),
                Ok((json!("high"), 100, "Never")),
            ),
            (
                vec![&high],
                json!({"priorityClassName": "low"}),
                Err("no PriorityClass with name low was found"),
            ),
            (
                vec![&high],
                json!({"priority": 5}),
                Err("the integer value of priority (5) must not be provided"),
            ),
            (
                vec![&high],
                json!({"preemptionPolicy": "Never"}),
                Err("the string value of PreemptionPolicy (Never) must not be provided"),
            ),
        ];
        for (classes, spec, expected) in rows {
            let mut pod = json!({"spec": spec});
            match (resolve(&classes, &mut pod), expected) {
                (Ok(()), Ok((name, priority, policy))) => {
                    let spec = &pod["spec"];
                    assert_eq!(
                        (&spec["priorityClassName"], &spec["priority"], &spec["preemptionPolicy"]),
                        (&name, &json!(priority), &json!(policy))
                    );
                }
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().starts_with(expected), "{error}")
                }
                other => panic!("{spec}: {other:?}"),
            }
        }
    }
}
