//! RuntimeClass admission.
//!
//! An admitted Pod has exactly the overhead of its class, and at least its scheduling constraints.

use piecework_json::{Value, json};

use super::pod_resources::parse_amounts;
use crate::messages::{MissingObject, ReferenceKind};

/// The reason RuntimeClass admission rejects a Pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeClassError {
    /// `spec.runtimeClassName` names no existing class.
    #[error("pod rejected: {}", MissingObject(ReferenceKind::RuntimeClass, .0))]
    ClassNotFound(String),
    /// `spec.overhead` is set and differs from the class's, or there is no class.
    #[error("pod rejected: spec.overhead must be omitted or equal that of the Pod's RuntimeClass")]
    OverheadMismatch,
    /// The Pod and its class select different values of this node label.
    #[error("pod rejected: spec.nodeSelector[{0}] conflicts with the Pod's RuntimeClass")]
    SelectorConflict(String),
}

/// Returns the name of the Pod's RuntimeClass, if it has one.
pub fn class_name(pod: &Value) -> Option<&str> {
    pod["spec"]["runtimeClassName"].as_str().filter(|name| !name.is_empty())
}

/// Copies overhead, node selector and tolerations to a Pod from the `class` that it names.
///
/// # Errors
///
/// Fails if the named class does not exist or the Pod contradicts it.
pub fn resolve(class: Option<&Value>, pod: &mut Value) -> Result<(), RuntimeClassError> {
    if let (None, Some(name)) = (class, class_name(pod)) {
        return Err(RuntimeClassError::ClassNotFound(name.to_owned()));
    }
    let given = parse_amounts(&pod["spec"]["overhead"]);
    if !given.is_empty()
        && class.is_none_or(|class| given != parse_amounts(&class["overhead"]["podFixed"]))
    {
        return Err(RuntimeClassError::OverheadMismatch);
    }
    let Some(class) = class else { return Ok(()) };
    let spec = &mut pod["spec"];
    if class["overhead"]["podFixed"].is_object() {
        spec["overhead"] = class["overhead"]["podFixed"].clone();
    }
    for (label, value) in class["scheduling"]["nodeSelector"].as_object().into_iter().flatten() {
        let selected = &mut spec["nodeSelector"][label.as_str()];
        if !selected.is_null() && *selected != *value {
            return Err(RuntimeClassError::SelectorConflict(label.to_string()));
        }
        *selected = value.clone();
    }
    for toleration in class["scheduling"]["tolerations"].as_array().into_iter().flatten() {
        match spec["tolerations"].as_array_mut() {
            Some(list) if list.contains(toleration) => {}
            Some(list) => list.push(toleration.clone()),
            None => spec["tolerations"] = json!([toleration]),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{RuntimeClassError::*, *};

    #[test]
    fn merges_the_class_and_rejects_contradictions() {
        let class = json!({
            "overhead": {"podFixed": {"cpu": "1"}},
            "scheduling": {"nodeSelector": {"a": "1"}, "tolerations": [{"key": "x"}, {"key": "y"}]},
        });
        let mut pod = json!({"spec": {"nodeSelector": {"b": "2"}, "tolerations": [{"key": "y"}]}});
        assert_eq!(resolve(Some(&class), &mut pod), Ok(()));
        let expected = json!({
            "nodeSelector": {"a": "1", "b": "2"},
            "tolerations": [{"key": "y"}, {"key": "x"}],
            "overhead": {"cpu": "1"},
        });
        assert_eq!(pod["spec"], expected);
        for (class, spec, expected) in [
            (None, json!({"runtimeClassName": "c"}), Err(ClassNotFound("c".into()))),
            (None, json!({"overhead": {"cpu": "1"}}), Err(OverheadMismatch)),
            (Some(&class), json!({"overhead": {"cpu": "2"}}), Err(OverheadMismatch)),
            (Some(&class), json!({"overhead": {"cpu": "1000m"}}), Ok(())),
            (Some(&class), json!({"nodeSelector": {"a": "2"}}), Err(SelectorConflict("a".into()))),
        ] {
            assert_eq!(resolve(class, &mut json!({"spec": spec})), expected);
        }
    }
}
