//! Defaults of HorizontalPodAutoscalers.

use piecework_json::{Value, json};

use super::set_default;
use crate::autoscaler::build_cpu_metrics;

/// The target of an autoscaler without metrics, in percent of the CPU request.
const CPU_UTILIZATION: i64 = 80;

pub(crate) fn apply_to_v1(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        set_default(spec, "minReplicas", 1);
    }
}

pub(crate) fn apply_to_v2(object: &mut Value) {
    if let Some(spec) = object.get_mut("spec") {
        set_default(spec, "minReplicas", 1);
        set_default(spec, "metrics", build_cpu_metrics("target", &json!(CPU_UTILIZATION)));
    }
}
