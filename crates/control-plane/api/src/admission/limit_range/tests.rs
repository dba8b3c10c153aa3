//! Tests for LimitRange defaults and constraints.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::kinds::by_kind;

fn range(item: Value) -> Value {
    json!({"spec": {"limits": [item]}})
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({
        "metadata": {},
        "spec": {
            "containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}],
        },
    })
}

#[test]
fn fills_missing_container_resources() {
    let range = range(json!({
        "type": "Container",
        "default": {"cpu": "1", "memory": "1Gi"},
        "defaultRequest": {"cpu": "500m"},
    }));
    let mut object = pod(json!({"cpu": "100m"}), json!({"memory": "2Gi"}));
    apply_defaults(&[&range], &mut object);
    let resources = &object["spec"]["containers"][0]["resources"];
    assert_eq!(
        resources,
        &json!({"requests": {"cpu": "100m"}, "limits": {"memory": "2Gi", "cpu": "1"}})
    );
    assert_eq!(
        object["metadata"]["annotations"][ANNOTATION],
        "LimitRanger plugin set: cpu limit for container c"
    );
    let before = object.clone();
    apply_defaults(&[], &mut object);
    apply_defaults(&[&range], &mut object);
    assert_eq!(object["spec"], before["spec"]);
}

#[test]
fn rejects_amounts_outside_range() {
    let kind = by_kind("v1", "Pod").unwrap();
    let cpu = |requests: &str, limits: &str| pod(json!({"cpu": requests}), json!({"cpu": limits}));
    let none = pod(json!({}), json!({}));
    // (item, pod, expected messages)
    let rows: Vec<(Value, Value, Vec<&str>)> = vec![
        (json!({"type": "Container", "min": {"cpu": "100m"}}), cpu("100m", "100m"), vec![]),
        (
            json!({"type": "Container", "min": {"cpu": "100m"}}),
            cpu("50m", "1"),
            vec!["minimum cpu usage per Container is 100m, but request is 50m"],
        ),
        (
            json!({"type": "Container", "min": {"cpu": "100m"}}),
            none.clone(),
            vec!["minimum cpu usage per Container is 100m.  No request is specified"],
        ),
        (
            json!({"type": "Container", "max": {"cpu": "1"}}),
            cpu("1", "2"),
            vec!["maximum cpu usage per Container is 1, but limit is 2"],
        ),
        (
            json!({"type": "Container", "max": {"cpu": "1"}}),
            none.clone(),
            vec!["maximum cpu usage per Container is 1.  No limit is specified"],
        ),
        (json!({"type": "Pod", "max": {"cpu": "1"}}), cpu("1", "1"), vec![]),
        (json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}), cpu("1", "2"), vec![]),
        (
            json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "1500m"}}),
            cpu("1", "2"),
            vec![
                "cpu max limit to request ratio per Container is 1500m, but provided ratio is \
                 2.000000",
            ],
        ),
        (
            json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}),
            none,
            vec![
                "cpu max limit to request ratio per Container is 2, but no request is specified \
                 or request is 0",
            ],
        ),
        (
            json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}}),
            cpu("1", "1"),
            vec![],
        ),
    ];
    for (item, object, expected) in rows {
        assert_eq!(find_violations(&[&range(item.clone())], kind, &object), expected, "{item}");
    }
    let mut two = cpu("1", "1");
    let second = two["spec"]["containers"][0].clone();
    two["spec"]["containers"].as_array_mut().unwrap().push(second);
    let total = range(json!({"type": "Pod", "max": {"cpu": "1500m"}}));
    assert_eq!(
        find_violations(&[&total], kind, &two),
        ["maximum cpu usage per Pod is 1500m, but limit is 2"]
    );
    // Identical violations are reported once, and only for the first violated range.
    let each = range(json!({"type": "Container", "max": {"cpu": "500m"}}));
    assert_eq!(
        find_violations(&[&each, &total], kind, &two),
        ["maximum cpu usage per Container is 500m, but limit is 1"]
    );
    let claim = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    let small = range(json!({
        "type": "PersistentVolumeClaim",
        "min": {"storage": "1Gi"},
        "max": {"storage": "1Gi"},
    }));
    let expected = ["maximum storage usage per PersistentVolumeClaim is 1Gi, but request is 2Gi"];
    assert_eq!(
        find_violations(&[&small], by_kind("v1", "PersistentVolumeClaim").unwrap(), &claim),
        expected
    );
}
