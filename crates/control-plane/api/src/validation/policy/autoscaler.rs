//! Validates HorizontalPodAutoscalers.

use piecework_json::Value;

use crate::{
    autoscaler::INCOMPLETE_ANNOTATION,
    status::FieldError,
    validation::meta::fields::{check_in_range, check_one_of, check_required, int, list, text},
};

const MAX_COUNT: i64 = i32::MAX as i64;

/// Rows of metric type, the field that configures it, and that field's required fields.
const METRIC_SOURCES: [(&str, &str, &[&str]); 5] = [
    ("ContainerResource", "containerResource", &["name", "container", "target"]),
    ("External", "external", &["metric", "target"]),
    ("Object", "object", &["describedObject", "metric", "target"]),
    ("Pods", "pods", &["metric", "target"]),
    ("Resource", "resource", &["name", "target"]),
];

/// Validates a HorizontalPodAutoscaler.
pub fn validate(autoscaler: &Value, errors: &mut Vec<FieldError>) {
    let spec = &autoscaler["spec"];
    check_required(&spec["scaleTargetRef"], "spec.scaleTargetRef", &["kind", "name"], errors);
    check_required(spec, "spec", &["maxReplicas"], errors);
    let metrics = list(spec, "metrics");
    // Scaling up from zero needs a metric that exists without Pods.
    let may_be_zero =
        metrics.iter().any(|item| matches!(text(item, "type"), "External" | "Object"));
    check_in_range(spec, "spec", "minReplicas", i64::from(!may_be_zero), MAX_COUNT, errors);
    let minimum = int(spec, "minReplicas").unwrap_or(1).max(1);
    check_in_range(spec, "spec", "maxReplicas", minimum, MAX_COUNT, errors);
    for (index, metric) in metrics.iter().enumerate() {
        validate_metric(metric, &format!("spec.metrics[{index}]"), errors);
    }
}

fn validate_metric(metric: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let name = text(metric, "type");
    let Some((_, field, required)) = METRIC_SOURCES.iter().find(|source| source.0 == name) else {
        let types = METRIC_SOURCES.map(|source| source.0);
        errors.push(FieldError::not_supported(format!("{path}.type"), name, &types));
        return;
    };
    check_required(&metric[*field], &format!("{path}.{field}"), required, errors);
    let (target, path) = (&metric[*field]["target"], format!("{path}.{field}.target"));
    check_required(target, &path, &["type"], errors);
    check_one_of(target, &path, "type", &["AverageValue", "Utilization", "Value"], errors);
    check_in_range(target, &path, "averageUtilization", 1, MAX_COUNT, errors);
}

/// Validates a write through `autoscaling/v1`.
pub fn validate_v1(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    validate(new, errors);
    check_in_range(&new["spec"], "spec", "targetCPUUtilizationPercentage", 1, MAX_COUNT, errors);
    reject_lossy_update(old.unwrap_or(new), errors);
}

/// Rejects a write through `autoscaling/v1` that would discard fields of version 2.
pub fn reject_lossy_update(old: &Value, errors: &mut Vec<FieldError>) {
    if !old["metadata"]["annotations"][INCOMPLETE_ANNOTATION].is_null() {
        let message = "this object has fields that autoscaling/v1 lacks; use autoscaling/v2";
        errors.push(FieldError::forbidden("apiVersion", message));
    }
}
