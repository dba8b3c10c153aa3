//! Rules of the few annotations that mean something to a Pod: mirror Pods, the cost of a deletion, profiles as they once were.
//!
//! In: the annotations of a Pod or a template, and their path. Out: field errors. Never: other annotations.

use super::volume;
use crate::{
    pod::APP_ARMOR_OF_CONTAINER,
    status::FieldError,
    validation::meta::fields::{entries, text},
};
use piecework_json::Value;

const MIRROR: &str = "kubernetes.io/config.mirror";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// What an object may say on its own. A cost that was wrong before may stay so.
pub fn rules(annotations: &Value, old: &Value, spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if let Some(mirrored) = annotations[MIRROR].as_str()
        && text(spec, "nodeName").is_empty()
    {
        let why = "must set spec.nodeName if mirror pod annotation is set";
        errors.push(FieldError::invalid(format!("{path}[{MIRROR}]"), mirrored, why));
    }
    let tolerated = old[DELETION_COST].as_str().is_some_and(|cost| !is_cost(cost));
    if let Some(cost) = annotations[DELETION_COST].as_str().filter(|cost| !tolerated && !is_cost(cost)) {
        errors.push(FieldError::invalid(format!("{path}[{DELETION_COST}]"), cost, "must be a 32bit integer"));
    }
    for (key, value) in entries(annotations).filter(|(key, _)| *key == SECCOMP_OF_POD || key.starts_with(SECCOMP_OF_CONTAINER)) {
        let (profile, path) = (value.as_str().unwrap_or_default(), format!("{path}.{key}"));
        match profile.strip_prefix("localhost/") {
            Some(file) => errors.extend(volume::below(file, &path)),
            None if matches!(profile, "runtime/default" | "docker/default" | "unconfined") => {}
            None => errors.push(FieldError::invalid(path, profile, "must be a valid seccomp profile")),
        }
    }
}

/// Whether a Pod mirrors a file of its node is settled when it is created. So is AppArmor, which Pod security looks at only then.
pub fn update(new: &Value, old: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let of_app_armor = entries(new).chain(entries(old)).map(|(key, _)| key.as_str()).filter(|key| key.starts_with(APP_ARMOR_OF_CONTAINER));
    for key in of_app_armor.filter(|key| new[*key] != old[*key]) {
        let what = if old[key].is_null() { "add" } else { "remove or update" };
        errors.push(FieldError::forbidden(format!("{path}[{key}]"), format!("may not {what} AppArmor annotations")));
    }
    let what = match (new[MIRROR].as_str(), old[MIRROR].as_str()) {
        (Some(_), None) => "add",
        (after, Some(before)) if after != Some(before) => "remove or update",
        _ => return,
    };
    errors.push(FieldError::forbidden(format!("{path}[{MIRROR}]"), format!("may not {what} mirror pod annotation")));
}

/// For `/status` and Bindings, which write annotations too. With a wrong one each later update would be refused, and no finalizer go.
pub fn beside(pod: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let (after, before) = (&pod["metadata"]["annotations"], &old["metadata"]["annotations"]);
    if after != before {
        rules(after, before, &pod["spec"], "metadata.annotations", errors);
        update(after, before, "metadata.annotations", errors);
    }
}

/// A whole number as it is written: no plus sign, no zeros in front.
fn is_cost(text: &str) -> bool {
    let plain = text == "0" || text.starts_with('-') || text.starts_with(|first: char| ('1'..='9').contains(&first));
    plain && text.parse::<i32>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn a_status_or_a_binding_brings_no_wrong_annotation() {
        let pod = |profile: &str| json!({"metadata": {"annotations": {SECCOMP_OF_POD: profile}}, "spec": {}});
        let kind = crate::kinds::by_kind("v1", "Pod").unwrap();
        for (new, old, faults) in [("odd", "unconfined", 1), ("runtime/default", "unconfined", 0), ("odd", "odd", 0)] {
            let of_status = crate::validation::status_update(kind, &pod(new), &pod(old));
            assert_eq!(of_status.iter().filter(|error| error.path.contains(SECCOMP_OF_POD)).count(), faults, "{new}");
            assert_eq!(crate::validation::bound(&pod(new), &pod(old)).len(), faults, "{new}");
        }
    }

    #[test]
    fn costs_mirrors_and_profiles() {
        let rows = [
            (json!({DELETION_COST: "-5", SECCOMP_OF_POD: "localhost/a.json", "x": "y"}), ""),
            (json!({DELETION_COST: "+5"}), "m[controller.kubernetes.io/pod-deletion-cost]"),
            (json!({DELETION_COST: "007"}), "m[controller.kubernetes.io/pod-deletion-cost]"),
            (json!({MIRROR: "a"}), "m[kubernetes.io/config.mirror]"),
            (json!({SECCOMP_OF_POD: "odd"}), "m.seccomp.security.alpha.kubernetes.io/pod"),
        ];
        for (annotations, expected) in rows {
            let mut errors = vec![];
            rules(&annotations, &Value::Null, &json!({}), "m", &mut errors);
            assert_eq!(errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>().join(" "), expected, "{annotations}");
        }
        let mut errors = vec![];
        update(&json!({}), &json!({MIRROR: "a"}), "m", &mut errors);
        assert_eq!(errors[0].body(), "Forbidden: may not remove or update mirror pod annotation");
        update(&json!({(format!("{APP_ARMOR_OF_CONTAINER}c")): "unconfined"}), &Value::Null, "m", &mut errors);
        assert_eq!(errors[1].body(), "Forbidden: may not add AppArmor annotations");
    }
}
