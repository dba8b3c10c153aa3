//! Validates ephemeral containers, as added by `kubectl debug`, in upstream's order and wording.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::Value;

use super::container;
use crate::{
    status::FieldError,
    validation::meta::fields::{list, text},
};

/// Fields that ephemeral containers may not set.
const NOT_ALLOWED: [&str; 9] = [
    "ports",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
];

/// Validates `ephemeralContainers`. `path` is the path of the list.
pub fn validate(
    spec: &Value,
    path: &str,
    volumes: &BTreeSet<String>,
    errors: &mut Vec<FieldError>,
) {
    let others = ["containers", "initContainers"].into_iter().flat_map(|field| list(spec, field));
    let mut names: BTreeSet<&str> = others.map(|item| text(item, "name")).collect();
    let targets = names.clone();
    for (index, item) in list(spec, "ephemeralContainers").iter().enumerate() {
        let path = format!("{path}[{index}]");
        container::validate(item, &path, volumes, errors);
        let name = text(item, "name");
        if !names.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), name));
        }
        let target = text(item, "targetContainerName");
        if !target.is_empty() && !targets.contains(target) {
            errors.push(FieldError::not_found(format!("{path}.targetContainerName"), target));
        }
        let is_set = |value: &Value| match value {
            Value::Null => false,
            Value::Array(list) => !list.is_empty(),
            Value::Object(map) => !map.is_empty(),
            _ => true,
        };
        let message = "cannot be set for an Ephemeral Container";
        for field in NOT_ALLOWED.into_iter().filter(|field| is_set(&item[*field])) {
            errors.push(FieldError::forbidden(format!("{path}.{field}"), message));
        }
        for (mount_index, mount) in list(item, "volumeMounts").iter().enumerate() {
            for field in ["subPath", "subPathExpr"]
                .into_iter()
                .filter(|field| !text(mount, field).is_empty())
            {
                errors.push(FieldError::forbidden(
                    format!("{path}.volumeMounts[{mount_index}].{field}"),
                    message,
                ));
            }
        }
    }
}

/// Rejects changing or removing an existing ephemeral container.
pub fn validate_update(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let path = "spec.ephemeralContainers";
    let by_name: BTreeMap<&str, &Value> = list(new, "ephemeralContainers")
        .iter()
        .rev()
        .map(|after| (text(after, "name"), after))
        .collect();
    for before in list(old, "ephemeralContainers") {
        let name = text(before, "name");
        let message = match by_name.get(name).copied() {
            None => format!("existing ephemeral containers {name:?} may not be removed\n"),
            Some(after) if after != before => {
                format!("existing ephemeral containers {name:?} may not be changed\n")
            }
            Some(_) => continue,
        };
        errors.push(FieldError::forbidden(path, message));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn validates_added_containers() {
        let existing = json!({"name": "known", "image": "i"});
        // (the list, errors)
        let rows = [
            (
                json!([
                    existing,
                    {
                        "name": "e",
                        "image": "i",
                        "tty": true,
                        "targetContainerName": "main",
                        "resources": {},
                    }
                ]),
                vec![],
            ),
            (
                json!([]),
                vec![
                    "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"known\" \
                     may not be removed\n",
                ],
            ),
            (
                json!([{"name": "known", "image": "other"}]),
                vec![
                    "spec.ephemeralContainers: Forbidden: existing ephemeral containers \"known\" \
                     may not be changed\n",
                ],
            ),
            (
                json!([
                    existing,
                    {
                        "name": "main",
                        "image": "i",
                        "targetContainerName": "none",
                        "livenessProbe": {"exec": {}},
                    }
                ]),
                vec![
                    "spec.ephemeralContainers[1].name: Duplicate value: \"main\"",
                    "spec.ephemeralContainers[1].targetContainerName: Not found: \"none\"",
                    "spec.ephemeralContainers[1].livenessProbe: Forbidden: cannot be set for an \
                     Ephemeral Container",
                ],
            ),
        ];
        for (containers, expected) in rows {
            let spec = |list: &Value| {
                json!({
                    "containers": [{"name": "main", "image": "i"}],
                    "ephemeralContainers": list,
                })
            };
            let new = spec(&containers);
            let old = spec(&json!([existing]));
            let mut errors = vec![];
            validate(&new, "spec.ephemeralContainers", &BTreeSet::new(), &mut errors);
            validate_update(&new, &old, &mut errors);
            assert_eq!(
                errors.iter().map(ToString::to_string).collect::<Vec<_>>(),
                expected,
                "{containers}"
            );
        }
    }
}
