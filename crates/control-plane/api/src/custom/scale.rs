//! The `scale` subresource of a custom resource.

use piecework_json::{Value, json};

use crate::{
    status::{FieldError, Status},
    validation::meta::fields::text,
    workload,
};

/// Maximum number of fields in a path, since scaling creates an object for each.
const MAX_PATH_FIELDS: usize = 32;

/// Where an object holds the fields of its Scale, as paths such as `.spec.replicas`.
#[derive(Debug, Clone)]
pub struct ScalePaths {
    spec_replicas: String,
    status_replicas: String,
    label_selector: Option<String>,
}

impl ScalePaths {
    pub(super) fn parse(source: &Value, path: &str, errors: &mut Vec<FieldError>) -> Self {
        let mut parse_field = |field: &str, parents: &[&str]| {
            let value = text(source, field);
            errors.extend(validate_path(value, parents, format!("{path}.{field}")));
            value.to_owned()
        };
        ScalePaths {
            spec_replicas: parse_field("specReplicasPath", &[".spec"]),
            status_replicas: parse_field("statusReplicasPath", &[".status"]),
            label_selector: (!text(source, "labelSelectorPath").is_empty())
                .then(|| parse_field("labelSelectorPath", &[".spec", ".status"])),
        }
    }

    /// Returns the `autoscaling/v1` Scale of an object. Absent counts are zero.
    pub fn to_scale(&self, object: &Value) -> Value {
        let count = |path: &str| find(object, path).and_then(Value::as_i64);
        let mut status = json!({"replicas": count(&self.status_replicas).unwrap_or(0)});
        let selector = self.label_selector.as_ref().and_then(|path| find(object, path)?.as_str());
        if let Some(selector) = selector.filter(|selector| !selector.is_empty()) {
            status["selector"] = json!(selector);
        }
        workload::build_scale(object, count(&self.spec_replicas), status)
    }

    /// Checks that the Scale of an object can be read.
    ///
    /// # Errors
    ///
    /// Returns a 500 status, as upstream, if the object has no desired replica count.
    pub fn require_replicas(&self, object: &Value) -> Result<(), Status> {
        let path = &self.spec_replicas;
        let missing =
            || Status::internal(format!("the spec replicas field {path:?} does not exist"));
        find(object, path).map(|_| ()).ok_or_else(missing)
    }

    /// Like [`workload::with_scale`], for a custom object.
    pub fn with_scale(&self, object: &Value, scale: &Value) -> Value {
        let mut scaled = workload::with_scale_preconditions(object, scale);
        self.set_replicas(&mut scaled, json!(scale["spec"]["replicas"].as_i64().unwrap_or(0)));
        scaled
    }

    /// Converts the apply configuration of a Scale to one of its object.
    pub fn convert_scale_configuration(&self, scale: &Value) -> Value {
        let mut configuration = workload::with_scale_preconditions(&json!({"metadata": {}}), scale);
        if let Some(replicas) = scale["spec"].get("replicas") {
            self.set_replicas(&mut configuration, replicas.clone());
        }
        configuration
    }

    fn set_replicas(&self, object: &mut Value, replicas: Value) {
        let mut target = object;
        for name in self.spec_replicas.split('.').skip(1) {
            if !target.is_object() {
                *target = json!({});
            }
            target = &mut target[name];
        }
        *target = replicas;
    }

    /// Checks that the changed values at these paths fit into a Scale.
    pub(super) fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let find_changed = |path: &str| {
            find(new, path).filter(|value| old.and_then(|old| find(old, path)) != Some(*value))
        };
        let mut errors = Vec::new();
        for path in [&self.spec_replicas, &self.status_replicas] {
            let Some(value) = find_changed(path) else { continue };
            let detail = match value.as_u64().map(i32::try_from) {
                Some(Ok(_)) => continue,
                Some(Err(_)) => "should be less than or equal to 2147483647",
                None => "should be a non-negative integer",
            };
            errors.push(FieldError::invalid(path, value.clone(), detail));
        }
        if let Some(path) = &self.label_selector
            && let Some(value) = find_changed(path).filter(|value| !value.is_string())
        {
            errors.push(FieldError::invalid(path, value.clone(), "should be a string"));
        }
        errors
    }
}

fn find<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').skip(1).try_fold(object, |value, name| value.get(name))
}

fn validate_path(value: &str, parents: &[&str], path: String) -> Option<FieldError> {
    let detail = if value.is_empty() {
        return Some(FieldError::required(path, ""));
    } else if !value.starts_with('.') {
        "must be a simple json path starting with .".to_owned()
    } else if !parents.iter().any(|parent| value.starts_with(&format!("{parent}."))) {
        let either = if parents.len() > 1 { "either " } else { "" };
        format!("should be a json path under {either}{}", parents.join(" or "))
    } else if value.matches('.').count() > MAX_PATH_FIELDS {
        format!("must have at most {MAX_PATH_FIELDS} fields")
    } else {
        return None;
    };
    Some(FieldError::invalid(path, value, detail))
}
