//! Tests for ResourceQuota and LimitRange validation messages.

use super::*;

fn join_errors(errors: &[FieldError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

#[test]
fn quotas() {
    let exists = |scope: &str| json!([{"scopeName": scope, "operator": "Exists"}]);
    let rows = [
        (
            json!({
                "hard": {
                    "pods": "3",
                    "cpu": "1500m",
                    "count/jobs.batch": "2",
                    "requests.example.com/gpu": "1",
                },
            }),
            "",
        ),
        (json!({"hard": {"pods": "1", "requests.cpu": "1"}, "scopes": ["Terminating"]}), ""),
        (
            json!({"hard": {"odd": "1"}}),
            "spec.hard[odd]: Invalid value: \"odd\": must be a standard resource type or fully \
             qualified; spec.hard[odd]: Invalid value: \"odd\": must be a standard resource for \
             quota",
        ),
        (
            json!({"hard": {"pods": "500m"}}),
            "spec.hard[pods]: Invalid value: \"500m\": must be an integer",
        ),
        (
            json!({"hard": {"cpu": "-1"}}),
            "spec.hard[cpu]: Invalid value: \"-1\": must be greater than or equal to 0",
        ),
        (json!({"scopes": ["Odd"]}), "spec.scopes: Invalid value: [\"Odd\"]: unsupported scope"),
        (
            json!({"hard": {"secrets": "1"}, "scopes": ["BestEffort"]}),
            "spec.scopes: Invalid value: [\"BestEffort\"]: unsupported scope applied to resource",
        ),
        (
            json!({"scopes": ["BestEffort", "NotBestEffort"]}),
            "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
        ),
        (
            json!({
                "hard": {"pods": "1"},
                "scopeSelector": {"matchExpressions": exists("PriorityClass")},
            }),
            "",
        ),
        (
            json!({
                "scopeSelector": {
                    "matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}],
                },
            }),
            "spec.scopeSelector.matchExpressions.values: Required value: must be at least one \
             value when `operator` is 'In' or 'NotIn' for scope selector",
        ),
    ];
    for (spec, expected) in rows {
        let mut errors = vec![];
        validate_resource_quota(&json!({"spec": spec}), None, &mut errors);
        assert_eq!(join_errors(&errors), expected, "{spec}");
    }
}

#[test]
fn limit_ranges() {
    let rows = [
        (
            json!({
                "type": "Container",
                "max": {"cpu": "2"},
                "min": {"cpu": "1"},
                "maxLimitRequestRatio": {"cpu": "2"},
            }),
            "",
        ),
        (
            json!({
                "type": "PersistentVolumeClaim",
                "max": {"storage": "1Gi"},
                "default": {"storage": "1Gi"},
            }),
            "",
        ),
        (
            json!({"type": "Odd"}),
            "spec.limits[0].type: Invalid value: \"Odd\": must be a standard limit type or fully \
             qualified",
        ),
        (
            json!({"type": "Pod", "default": {"cpu": "1"}}),
            "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'",
        ),
        (
            json!({"type": "PersistentVolumeClaim"}),
            "spec.limits[0].limits: Required value: either minimum or maximum storage value is \
             required, but neither was provided",
        ),
        (
            json!({"type": "Container", "max": {"storage": "1"}}),
            "spec.limits[0].max[storage]: Invalid value: \"storage\": must be a standard resource \
             for containers",
        ),
        (
            json!({"type": "Container", "min": {"cpu": "3"}, "max": {"cpu": "2"}}),
            "spec.limits[0].min[cpu]: Invalid value: \"3\": min value 3 is greater than max value \
             2",
        ),
        (
            json!({"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "2"}}),
            "spec.limits[0].defaultRequest[cpu]: Invalid value: \"2\": default request value 2 is \
             greater than default limit value 1",
        ),
        (
            json!({
                "type": "Container",
                "default": {"hugepages-2Mi": "4Mi"},
                "defaultRequest": {"hugepages-2Mi": "2Mi"},
            }),
            "spec.limits[0].defaultRequest[hugepages-2Mi]: Invalid value: \"2Mi\": default value \
             4Mi must equal to defaultRequest value 2Mi in hugepages-2Mi",
        ),
        (
            json!({
                "type": "Container",
                "min": {"cpu": "1"},
                "max": {"cpu": "2"},
                "maxLimitRequestRatio": {"cpu": "3"},
            }),
            "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"3\": ratio 3 is greater \
             than max/min = 2.000000",
        ),
    ];
    for (limit, expected) in rows {
        let mut errors = vec![];
        validate_limit_range(&json!({"spec": {"limits": [limit]}}), &mut errors);
        assert_eq!(join_errors(&errors), expected, "{limit}");
    }
}
